"""A read uses an operator on a large container and another one, which is large or its own.

The oracle: it gets what Python gives for plain containers, and leaves no trace in the items.
"""

import operator
from collections import Counter, OrderedDict, defaultdict, deque
from functools import partial
from itertools import product

from raftd.objects.state import runner
from tests.objects.changes.cluster import CLUSTER_VERSION, Node, Program, Wrong

_SOURCE = """
import raftd
from tests.objects.changes.operators import make
class Root(raftd.Replicated):
    def __init__(self): self._left, self._right = make({!r}), make({!r})
    @raftd.readonly
    def read(self, function): return function(self._left, self._right)
"""

_DICTS = {"dict": dict, "OrderedDict": OrderedDict, "defaultdict": partial(defaultdict, list)}
_DICTS["subclass"] = type("Recent", (OrderedDict,), {})
_OTHERS = {"Counter": Counter, "list": list, "deque": deque, "set": set}
PAIRS = [*product([*_DICTS, "Counter"], repeat=2), *((k, k) for k in ("list", "deque", "set"))]
_OPERATORS = ("eq", "ne", "le", "gt", "or_", "and_", "xor", "add", "sub")


def make(kind, size=501):
    if kind in _DICTS:
        return _DICTS[kind]({0: []} | dict.fromkeys(range(1, size), 2))
    return _OTHERS[kind](range(size))


def _outcome(name, kinds, sizes, *given):
    operands = [make(k, n) if n else each for k, n, each in zip(kinds, sizes, given, strict=True)]
    try:
        result = getattr(operator, name)(*operands)
    except TypeError:
        return "TypeError"
    shown = repr(result)
    if isinstance(result, dict) and type(result.get(0)) is list:
        result[0].append("a trace, which the next read would show")
    return shown


def combine(*kinds):
    state = Node(Program(_SOURCE.format(*kinds)), CLUSTER_VERSION).machine.state
    for name, sizes in product(_OPERATORS, ((0, 0), (0, 3), (3, 0))):
        function = partial(_outcome, name, kinds, sizes)
        found = runner.run_read(state, "read", [function], {})
        if found != (expected := function(*map(make, kinds))):
            raise Wrong(f"{name} of {kinds} {sizes} gives {found:.60} instead of {expected:.60}")


def trials():
    """Yield the name of each trial, a function that raises Wrong, and its arguments."""
    for kinds in PAIRS:
        yield f"a read combines a {' and a '.join(kinds)}.", combine, kinds
