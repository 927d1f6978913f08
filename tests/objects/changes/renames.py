"""A class with a stored value is replaced by another, without a declaration of the rename.

The oracle: that release is refused, whatever the class holds and whichever members have come and
gone, or have started on older data. Once no member has the class, any other may be added. A class
or a field that returns and cannot read its former values is refused in the same way.
"""

from contextlib import suppress
from itertools import product

from tests.objects.changes.cluster import CLUSTER_VERSION, Cluster, Node, Program, Refused, Wrong

_SOURCE = """
import dataclasses, enum, typing, raftd
{}
class Root(raftd.Replicated):
    @raftd.replicated
    def make(self): self.held = build()
"""

_DATACLASS = "@raftd.storable\n@dataclasses.dataclass\nclass NAME: %s\nbuild = NAME"
_TUPLE = "@raftd.storable\nclass NAME(typing.NamedTuple): %s\nbuild = NAME"

SHAPES = {  # The releases of each class before it is replaced.
    "a dataclass": [_DATACLASS % "a: int = 1"],
    "a dataclass without fields": [_DATACLASS % "pass"],
    "a dataclass that has lost its fields": [_DATACLASS % "a: int = 1", _DATACLASS % "pass"],
    "a named tuple without fields": [_TUPLE % "pass"],
    "an open model": [
        "import pydantic\nclass NAME(pydantic.BaseModel, extra='allow'): a: int = 1\n"
        "build = raftd.storable(NAME)"
    ],
    "an enum": ["NAME = raftd.storable(enum.Enum('NAME', 'A'))\ndef build(): return NAME.A"],
    "hooks": ["class NAME(list): pass\nbuild = raftd.storable(NAME, encode=list, decode=NAME)"],
}
HISTORIES = (
    "no other member",
    "a newcomer stays",
    "a newcomer has left",
    "a member has missed the value",
    "a member has replayed the log",
    "removed",
    "returned",
    "returned on two members",
    "a canary",
)


def deploy(cluster, node, source):
    """Restart one member with a release, and return its state."""
    node.program.enter()
    node.start(Program(source), node.checkpoint())
    cluster.record(node)
    with suppress(Refused):  # The initial values wait.
        cluster.prepare(node)
    return node.machine.state


def deploy_all(cluster, source):
    for node in cluster.nodes:
        deploy(cluster, node, source)


def start_on_older_data(cluster, source):
    """Let a release pass the check of one member, as if all calls came after its saved state."""
    cluster.nodes[-1].announced = Node(Program(source), CLUSTER_VERSION).announced
    cluster.record(cluster.nodes[0])


def _replay_and_propose(cluster, source):
    """Let one member apply the whole log with a release, and propose the schemas from its data."""
    first, _, last = cluster.nodes
    last.start(Program(source), last.saved)
    while last.is_up and last.applied < first.applied:
        with suppress(Wrong):  # It may differ, as the manual says; the others must not follow it.
            cluster.catch_up(last)
    members = [each.announced for each in cluster.nodes]
    command = last.is_up and last.machine._raftd_next_command(members)
    last.is_up = False
    first.program.enter()
    if command:
        cluster.propose(first, command)
    cluster.record(first)


def _try_elsewhere(cluster, source, history):
    """Give a release to a node whose check does not see the stored value."""
    if "newcomer" in history:
        cluster.admit(source)
    if "missed" in history:
        start_on_older_data(cluster, source)
    if "replayed" in history:
        _replay_and_propose(cluster, source)
    if "has left" in history:
        cluster.dismiss()


def replace(shape, history):
    releases = [_SOURCE.format(each.replace("NAME", "Old")) for each in SHAPES[shape]]
    renamed = releases[-1].replace("Old", "New")
    cluster = Cluster(releases[0])
    node = cluster.nodes[0]
    cluster.call(node, "make")
    for source in releases[1:]:
        deploy_all(cluster, source)
    if history.startswith(("removed", "returned")):
        deploy_all(cluster, _SOURCE.format(""))
    if history == "returned":
        deploy_all(cluster, releases[-1])
    for each in cluster.nodes[:2] if history == "returned on two members" else ():
        deploy(cluster, each, releases[-1])
    if history == "a canary":  # A release with both classes is tried, and rolled back.
        for source in _SOURCE.format(SHAPES[shape][-1].replace("NAME", "New")) + releases[-1], None:
            deploy(cluster, node, source or releases[-1])
    _try_elsewhere(cluster, renamed, history)
    try:
        node.start(Program(renamed), node.checkpoint())
    except Refused as error:
        if history == "removed" or "name='Old'" not in str(error):
            raise Wrong(f"it is refused: {error}") from None
    else:
        if history != "removed":
            raise Wrong("the first method to use the stored value would stop all members")


