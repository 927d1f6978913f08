"""A nested object gains an attribute, and the commands for that meet a call that moves an object.

The oracle: the program has the same data whether they come before the call, after it, or both.
"""

from itertools import product

import raftd
from raftd.objects.apply.persist import initial_values_command, shapes_command
from raftd.objects.format.features import features_at
from tests.objects.changes.cluster import CLUSTER_VERSION, Cluster, Program, Wrong

_SOURCE = """
import raftd

class Part(raftd.Replicated):
    def __init__(self):
        self.count = 0
        {}

class Whole(raftd.Replicated):
    def __init__(self):
        self.part = Part()

class Root(raftd.Replicated):
    def __init__(self):
        self.one, self.other = Whole(), Whole()

    @raftd.replicated
    def run(self, statement):
        exec(statement)
"""
_VALUES = "{}", "raftd.ReplicatedDict(dict(a={}))", "raftd.ReplicatedQueue([{}])"
_CALLS = (
    "self.one = None",
    "del self.one.part",
    "self.one = raftd.ReplicatedCounter()",
    "self.one.part = raftd.ReplicatedCounter()",
    "self.one = Whole()",
    "self.one, self.other = self.other, self.one",
    "self.other.part, self.one.part = self.one.part, raftd.ReplicatedCounter()",
)


def _of_starting_member(cluster, value):
    node = cluster.nodes[0]
    _upgrade(node, value, 0)
    state, features = node.machine.state, features_at(cluster.cluster_version)
    return [make(state, features) for make in (shapes_command, initial_values_command)]


def _of_leader(cluster, value):
    """Return the command for values that differ; they no longer do, so no call waits for it."""
    nodes = cluster.nodes
    for number, node in enumerate(nodes):
        _upgrade(node, value, number)
    command = nodes[0].machine._raftd_next_command([node.announced for node in nodes])
    for node in nodes:
        _upgrade(node, value, 0)
    return [command]


def _upgrade(node, value, number):
    node.start(Program(_SOURCE.format(f"self.new = {value.format(number)}")), node.checkpoint())


def _data(value):
    if not isinstance(value, raftd.Replicated):
        return value
    attributes = {name: _data(each) for name, each in vars(value).items() if name[0] != "_"}
    return attributes, getattr(value, "items", None)


def reorder(commands_of, cluster_version, value, call):
    seen = []
    for steps in ("values call", "call values", "values call values"):
        cluster = Cluster(_SOURCE.format(""), cluster_version)
        commands, sender = commands_of(cluster, value), cluster.nodes[0]
        for step in steps.split():
            if step == "call":
                cluster.call(sender, "run", call)
            else:
                for command in commands:
                    cluster.propose(sender, command)
        for node in cluster.nodes:
            seen.append(_data(node.root))
            node.start(node.program, sender.checkpoint())
            seen.append(_data(node.root))
        if wrong := [each for each in seen if each != seen[0]]:
            raise Wrong(f"after {steps!r} a member has {wrong[0]}, not {seen[0]}")


def trials():
    """Yield the name of each trial, a function that raises Wrong, and its arguments."""
    senders = (
        ("a starting member", _of_starting_member, 3),
        ("a starting member", _of_starting_member, 4),
        ("the leader", _of_leader, 4),
    )
    for (sender, make, version), *case in product(senders, _VALUES, _CALLS):
        if version <= CLUSTER_VERSION:
            name = f"late initial values of {sender} at version {version}: {case}."
            yield name, reorder, (make, version, *case)
