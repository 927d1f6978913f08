"""Fields of a dataclass whose values pass through a property or another descriptor."""

from itertools import permutations, product

from tests.objects.changes.cluster import CLUSTER_VERSION, Cluster, Program, Refused, Wrong

_SOURCE = """
import dataclasses, raftd

class Checked:
    def __init__(self, place): self.place = place
    def __get__(self, peer, kind): return vars(peer).get(self.place, 80) if peer else 80
    def __set__(self, peer, value): vars(peer)[self.place] = value

def get(peer): return peer._port
def put(peer, value): peer._port = value
def lookup(peer, name):
    value = object.__getattribute__(peer, name)
    return abs(value) if name == "port" else value

@raftd.storable
@dataclasses.dataclass(unsafe_hash=True)
class Peer:
    host: str
    {field}

@raftd.storable
@dataclasses.dataclass(frozen=True)
class Link:
    to: Peer

def item(port):
    peer = Peer("a", port)
    return {place}

class Root(raftd.Replicated):
    def __init__(self): self.peers = raftd.ReplicatedSet()
    @raftd.replicated
    def add(self, port): return self.peers.add(item(port))
    @raftd.replicated
    def make(self): self.peer = Peer("a")
"""
_RELEASES = {
    "no field": "",
    "a plain field": "port: int = 80",
    "a descriptor": "port: int = Checked('_port')",
    "a renamed descriptor": "number: int = Checked('_number')",
}
_UNCHANGED = {
    "a descriptor": _RELEASES["a descriptor"],
    "a descriptor in place": "port: int = Checked('port')",
    "a property": "port: int = property(get, put)",
    "a later descriptor": "port: int = 80\nPeer.port = Checked('_port')",
    "a later property": "port: int\nPeer.port = property(get, put)",
    "a later property with a default": "port: int = 80\nPeer.port = property(get, put)",
    "a converting getter": "port: int\nPeer.port = property(lambda peer: abs(peer._port), put)",
    "a __getattribute__": "port: int = 80\n    __getattribute__ = lookup",
}
_CONSTRUCTORS = {
    "a generated": "",
    "its own": "def __init__(self, host, port): self.host, self.port = host, port\n    ",
}
_PLACES = ["peer", "(1, peer)", "Link(peer)", "frozenset([peer])"]

_BACKED = """
import dataclasses, functools, raftd

def put(account, value):
    if type(value) is int:
        object.__setattr__(account, "_limit", {result})

def hook(account, name, value):
    object.__setattr__(account, name, value)
    if name == "limit":
        put(account, value)

def traced(kind):
    own = kind.__init__
    kind.__init__ = functools.wraps(own)(lambda *args, **kwargs: own(*args, **kwargs))
    return kind

@raftd.storable
{decorator}
class Account:
    _limit: int = dataclasses.field(init=False, {default})
    limit: int = {setter}

@raftd.storable
class Savings(Account): pass

def make(): return [kind(limit) for kind in (Account, Savings) for limit in (None, 1, 2, 500)]

class Root(raftd.Replicated):
    @raftd.replicated
    def open(self): self.accounts = make()
"""
_PROPERTY, _HOOK = "property(lambda account: account._limit, put)", "0\n    __setattr__ = hook"
_SETTERS = {
    "a property": ("@dataclasses.dataclass", _PROPERTY),
    "a property of a frozen class": ("@dataclasses.dataclass(frozen=True)", _PROPERTY),
    "a property in a decorated __init__": ("@traced\n@dataclasses.dataclass", _PROPERTY),
    "__setattr__": ("@dataclasses.dataclass", _HOOK),
    "__setattr__ with slots": ("@dataclasses.dataclass(slots=True)", _HOOK),
}
_OWN_INIT = "0\n    def __init__(self, limit): self._limit = limit"
_DEFAULTS = "default=", "default_factory=lambda: "
_RESULTS = "value", "value + account._limit"

