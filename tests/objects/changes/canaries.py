"""Only some members have a new field, whose default may contain another new field.

The oracle: the members agree, and each way to look up an item of a set finds it.
"""

from contextlib import nullcontext, suppress
from importlib import import_module
from itertools import count, product

from raftd.objects.apply.queries import READ
from raftd.objects.format import features
from raftd.objects.format.calls import ObjectCall
from tests.objects.changes.cluster import CLUSTER_VERSION, Cluster, Program, Refused, Wrong
from tests.objects.changes.older_defaults import roll

_SOURCE = """
import dataclasses, enum, pydantic, raftd

def made(factory): return dataclasses.field(default_factory=factory)
if NEW: raftd.storable(enum.Enum("Other", "A"))  # A new class has the keys of all sets checked.

@raftd.storable
{}
    id: int = 0
    if NEW: tags: object = {}

@raftd.storable
@dataclasses.dataclass(frozen=True)
class Outer:
    id: int
    {}

class Root(raftd.Replicated):
    def __init__(self):
        self.seen = raftd.ReplicatedSet()
        if NEW: self.fresh = raftd.ReplicatedSet([Outer(0)])
    @raftd.replicated
    def make(self, id):
        self.seen.add(Outer(id))
        self.last = list(self.seen)
    @raftd.replicated
    def drain(self): return all(map(self.seen.discard, list(self.seen)))
    @raftd.readonly
    def look(self, fails):
        if fails: raise LookupError(*self.last)
        return self.last
"""
_HEADS = (
    "@dataclasses.dataclass(frozen=True)\nclass Inner:",
    "@dataclasses.dataclass(eq=False, slots=True)\nclass Inner:",
    "class Inner(pydantic.BaseModel, frozen=True):",
)
_INNER_DEFAULTS = "('a',)", "made(lambda: ('a',))"
_OUTER_FIELDS = (
    "part: object = Inner()",
    "if NEW: part: object = made(lambda: 1)",
    "if NEW: part: object = Inner()",
    "if NEW: part: object = made(Inner)",
    "if NEW: part: object = made(lambda: frozenset([Inner(tags=('a',))]))",
    "if NEW: part: object = made(lambda: Inner(tags=Inner()))",
)

_STORED_NAME = """
import dataclasses, pydantic, raftd, typing

@raftd.storable
{}
    id: int = 0
    if DEFAULT: size: int = DEFAULT

@raftd.storable
@dataclasses.dataclass(frozen=True)
class Outer:
    part: object = dataclasses.field(hash=False)

class Root(raftd.Replicated):
    def __init__(self): self.seen = raftd.ReplicatedSet()
    @raftd.replicated
    def make(self, size):
        inner = Inner(size=size) if DEFAULT else Inner()
        if not DEFAULT: vars(inner)["size"] = size
        self.seen.add({})
    @raftd.replicated
    def finds(self): return all(each in self.seen for each in self.seen)
"""
_WITH_ATTRIBUTES = _HEADS[0], "@dataclasses.dataclass(eq=False)\nclass Inner:"
_ITEMS = "inner", "Outer(inner)", "Outer({'a': inner})"


def trials():
    stored = [
        *product(_WITH_ATTRIBUTES, [0]),
        *product((*_HEADS, "class Inner(typing.NamedTuple):"), (1, 2)),
    ]
    for (head, default), item, size in product(stored, _ITEMS, (1, 2)):
        if CLUSTER_VERSION >= 4:
            each = head, item, size, default
            yield "{!r} in {} stores {}, with the default {}.".format(*each), run_stored_name, each
    for each in product(_HEADS, _INNER_DEFAULTS, _OUTER_FIELDS):
        yield "A canary has {!r} with {}, and '{}'.".format(*each), run, each
    for each in product(_HEADS, _INNER_DEFAULTS, _OUTER_FIELDS[:2]) if CLUSTER_VERSION >= 4 else ():
        yield "A field of {!r} with {} returns, and '{}'.".format(*each), run_return, each


