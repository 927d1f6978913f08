"""One member fills a cached property of a private object, and a call then uses it.

The oracle: all members agree, and the call stores nothing for the cache.
"""

from itertools import product

from tests.objects.changes.cluster import Cluster, Wrong

SOURCE = """
import dataclasses, functools, pydantic, raftd
class Slotted:
    __slots__ = ("size",)
    def __init__(self): self.size = 2
{head}
    @functools.cached_property
    def limit(self): return self.size * 10
if {is_declared}: raftd.storable(Settings{hooks})
class Part(raftd.Replicated):
    def __init__(self): self._settings = [Settings()]
    @raftd.readonly
    def look(self): return self._settings[0].limit
class Root(raftd.Replicated):
    def __init__(self): self.a, self.b = Part(), Part()
    @raftd.replicated
    def run(self, statement):
        exec(statement)
        return self.b._settings[0].limit + self.a._settings[0].limit
"""
HEADS = {
    "dataclass": "@dataclasses.dataclass\nclass Settings:\n    size: int = 2",
    "model": "class Settings(pydantic.BaseModel):\n    size: int = 2",
    "class with slots": "class Settings(Slotted):",
}
HEADS["computed field"] = HEADS["model"] + "\n    @pydantic.computed_field(return_type=int)"
_READS = {"method": lambda part: part.look(), "attribute": lambda part: part._settings[0].limit}
_CALLS = {"uses": "pass", "moves": "self.a, self.b = self.b, self.a", "makes": "self.a = Part()"}
CASES = list(product(HEADS, (False, True), _READS, _CALLS))


def compare(kind, is_declared, read, call):
    hooks = ", encode=lambda each: 0, decode=lambda data: Settings()" * ("slots" in kind)
    cluster = Cluster(SOURCE.format(head=HEADS[kind], is_declared=is_declared, hooks=hooks))
    node = cluster.nodes[0]
    node.program.enter()
    _READS[read](node.root.a)
    if (found := cluster.call(node, "run", _CALLS[call])) != 40:
        raise Wrong(f"the call returns {found}")
    if any(node.machine.state.row(f"{part}._settings") for part in "ab"):
        raise Wrong("the call has stored an attribute that it has only read")


def trials():
    """Yield the name of each trial, a function that raises Wrong, and its arguments."""
    name = "the cache of a {} (declared: {}) is filled by {}; a call {} its owner."
    for case in CASES:
        yield name.format(*case), compare, case
