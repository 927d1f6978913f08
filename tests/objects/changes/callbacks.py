"""Random calls whose callback reads the program's object, on one member or on all of them.

A second cluster makes the same calls without a callback, and is never read outside them. Both must
have the same state, and the callback must see what a method of that cluster sees.
"""

import random
from contextlib import suppress

from raftd.objects.state.runner import run_read
from tests.objects.changes.cluster import Cluster, Wrong

NAME = "callbacks that read"

_SOURCE = """
import collections, dataclasses, functools, raftd

@raftd.storable
@dataclasses.dataclass
class Box:
    held: list

class Shelf(raftd.ReplicatedDict):
    pass

class Root(raftd.Replicated):
    def __init__(self):
        self.number, self.counts = 0, collections.defaultdict(int)
        self.stock, self.shelf = raftd.ReplicatedDict({"a": [0]}), Shelf({"a": Box([0])})
        self.tags, self.jobs = raftd.ReplicatedSet(), raftd.ReplicatedQueue([[0]])
        self.counter, self._callback = raftd.ReplicatedCounter(), None

    def evaluate(self, code):
        return eval(code, {"self": self})

    read = raftd.readonly(evaluate)

    @functools.cached_property
    def total(self):
        return self.number + len(self.jobs)

    @raftd.replicated
    def look(self, code):
        return repr(self.evaluate(code))

    @raftd.replicated
    def run(self, changes, n, fails):
        exec(changes)
        vars(self).pop("total", None)
        if self._callback:
            self._callback()
        if fails:
            raise InterruptedError
"""
_CHANGES = (
    "self.number += 1",
    "self.counts[str(n)] += 1",
    "self.counter.add()",
    "self.stock[str(n)] = [n]",
    "self.stock.pop(str(n - 1))",
    "self.stock['a'].append(n)",
    "self.shelf['a'].held.append(n)",
    "self.shelf[str(n)] = Box([n])",
    "self.tags ^= {n % 3}",
    "self.jobs.put([n]); self.jobs.get()",
    "self.jobs.put([n])",
    "self.jobs[0].append(n)",
)
_OF_ALL = ("len({})", "list({})", "repr({})", "next(iter({}), None)")
_OF_DICTS = ("{}['a']", "{}.get('1')", "{}.values()", "{}.copy()", "dict({}.items())")
_READS = (
    *(each.format(f"self.{name}") for each in _OF_ALL for name in ("stock", "tags", "jobs")),
    *(each.format(f"self.{name}") for each in _OF_DICTS for name in ("stock", "shelf")),
    *("self.number", "dict(self.counts)", "self.counter.get()", "1 in self.tags", "self.jobs[:2]"),
)
_STATE = "self.number, self.counts, self.counter, self.stock, self.shelf, self.tags, self.jobs"
_TOTAL = "self.number + len(self.jobs)"
_TRACES = ("self.counts['missing']", "self.stock['a'].append(0)", "self.total")


def _edit(value):
    """Empty all containers in a result."""
    if isinstance(value := getattr(value, "held", value), dict | list):
        for item in value.values() if isinstance(value, dict) else value:
            _edit(item)
        value.clear()


def _call(rng, cluster, model, n):
    def expected(code):
        return model.call(model.nodes[0], "look", code)

    code = rng.choice([rng.choice(_READS)] * 3 + [f"repr(({_STATE}))", "self.total"])
    way, edits, fails = rng.choice(["evaluate", "read"]), rng.random() < 0.5, rng.random() < 0.3
    changes, seen = "\n".join(rng.sample(_CHANGES, 3)), set()

    def callback(root):
        seen.add(repr(result := getattr(root, way)(code)))
        if edits:
            _edit(result)

    before = expected(_TOTAL if code == "self.total" else code)
    for node in rng.sample(cluster.nodes, rng.choice([1, 3])):
        node.root._callback = lambda root=node.root: callback(root)
    for each in cluster, model:
        with suppress(InterruptedError):
            each.call(each.nodes[0], "run", changes, n, fails)
    for node in cluster.nodes:
        node.root._callback = None
    if len(seen) != 1:
        raise Wrong(f"the callbacks of one call get {seen} for {code}")
    # A read-only method runs on the state before the call; a cached property may.
    is_known = way == "read" or not (fails or code == "self.total")
    if is_known and seen != {right := before if way == "read" else expected(code)}:
        raise Wrong(f"a callback gets {seen} for {code}, and a method {right}")
    for own, plain in (_STATE, _STATE), ("self.total", _TOTAL):
        (node := rng.choice(cluster.nodes)).program.enter()
        found = run_read(node.machine.state, "read", [f"repr(({own}))"], {})
        if found != (right := expected(plain)):
            raise Wrong(f"after a callback, a linearizable read gives {found}, not {right}")


def run(seed):
    rng, cluster, model = random.Random(seed), Cluster(_SOURCE), Cluster(_SOURCE)
    del model.nodes[1:]
    for n, move in enumerate(rng.choices(["call", "read", "look", "restart"], [6, 4, 1, 1], k=20)):
        (node := rng.choice(cluster.nodes)).program.enter()
        if move == "call":
            _call(rng, cluster, model, n)
        elif move == "read":
            node.root.read(rng.choice(_TRACES))
        elif move == "look":  # The method stores the cached property.
            cluster.call(node, "look", "self.total")
        else:
            node.start(node.program, node.checkpoint())
