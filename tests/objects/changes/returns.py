"""A release cannot read the former values or default of a field, as when that field returns.

The oracle: that release is refused at its start, and the remedies work. No member stops.
"""

from functools import partial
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


def _source(kind, declared, default="", options="", name="b"):
    fields = [Field("a"), Field(name, default, type="typing.Any")][: 2 if default else 1]
    record = kinds.record(kind, fields, options)
    return f"{kinds.HEAD}{declared}{record}{_ROOT}USES = {bool(default)}"


def _roll_out(cluster, source, count=3, method="use"):
    for each in cluster.nodes[:count]:
        each.start(Program(source), each.checkpoint())
        cluster.prepare(each)
        cluster.call(each, method)
        if each.failure:
            raise Wrong(f"a member has stopped: {each.failure}")


def _roll_out_or_mend(cluster, source, *remedies, method="use"):
    """Roll a release out, or the remedies if its first member is refused."""
    node = cluster.nodes[0]
    disk = node.checkpoint()
    try:
        node.start(Program(source), disk)
    except Refused as error:
        if "declare" not in str(error):
            raise Wrong(f"it is refused: {error}") from None
        node.start(Program(remedies[0]), disk)
    else:
        remedies = [source]
    for each in remedies:
        _roll_out(cluster, each, method=method)


def _changed_default(kind, loss):
    value, former, later = _LOSSES[loss]
    cluster = Cluster(_source(kind, former, value))
    cluster.call(cluster.nodes[0], "use")
    last = _source(kind, later, "0")
    steps = [former, ""] if loss == "the name of a class" else [former]
    _roll_out_or_mend(cluster, last, *(_source(kind, each, "0") for each in steps), last)


def _renamed_meanwhile(kind):
    node = (cluster := Cluster(_source(kind, "", "0"))).nodes[0]
    cluster.call(node, "held.set", "item", node.program.enter().Item(a=1, b=7))
    _roll_out(cluster, kinds.HEAD + _ROOT, method="more.clear")
    releases = [_source(kind, "", "0", each, name="c") for each in ("", "renamed={'c': 'b'}")]
    _roll_out_or_mend(cluster, *releases, method="more.clear")
    node.program.enter()
    if (item := node.root.held["item"]).c != 7:
        raise Wrong(f"the value has become {item}")


def _returned(kind, loss, place):
    value, former, later = _LOSSES[loss]
    source = partial(_source, kind)

    def roll_out(*release, count=3):
        _roll_out(cluster, source(*release), count)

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
    for case in product(kinds.RECORDS, _LOSSES):
        yield "a {} changes a default and loses {}".format(*case), _changed_default, case
    for kind in kinds.RECORDS:
        yield f"a whole {kind} returns with a renamed field", _renamed_meanwhile, (kind,)
