"""Unchanged hooks that consume a value, change its class, or depend on where they run.

The oracle: no member stops, and a value that was stored or passed comes back whole.
"""

import decimal
from contextlib import suppress
from itertools import product

from tests.objects.changes.cluster import CLUSTER_VERSION, Cluster, Wrong

_SOURCE = """
import dataclasses, enum, io, itertools, raftd
from array import array
from collections import deque
from decimal import Decimal, localcontext

Level = enum.IntEnum("Level", "LOW")

@raftd.storable
@dataclasses.dataclass
class Pair:
    first: object
    def __getitem__(self, _): return self.first

class Odd:
    def __init__(self, data): self.data = data

class Padded(list): pass

raftd.storable(Padded, encode=lambda items: items[:1], decode=lambda d: d.append(0) or Padded(d))
raftd.storable(deque, encode=list, decode=deque)
raftd.storable({0}, encode={1}, decode={2})

def make():
    value = {3}
    return {place}

def show(value):
    while type(value) in (list, deque, Pair, Padded):
        value = value[0]
    return {4}

class Root(raftd.Replicated):
    def __init__(self): self.named = raftd.ReplicatedDict()
    @raftd.replicated
    def make(self): self.named["a"] = make()
    @raftd.replicated
    def show(self, value): return show(value)
    @raftd.replicated
    def take(self):
        with localcontext(prec=5):
            return show(self.named.pop("a"))
"""
_DATA = "str(value.data)"
_KINDS = {
    "a file": ("io.BytesIO", "io.BytesIO.read", "io.BytesIO", "io.BytesIO(b'a')", "value.read()"),
    "a counter": ("itertools.count", "next", "itertools.count", "itertools.count()", "next(value)"),
    "an array": ("array", "lambda a: a.tobytes()", "bytes", "array('b', [1])", "bytes(value)"),
    "a long number": ("Odd", "lambda o: round(o.data, 0)", "Odd", "Odd(Decimal(10**40))", _DATA),
    "an exact number": (
        "Odd",
        "lambda o: {+o.data: o.data}[o.data]",
        "Odd",
        "Odd(Decimal(123456))",
        _DATA,
    ),
    "a plain set": ("Odd", "lambda o: {set: o.data}[type(o.data)]", "Odd", "Odd({1})", _DATA),
    "a lost type": (
        "Odd",
        "lambda o: o.data",
        "lambda d: d.name and Odd(d)",
        "Odd(Level.LOW)",
        _DATA,
    ),
}
_PLACES = (
    "value",
    "Pair(value)",
    "deque([value])",
    "Padded([value])",
    "deque([Pair(deque([value]))])",
)
_MAY_FAIL = {
    *product(["a lost type"], ["make", "named.set", "show"]),
    ("a long number", "make"),
    ("a plain set", "named.set"),
}


def trials():
    versions = sorted({3, CLUSTER_VERSION})
    for each in product(_KINDS, _PLACES, ("make", "named.set", "show"), versions):
        yield "Hooks for {} as {}, through {} at version {}.".format(*each), run, each


def run(kind, place, use, version):
    with decimal.localcontext(prec=60):
        cluster = Cluster(_SOURCE.format(*_KINDS[kind], place=place), version)
        node = cluster.nodes[0]
        module = node.program.enter()
        arguments = {"make": [], "show": [module.make()], "named.set": ["a", module.make()]}[use]
        errors = (TypeError, KeyError, ArithmeticError) if (kind, use) in _MAY_FAIL else ()
        with suppress(*errors):
            found = cluster.call(node, use, *arguments)
            found = found if use == "show" else cluster.call(node, "take")
            if found != module.show(module.make()):
                raise Wrong(f"the value has become {found!r}")
