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

_SET = """
    def __init__(self): self.held = raftd.ReplicatedSet()

    @raftd.replicated
    def use(self):
        self.held.add(Item(a=1))
        self.held.remove(Item(a=1))
"""
_SUBCLASS = "class Tag({0}): pass\nraftd.storable(Tag, encode={0}, decode=Tag)\n"
_KEYS = {
    **{base: ("Tag()", _SUBCLASS.format(base)) for base in ("str", "int", "tuple", "frozenset")},
    "float in a tuple": ("(Tag(),)", _SUBCLASS.format("float")),
    **{loss: _LOSSES[loss][:2] for loss in ("its enum", "its hooks", "the name of a class")},
}
# The default in each release; the last one lacks the class.
_HISTORIES = {
    "rolled back": ("", "{}", ""),
    "removed": ("{}", "", ""),
    "replaced": ("{}", "0", "0"),
    "replaced and removed": ("{}", "0", "", ""),
    "adopted and removed": ("0", "{}", "", ""),
}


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
        if "and remove it" in str(error) and "no stored value" not in str(error):
            raise Wrong(f"the advice would stop members that use a value: {error}") from None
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


def _in_keys(kind, key, history):
    value, declared = _KEYS[key]

    def source(declared, default):
        return _source(kind, declared, default.format(value)).rpartition("USES =")[0] + _SET

    first, *others, last = _HISTORIES[history]
    cluster = Cluster(source(declared, first))
    for default in others:
        _roll_out(cluster, source(declared, default))
    if history == "rolled back":
        _roll_out(cluster, source("", last))
    else:
        _roll_out_or_mend(cluster, source("", last), source(declared, last))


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
    for case in product(("frozen dataclass", "named tuple"), _KEYS, _HISTORIES):
        yield "a set has a {} whose default ({}) is {}.".format(*case), _in_keys, case
