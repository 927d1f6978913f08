"""Each kind of value, by each route: captured, changed by a read, or without its class."""

import gc
import logging
from contextlib import suppress
from itertools import product
from unittest.mock import patch

from raftd.objects.state.runner import run_read
from tests.objects.changes.cluster import CLUSTER_VERSION, Cluster, Node, Program, Wrong

_SOURCE = """
import array, collections, copy, dataclasses, enum, functools, types, weakref
import raftd

@raftd.storable
@dataclasses.dataclass
class Box:
    held: object

class Plain:
    def __init__(self, held): self.held = held
    def __repr__(self): return repr(self.held)

class Slots:
    __slots__ = ("held",)
    __init__, __repr__ = Plain.__init__, Plain.__repr__

class Hooked(Plain): pass
class HookedSlots(Slots): __slots__ = ()
for kind in (Hooked, HookedSlots):
    raftd.storable(kind, encode=lambda value: value.held, decode=kind)
raftd.storable(array.array, encode=list, decode=lambda data: array.array("i", data))
raftd.storable(collections.deque, encode=list, decode=collections.deque)

class Helper(Plain):
    def run(self): change(self.held)

class Callable(Helper):
    __call__ = Helper.run

class Manager(Helper):
    __enter__ = Helper.run
    def __exit__(self, *_): pass

class Part(raftd.Replicated):
    def __init__(self, held): self._held = held

def change(x): {change}
{more}

class Root(raftd.Replicated):
    def __init__(self): {init}
    def act(self, given=None):
        {act}
    def show(self): return repr([{shown}])

    run, read, setting = raftd.replicated(act), raftd.readonly(act), property(None, act)
    look, peek = raftd.replicated(show), raftd.readonly(show)
"""

# A value, and a change of it.
_STORABLE = (
    ("[]", "x.append(1)"),
    ("{'a': [{}]}", "x['a'][0]['b'] = 1"),
    ("{n: [n] for n in range(600)}", "x[5].append(1); x[-1] = 1"),
    ("collections.Counter(a=1)", "x['a'] = 2"),
    ("Box({1})", "x.held.add(2)"),
    ("Hooked(0)", "x.held = 1"),
    ("[Hooked([])]", "x[0].held.append(1)"),
    ("HookedSlots(0)", "x.held = 1"),
    ("array.array('i', [0])", "x[0] = 1"),
    ("collections.deque([0])", "x[0] = 1"),
)
_UNDECLARED = (
    ("Box(Plain(0))", "x.held.held += 1"),
    ("[Box(Slots([]))]", "x[0].held.held.append(1)"),
)
_STORES = ("x", "[x]", "raftd.ReplicatedDict({'a': x})")
# What holds a value, and how a method makes it change that.
_CAPTORS = (
    ("Helper(x)", "self._it.run()"),
    ("Helper(x).run", "self._it()"),
    ("Callable(x)", "self._it.run()"),
    ("Manager(x)", "with self._it: pass"),
    ("[Plain(Callable(x))]", "self._it[0].held()"),
    ("lambda: x", "change(self._it())"),
    ("lambda all={'x': [x]}: change(all['x'][0])", "self._it()"),
    ("functools.partial(Helper.run, Helper(x))", "self._it()"),
    ("functools.lru_cache(0)(lambda: change(x))", "self._it()"),
    ("lambda: self._other.run(); self._other = Helper(x)", "self._it()"),
    ("self._other = Helper(x); self._it = weakref.ref(self._other)", "self._it().run()"),
    ("Helper(x).run", "try: self._it()\n        except TypeError: pass"),
)
_PRIVATE_CAPTORS = (
    *(holder for holder, _ in _CAPTORS[1:] if "_other" not in holder),
    "x.__setattr__",
    "functools.partial(change, x)",
)
# A statement of ``__init__``, and whether the cache may hold stored data.
_MEMOIZED = {
    "self._it = functools.lru_cache(self.show)": True,
    "self._it = {'a': functools.cache(lambda: self.show())}": True,
    "Root.it = functools.cache(Root.show)": True,
    "Root.it = property(functools.lru_cache(1)(Root.show))": True,
    "Part.it = functools.cache(Root.show); self.part = Part(0)": True,
    "Root.it = staticmethod(functools.cache(change))": False,
    "self._it = functools.cache(change)": False,
    "self._it = self.show": False,
}
_CALLBACKS = ("Helper(x).run", "functools.cache(lambda: x)")
_PROXY_HOLDERS = ("self._it = x", "self._it = [Plain(x)]", "self._it = lambda: x")
_FETCHES = (
    "change(self._it)",
    "change(vars(self)['_it'])",
    "change({**self.__dict__}['_it'])",
    "x = vars(self)['_it'] = copy.deepcopy(self._it); change(x)",
    "change(vars(self).pop('_it'))",
    "change(self._it); self.show()",
)
_SHARERS = (
    ("pass", "0"),
    ("self._other = x", "self._other"),
    ("self._other = Box([x])", "vars(self).get('_other') or self._other"),
    ("self.part = Part(x)", "self.part._held"),
)
_WAYS = {
    "a plain read": lambda node: node.root.read(),
    "a linearizable read": lambda node: run_read(node.machine.state, "read", [], {}),
    "a setter": lambda node: setattr(node.root, "setting", 1),
}
# Where a value is stored, and how a method gets it.
_PLACES = (
    ("x", "self.it"),
    ("x", "vars(self)['it']"),
    ("x", "dict(vars(self))['it']"),
    ("x; self._get = lambda: self.it", "self._get()"),
    ("{x: 1}", "[*self.it][0]"),
    ("Box(({x},))", "[*self.it.held[0]][0]"),
    ("Hooked([x])", "self.it.held[0]"),
    ("raftd.ReplicatedDict({'a': [x]})", "self.it['a'][0]"),
    ("raftd.ReplicatedQueue([x])", "self.it.get()"),
    ("raftd.ReplicatedSet([x])", "next(iter(self.it))"),
    ("0", "given"),
)
_USES = ("''.join([x])", "{'s': 1}.get(x)", "type(x).__name__", "x is Size.S", "x in 'sm'")

