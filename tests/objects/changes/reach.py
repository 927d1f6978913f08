"""The ways to a member's own copy of an object that pass by the log, and the cost of an item."""

import itertools
import logging
import sys
import tracemalloc
from contextlib import contextmanager, suppress
from unittest.mock import patch

from raftd.objects.state.runner import run_read
from tests.objects.changes import routes
from tests.objects.changes.cluster import CLUSTER_VERSION, Cluster, Node, Program, Wrong

_HEAD = """
import collections, dataclasses, functools, weakref
import raftd

@raftd.storable
@dataclasses.dataclass
class Box:
    items: list
    def add(self): self.items.append(1)

class Part(raftd.Replicated):
    def __init__(self):
        self.items = []

class Helper:
    def __init__(self, owner): self.owner = owner
    def run(self): self.owner.act()

class Callable(Helper):
    __call__ = Helper.run

class Seats:
    def __init__(self): self.taken = []
    def acquire(self): self.taken.append(1)
    def release(self): pass

class Root(raftd.Replicated):
    _total, _memo, memo = None, [], []

    def __init__(self):
        global ROOT
        ROOT = self
        self.number, self.items, self.box, self.part = 0, [], Box([]), Part()
        self.lists, self.stock = collections.defaultdict(list), raftd.ReplicatedDict({{"b": []}})
        self._number, self._items, self._stored = 0, [], []
        self._lists, self._seats = collections.defaultdict(list), Seats()
        self._counts = collections.defaultdict(lambda: collections.defaultdict(lambda: 0))
        self._pair, self._mixed = ([], 0), [print, []]
        items, box = self.items, self.box
        def add(): items.append(1)
        self._actions = {{"act": {route}}}

    def act(self):
        {change}

    @raftd.replicated
    def store(self):
        self._stored = [0]

    @raftd.replicated
    def run(self):
        self._actions["act"]()

    @raftd.readonly
    def read(self):
        self.act()

    @property
    def setting(self):
        return None

    @setting.setter
    def setting(self, value):
        self.act()

    def everything(self):
        public = self.number, self.items, self.box, self.part.items, self.lists, dict(self.stock)
        more = list(self._counts), self._pair, self._mixed, self._total, self._memo, self.memo
        return repr([*public, *more, self._number, self._items, self._stored, self._lists])

    @raftd.readonly
    def peek(self):
        return self.everything()

    @raftd.replicated
    def look(self):
        return self.everything()
"""

_ROUTES = {
    "bound method": "self.act",
    "partial": "functools.partial(self.act)",
    "partial of a function": "functools.partial(Root.act, self)",
    "closure": "lambda: self.act()",
    "default argument": "lambda owner=self: owner.act()",
    "method of a helper": "Helper(self).run",
    "callable object": "Callable(self)",
    "weak reference": "lambda owner=weakref.ref(self): owner().act()",
    "global": "lambda: ROOT.act()",
}
_CAPTURED = {
    "method of a list": "functools.partial(self.items.append, 1)",
    "closure over a list": "lambda: items.append(1)",
    "captured closure": "lambda: add()",
    "captured instance": "lambda: setattr(box, 'items', [1])",
    "captured method of an instance": "self.box.add",
    "captured list of an instance": "functools.partial(self.box.items.append, 1)",
}
_CHANGES = (
    "self.number += 1",
    "self.items.append(1)",
    "self.box.items.append(1)",
    "self.part.items.append(1)",
    "self.lists['missing']",
    "self.stock['a'] = 1",
    "self.stock['b'].append(1)",
    "self.stock.values()[0].append(1)",
    "self._stored.append(1)",
    "self._stored = [2]",
    "self.__dict__['items'].append(1)",
    "self.__dict__.update(number=5)",
    "self._number += 1",
    "self._items.append(1)",
    "self._lists['missing']",
    "self._seats.acquire()",
)
_CACHES = (
    "self._counts['a']['b']",
    "self._mixed[1].append(1)",
    "self._pair[0].append(1)",
    "self._total = self._total or 5",
    "self._memo.append(1)",
    "self.memo.append(1)",
    "self._memo = [*self._memo, 1]",
)
_OUTSIDE = {
    "a plain read": lambda node: node.root.read(),
    "a linearizable read": lambda node: run_read(node.machine.state, "read", [], {}),
    "a setter": lambda node: setattr(node.root, "setting", 1),
}
_FIRST_ITEMS = (
    "next(iter(self.tags))",
    "next(iter(self.stock))",
    "next(iter(self.jobs))",
    "next(iter(self.stock.items()))",
)
_FIRST_IN_CALLS = (
    "next(iter(self.stock.values()))",
    "next(iter(self.stock.keys()))",
    "[next(iter(values)) for values in [self.stock.values()] if values]",
    "self.stock.keys()[0]",
    "[self.tags.discard(tag) for tag, _ in zip(self.tags, 'a')]",
)