def run(*parts):
    source, ids = _SOURCE.format(*parts), count(1)
    cluster = Cluster("NEW = False" + source)
    cluster.call(cluster.nodes[0], "make", 0)
    for at, is_new in (0, True), (0, False), (0, True), (1, True), (2, True):
        node = cluster.nodes[at]
        node.start(Program(f"NEW = {is_new}{source}"), node.checkpoint())
        with suppress(Refused):  # Initial items may wait for the other members.
            cluster.prepare(node)
        _correct_keys(cluster, node)
        cluster.call(node, "make", next(ids))
        item, root = node.program.enter().Outer(0), node.machine.state.objects[""]
        for name in ("seen", "fresh")[: 1 + is_new]:
            for each in item, *getattr(root, name):
                if not all(found := _lookups(cluster, node, name, each)):
                    raise Wrong(f"{name} misses {each}: {found}")
        if CLUSTER_VERSION >= 4 and at < 2:
            _check_older_client(cluster, node, cluster.nodes[2])


def _check_older_client(cluster, node, older):
    """It must get the same values from both releases, since it may write them back."""

    def read(member, fails):
        call = ObjectCall(member.program.enter().Root.look._raftd_spec, "", (fails,), {})
        try:
            found = cluster.outcome(older, member.machine.query(None, READ + call.command()))
        except LookupError as error:
            found = error.args
        return cluster.command(older, "seen.update", list(found))

    for fails in False, True:
        if (command := read(node, fails)) != read(older, fails):
            raise Wrong(f"an older client would send {command}")


def run_return(*parts):
    """An item has the field, which was removed before the first schema."""
    source = _SOURCE.format(*parts)
    cluster = Cluster("NEW = True" + source, 3)
    cluster.call(node := cluster.nodes[0], "make", 0)
    roll(cluster, "NEW = False" + source)
    cluster.raise_version(4)
    _correct_keys(cluster, node)
    try:
        node.start(Program("NEW = True" + source), node.checkpoint())
    except Refused:  # A dataclass without slots has kept it as an attribute.
        return
    if not cluster.call(node, "drain"):
        raise Wrong("a set misses its item")


def run_stored_name(head, item, size, default):
    """An item has the name of a new field: as an attribute, or from before the first schema."""
    first, old, new = (f"DEFAULT = {n}{_STORED_NAME.format(head, item)}" for n in (default, 0, 1))
    cluster = Cluster(first, 3)
    cluster.call(node := cluster.nodes[0], "make", size)
    roll(cluster, old)
    cluster.raise_version(4)
    _correct_keys(cluster, node)
    disk = node.checkpoint()
    try:
        node.start(Program(new), disk)
    except Refused:
        if size == default == 1:
            raise
        node.start(Program(old), disk)
        cluster.call(node, "seen.clear")
    for node in cluster.nodes * 2:
        node.start(Program(new), node.checkpoint())
        cluster.prepare(node)
        if not cluster.call(node, "finds"):
            raise Wrong("a set misses its item")


def _correct_keys(cluster, node):
    if CLUSTER_VERSION >= 4:
        node.program.enter()
        find = import_module("raftd.objects.apply.outdated_keys").key_commands
        for command in list(filter(None, find(node.machine.state))):
            cluster.propose(node, command)


def _lookups(cluster, node, name, item):
    """Return the answers of a plain read, a client's, and a linearizable one."""
    state = node.machine.state
    call = ObjectCall(type(state.objects[name]).contains._raftd_spec, name, (item,), {})
    answer = cluster.outcome(node, node.machine.query(None, READ + call.command()))
    with features.using_schemas(state.schemas) if CLUSTER_VERSION >= 4 else nullcontext():
        (copy,), _ = call.arguments()
    return item in state.objects[name], answer, copy in state.objects[name]
