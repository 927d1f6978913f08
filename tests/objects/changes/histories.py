"""Several random releases of two classes, one of which is in the defaults of the other."""

import random
from contextlib import suppress

from tests.objects.changes import kinds
from tests.objects.changes.cluster import Cluster, Program, Refused, Wrong
from tests.objects.changes.kinds import Field

NAME = "histories of nested defaults"

KINDS = [kind for kind, (_, _, is_hashable) in kinds.RECORDS.items() if is_hashable]

_DEFAULTS = {
    "xy": ["1", "2", "3", "frozenset('abcdefgh')"],
    "ij": ["Inner()", "Inner()", "Inner(a=5)", "None"],
}

_ROOT = """
class Root(raftd.Replicated):
    def __init__(self):
        self.last, self.items, self.seen = [], raftd.ReplicatedDict(), raftd.ReplicatedSet()

    @raftd.replicated
    def put(self, item=None):
        item = Item() if item is None else item
        self.last = [*self.last[:1], *self.last[-2:], item]
        self.items["last"] = item
        self.seen.add(item)

    @raftd.replicated
    def has(self, items):
        self.items["bumped"] = [bump(item) for item in self.last]
        self.items["equal"] = [item == Item() for item in self.last]
        return items == self.last and all(item in self.seen for item in items)

    @raftd.replicated
    def list(self):
        return self.last

    @raftd.replicated
    def orders(self):
        values = [getattr(getattr(self.last[0], i, 0), x, 0) for i in "ij" for x in "xy"]
        return all(list(each) == sorted(each) for each in values if isinstance(each, frozenset))
"""


class History:
    """A release is a dict of defaults: ``x`` and ``y`` of Inner, ``i`` and ``j`` of Item."""

    def __init__(self, kind, has_factories, release):
        self._kind, self._has_factories = kind, has_factories and "tuple" not in kind
        self.releases = [release]
        self.cluster = Cluster(self._source(release))
        self._use(self.cluster.nodes[0])

    def _source(self, release):
        inner, outer = [Field("a", "0")], [Field("a", "0")]
        for name, value in release.items():
            is_made = self._has_factories and name in "ij"
            default = {"factory": f"lambda: {value}"} if is_made else {"default": value}
            (outer if name in "ij" else inner).append(Field(name, type="typing.Any", **default))
        return "\n".join(
            [kinds.record(self._kind, inner, name="Inner"), kinds.record(self._kind, outer), _ROOT]
        )

    def roll_out(self, release):
        self.releases.append(release)
        for node in self.cluster.nodes:
            node.start(Program(self._source(release)), node.checkpoint())
            self._check(node, "orders")  # A call may arrive before the schema moves.
            self.cluster.call(node, "put")
            self.cluster.prepare(node)
            self._use(node)

    def _use(self, node):
        self.cluster.call(node, "put")
        with suppress(Refused):
            self.cluster.call(node, "put", node.program.enter().Item())
        with suppress(Refused):
            self._check(node, "has", self.cluster.call(node, "list"))

    def _check(self, node, method, *args):
        if not self.cluster.call(node, method, *args) or len(self.cluster.running()) < 3:
            raise Wrong(f"{method}() has failed, or stopped a member")


def _next_release(rng, releases):
    if rng.random() < 0.25:
        return releases[-2:][0]
    release = dict(releases[-1])
    for names in rng.choices(list(_DEFAULTS), k=rng.randint(1, 2)):
        if (name := rng.choice(names)) in release and rng.random() < 0.5:
            del release[name]
        else:
            release[name] = rng.choice(_DEFAULTS[names])
    return release


def run(seed):
    rng = random.Random(seed)
    kind, has_factories = rng.choice(KINDS), rng.random() < 0.5
    history = History(kind, has_factories, rng.choice([{"x": "1"}, {"x": "1", "i": "Inner()"}]))
    try:
        with suppress(Refused):
            for _ in range(6):
                history.roll_out(_next_release(rng, history.releases))
    except Wrong as error:
        raise Wrong(f"{kind}, {has_factories=}, {history.releases}: {error}") from None
