"""A stored flag has bits without a name, and its class gains or renumbers a member.

The oracle: the value keeps its meaning on all members, or the release is refused with advice.
"""

import random
from contextlib import suppress
from itertools import product

from tests.objects.changes.cluster import CLUSTER_VERSION, Cluster, Program, Refused, Wrong
from tests.objects.changes.renames import deploy, deploy_all

_SOURCE = """
import enum, raftd
Right = raftd.storable(enum.{kind}("Right", dict({members}, ALL=0xFF)))
class Root(raftd.Replicated):
    def __init__(self): self.held = {place}
    @raftd.replicated
    def grant(self, right): self.held |= {{right}}
    @raftd.replicated
    def revoke(self): self.held.clear()
    @raftd.replicated
    def has(self, right): return right in self.held, list(self.held)
"""

PLACES = ("set()", "raftd.ReplicatedSet()")
CHANGES = (
    ("Flag", "READ=2"),
    ("Flag", "READ=1, SHARE=2"),
    ("Flag", "SHARE=1, READ=2"),
    ("Flag", "READ=1, SHARE=256"),
    ("IntFlag", "READ=1, SHARE=2"),
    ("IntFlag", "READ=1, SHARE=256"),
)


def upgrade(kind, members, place):
    old, new = (_SOURCE.format(kind=kind, members=m, place=place) for m in ("READ=1", members))
    cluster, right = Cluster(old), "ALL"
    last = cluster.nodes[-1]
    cluster.call(last, "grant", last.program.module.Right[right])
    for node in cluster.nodes:
        node.program.enter()
        saved = node.checkpoint()
        try:
            node.start(Program(new), saved)
        except Refused as error:
            if "256" in members or "clear that bit" not in str(error):
                raise Wrong(error) from None
            node.start(Program(old), saved)
            cluster.call(last, "revoke")
            cluster.call(last, "grant", last.program.module.Right[right := "READ"])
            node.start(Program(new), node.checkpoint())
        cluster.prepare(node)
        if not cluster.call(last, "has", last.program.module.Right[right])[0]:
            raise Wrong(f"the set has lost {right}")


def grant_meanwhile(kind, members, place):
    """A member without the new flag passes its bit, while only one member has the name."""
    old, new = (_SOURCE.format(kind=kind, members=m, place=place) for m in ("READ=1", members))
    cluster = Cluster(old)
    last = cluster.nodes[-1]
    for node in cluster.nodes:
        node.start(Program(new), node.checkpoint())
        cluster.prepare(node)
        is_possible = node is last or "256" in members
        try:
            cluster.call(last, "grant", last.program.module.Right.ALL)
        except Refused as error:
            if is_possible:
                raise Wrong(error) from None
        cluster.call(last, "revoke")


HISTORIES = 100
_ORDERS = """
import dataclasses, enum, raftd
Right = raftd.storable(enum.Flag("Right", dict({}, ALL=0xFF)))
@raftd.storable
@dataclasses.dataclass
class Order: {}
class Root(raftd.Replicated):
    def __init__(self): self.held = []
    @raftd.replicated
    def add(self, value): self.held = [*self.held[-5:], value]
"""
_CHOICES = (
    ("WRITE=2", "WRITE=4", "WRITE=2, SHARE=4", "WRITE=4, SHARE=2", "WRITE=2, AUDIT=256"),
    ("right: object = Right.ALL", "right: object = None", "pass"),
)


def wander(number):
    """Change flags and a default in turn. Members agree, and an unchanged one always starts."""
    rng = random.Random(number)
    present = [rng.choice(each) for each in _CHOICES]
    cluster = Cluster(_ORDERS.format(*present))
    for _ in range(8):
        wanted, at = [*present], rng.randrange(len(present))
        wanted[at] = rng.choice(_CHOICES[at])
        with suppress(Refused):
            deploy(cluster, cluster.nodes[0], _ORDERS.format(*wanted))
            present = wanted
        for node in *cluster.nodes, cluster.nodes[0]:
            try:
                deploy(cluster, node, _ORDERS.format(*present))
            except Refused as error:
                raise Wrong(f"a release that has started is refused: {error}") from None
            module = node.program.enter()
            # The first member cannot see a value that makes the later ones refuse its release.
            is_uniform = node is cluster.nodes[-1]
            value = rng.choice((None, module.Order(), module.Right.ALL)) if is_uniform else None
            cluster.call(node, "add", value)
        if len(cluster.running()) < len(cluster.nodes):
            raise Wrong("a member has stopped")


def _with_classes(flags, field):
    """Return a release; a class for which None is given is not declared."""
    source = _ORDERS.format(flags or "WRITE=2", field or "pass")
    source = source if field else source.replace("@raftd.storable", "")
    return source if flags else source.replace("Right = raftd.storable", "")


def try_canary(flags, earlier_field, canary_flags, canary_field):
    """One member tries a release. Its defaults stay recorded, and must never split the members."""
    cluster = Cluster(_with_classes(flags, earlier_field))
    first, *_, last = cluster.nodes
    deploy_all(cluster, _with_classes(flags, None))
    with suppress(Refused):
        deploy(cluster, last, _with_classes(canary_flags, canary_field))
    try:
        deploy(cluster, last, _with_classes(flags, None))
        for source in _with_classes(flags, "pass"), _with_classes(None, "pass"):
            for node in cluster.nodes:
                deploy(cluster, node, source)
                with suppress(Refused):
                    cluster.call(first, "add", first.program.enter().Order())
    except Refused as error:
        raise Wrong(f"the canary has blocked a release: {error}") from None


CANARIES = list(product(_CHOICES[0], (None, *_CHOICES[1]), _CHOICES[0], _CHOICES[1][:2]))


def trials():
    """Yield the name of each trial, a function that raises Wrong, and its arguments."""
    for (kind, members), place in product(CHANGES, PLACES) if CLUSTER_VERSION >= 4 else ():
        yield (
            f"{kind} with unnamed bits gets {members}, in {place}.",
            upgrade,
            (kind, members, place),
        )
        yield (
            f"{kind} gets {members} while unnamed bits arrive, in {place}.",
            grant_meanwhile,
            (kind, members, place),
        )
    for number in range(HISTORIES) if CLUSTER_VERSION >= 4 else ():
        yield f"history {number} of flags and defaults.", wander, (number,)
    for case in CANARIES if CLUSTER_VERSION >= 4 else ():
        yield f"a canary with flags and defaults {case}.", try_canary, case
