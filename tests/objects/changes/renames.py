"""A class with a stored value is replaced by another, without a declaration of the rename.

The oracle: that release is refused, whatever the class holds and whichever members have come and
gone. Once no member has the class, any other may be added.
"""

from itertools import product

from tests.objects.changes.cluster import CLUSTER_VERSION, Cluster, Program, Refused, Wrong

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
    "an enum": ["NAME = raftd.storable(enum.Enum('NAME', 'A'))\ndef build(): return NAME.A"],
    "hooks": ["class NAME(list): pass\nbuild = raftd.storable(NAME, encode=list, decode=NAME)"],
}
HISTORIES = "no other member", "a newcomer stays", "a newcomer has left", "removed", "returned"


def _deploy(cluster, source):
    for node in cluster.nodes:
        node.start(Program(source), node.checkpoint())
        cluster.prepare(node)


def replace(shape, history):
    releases = [_SOURCE.format(each.replace("NAME", "Old")) for each in SHAPES[shape]]
    renamed = releases[-1].replace("Old", "New")
    cluster = Cluster(releases[0])
    node = cluster.nodes[0]
    cluster.call(node, "make")
    for source in releases[1:]:
        _deploy(cluster, source)
    if history in ("removed", "returned"):
        _deploy(cluster, _SOURCE.format(""))
    if history == "returned":
        _deploy(cluster, releases[-1])
    if "newcomer" in history:
        cluster.admit(renamed)
    if "has left" in history:
        cluster.dismiss()
    try:
        node.start(Program(renamed), node.checkpoint())
    except Refused as error:
        if history == "removed" or "name='Old'" not in str(error):
            raise Wrong(f"it is refused: {error}") from None
    else:
        if history != "removed":
            raise Wrong("the first method to use the stored value would stop all members")


def trials():
    """Yield the name of each trial, a function that raises Wrong, and its arguments."""
    for case in product(SHAPES, HISTORIES) if CLUSTER_VERSION >= 4 else ():
        yield f"an undeclared rename: {', '.join(case)}.", replace, case
