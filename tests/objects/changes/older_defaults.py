"""A stored value has a default that its row does not show, and a release cannot read it.

The oracle: that release is refused if, and only if, the value has the default.
"""

from itertools import product

from tests.objects.changes.cluster import Cluster, Program, Refused, Wrong

_SOURCE = """
import dataclasses, enum, raftd

STRICT = False
Kind = raftd.storable(enum.Enum("Kind", "A" if STRICT else "A B"))

@dataclasses.dataclass(frozen=True)
class Mail:
    text: str

def read(text):
    assert text or not STRICT
    return Mail(text)
raftd.storable(Mail, encode=lambda mail: mail.text, decode=read)

@raftd.storable
@dataclasses.dataclass(frozen=True)
class Inner:
    {}

@raftd.storable
@dataclasses.dataclass(frozen=True)
class Outer:
    {}

class Root(raftd.Replicated):
    def __init__(self): self.queued = raftd.ReplicatedQueue()
    @raftd.replicated
    def make(self): self.queued.put(Outer())
    @raftd.replicated
    def use(self): return list(self.queued)
"""
_VALUES = "Kind.B", "Mail('')"
_FORMS = "{}", "dataclasses.field(default_factory=lambda: {})"
# The steps, and whether the stored value then has the first default of the inner field.
_HISTORIES = {
    "outer inner make raise replace": True,
    "outer inner make replace raise": True,
    "outer make inner raise replace": True,
    "outer make raise inner replace": True,
    "make outer inner raise replace": True,
    "raise make outer inner replace": True,
    "raise make inner outer replace": True,
    "raise make inner replace outer": False,
    "raise outer inner replace make": False,
    "outer make inner replace raise": False,
}


def trials():
    for each in product(_HISTORIES, _VALUES, _FORMS):
        # Hooks are not tried on values from before the schema, unless that has them too.
        if each[:2] == ("outer inner make replace raise", "Mail('')"):
            continue
        yield "After {}, a release cannot read {} in {}.".format(*each), run, each


def release(inner, outer):
    return _SOURCE.format(
        *(f"part: object = {each}" if each else "pass" for each in (inner, outer))
    )


def roll(cluster, source):
    for node in cluster.nodes:
        node.start(Program(source), node.checkpoint())
        cluster.prepare(node)


def run(history, value, form):
    inner = outer = ""
    cluster = Cluster(release(inner, outer), 3)
    node = cluster.nodes[0]
    for step in history.split():
        if step == "make":
            cluster.call(node, "make")
        elif step == "raise":
            cluster.raise_version(4)
        else:
            inner = {"inner": form.format(value), "replace": "None"}.get(step, inner)
            outer = form.format("Inner()") if step == "outer" else outer
            roll(cluster, release(inner, outer))
    try:
        roll(cluster, release(inner, outer).replace("STRICT = False", "STRICT = True"))
    except Refused as error:
        if not _HISTORIES[history]:
            raise Wrong(f"refused: {error}") from None
    else:
        if _HISTORIES[history]:
            raise Wrong("the release is not refused")
        cluster.call(node, "use")
