"""A node with other parameters of a method waits to become a member.

The oracle: the preview names the method if, and only if, the node would block a call.
"""

from itertools import product

from raftd.objects.format.calls import MethodSpec, ObjectCall, outcome
from tests.objects.changes.cluster import CLUSTER_VERSION, Node, Program, Wrong

_SOURCE = """
import raftd
class Root(raftd.Replicated):
    @raftd.replicated
    def run(self, {}): pass
"""

PARAMETERS = "", "a", "b", "a, /", "a, b", "a, b=1", "a, *, b", "a, *, b=1", "*a", "a, **b"


def preview(*parameters):
    """Take the parameters on each member, and then those on the newcomer."""
    nodes = [Node(Program(_SOURCE.format(each)), CLUSTER_VERSION) for each in parameters]
    machine, (*members, newcomer) = nodes[0].machine, [node.announced for node in nodes]
    commands = [
        ObjectCall(MethodSpec(outcome, "run", ""), "", (0,) * count, dict.fromkeys(names)).command()
        for count, names in product(range(4), ("", "a", "b", "ab", "c"))
    ]
    working = [one for one in commands if not any(machine.lacks(one, each) for each in members)]
    blocked = [one for one in working if machine.lacks(one, newcomer)]
    said = machine._raftd_shortfall(members, newcomer)
    if bool(blocked) != said.startswith("Root.run("):
        raise Wrong(f"the preview says {said!r} for {parameters}, which blocks {blocked}")


def trials():
    """Yield the name of each trial, a function that raises Wrong, and its arguments."""
    for case in product(PARAMETERS, repeat=2) if CLUSTER_VERSION >= 4 else ():
        yield f"the parameters of a newcomer: {case}.", preview, case
