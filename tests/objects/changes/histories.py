"""Several random releases of two classes, one of which is in the defaults of the other."""

import random
from contextlib import suppress

from tests.objects.changes import kinds
from tests.objects.changes.cluster import Cluster, Program, Refused, Wrong
from tests.objects.changes.kinds import Field

NAME = "histories of nested defaults"

KINDS = [kind for kind, (_, _, is_hashable) in kinds.RECORDS.items() if is_hashable]

_DEFAULTS = {
    "xy": ["1", "2", "3", "frozenset('abcdefgh')", "Color.RED", "Right.READ", "Money(1)"],
    "ij": ["Inner()", "Inner()", "Inner(a=5)", "None", "(Inner(), Right.READ)"],
    "st": [
        "Item()",
        "raftd.ReplicatedSet([Inner(), Right.READ])",
        "raftd.ReplicatedQueue([Item()])",
    ],
    "eh": ["changed"],
}

_OTHERS = """
Color = raftd.storable(enum.Enum("Color", "BLUE GREEN RED" if "e" in RELEASE else "RED GREEN"))
Right = raftd.storable(enum.Flag("Right", "RUN WRITE READ" if "e" in RELEASE else "READ WRITE"))

@dataclasses.dataclass(frozen=True)
class Money:
    cents: int
    if "h" in RELEASE:
        unit: str = "EUR"

raftd.storable(Money, encode=lambda m: {"c": m.cents}, decode=lambda d: Money(d.pop("c")))
if "h" in RELEASE:
    raftd.storable(Money, version=2, encode=dataclasses.asdict, decode=lambda d: Money(**d))

class Nested(raftd.Replicated):
    def __init__(self):
        for name in sorted(RELEASE.keys() & set("st")):
            setattr(self, name, eval(RELEASE[name]))
"""

_ROOT = """
class Root(raftd.Replicated):
    def __init__(self):
        self.last, self.items, self.seen = [], raftd.ReplicatedDict(), raftd.ReplicatedSet()
        self.nested = Nested()

    @raftd.replicated
    def put(self, item=None):
        item = Item() if item is None else item
        self.last = [*self.last[:1], *self.last[-2:], item]
        self.items["last"] = item
        self.seen.add(item)
        self.nested = Nested()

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
    """A release is a dict of defaults: ``x`` and ``y`` of Inner, ``i`` and ``j`` of Item.

    ``s`` and ``t`` are attributes of a nested object. ``e`` changes the enums, and ``h`` the hooks.
    """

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
            if name in "xyij":
                (outer if name in "ij" else inner).append(Field(name, type="typing.Any", **default))
        records = kinds.record(self._kind, inner, name="Inner"), kinds.record(self._kind, outer)
        return "\n".join([kinds.HEAD, f"RELEASE = {release}", _OTHERS, *records, _ROOT])

    def roll_out(self, release, *, lags=False):
        self.releases.append(release)
        for node in self.cluster.nodes:
            node.is_up = False
            for other in self.cluster.running() if lags else ():
                self._use(other)
            node.start(Program(self._source(release)), node.checkpoint())
            self.cluster.catch_up(node)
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
        is_right = self.cluster.call(node, method, *args)
        if not is_right or any(each.failure for each in self.cluster.nodes):
            raise Wrong(f"{method}() has failed, or stopped a member")


def _next_release(rng, releases):
    if rng.random() < 0.25:
        return releases[-2:][0]
    release = dict(releases[-1])
    for names in rng.choices(list(_DEFAULTS), (4, 3, 3, 1), k=rng.randint(1, 3)):
        if (name := rng.choice(names)) in release and rng.random() < 0.5:
            del release[name]
        elif name not in "st" or name not in releases[-1]:  # Another value needs a version.
            release[name] = rng.choice(_DEFAULTS[names])
    return release


def run(seed):
    rng = random.Random(seed)
    kind, has_factories = rng.choice(KINDS), rng.random() < 0.5
    history = History(kind, has_factories, rng.choice([{"x": "1"}, {"x": "1", "i": "Inner()"}]))
    try:
        with suppress(Refused):
            for _ in range(6):
                history.roll_out(_next_release(rng, history.releases), lags=rng.random() < 0.3)
    except Wrong as error:
        raise Wrong(f"{kind}, {has_factories=}, {history.releases}: {error}") from None