_CACHING = """
import raftd

class Part(raftd.Replicated):
    _of_class, of_class = {{}}, {{}}

    def __init__(self, n):
        self.n, self._lazy, self._large = n, None, dict.fromkeys(range(600))
        self._memo = self._alias = {{}}

    @raftd.readonly
    def read(self):
        self._lazy = self._lazy or {{}}
        return self.{cache}.setdefault("n", self.n)

class Root(raftd.Replicated):
    def __init__(self): self.part = Part(0)

    @raftd.replicated
    def run(self):
        part = self.part
        part.n += 1
        {emptying}
"""
_CACHES = ("_memo", "_lazy", "_large", "_of_class", "of_class")
_EMPTYINGS = ("(part.{} or dict()).clear()", "(part.{} or dict()).pop('n', 0)", "part.{} = dict()")


def _source(init, act, shown="", change="pass", more=""):
    return _SOURCE.format(init=init, act=act, shown=shown, change=change, more=more)


def _captured(value, store, captor):
    """The change is stored or refused alike by all members, or a warning says that it is not."""
    init = f"x = {value[0]}; self.it = {store}; self._it = {captor[0]}"
    cluster = Cluster(_source(init, captor[1], "self.it", value[1]))
    node = cluster.nodes[0]
    before = cluster.call(node, "look")
    for _ in range(2):
        with suppress(TypeError), patch.object(logging.getLogger("raftd"), "warning") as warning:
            cluster.call(node, "run")
            is_told = "not the stored one" in str(warning.call_args_list)
            if cluster.call(node, "look") == before and not is_told:
                raise Wrong("an acknowledged change is not stored")
        node.start(node.program, node.checkpoint())


def _warnings_at_start(source):
    with patch.object(logging.getLogger("raftd"), "warning") as warning:
        Node(Program(source), CLUSTER_VERSION)
    return "".join(text % tuple(args) for (text, *args), _ in warning.call_args_list)


def _captured_private(value, store, captor):
    """A warning names both attributes, unless one is declared to belong to the process."""
    source = _source(f"x = {value[0]}; self._data = {store}; self._it = {captor}", "pass")
    for local in ([], ["_data"], ["_it"]):
        declared = source.replace("Root(raftd.Replicated", f"Root(raftd.Replicated, local={local}")
        if ("Root._it has captured Root._data" in _warnings_at_start(declared)) == bool(local):
            raise Wrong(f"the warning does not fit local={local}")


def _memoized(statement):
    """A warning names a memoized function if it can reach the object."""
    if ("lru_cache" in _warnings_at_start(_source(statement, "pass"))) != _MEMOIZED[statement]:
        raise Wrong("the warning is missing" if _MEMOIZED[statement] else "the warning is wrong")


