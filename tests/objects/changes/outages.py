"""An unchanged hook begins to fail on some members, as when a file has gone there.

The oracle: each member applies the call as the others do, or stops and applies it after a restart.
"""

from itertools import product

from tests.objects.changes.cluster import Cluster, Program, Refused, Wrong

_SOURCE = """
import contextlib, dataclasses, raftd
from collections import deque, namedtuple
from fractions import Fraction

failing = ""

def hook(name, convert):
    def run(value):
        if name == failing:
            raise FileNotFoundError("rates.csv")
        return convert(value)
    return run

class Box(deque):
    def __hash__(self): return hook("hash", hash)(tuple(self))

@raftd.storable
@dataclasses.dataclass(frozen=True)
class Price:
    rate: Fraction

raftd.storable(Box, encode=list, decode=Box)
raftd.storable(Fraction, encode=hook("encode", str), decode=hook("decode", Fraction))

def make(number):
    rate = Fraction(1, number)
    return {value}

class Root(raftd.Replicated):
    def __init__(self):
        self.count, self.plain, self.named = 0, [], raftd.ReplicatedDict()
        self.unique, self.queued = raftd.ReplicatedSet(), raftd.ReplicatedQueue()
    @raftd.replicated
    def fill(self, value):
        self.plain.append(value), self.queued.put(value), self.unique.add(value)
        self.named["a"] = value
    @raftd.replicated
    def run(self, value=None):
        self.count += 1
        {statement}
"""
_VALUES = "rate", "Price(rate)", "Box([rate])", "frozenset([rate])"
_STATEMENTS = (
    "pass",
    "self.other = value",
    "self.other = {value: 1}",
    "return value",
    "self.unique.add(value)",
    "self.plain *= 2",
    "self.named['b'] = self.named['a']",
    "return self.named['a']",
    "return self.queued.get()",
    "self.other = list(self.unique)",
    "self.queued.get()",
    "with contextlib.suppress(OSError): self.unique.discard(self.queued.get())",
)
_DIRECT_CALLS = "queued.put", "unique.add", "unique.discard"
_ADDITIONS = {
    "attribute": ("self.new = make(3)", ""),
    "item": ("self.new = raftd.ReplicatedDict({'a': make(3)})", ""),
    "item of a set": ("self.new = raftd.ReplicatedSet([make(3)])", ""),
    "nested attribute": (
        "self.new = Part()",
        "class Part(raftd.Replicated):\n    def __init__(self): self.rate = make(3)",
    ),
    "default": ("pass", "raftd.storable(namedtuple('Fee', 'rate', defaults=[make(3)]))"),
}


def trials():
    for each in product(("encode", "decode"), _VALUES, (*_STATEMENTS, *_DIRECT_CALLS)):
        yield "{} fails on two members for {}, in {}.".format(*each), run_outage, each
    for each in product(("encode", "decode"), _VALUES):
        yield "{} fails on the proposing member for {}.".format(*each), run_proposer, each
    for each in product(("encode", "decode"), _VALUES, _ADDITIONS, ("OSError", "KeyError")):
        yield "{} fails on two members for {}, as a new {}, with {}.".format(*each), run_new, each
    for each in product(["hash"], ["frozenset([Box([rate])])"], _ADDITIONS, ["OSError"]):
        yield "{} fails on two members for {}, as a new {}, with {}.".format(*each), run_new, each


def run_outage(hook, value, use):
    is_direct = use in _DIRECT_CALLS
    source = _SOURCE.format(value=value, statement="pass" if is_direct else use)
    cluster = Cluster(source)
    first, *others = cluster.nodes
    make = first.program.enter().make
    cluster.call(first, "fill", make(2))
    disks = [node.checkpoint() for node in others]
    for node in others:
        node.program.module.failing = hook
    arguments = [make(2)] if is_direct or "value" in use else []
    cluster.call(first, use if is_direct else "run", *arguments)
    for _ in range(2 if use == "queued.put" else 0):  # The second was stored during the outage.
        cluster.call(first, "queued.get")
    # Every call encodes the plain attributes, but can pass on one that it has not decoded.
    if use == "pass" and cluster.running() != (cluster.nodes if hook == "decode" else [first]):
        raise Wrong(f"{len(cluster.running())} members run after a call that uses no such value")
    for node, disk in zip(others, disks, strict=True):
        if not node.is_up and "Fraction" not in node.failure and "Box" not in node.failure:
            raise Wrong(f"the failure names no class: {node.failure}")
        node.start(Program(source), disk)
        cluster.catch_up(node)
        if node.digest != first.digest:
            raise Wrong(f"a member does not recover: {node.failure}")


def run_new(hook, value, addition, error):
    source = _SOURCE.format(value=value, statement="pass").replace("FileNotFoundError", error)
    statement, declaration = _ADDITIONS[addition]
    later = source.replace("self.count,", f"{statement}; self.count,") + declaration
    cluster = Cluster(source)
    first, *others = cluster.nodes
    disks = [node.checkpoint() for node in others]
    for node in others:
        node.program.module.failing = hook
    first.start(Program(later), first.checkpoint())
    cluster.prepare(first)
    for node, disk in zip(others, disks, strict=True):
        node.start(Program(later), disk)
        cluster.catch_up(node)
        if node.digest != first.digest:
            raise Wrong(f"a member does not recover: {node.failure}")


def run_proposer(hook, value):
    cluster = Cluster(_SOURCE.format(value=value, statement="self.other = value"))
    first = cluster.nodes[0]
    command = cluster.command(first, "run", first.program.enter().make(2))
    for node in cluster.nodes:
        node.program.module.failing = hook
    try:
        cluster.propose(first, command)
    except Refused as error:
        if f"{hook}= of Fraction" not in str(error):
            raise Wrong(f"refused: {error}") from None
    else:
        raise Wrong("the failure of a hook is recorded as a result")