@contextmanager
def _warnings():
    found, logger = [], logging.getLogger("raftd")
    handler = logging.Handler()
    handler.emit = lambda record: found.append(record.getMessage())
    disabled, logger.propagate = logging.root.manager.disable, False
    logging.disable(logging.NOTSET)
    logger.addHandler(handler)
    try:
        # Earlier tests of this process may have left a level, or a node that diverts the lines.
        with patch.multiple(logger, level=logging.WARNING, filters=[], disabled=False, _cache={}):
            yield found
    finally:
        logger.removeHandler(handler)
        logger.propagate = True
        logging.disable(disabled)


def _started(route, change):
    cluster = Cluster(_HEAD.format(route=route, change=change))
    node = cluster.nodes[0]
    cluster.call(node, "store")
    return cluster, node


def _in_a_call(route, change):
    """A change is acknowledged and stored, or refused; or a warning says that it is not stored."""
    with suppress(AttributeError, KeyError):  # It warns once in a process.
        sys.modules["raftd.objects.state.private"].warn_of_guess.cache_clear()
        sys.modules["raftd.objects.state.copies"]._warn_of_change.cache_clear()
    with _warnings() as warnings:
        cluster, node = _started(route, change)
        before = node.root.peek()
        try:
            cluster.call(node, "run")
        except TypeError, RuntimeError, AttributeError:
            if node.root.peek() != before:
                raise Wrong("a refused call has changed the object") from None
            with suppress(TypeError, RuntimeError, AttributeError):
                cluster.call(node, "run")
                raise Wrong("a refused call has left a trace for the next one") from None
            return
    node.start(node.program, node.checkpoint())
    name = change.split(".")[1].split()[0].split("[")[0]
    is_told = name not in ("_stored", name.lstrip("_")) and any(name in each for each in warnings)
    is_copy = route in _CAPTURED.values() or name == "stock"
    is_told |= is_copy and "not the stored one" in str(warnings)
    if node.root.peek() == before and not is_told:
        raise Wrong("an acknowledged change is gone after a restart")


def _outside_a_call(way, change):
    cluster, node = _started("None", change)
    before = node.root.peek()
    for _ in range(2):
        with _warnings(), suppress(AttributeError, TypeError, RuntimeError):
            _OUTSIDE[way](node)
    if run_read(node.machine.state, "peek", [], {}) != before:
        raise Wrong("a linearizable read sees a trace")
    if cluster.call(node, "look") != before:
        raise Wrong("a call sees a trace")


_LARGE = """
import raftd

class Root(raftd.Replicated):
    def __init__(self):
        self.tags, self.stock = raftd.ReplicatedSet(), raftd.ReplicatedDict()
        self.jobs = raftd.ReplicatedQueue()

    @raftd.replicated
    def fill(self, start, end):
        self.tags.update(range(start, end)), self.jobs.put_many(range(start, end))
        self.stock.update({str(n): [n] for n in range(start, end)})

    @raftd.replicated
    def call(self, code):
        eval("lambda self: " + code)(self)

    @raftd.readonly
    def read(self, code):
        eval(code, {"self": self})
"""


def _cost(function, *args):
    """Return the calls of functions, and the most memory, that a function needs."""
    calls = itertools.count()
    function(*args)
    tracemalloc.start()
    sys.setprofile(lambda *_: next(calls))
    try:
        function(*args)
        return next(calls), tracemalloc.get_traced_memory()[1]
    finally:
        sys.setprofile(None)
        tracemalloc.stop()


def _first_items(sizes):
    cluster, costs = Cluster(_LARGE), []
    node = cluster.nodes[0]
    cluster.nodes = [node]
    for start, end in itertools.pairwise((0, *sizes)):
        cluster.call(node, "fill", start, end)
        found = {f"{code} in a read": _cost(node.root.read, code) for code in _FIRST_ITEMS}
        for code in (*_FIRST_ITEMS, *_FIRST_IN_CALLS):
            found[code] = _cost(cluster.call, node, "call", code)
        costs.append(found)
    _compare(*costs)