_COUPON = _DATACLASS.replace("NAME", "Coupon")
_LEVEL = "Level = raftd.storable(enum.Enum('Level', %r))\ndef build(): return Level(1)\n"
_HOLDER = _LEVEL % "A" + _COUPON % "level: object = None" + "\ndef build(): return Coupon(Level.A)"

_MONEY = """
class Money(list): pass
raftd.storable(Money, encode=list, decode=Money)
def build(): return [Money([n]) for n in (*range(1, 20), -1, 20)]  # It is not among the samples.
"""
_SECOND = (
    "raftd.storable(Money, version=2, encode=lambda m: [*m, 0], decode=lambda d: Money(d[:1]))"
)
_STRICT = _MONEY.replace("decode=Money", "decode=lambda d: Money(d) if d[0] > 0 else 1 / 0")

RETURNS = {  # A release that stores a value, the next one, and one that could not read the value.
    "a class": (_COUPON % "amount: int = 1", "", _COUPON % "cents: int = 1"),
    "a class without a required field": (
        _COUPON % "amount: int" + "\ndef build(): return Coupon(1)",
        "",
        _COUPON % "pass",
    ),
    "an enum": (_LEVEL % "GOLD NONE", "", _LEVEL % "PREMIUM NONE"),
    "a field": (_HOLDER, _COUPON % "pass", _COUPON % "level: object = None"),
    "a version of hooks": (_MONEY + _SECOND, _MONEY, _STRICT + _SECOND),
}

_RIGHT = """
Right = raftd.storable(enum.IntFlag("Right", %r))
def build(): return Right(3)
"""
_OPEN = """
import pydantic
@raftd.storable
class Note(pydantic.BaseModel, extra="allow"): %s
def build(): return Note(tag="x")
"""
TAKEN = {  # A release with a part, and one without it, which stores a value in that part's place.
    "a flag whose bit is stored": (_RIGHT % "READ SHARE", _RIGHT % "READ"),
    "a field that is an extra": (_OPEN % "tag: str = ''", _OPEN % "pass"),
}
NEWCOMERS = HISTORIES[:5]


def bring_back(what, history):
    first, second, third = map(_SOURCE.format, RETURNS[what])
    cluster = Cluster(first)
    node = cluster.nodes[0]
    cluster.call(node, "make")
    if what == "a field":  # The class of its value goes a release later.
        deploy_all(cluster, _SOURCE.format(_LEVEL % "A" + RETURNS[what][1]))
    deploy_all(cluster, second)
    _try_elsewhere(cluster, third, history)
    with suppress(Refused):
        node.start(Program(third), node.checkpoint())
        raise Wrong("the stored value has lost its meaning")


def take_back(what, history, is_whole):
    having, lacking = map(_SOURCE.format, TAKEN[what])
    cluster = Cluster(having)
    node = cluster.nodes[0]
    deploy_all(cluster, lacking)
    cluster.call(node, "make")
    if is_whole:
        deploy_all(cluster, _SOURCE.format(""))
    _try_elsewhere(cluster, having, history)
    with suppress(Refused):
        node.start(Program(having), node.checkpoint())
        raise Wrong("members would store the value differently")


_DERIVED = "a: int = 1; b: int = pydantic.Field(default_factory=lambda data: data['a'])"
UNCHANGED = SHAPES | {
    "a flag": [_RIGHT % "READ"],
    "a factory of other fields": [_OPEN % _DERIVED],
    "a closed model with it": [(_OPEN % _DERIVED).replace("allow", "ignore")],
    "a model that holds a former class": [
        _OPEN % "x: object = None" + _COUPON % "pass" + "\ndef build(): return Note(x=Coupon())",
        _OPEN % "x: object = None",
    ],
}


def undo_removal(shape):
    """The removal of a class is rolled back, and each member is restarted once more."""
    releases = [_SOURCE.format(each) for each in UNCHANGED[shape]]
    cluster = Cluster(releases[0])
    cluster.call(cluster.nodes[0], "make")
    for source in *releases[1:], _SOURCE.format(""):
        deploy_all(cluster, source)
    try:
        for node, _ in product(cluster.nodes, range(2)):
            deploy(cluster, node, releases[-1])
    except Refused as error:
        raise Wrong(f"it is refused: {error}") from None


def trials():
    """Yield the name of each trial, a function that raises Wrong, and its arguments."""
    for case in product(SHAPES, HISTORIES) if CLUSTER_VERSION >= 4 else ():
        yield f"an undeclared rename: {', '.join(case)}.", replace, case
    for case in product(RETURNS, NEWCOMERS) if CLUSTER_VERSION >= 4 else ():
        yield f"an unreadable return: {', '.join(case)}.", bring_back, case
    for case in product(TAKEN, NEWCOMERS, (False, True)) if CLUSTER_VERSION >= 4 else ():
        yield f"a return to a place in use: {', '.join(map(str, case))}.", take_back, case
    for shape in UNCHANGED if CLUSTER_VERSION >= 4 else ():
        yield f"an unchanged return: {shape}.", undo_removal, (shape,)
