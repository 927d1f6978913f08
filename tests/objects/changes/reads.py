"""Reads run random statements on nested containers, through attributes and variables.

The oracle is plain Python. Each call and linearizable read begins with the initial values, and a
plain read with those that the plain reads before it have left.
"""

import bisect
import copy
import heapq
import json
import random
from collections import Counter, OrderedDict, defaultdict, deque
from functools import lru_cache
from types import SimpleNamespace
from unittest.mock import patch

from raftd.objects.format.calls import outcome
from raftd.objects.state import runner
from tests.objects.changes.cluster import CLUSTER_VERSION, Node, Program, Wrong

NAME = "reads run statements on containers."

_SOURCE = """
import raftd
from tests.objects.changes.reads import execute
class Root(raftd.Replicated):
    def __init__(self): execute(self, [{!r}])
    @raftd.readonly
    def read(self, lines): return execute(self, lines)
    @raftd.replicated
    def look(self, lines): return execute(self, lines)
"""
_LARGE_ITEMS = 4
_SECOND = "self._kept"

# X is the container, Y one of its class, K a key, N a number, I a new item, V a variable.
_ON_ALL = (
    "V = X; V = X; V = X; V = X.copy(); V = copy.deepcopy(X); V = type(X)(X); out = len(X);"
    " out = X == Y; out = N in X; out = X; out = raw(X); out = raw(X); X.clear(); it = iter(X);"
    " out = next(it); self._kept = X"
)
_ON_DICTS = (
    "V = X[K]; V = X.get(K); V = X.setdefault(K, I); X[K] = I; X[K] += I; del X[K]; V = X.pop(K);"
    " V = X.popitem()[1]; X.update({K: I}); X |= {K: I}; V = X | Y; V = {**X}; X[N] = X.pop(K);"
    " V = list(X.values()); V = dict(reversed(X.items())); it = iter(X.values());"
    " out = list(X.keys()); out = repr(X.values()); out = repr(X.items()); X[0], X[K] = X[K], X[0];"
    " out = X.items() == Y.items(); out = json.dumps(X); X.update(copy.deepcopy(Y))"
)
_ON_SEQUENCES = (
    "V = X[K]; V = X[-1]; X[K] = I; X[K] += I; del X[K]; X.append(I); X.insert(K, I); V = X.pop();"
    " X.extend([I]); X += [I]; X.reverse(); X.remove(X[K]); V = X + Y; V = list(reversed(X));"
    " X[0], X[K] = X[K], X[0]; out = X.index(X[K]); out = X < Y; bisect.insort(X, I); V = X * 2;"
    " it = reversed(X); V = max(X, key=repr); random.Random(N).shuffle(X)"
)
_STATEMENTS = {
    dict: _ON_DICTS,
    defaultdict: _ON_DICTS + "; X.default_factory = None; out = X.default_factory",
    OrderedDict: _ON_DICTS + "; X.move_to_end(K); V = X.popitem(last=False)[1]",
    Counter: _ON_DICTS + "; X.update([N]); X.subtract(Y); X += Y; V = X - Y; V = X.most_common(2)",
    list: _ON_SEQUENCES + "; V = X[K:]; X[:K] = [I]; X.sort(key=repr); V = [I] + X; V = X.pop(0);"
    " heapq.heappush(X, I), len(X); V, out = heapq.heappop(X), len(X); out = json.dumps(X)",
    deque: _ON_SEQUENCES + "; X.appendleft(I); V = X.popleft(); X.rotate(N)",
    set: "X.add(N); X.discard(N); X.remove(N); X |= Y; X -= {N}; X &= Y; X ^= Y; V = X | Y;"
    " V = {N} - X; X.update([N]); out = X <= Y; out = sorted(X); X.intersection_update(range(N))",
}

# The manual excludes these uses of an inner container that has a second route, as through a copy.
_COPIES = ("X.copy()", "type(X)(X)", "X | Y", "X + Y", "X * 2", "[I] + X", "popitem")
_NEED_ONE_ROUTE = ("raw", "heapq", "json", "{N} - X", "[I] + X", "type(X)(X)", "Y")


def _raw(container):
    """Return the items as a built-in function finds them that calls none of the methods."""
    if isinstance(container, dict):
        base = OrderedDict if isinstance(container, OrderedDict) else dict
        return [(key, dict.get(container, key)) for key in base.__iter__(container)]
    items = list(container.__class__.__iter__(container))
    return sorted(items) if isinstance(container, set) else items


def _shown(value):
    if isinstance(value, dict):
        return f"{value.__class__.__name__}{_shown(list(value.items()))}"
    if isinstance(value, list | tuple | deque | set):
        items = sorted(value) if isinstance(value, set) else value
        return f"{value.__class__.__name__}({', '.join(map(_shown, items))})"
    return repr(value)


_NAMES = {each.__name__: each for each in (bisect, copy, heapq, json, random, *_STATEMENTS)}
_compiled = lru_cache(1024)(compile)


def execute(instance, lines, names=None):
    """Return the output or the exception of each statement."""
    names, found = {} if names is None else names, []
    names |= {**_NAMES, "raw": _raw, "self": instance}
    for line in lines:
        try:
            exec(_compiled(line, "<read>", "exec"), names)
            found.append(_shown(names.pop("out", None)))
        except Exception as error:
            found.append(type(error).__name__)
            names.pop("it", None)  # A loop would have ended.
    return found


