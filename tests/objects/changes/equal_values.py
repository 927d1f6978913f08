"""A read changes a value in a way that ``==`` does not show. The oracle is that of `reads`."""

from itertools import product

from tests.objects.changes import reads
from tests.objects.changes.cluster import Cluster

_IMPORTS = "from datetime import *; from decimal import Decimal; import collections, types"
_INDEX = "type('Index', (dict,), {'hits': 0, '__module__': 'program'})()"
_TAGGED = "(lambda d: setattr(d, 'tag', 0) or d)(OrderedDict.fromkeys(range(6)))"

# The value, its change, and an expression that shows it. X is the place.
_STORABLE = {
    "decimal": ("Decimal(5)", "X = round(X, 2)", "X"),
    "zone": ("datetime(2020, 1, 1, tzinfo=UTC)", "X = X.astimezone(timezone.max)", "X"),
    "set": ("{Decimal(5)}", "X = {round(each, 2) for each in X}", "repr([*X])"),
    "frozenset": ("frozenset({(1,)})", "X = frozenset({(1.0,)})", "repr([*X])"),
    "zero": ("0.0", "X = -X", "X"),
    "factory": ("defaultdict(int)", "X.default_factory = None", "X.default_factory"),
    "large factory": ("defaultdict(int, enumerate('abcdef'))", "X.default_factory = str", "X[9]"),
}
_CHANGES = _STORABLE | {
    "maxlen": ("deque()", "X = deque(X, 3)", "X.maxlen"),
    "subclass": (_INDEX, "X.hits += 1", "X.hits"),
    "object": ("types.SimpleNamespace(n=1)", "X = types.SimpleNamespace(n=1.0)", "X.n"),
    "mapping": ("collections.UserDict(a=1, b=2)", "X = collections.UserDict(b=2, a=1)", "[*X]"),
    "attribute": (_TAGGED, "X.tag += 1", "X.tag"),
}
_PLACES = {
    "private": ("self._table = {}", "self._table"),
    "small": ("self._table = [{}]", "self._table[0]"),
    "large": ("self._table = {{0: {}, 1: [0] * 6}}", "self._table[0]"),
    "stored": ("self.table = [[{}], *range(6)]", "self.table[0][0]"),
    "stored with a dot": ("vars(self)['a.b'] = [[{}], *range(6)]", "getattr(self, 'a.b')[0][0]"),
}
CASES = [
    each for each in product(_CHANGES, _PLACES) if each[0] in _STORABLE or "stored" not in each[1]
]


def compare(change, place):
    (value, statement, shown), (setup, route) = _CHANGES[change], _PLACES[place]
    look = f"out = {shown}".replace("X", route)
    lines = [_IMPORTS, statement.replace("X", route), look]
    for way, scans in product(("plain", "linearizable"), (0, 2)):
        steps = [(way, [f"a = copy.copy({setup.split()[0]})"]) for _ in range(scans)]
        steps += [(way, [*lines]), ("linearizable", [*lines]), ("linearizable", [look])]
        reads.check(f"{_IMPORTS}; {setup.format(value)}", [*steps, ("call", [look])])


_SHARDS = """
import collections, raftd
class Root(raftd.Replicated):
    def __init__(self):
        self.a, self.b = raftd.{0}(), raftd.{0}()
        self._order = {1}([self.a, self.b])
    def turn(self, _): self._order.reverse()
    look, option = raftd.readonly(turn), property(None, turn)
    @raftd.replicated
    def run(self): return self._order[0] is self.a
"""
SHARD_CASES = list(
    product(("ReplicatedDict", "ReplicatedSet"), ("list", "collections.deque"), ("read", "setter"))
)


def compare_shards(kind, container, author):
    """Nested collections with equal items change places."""
    cluster = Cluster(_SHARDS.format(kind, container))
    node = cluster.nodes[0]
    node.root.look(1) if author == "read" else setattr(node.root, "option", 1)
    cluster.call(node, "run")


def trials():
    """Yield the name of each trial, a function that raises Wrong, and its arguments."""
    for case in CASES:
        yield "a read leaves an equal value: {}, {}.".format(*case), compare, case
    for case in SHARD_CASES:
        yield "two of {} in a {} are swapped by a {}.".format(*case), compare_shards, case
