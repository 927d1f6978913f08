"""One member memoizes a value that cannot be stored, and a call invalidates the memo.

The oracle: members agree. Calls must get a lock or the like that a read has added; a warning then
says that members may differ, and its remedies work.
"""

from itertools import product
from unittest.mock import patch

from raftd.objects.state import access
from tests.objects.changes.cluster import Cluster, Wrong

_SOURCE = """
import fractions, pathlib, re, threading, types, zoneinfo, raftd
class Root(raftd.Replicated, local={local}):
    def __init__(self): self._memo, self.part = dict(), raftd.ReplicatedDict()
    def fill(self, key): self._memo[key] = {value}
    look, option = raftd.readonly(fill), property(None, fill)
    @raftd.replicated
    def run(self): {statement}
"""
_VALUES = (
    "zoneinfo.ZoneInfo('UTC')",
    "pathlib.Path('a')",
    "fractions.Fraction(1)",
    "re.compile('a')",
    "re.match('a', 'a')",
    "dict().keys()",
    "types.MappingProxyType({})",
    "self.part",
    "[(pathlib.Path('a'), self.part)]",
)
_OF_PROCESS = ("iter([])", "threading.Lock()", "lambda: 1")
CASES = list(product(_VALUES + _OF_PROCESS, ("read", "setter"), ("clear", "assignment", "local")))


def compare(value, author, way):
    statement = "self._memo = {}" if way == "assignment" else "self._memo.clear()"
    local = ["_memo"] * (way == "local")
    cluster = Cluster(_SOURCE.format(value=value, local=local, statement=statement))
    node = cluster.nodes[0]
    node.program.enter()
    with patch.object(access, "_warn_of_trace") as warning:
        node.root.look(1) if author == "read" else setattr(node.root, "option", 1)
    if not (value in _OF_PROCESS and warning.called and way == "clear"):
        cluster.call(node, "run")
        if node.root._memo:
            raise Wrong("the memo is still filled")


def trials():
    """Yield the name of each trial, a function that raises Wrong, and its arguments."""
    for case in CASES:
        yield "a memo of {} is filled by a {}, and invalidated by {}.".format(*case), compare, case
