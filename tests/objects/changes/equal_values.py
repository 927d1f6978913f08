"""A read changes a value in a way that ``==`` does not show. The oracle is that of `reads`."""

from itertools import product

from tests.objects.changes import reads

_IMPORTS = "from datetime import *; from decimal import Decimal"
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
    "attribute": (_TAGGED, "X.tag += 1", "X.tag"),
}
_PLACES = {
    "private": ("self._table = {}", "self._table"),
    "small": ("self._table = [{}]", "self._table[0]"),
    "large": ("self._table = {{0: {}, 1: [0] * 6}}", "self._table[0]"),
    "stored": ("self.table = [[{}], *range(6)]", "self.table[0][0]"),
}
CASES = [each for each in product(_CHANGES, _PLACES) if each[0] in _STORABLE or each[1] != "stored"]


def compare(change, place):
    (value, statement, shown), (setup, route) = _CHANGES[change], _PLACES[place]
    look = f"out = {shown}".replace("X", route)
    lines = [_IMPORTS, statement.replace("X", route), look]
    for way, scans in product(("plain", "linearizable"), (0, 2)):
        steps = [(way, [f"a = copy.copy({setup.split()[0]})"]) for _ in range(scans)]
        steps += [(way, [*lines]), ("linearizable", [*lines]), ("linearizable", [look])]
        reads.check(f"{_IMPORTS}; {setup.format(value)}", [*steps, ("call", [look])])


def trials():
    """Yield the name of each trial, a function that raises Wrong, and its arguments."""
    for case in CASES:
        yield "a read leaves an equal value: {}, {}.".format(*case), compare, case