def _shared_by_callbacks(captor):
    """Data that many callbacks lead to is searched once."""

    def calls(holders):
        init = (
            "x = [[n] for n in range(300)]; vars(self).update("
            f"{{f'_it{{n}}': {captor} for n in range({holders})}})"
        )
        with patch("gc.get_referents", wraps=gc.get_referents) as search:
            _warnings_at_start(_source(init, "pass"))
        return search.call_count

    if calls(10) > 2 * calls(1):
        raise Wrong("the start searches the same data for each callback")


def _odd_module(module, holder):
    """The class of a proxy, as of Celery or zope.interface, has no string as its module."""
    init = f"x = type('Proxy', (), dict(__module__={module}, __call__=id))(); {holder}"
    cluster = Cluster(_source(init, "pass"))
    cluster.call(cluster.nodes[0], "run")


def _unhashable_class(holder):
    """A metaclass with ``__eq__`` alone leaves its classes without a hash."""
    init = f"x = type('Meta', (type,), dict(__eq__=type.__eq__))('Unit', (), {{}})(); {holder}"
    cluster = Cluster(_source(init, "pass"))
    cluster.call(cluster.nodes[0], "run")


def _read(value, fetch, sharer, way):
    init = f"x = self._it = {value[0]}; {sharer[0]}"
    cluster = Cluster(_source(init, fetch, f"self._it, {sharer[1]}", value[1]))
    node = cluster.nodes[0]
    before = cluster.call(node, "look")
    for _ in range(2):
        for each in (way, "a linearizable read"):
            _WAYS[each](node)
            if run_read(node.machine.state, "peek", [], {}) != before:
                raise Wrong("a linearizable read sees a trace")
        if cluster.call(node, "look") != before:
            raise Wrong("a call sees a trace")


def _cached(cache, emptying):
    """A cache that a call empties is empty, whether a member gets the call or a snapshot."""
    cluster = Cluster(_CACHING.format(cache=cache, emptying=emptying.format(cache)))
    node, other, _ = cluster.nodes
    for number, is_up in enumerate((False, True, True, False, False, True)):
        node.program.enter()
        found = node.root.part.read(), run_read(node.machine.state, "part.read", [], {})
        if found != (number, number):
            raise Wrong(f"reads answer {found} from an outdated cache, instead of {number}")
        node.is_up = is_up
        cluster.call(other, "run")
        if not is_up:
            node.program.enter()
            node.install(other.checkpoint())


def _without_class(place, use):
    """A member applies a call that does not get the value, and stops at one that does."""
    size, act = "Size = enum.StrEnum('Size', 'S')", f"x = {place[1]}; return {use}"
    init = f"x = Size.S; self.it = {place[0]}"
    cluster = Cluster(_source(init, act, more=f"{size}; raftd.storable(Size)"))
    node, other, _ = cluster.nodes
    node.is_up = False
    cluster.call(other, "look")
    applied = other.applied
    cluster.call(other, "run", other.program.enter().Size.S if place[1] == "given" else None)
    node.start(Program(_source(init.replace("Size.S", "0"), act, more=size)), node.checkpoint())
    cluster.catch_up(node)
    if node.applied != applied or "the class Size" not in node.failure:
        raise Wrong(f"a member has not stopped at the call that needs the class: {node.failure}")


def trials():
    """Yield the name of each trial, a function that raises Wrong, and its arguments."""
    for name, function, choices in (
        ("a captured value", _captured, (_STORABLE, _STORES, _CAPTORS)),
        ("a captured private value", _captured_private, (_STORABLE, _STORES[:2], _PRIVATE_CAPTORS)),
        ("a memoized method", _memoized, (_MEMOIZED,)),
        ("a search at the start", _shared_by_callbacks, (_CALLBACKS,)),
        ("a search at the start", _odd_module, (("None", "property()"), _PROXY_HOLDERS)),
        ("a search at the start", _unhashable_class, (_PROXY_HOLDERS,)),
        ("a trace", _read, (_STORABLE + _UNDECLARED, _FETCHES, _SHARERS, _WAYS)),
        ("a cache", _cached, (_CACHES, _EMPTYINGS)),
        ("a cache", _cached, (_CACHES[:3], ["self.part = Part(part.n)"])),
        ("a missing class", _without_class, (_PLACES, _USES)),
    ):
        for arguments in product(*choices):
            yield f"{name}: {arguments}", function, arguments