_SEATS = """
import dataclasses, raftd

def declare(name, *fields):
    return raftd.storable(dataclasses.make_dataclass(name, fields, frozen=True))

Row = declare("Row")
Seat = declare("Seat", "number", {field})
"""

_FIELDS = "", "('row', Row, Row())", "('row', Row, None)"
_READS_OF_SEATS = "list(self.tags)", "self.stock.copy()", "self.stock['a'] in self.tags"
_CALLS_WITH_SEATS = "self.tags.add(Seat(1))", "self.stock.set('a', Seat(1))", *_READS_OF_SEATS


class _Unlisted(dict):
    def _refuse(self):
        raise Wrong("the cost of a value grows with the number of declared classes")

    __iter__ = keys = values = items = _refuse


def _other_classes(recorded, own):
    """A value needs only the schemas of its own classes."""
    cluster = Cluster(_LARGE + _SEATS.format(field=recorded))
    node = cluster.nodes[0]
    node.start(Program(_LARGE + _SEATS.format(field=own)), node.checkpoint())
    node.machine.state.schemas = _Unlisted(node.machine.state.schemas)
    for code in _CALLS_WITH_SEATS:
        cluster.call(node, "call", code)
    for code in _READS_OF_SEATS:
        node.root.read(code)


def trials_of_other_classes():
    for case in itertools.permutations(_FIELDS, 2) if CLUSTER_VERSION >= 4 else ():
        yield f"the cost of other classes: {case}", _other_classes, case


def _compare(small, large):
    for code, (calls, memory) in small.items():
        if large[code][0] > 1.5 * calls or large[code][1] > memory + 20_000:
            raise Wrong(f"the cost of {code} grows from {small[code]} to {large[code]}")


_PRIVATE = """
import collections, raftd, types

class Root(raftd.Replicated):
    def __init__(self):
        size = {size}
        self._table = {{str(n): [n] for n in range(size)}}
        self._index = collections.defaultdict(list, {{n: [n] for n in range(size)}})
        self._rows, self._names = [[n] for n in range(size)], set(range(size))
        self._nested = {{"counts": collections.Counter(range(size))}}
        self._helper = types.SimpleNamespace(rows=[[n] for n in range(size)])
        self._pairs = tuple((n, n) for n in range(size))
        self.table = {{str(n): [n] for n in range(size)}}

    @raftd.readonly
    def read(self, code):
        eval(code, {{"self": self}})
"""
_TOUCHES = (
    "self.table['5']",
    "self._table['5']",
    "[self._table.get('x'), 'x' in self._table, len(self._table)]",
    "next(iter(self._table.values()))",
    "self._rows[-1], self._rows[:3]",
    "5 in self._names",
    "self._pairs[5]",
    "self._helper.rows[5]",
    "self._nested['counts'][5]",
    "self._index['missing']",
    "self._table['5'].append(1)",
    "self._rows.append(1), self._names.add('x')",
)


def _touches(sizes):
    """A read costs what it touches of a large attribute."""
    costs = []
    for size in sizes:
        node = Node(Program(_PRIVATE.format(size=size)), CLUSTER_VERSION)
        found = {}
        for code in _TOUCHES:
            found[f"{code} in a read"] = _cost(node.root.read, code)
            run_read(node.machine.state, "read", [code], {})
            linearizable = _cost(run_read, node.machine.state, "read", [code], {})
            found[f"{code} in a linearizable read"] = linearizable
        costs.append(found)
    _compare(*costs)


def trials(sizes=(2000, 20_000)):
    """Yield the name of each trial, a function that raises Wrong, and its arguments."""
    for (name, route), change in itertools.product(_ROUTES.items(), _CHANGES):
        yield f"{name}: {change}", _in_a_call, (route, change)
    for name, route in _CAPTURED.items():
        yield name, _in_a_call, (route, _CHANGES[1])
    for way, change in itertools.product(_OUTSIDE, _CHANGES[:-1] + _CACHES):
        yield f"{way}: {change}", _outside_a_call, (way, change)
    yield from routes.trials()
    yield from trials_of_other_classes()
    yield "touched items", _touches, (sizes,)
    yield "first items", _first_items, (sizes,)
