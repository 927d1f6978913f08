"""A program that reads a value of each kind of class in every way, copies it, and writes it back.

Its older release lacks two fields, and the enum in one of them. As a script it runs a node.
"""

import asyncio
import copy
import itertools
import pickle
import sys
import types

import raftd
from raftwire.errors import AdminError
from tests.objects.changes import kinds

_COLOR = "import enum, raftd\nItemColor = raftd.storable(enum.Enum('ItemColor', 'RED BLUE'))\n"
_FIELDS = [
    kinds.Field("a"),
    kinds.Field("b", "2"),
    kinds.Field("c", "ItemColor.RED", type="ItemColor", other="ItemColor.BLUE"),
]
SOURCES = {
    kind: (kinds.record(kind, _FIELDS[:1]), _COLOR + kinds.record(kind, _FIELDS))
    for kind in kinds.RECORDS
} | {
    case.kind: case.releases
    for case in kinds.cases()
    if case.change in ("a member is renamed", "nothing changes")
}
COPIES = {
    "none": lambda module, value: value,
    "replace": lambda module, value: module.bump(value),
    "copy": lambda module, value: copy.copy(value),
    "deepcopy": lambda module, value: copy.deepcopy(value),
    "pickle": lambda module, value: pickle.loads(pickle.dumps(value)),
}


def declare(*, is_newer):
    """Return a module for each kind of class."""
    modules = {}
    for number, (kind, sources) in enumerate(SOURCES.items()):
        name = f"round_trip_{number}"
        modules[kind] = sys.modules[name] = types.ModuleType(name)
        exec(sources[is_newer].replace("Item", f"Item{number}"), vars(modules[kind]))
    return modules


def originals(module):
    """Return two values; those with fields differ only in the ones that the older release lacks."""
    values = [module.build(1), module.build(1, True)]
    return set(values) if values[0].__hash__ else values


class Root(raftd.Replicated):
    def __init__(self):
        self.whole = None
        self.held, self.written = raftd.ReplicatedDict(), raftd.ReplicatedDict()
        self.queue = raftd.ReplicatedQueue()

    @raftd.replicated
    def fetch(self):
        self.whole = self.held["all"]
        self.queue.put(self.held["all"])
        return self.held["all"]

    @raftd.replicated
    def fail(self):
        raise ValueError("conflict", self.held["all"])

    @raftd.readonly
    def look(self):
        return self.whole


def _ways_out(root):
    watch = raftd.Watch(root.queue)
    yield "result", root.fetch()
    yield "awaited result", asyncio.run(root.fetch.aio())
    yield "repeated result", root.fetch.options(idempotency_key="first")()
    yield "watch", next(watch).value
    yield "get", root.queue.get()
    yield "take", root.queue.take().item
    yield "item", root.held["all"]
    yield "attribute", root.whole
    yield "read", root.look()
    yield "awaited read", asyncio.run(root.look.aio())
    yield "listing", root.held.values()[0]
    try:
        root.fail()
    except ValueError as error:
        yield "exception", error.args[1]


def write_back(root, modules, *, may_be_refused=False):
    """Store each copy; return those that were refused."""
    unstored = {}
    for way, values in _ways_out(root):
        for kind, module in modules.items():
            copies = {
                f"{kind}/{way}/{name}": [duplicate(module, each) for each in values[kind]]
                for name, duplicate in COPIES.items()
            }
            try:
                root.written.update(copies)
            except AdminError as error:
                if not (may_be_refused and error.details.get("reason") == "lacks"):
                    raise
                unstored |= copies
    return unstored


def wrong(values, modules):
    """Return the keys of the copies that do not mean what they should in the newer release."""
    found = []
    for key, copies in values.items():
        kind, _, name = key.split("/")
        module = modules[kind]
        meant = [module.meaning(COPIES[name](module, each)) for each in originals(module)]
        if tuple(map(module.meaning, copies)) not in itertools.permutations(meant):
            found.append(key)
    return found


def node_of(kind, root, directory, address):
    quick = {"heartbeat": 0.01, "election_timeout": 0.05, "fsync": "unsafe-never"}
    paths = {"data_dir": f"{directory}/data", "admin_socket": f"{directory}/socket"}
    return kind(1, {1: address}, objects={"root": root}, **paths, **quick)


if __name__ == "__main__":
    declare(is_newer=sys.argv[1] == "newer")
    with node_of(raftd.BlockingNode, Root(), *sys.argv[2:]) as node:
        node.ready()
        print("ready", flush=True)
        sys.stdin.read()
