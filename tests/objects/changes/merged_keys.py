"""A member of an enum gets the value of a plain key beside it, or another one.

The oracle: the node is refused until that key is gone, and otherwise has all keys.
"""

from itertools import product

from tests.objects.changes import kinds
from tests.objects.changes.cluster import CLUSTER_VERSION, Cluster, Program, Refused, Wrong

_SOURCE = """
@raftd.storable
class Size({0}, enum.Enum):
    SMALL = {0}([{number}])

@raftd.storable
@dataclasses.dataclass(frozen=True)
class Image:
    size: object

class Root(raftd.Replicated):
    def __init__(self):
        self.named = raftd.ReplicatedDict()

    @raftd.replicated
    def put(self, number):
        keys = [{1} for size in (Size.SMALL, {0}([number]))]
        self.named["a"] = [{2}(keys)]
"""
_KEYS = "size", "('png', size)", "Image(size)"
_HOLDERS = "set", "frozenset", "dict.fromkeys", "collections.Counter"


def change(*case):
    old, new = (kinds.HEAD + _SOURCE.format(*case, number=number) for number in (1, 2))
    cluster = Cluster(old)
    caller, node, _ = cluster.nodes
    cluster.call(caller, "put", 2)
    disk = node.checkpoint()
    try:
        node.start(Program(new), disk)
    except Refused as refusal:
        if "Size.SMALL" not in str(refusal):
            raise
    else:
        raise Wrong(f"two keys have become {node.root.named['a']}")
    node.start(Program(old), disk)
    cluster.call(caller, "put", 3)
    node.start(Program(new), node.checkpoint())
    if len(node.root.named["a"][0]) != 2:
        raise Wrong("a key is lost")


def trials():
    """Yield the name of each trial, a function that raises Wrong, and its arguments."""
    for case in product(("tuple", "frozenset"), _KEYS, _HOLDERS) if CLUSTER_VERSION >= 4 else ():
        yield f"a member of an enum equals another key: {case}.", change, case
