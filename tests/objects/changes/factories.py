"""The factory of a field reads a replicated object, and members restart with the same code.

The oracle: a method gets the present value, whatever the object held when its member started.
"""

from decimal import localcontext
from itertools import product

from tests.objects.changes.cluster import CLUSTER_VERSION, Cluster, Program, Refused, Wrong
from tests.objects.changes.kinds import RECORDS, Field, record

_ROOT = """
import functools
class Root(raftd.Replicated):
    of_class = 0
    def __init__(self):
        global root
        root, self.count, self._count, self.jobs = self, 0, 0, raftd.ReplicatedDict()
        self.counter = raftd.ReplicatedCounter()
    @raftd.replicated
    def add(self):
        item = Item()
        self.jobs[str(item.a)] = item
        self.count = self._count = self.of_class = self.counter.add()
        return item.a
def part(name): return object.__getattribute__(root, name)  # As a global variable would hold it.
def or_else(read):
    try: return read()
    except: return id(root)  # Another constant at each start, as from the environment.
@functools.cache
def offset():
    try: return root.count * 0
    except Exception: return 100
"""

READS = (
    "root.count",
    "root._count",
    "root.of_class",
    "part('counter').value",
    "len(part('jobs'))",
    "len(part('jobs').items)",
    "len(part('jobs').keys())",
    "sum(1 for _ in part('jobs'))",
    "or_else(lambda: root.count)",
    "or_else(part('jobs').size)",
    "offset() + root.count",
)


def restart(kind, read):
    source = record(kind, [Field("a", factory=f"lambda: {read}")]) + _ROOT
    cluster = Cluster(source)
    for expected, node in enumerate(cluster.nodes * 2):
        node.program.enter()
        saved, program = node.checkpoint(), Program(source)
        # Declared again, so that the factory runs after the load, as on a node with several objects
        # or with the data of 0.3.0.
        node.start(program, saved)
        program.module.raftd.storable(program.module.Item)
        node.machine.open(node.machine._opened_with)
        node.announced = node.machine.features()
        cluster.prepare(node)
        if (found := cluster.call(node, "add")) != expected:
            raise Wrong(f"{read} is {expected}, and the new instance has {found}")


def add_rounded_field(kind):
    """Add a field whose factory divides, in a program with its own decimal context."""
    fields = [Field("a", factory="int"), Field("b", factory="lambda: Decimal(1) / 12")]
    old, new = (f"{record(kind, fields[:n])}{_ROOT}from decimal import Decimal" for n in (1, 2))
    with localcontext(prec=6):
        cluster = Cluster(old)
        for node in cluster.nodes:
            node.start(Program(new), node.checkpoint())
            cluster.prepare(node)
            cluster.call(node, "add")


def add_failing_field(kind):
    """Add a field whose factory fails at the start; a field that had it all along is accepted."""
    fields = [Field(name, factory="lambda: set_after_the_start") for name in "ab"]
    old, new = (record(kind, fields[:n]) + _ROOT for n in (1, 2))
    node = Cluster(old).nodes[0]
    node.start(Program(old), node.checkpoint())
    try:
        node.start(Program(new), node.checkpoint())
    except Refused as refusal:
        if "Item.b raises NameError" in str(refusal):
            return
    raise Wrong("older values would have None in the new field")


def trials():
    """Yield the name of each trial, a function that raises Wrong, and its arguments."""
    kinds = [kind for kind in RECORDS if "tuple" not in kind and CLUSTER_VERSION >= 4]
    for kind, read in product(kinds, READS):
        yield f"{kind}: its factory returns {read}.", restart, (kind, read)
    for kind in kinds:
        yield f"{kind}: its factory rounds a Decimal.", add_rounded_field, (kind,)
        yield f"{kind}: its new factory fails.", add_failing_field, (kind,)