_LAZY = """
import dataclasses, functools, raftd

class Notes:
    def __init__(self, items=()): self.items = list(items)
    def append(self, item): self.items.append(item)
    def __eq__(self, other): return self.items == other.items
    __hash__ = object.__hash__

raftd.storable(Notes, encode=lambda notes: notes.items, decode=Notes)

@raftd.storable
@dataclasses.dataclass(frozen=True)
class Frozen:
    items: list = dataclasses.field(default_factory=list)
    append = Notes.append

class Hashed(Notes):
    def __hash__(self): return 0

raftd.storable(Hashed, encode=lambda notes: notes.items, decode=Hashed)

def checked(kind):
    @functools.wraps(kind.__init__)
    def init(*args, _own=kind.__init__): _own(*args)
    kind.__init__ = init
    return kind

@raftd.storable
{decorator}
class Account:
    notes: object = dataclasses.field(init=False, {default})
    def __post_init__(self):
        if getattr(self, "notes", None) is None:
            self.notes = {kind}()
        self.notes.append("opened")

def make(): return Account()

class Root(raftd.Replicated):
    @raftd.replicated
    def open(self): self.accounts = make()
"""
_DECORATORS = {
    "plain": "@dataclasses.dataclass",
    "slots": "@dataclasses.dataclass(slots=True)",
    "a decorator without a closure": "@checked\n@dataclasses.dataclass",
}

_INHERITED = """
import dataclasses, raftd

@dataclasses.dataclass(slots={slots})
class Base:
    limit: int = dataclasses.field(init={init}, {base})

@raftd.storable
@dataclasses.dataclass(init=False, slots={slots})
class Account(Base):
    limit: int = dataclasses.field(init={init}, {default})

def make(): return [Account().limit]

class Root(raftd.Replicated):
    @raftd.replicated
    def open(self): self.account, self.accounts = Account(), make()
"""
_NUMBERS = ("12", "13"), ("11", "22"), ("12", "11"), ("13", "23")
"""For two releases, the defaults of the base and of the subclass."""

_WRAPPED = """
import dataclasses, functools, inspect, raftd

def renaming(own):
    @functools.wraps(own)
    def init(self, **kwargs):
        return own(self, **({{"limit": kwargs.pop("cap")}} if "cap" in kwargs else {{}}), **kwargs)
    return init

def converting(own):
    @functools.wraps(own)
    def init(self, **kwargs):
        known = inspect.signature(own).parameters
        own(self, **{{k: known[k].annotation(v) if k in known else v for k, v in kwargs.items()}})
    return init

@raftd.storable
@dataclasses.dataclass(kw_only={kw_only})
class Account:
    limit: int = dataclasses.field({default})
    fee: int = {number}
    {more}

Account.__init__ = {wrapper}

def make(): return [Account(), Account(cap=1), Account(cap=2), Account(fee="7")]

class Root(raftd.Replicated):
    @raftd.replicated
    def open(self): self.accounts = make()
"""
_WRAPPERS = "renaming(converting(Account.__init__))", "converting(renaming(Account.__init__))"
_BODIES = {
    "a hidden field": "rate: int = dataclasses.field(init=False, default_factory=lambda: {0})",
    "its own": "def __init__(self, limit: int = {0}, fee: int = {0}):"
    " self.limit, self.fee = limit, fee",
}


def trials():
    for each in product(_UNCHANGED, _PLACES):
        yield "an unchanged field behind {}, as {} in a set.".format(*each), run_unchanged, each
    for each in product(_UNCHANGED, _CONSTRUCTORS):
        yield "a default of the host behind {}, with {} __init__.".format(*each), run_default, each
    for each in permutations(_RELEASES, 2):
        yield "descriptors: {} becomes {}.".format(*each), run_change, each
    for each in product(_SETTERS, _DEFAULTS, _DEFAULTS, _RESULTS):
        yield f"a backing field gets another default: {each}.", run_backed, each
    yield "its own __init__ assigns the value of a changed factory.", run_own_init, ()
    for each in product(_DECORATORS, ("list", "Notes", "Frozen", "Hashed")):
        yield f"a factory gives way to None: {each}.", run_lazy, each
    for each in product((False, True), (False, True), _DEFAULTS, _DEFAULTS, _NUMBERS):
        if each[:4] == (False, False, *_DEFAULTS) and each[4][0][0] != each[4][1][0]:
            continue  # The field stays unset, and shows a changed constant of the base.
        yield f"an inherited __init__ has another default: {each}.", run_inherited, each
    yield (
        "an unused default cannot be stored.",
        run_inherited,
        (False, True, "default=", "default=1j * ", ("11", "21")),
    )
    for each in product(_WRAPPERS, _BODIES, _DEFAULTS, (False, True)):
        yield f"a decorator edits the arguments of __init__: {each}.", run_wrapped, each


