"""A default changes in a class whose base has another decorator or constructor than it has.

The oracle: a method makes what the earlier release made, until all members have the later one.
"""

from importlib.util import find_spec
from itertools import product

from tests.objects.changes import kinds
from tests.objects.changes.cluster import CLUSTER_VERSION, Cluster, Program, Refused, Wrong

_SOURCE = """
import pydantic

{declaration}
{outer}
class Base:
    ttl: int = dataclasses.field(init={init}, default={number})

@raftd.storable
{inner}
class Item(Base):
    {body}

class Root(raftd.Replicated):
    @raftd.replicated
    def run(self):
        self.held = Item()
        if "extra" in Item.__dataclass_fields__:
            self.others = [Item(extra=5), Item(*[6] * (1 + {init}))]
        return self.held.ttl
"""

DECORATORS = (
    "@dataclasses.dataclass",
    "@dataclasses.dataclass(slots=True)",
    "@pydantic.dataclasses.dataclass",
)
BODIES = {
    "inherited": "pass",
    "a further field": "extra: int = {number}",
    "a constant": "ttl = 99",
    "declared again": "ttl: int = dataclasses.field(init={init}, default=7 * {number})",
}


def cases():
    """Yield the base's declaration and decorator, the class's decorator and body, and ``init=``."""
    declarations = "", "@raftd.storable"
    for case in product(declarations, DECORATORS, ("", *DECORATORS), BODIES, (True, False)):
        is_no_field = not case[2] and ": int" in BODIES[case[3]]
        is_never_assigned = case[1:3] == (DECORATORS[1], DECORATORS[0]) and not (
            case[4] or "ttl" in BODIES[case[3]]
        )
        if not (is_no_field or is_never_assigned):
            yield case


def upgrade_and_roll_back(declaration, outer, inner, body, init):
    source = _SOURCE.replace("{body}", BODIES[body])
    options = {"declaration": declaration, "outer": outer, "inner": inner, "init": init}
    old, new = (kinds.HEAD + source.format(**options, number=number) for number in (1, 2))
    _roll(Cluster(old), new, old)


def _roll(cluster, *releases):
    for release in releases:
        for node in cluster.nodes:
            node.start(Program(release), node.checkpoint())
            cluster.catch_up(node)
            cluster.prepare(node)
            expected = cluster.nodes[-1].program.enter().Item().ttl
            if (made := cluster.call(node, "run")) != expected:
                raise Wrong(f"a method makes {made} instead of {expected}")
            if any(each.records() != node.records() for each in cluster.nodes):
                raise Wrong("a member has stopped, or verify agrees on different records")


_CONSTRUCTED = """
N = {number}
{base}
    ttl: typing.Any = N

@raftd.storable
class Item(Base):
    def {method}(first, {parameters}):
        return Base.{method}(first, ttl)

class Root(raftd.Replicated):
    @raftd.replicated
    def run(self):
        self.held = [Item(), Item(ttl=8), Item(*{arguments})]
        return self.held[0].ttl
"""

BASES = {
    "__init__": "@dataclasses.dataclass\nclass Base:",
    "__new__": "class Base(typing.NamedTuple):",
}
PARAMETERS = "ttl=N", "*words, ttl=N", "ttl=1", "ttl=2", "ttl=10", "ttl=None"


def change_under_constructor(method, parameters):
    def release(number, parameters=parameters):
        options = {"base": BASES[method], "method": method, "parameters": parameters}
        arguments = [5, 6] if "*" in parameters else [5]
        return kinds.HEAD + _CONSTRUCTED.format(**options, number=number, arguments=arguments)

    cluster = Cluster(release(1))
    try:
        _roll(cluster, release(2), release(1))
    except Refused:
        if parameters.endswith("=N") or cluster.nodes[0].is_up:
            raise
        for node in cluster.nodes:  # The advice of the refusal.
            node.start(Program(release(1, "ttl=N")), node.checkpoint())
            cluster.prepare(node)
        _roll(cluster, release(2, "ttl=N"), release(1, "ttl=N"))


def trials():
    """Yield the name of each trial, a function that raises Wrong, and its arguments."""
    if CLUSTER_VERSION >= 4 and find_spec("pydantic"):
        for case in cases():
            yield f"a default of a subclass: {case}.", upgrade_and_roll_back, case
    for case in product(BASES, PARAMETERS) if CLUSTER_VERSION >= 4 else ():
        yield f"a default under a constructor: {case}.", change_under_constructor, case
