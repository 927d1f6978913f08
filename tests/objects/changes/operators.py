"""A read combines a large container with another one, changes it in a loop, or sends it.

The oracle: it gets what Python gives for plain containers, and leaves no trace in the items.
"""

import heapq
import operator
from collections import Counter, OrderedDict, defaultdict, deque
from functools import partial
from itertools import product
from unittest.mock import patch

from raftd.objects.format.codec import encode
from raftd.objects.state import runner
from tests.objects.changes.cluster import CLUSTER_VERSION, Node, Program, Wrong

_SOURCE = """
import raftd
from tests.objects.changes.operators import make
class Root(raftd.Replicated):
    def __init__(self): self._left, self._right = make({!r}), make({!r})
    @raftd.readonly
    def read(self, function): return function(self._left, self._right)
    @raftd.readonly
    def fetch(self, function): return function(lambda: self._left)
"""

_DICTS = {"dict": dict, "OrderedDict": OrderedDict, "defaultdict": partial(defaultdict, list)}
_DICTS["subclass"] = type("Recent", (OrderedDict,), {})
_OTHERS = {"Counter": Counter, "list": list, "deque": deque, "set": set}
PAIRS = [*product([*_DICTS, "Counter"], repeat=2), *((k, k) for k in ("list", "deque", "set"))]
_OPERATORS = ("eq", "ne", "le", "gt", "or_", "and_", "xor", "add", "sub")
STORABLE = ("dict", "OrderedDict", "defaultdict", "Counter", "list", "set")

_STATEMENTS = {
    "dict OrderedDict defaultdict Counter": "del c[i]; c.pop(i); c.pop(-i, None); c.popitem();"
    " c.update({-i: 1, i: 3}); c.update(iter([(i, 3)]), a=i)",
    "dict OrderedDict defaultdict": "c |= {-i: 1}",
    "OrderedDict": "c.move_to_end(i); c.move_to_end(i, last=False); c.popitem(last=False)",
    "Counter": "c.update('aab'); c.subtract(iter([i, i, -i]))",
    "list deque": "c[i] = -i; del c[i]; c.pop(); c.remove(i); c.insert(i, 0); c += [i];"
    " c.extend(iter([i, 0]))",
    "list": "c[i : i + 2] = iter([0]); c.pop(0)",
    "deque": "c.append(i); c.appendleft(i); c.popleft(); c.rotate(i); c.extendleft([i, 0])",
    "set": "c.discard(i); c.remove(i); c.add(c.pop()); c.update(iter([-i])); c |= {-i}; c -= {i};"
    " c ^= {i, -i}; c.difference_update([i]); c.symmetric_difference_update([i])",
}
LOOPS = [pair for k, v in _STATEMENTS.items() for pair in product(k.split(), v.split("; "))]
MIXED = [*LOOPS, ("list", "heapq.heappush(c, i)"), ("list", "heapq.heappop(c)")]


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


def _state(kind):
    return Node(Program(_SOURCE.format(kind, kind)), CLUSTER_VERSION).machine.state


def _read(kind, function):
    return runner.run_read(_state(kind), "read", [lambda left, _: function(left)], {})


def _contents(container):
    base = getattr(container, "_base", type(container))
    items = base.items(container) if isinstance(container, dict) else base.__iter__(container)
    return container, set(items) if isinstance(container, set) else list(items)


def mix(kind, statement):
    """Change the container through a variable and through its attribute in turn."""

    def change(fetch):
        held = fetch()
        for number in range(1, 5):
            exec(statement, {"c": held if number % 2 else fetch(), "i": number, "heapq": heapq})
        return _contents(held)[1], fetch().copy()

    state, plain = _state(kind), make(kind)
    if runner.run_read(state, "fetch", [change], {}) != change(lambda: plain):
        raise Wrong(f"{statement} through two names leaves other items in a large {kind}")
    if runner.run_read(state, "fetch", [lambda fetch: fetch()], {}) != make(kind):
        raise Wrong(f"{statement} through two names leaves a trace in a large {kind}")


def repeat(kind, statement):
    """Also check the items that built-in functions see, and that they are not copied each time."""

    def change(container):
        for number in range(1, 5):
            exec(statement, {"c": container, "i": number})
        return _contents(container)

    def check(container):
        with patch.object(type(container), "_fill", side_effect=Wrong("it is copied again")):
            if change(container) != change(make(kind)):
                raise Wrong(f"{statement} leaves other items in a large {kind}")

    _read(kind, check)


def send(kind):
    """An exception or an undeclared named tuple passes the container on as the read got it."""
    if encode(_read(kind, ValueError).args[0], "") != encode(make(kind), ""):
        raise Wrong(f"a large {kind} is sent as another type")


def trials():
    """Yield the name of each trial, a function that raises Wrong, and its arguments."""
    for kinds in PAIRS:
        yield f"a read combines a {' and a '.join(kinds)}.", combine, kinds
    for kind, statement in LOOPS if CLUSTER_VERSION >= 4 else ():
        yield f"a read repeats {statement} on a {kind}.", repeat, (kind, statement)
    for kind, statement in MIXED:
        yield f"a read mixes two names in {statement} on a {kind}.", mix, (kind, statement)
    for kind in STORABLE:
        yield f"a read sends a {kind}.", send, (kind,)