def run_unchanged(field, place):
    source = _SOURCE.format(field=_UNCHANGED[field], place=place)
    cluster, added = Cluster(source, 3), []
    first = cluster.nodes[0]
    for ports in (80, 81, -82), (80, 81, -81, 82, -82, 83, 83):
        for port in ports:
            item = first.program.enter().item
            if (item(port) in map(item, added)) == cluster.call(first, "add", port):
                raise Wrong(f"unlike a plain set, for {port} after {added}")
            added.append(port)
        if cluster.cluster_version < CLUSTER_VERSION:
            cluster.raise_version(CLUSTER_VERSION)
        first.start(Program(source), first.checkpoint())


def run_default(field, constructor):
    source = _SOURCE.format(field=_CONSTRUCTORS[constructor] + _UNCHANGED[field], place="peer")
    cluster = Cluster(source)
    for port, node in enumerate(cluster.nodes):
        node.start(Program(source.replace("80", "8080")), node.checkpoint())
        cluster.record(node)
        cluster.call(node, "add", port)


def run_change(before, after):
    old, new = (_SOURCE.format(field=_RELEASES[each], place="peer") for each in (before, after))
    cluster = Cluster(old)
    first = cluster.nodes[0]
    try:
        first.start(Program(new), first.checkpoint())
    except Refused as error:
        if "descriptor" not in before + after or "descriptor" not in str(error):
            raise Wrong(f"refused: {error}") from None
    else:
        cluster.call(first, "make")


def run_backed(setter, before, after, result):
    decorator, field = _SETTERS[setter]
    parts = {"decorator": decorator, "setter": field, "result": result}
    old, new = (_BACKED.format(default=each, **parts) for each in (before + "1", after + "2"))
    upgrade_and_roll_back(old, new)


def run_own_init():
    parts = {"decorator": "@dataclasses.dataclass", "setter": _OWN_INIT, "result": "value"}
    defaults = "default_factory=lambda: 1", "default_factory=lambda: 2"
    upgrade_and_roll_back(*(_BACKED.format(default=each, **parts) for each in defaults))


def run_lazy(decorator, kind):
    parts = {"decorator": _DECORATORS[decorator], "kind": kind}
    defaults = f"default_factory=lambda: {kind}(['new'])", "default=None"
    upgrade_and_roll_back(*(_LAZY.format(default=each, **parts) for each in defaults))


def run_inherited(slots, init, base, default, numbers):
    parts = {"slots": slots, "init": init}
    old, new = (_INHERITED.format(base=base + a, default=default + b, **parts) for a, b in numbers)
    upgrade_and_roll_back(old, new)


def run_wrapped(wrapper, body, default, kw_only):
    parts = {"wrapper": wrapper, "kw_only": kw_only}
    old, new = (
        _WRAPPED.format(default=default + n, number=n, more=_BODIES[body].format(n), **parts)
        for n in "12"
    )
    upgrade_and_roll_back(old, new)


def upgrade_and_roll_back(old, new):
    cluster = Cluster(old)
    for release in new, old:
        for node in cluster.nodes:
            node.start(Program(release), node.saved)
            cluster.catch_up(node)
            cluster.prepare(node)
            cluster.call(node, "open")
        if node.root.accounts != node.program.enter().make():
            raise Wrong(f"a method makes {node.root.accounts}")