def _literal(chance, kinds):
    """Return the source of a container of the first kind, with items of the next."""
    if not kinds:
        return str(chance.randrange(10**6))
    kind, size = kinds[0], chance.choice([1, 2, 6, 7])
    if kind in (set, Counter):
        return f"{kind.__name__}([*range({size - 1}), {_literal(chance, [])}])"
    items = f"[{', '.join(_literal(chance, kinds[1:]) for _ in range(size))}]"
    items = f"enumerate({items})" if issubclass(kind, dict) else items
    return f"{kind.__name__}({'list, ' * (kind is defaultdict)}{items}{', 8' * (kind is deque)})"


def _routes(names, attribute):
    """Return the containers that a statement can name, by an expression for each."""
    waiting = [(k, eval(k, names)) for k in (attribute, _SECOND, *sorted(names.keys() & {*"ab"}))]
    found = {}
    for route, value in waiting:
        if type(value) in _STATEMENTS:
            found[route] = value
            pairs = value.items() if isinstance(value, dict) else enumerate(value)
            waiting += [(f"{route}[{key}]", item) for key, item in list(pairs)[:2]]
    return found


def _is_held(routes, route):
    """Return whether a variable holds the container at a route, or a part of it."""
    parts = {id(value) for each, value in routes.items() if each.startswith(route)}
    return any(id(value) in parts for each, value in routes.items() if "[" not in each)


def _statements(chance, model, attribute, has_two_routes):
    names, lines = {"self": model}, []
    model._kept = None  # The manual excludes changes through an alias that an earlier read made.
    for step in range(chance.randint(1, 12)):
        routes = _routes(names, attribute)
        (route,) = chance.choices([*routes], [2 ** -each.count("[") for each in routes])
        value = routes[route]
        text = chance.choice(chance.choice([_ON_ALL, *[_STATEMENTS[type(value)]] * 2]).split("; "))
        text = "V = X" if step < 2 and chance.random() < 0.6 else text
        if (route == "self.table" and text[:2] == "X ") or (type(value) is set and "iter(" in text):
            continue  # A read may not assign it, and a set has no order.
        item = next(iter(value.values() if isinstance(value, dict) else value), 0)
        if has_two_routes and any(each in text for each in _NEED_ONE_ROUTE):
            continue
        if any(each in text for each in _COPIES) and any("[" in each for each in routes):
            has_two_routes = True
        if "heappop" in text and _is_held(routes, f"{route}[0]"):
            has_two_routes = True
        words = {
            "X": route,
            "Y": chance.choice([k for k, each in routes.items() if type(each) is type(value)]),
            "K": str(chance.choice([0, 0, 1, 1, 7])),
            "N": str(chance.randrange(8)),
            "I": _literal(chance, [type(item)] if type(item) in _STATEMENTS else []),
            "V": chance.choice("ab"),
        }
        lines.append(text.translate(str.maketrans(words)))
        if execute(model, lines[-1:], names) == ["TypeError"] and "heapq" in text:
            return lines[:-1]  # Its items cannot be compared.
    end = "out = {}" if has_two_routes else "out = raw({})"
    ends = [end.format(each) for each in _routes(names, attribute) if "[" not in each]
    return lines + [each for each in ends if chance.random() < 0.5]


def _model(setup):
    execute(model := SimpleNamespace(), [setup])
    return model


def _fault(setup, steps):
    """Return the first difference from plain Python; empty if there is none."""
    node, left = Node(Program(_SOURCE.format(setup)), CLUSTER_VERSION), _model(setup)
    for way, lines in steps:
        if way == "plain":
            found = node.root.read(lines)
            expected = found if left is None else execute(left, lines)
        else:
            left, expected = None, execute(_model(setup), lines)  # It may have reset a cache.
            if way == "call":
                found = outcome(node.apply(json.dumps(["look", [lines], {}, []]).encode()).result)
            else:
                found = runner.run_read(node.machine.state, "read", [lines], {})
        for line, one, other in zip(lines, found, expected, strict=True):
            if one != other:
                return f"{way}: {line} gives {one:.200} instead of {other:.200}"
    return ""


def _shorten(setup, steps):
    for _, lines in steps * 2:
        for at in reversed(range(len(lines))):
            line = lines.pop(at)
            if not _fault(setup, steps):
                lines.insert(at, line)
    return "".join(f"\n  {way}: {'; '.join(lines)}" for way, lines in steps if lines)


def check(setup, steps):
    with patch("raftd.objects.state.visits.LARGE_ITEMS", _LARGE_ITEMS):
        if _fault(setup, steps):
            shortest = _shorten(setup, steps)
            raise Wrong(f"{_fault(setup, steps)}\n  {setup}{shortest}")


def run(seed):
    chance = random.Random(seed)
    attribute = chance.choice(["self.table", "self._table", "self._table"])
    kinds = [kind for kind in (*_STATEMENTS, list, dict) if kind is not deque or "_" in attribute]
    value = _literal(chance, chance.choices(kinds, k=chance.choice([1, 2, 2, 3])))
    if is_shared := "_" in attribute and chance.random() < 0.25:  # Two indexes of the same items.
        value = f"{{0: (rows := {value}), 1: rows.copy()}}"
    setup, steps = f"{_SECOND} = None; {attribute} = {value}", []
    left, everything = _model(setup), [f"out = raw({attribute})", f"out = {attribute}, {_SECOND}"]
    for way in chance.choices(["plain", "linearizable", "call"], [4, 4, 1], k=4):
        model = left if way == "plain" else _model(setup)
        lines = [*everything] if way == "call" else _statements(chance, model, attribute, is_shared)
        if way != "call" and chance.random() < 0.3:  # After these, a read compares in another way.
            steps += [(way, [f"a = {attribute}.copy()"]) for _ in range(2)]
        steps.append((way, lines))
    check(setup, [*steps, ("linearizable", [*everything]), ("call", everything)])
