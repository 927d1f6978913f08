"""A closure uses the attributes of a class that has its own hooks for them.

The oracle: it stores what the same statement stores in a method.
"""

from itertools import product

from tests.objects.changes.cluster import Cluster, Wrong

_SOURCE = """
import raftd
class Audited({bases[0]}):
    def __setattr__(self, name, value):
        value = value * 10 if type(value) is int else value
        {ending[0]}
    def __delattr__(self, name):
        self.log.append(name)
        {ending[1]}
    if {has_getter}:
        def __getattribute__(self, name):
            value = super().__getattribute__(name)
            return value + 1 if name == "number" else value
class Root({bases[1]}):
    def __init__(self):
        self.log, self.number, self._original = [], 0, lambda: self
    @raftd.replicated
    def run(self, statement, in_closure):
        exec(statement, dict(self=self._original() if in_closure else self))
        return [getattr(self, name, None) for name in ("log", "number", "new")]
for name in () if issubclass(Root, Audited) else ("__setattr__", "__delattr__"):
    setattr(Root, name, vars(Audited)[name])
"""
_BASES = {"mixin": ("", "Audited, raftd.Replicated"), "base": ("raftd.Replicated", "Audited")}
_ENDINGS = {
    "super": ("super().__setattr__(name, value)", "super().__delattr__(name)"),
    "object": ("object.__setattr__(self, name, value)", "object.__delattr__(self, name)"),
    "vars": ("vars(self)[name] = value", "del vars(self)[name]"),
}
_STATEMENTS = ("self.number += 1; self.number += 1", "self.log.append(1)", "self.new = 1")
CASES = list(product(_BASES, _ENDINGS, (False, True)))
_BASES["decorator"] = ("", "raftd.Replicated")  # It adds the hooks to the finished class.
CASES += [("decorator", "object", False), ("decorator", "vars", False)]


def compare(bases, ending, has_getter):
    source = _SOURCE.format(bases=_BASES[bases], ending=_ENDINGS[ending], has_getter=has_getter)
    clusters = Cluster(source), Cluster(source)
    bypass = () if has_getter else ("vars(self)['number'] = 3",)
    for statement in (*_STATEMENTS, *bypass, "del self.number", "pass"):
        expected, found = (
            cluster.call(cluster.nodes[0], "run", statement, in_closure)
            for in_closure, cluster in enumerate(clusters)
        )
        if found != expected:
            raise Wrong(f"{statement} gives {found} in a closure, and {expected} in a method")


def trials():
    """Yield the name of each trial, a function that raises Wrong, and its arguments."""
    for case in CASES:
        yield (
            "a closure assigns through a {} that uses {}; getter: {}.".format(*case),
            compare,
            case,
        )
