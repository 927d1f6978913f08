"""A field is rolled back, and returns in a release that cannot read its former values.

The oracle: that release is refused at its start, and the remedies work. No member stops.
"""

from itertools import product

from tests.objects.changes import kinds
from tests.objects.changes.cluster import Cluster, Program, Refused, Wrong
from tests.objects.changes.kinds import Field

_ROOT = """
class Root(raftd.Replicated):
    def __init__(self): self.held, self.more = raftd.ReplicatedDict(), raftd.ReplicatedDict()

    @raftd.replicated
    def use(self): [Item(a=1), *self.held.values(), *(self.more.values() if USES else ())]
"""
_ENUM = "Level = raftd.storable(enum.Enum('Level', {!r}))\n"
_FLAG = _ENUM.replace("Enum", "Flag")
_RECORD = "{0} = raftd.storable(collections.namedtuple({0!r}, 'x'))\n"
_HOOKS = "raftd.storable(complex, encode=lambda z: z.real, decode=complex)\n"
_VERSION = "raftd.storable(complex, version=2, encode=str, decode=complex)\n"

# A value, the declarations that it needs, and those of the later release.
_LOSSES = {
    "its enum": ("Level.LOW", _ENUM.format("HIGH LOW"), ""),
    "a member": ("Level.LOW", _ENUM.format("HIGH LOW"), _ENUM.format("HIGH")),
    "a flag": ("Level.LOW", _FLAG.format("HIGH LOW"), _FLAG.format("HIGH")),
    "the name of a class": ("(Old(1),)", _RECORD.format("Old"), _RECORD.format("New")),
    "its hooks": ("1 + 0j", _HOOKS, ""),
    "a version of hooks": ("1j", _HOOKS + _VERSION, _HOOKS),
}
_PARTS = "a member", "a flag", "a version of hooks"  # Even a carried value keeps these.


def _returned(kind, loss, place):
    value, former, later = _LOSSES[loss]

    def source(declared, default="", options=""):
        fields = [Field("a"), Field("b", default, type="typing.Any")][: 2 if default else 1]
        record = kinds.record(kind, fields, options)
        return f"{kinds.HEAD}{declared}{record}{_ROOT}USES = {bool(default)}"

    def roll_out(*release, count=3):
        for each in cluster.nodes[:count]:
            each.start(Program(source(*release)), each.checkpoint())
            cluster.prepare(each)
            cluster.call(each, "use")
            if each.failure:
                raise Wrong(f"a member has stopped: {each.failure}")

    def store(text, name="held"):
        cluster.call(node, f"{name}.set", "item", eval(text, vars(node.program.enter())))

    node = (cluster := Cluster(source(""))).nodes[0]
    if place == "an older row":
        store("Item(a=1)")
    stored = {"a row": f"Item(a=1, b={value})", "another attribute": value}.get(place)
    roll_out(former, "0" if stored else value)
    if stored:
        store(stored, "held" if place == "a row" else "more")
    elif place != "the default":
        roll_out(former, "0")
    roll_out("")
    disk = node.checkpoint()
    try:
        roll_out(later, "0")
    except Refused as error:
        if place == "no value" or "declare" not in str(error):
            raise Wrong(f"it is refused: {error}") from None
        node.start(Program(source("")), disk)
        roll_out(former, "0", count=1)
        roll_out("", count=1)
        if not (stored and loss in _PARTS):
            roll_out(later, "0", "renamed={'b': 'b2'}")


def trials():
    """Yield the name of each trial, a function that raises Wrong, and its arguments."""
    places = "the default", "a row", "an older row", "no value"
    others = product(["dataclass"], _PARTS, ["another attribute"])
    for case in *product(kinds.RECORDS, _LOSSES, places), *others:
        yield "a field of a {} returns without {}, which {} needs".format(*case), _returned, case
