"""An attribute of an unchanged dataclass that is not a field behaves as in plain Python."""

from itertools import product

from raftd.objects.format.codec import decode, encode
from tests.objects.changes.cluster import CLUSTER_VERSION, Cluster, Program, Wrong

_SOURCE = """
import copy, dataclasses, raftd
from dataclasses import dataclass, replace

class Slot: __slots__ = ("total",)
class Plain: pass

@raftd.storable
{kind}
    count: int

def filled():
    line = Line(1)
    object.__setattr__(line, "total", 5)
    return line

def emptied(line):
    object.__delattr__(line, "total")
    return line

def changed(line): return {change}
def meaning(line): return line.count, getattr(line, "total", None)

class Part(raftd.Replicated):
    def __init__(self, line): self.line = line

class Root(raftd.Replicated):
    def __init__(self): self.held = {place[0]}
    def line(self): return {place[1]}
    @raftd.replicated
    def change(self): {place[1]} = changed({place[1]})
"""
_KINDS = {
    "a dict": "@dataclass\nclass Line:",
    "an inherited dict": "@dataclass(slots=True)\nclass Line(Plain):",
    "a slot": "@dataclass\nclass Line:\n    __slots__ = ('count', 'total')",
    "a slot beside a dict": "@dataclass\nclass Line(Slot):",
    "an inherited slot": "@dataclass(slots=True)\nclass Line(Slot):",
    "a frozen slot": "@dataclass(slots=True, frozen=True)\nclass Line(Slot):",
}
_CHANGES = ["line", "replace(line, count=2)", "emptied(line)", "copy.deepcopy(line)"]
_PLACES = [
    ("filled()", "self.held"),
    ("[filled()]", "self.held[0]"),
    ("raftd.ReplicatedDict({'a': filled()})", "self.held['a']"),
    ("Part(filled())", "self.held.line"),
]


def trials():
    for each in product(_KINDS, _CHANGES, _PLACES, sorted({3, CLUSTER_VERSION})):
        yield "an attribute in {}: {} in {[1]}, version {}.".format(*each), run, each


def run(kind, change, place, version):
    source = _SOURCE.format(kind=_KINDS[kind], change=change, place=place)
    cluster = Cluster(source, version)
    cluster.call(first := cluster.nodes[0], "change")
    first.start(Program(source), first.checkpoint())
    for node in cluster.nodes:
        module = node.program.enter()
        expected, line = module.meaning(module.changed(module.filled())), node.root.line()
        for each in line, decode(encode(line, "the result of a read")):
            if module.meaning(each) != expected:
                raise Wrong(f"{module.meaning(each)} instead of {expected}")
