"""Defaults that the constructor does not take, while they differ between releases or starts.

The oracle: members start and agree, and once all have a default, a method makes what other code
makes.
"""

from importlib.util import find_spec
from itertools import product

from tests.objects.changes import kinds
from tests.objects.changes.cluster import CLUSTER_VERSION, Cluster, Program, Wrong

_SOURCE = """
import pydantic
N = {number}

@raftd.storable
class Inner(typing.NamedTuple):
    n: int = N

def value(n): return {value}

@raftd.storable
{decorator}
class Item({bases}):
    a: int
    seen: typing.Any = None
    {name}: typing.Any = {field}

    def {hook}(self, *_):
        object.__setattr__(self, "seen", self.{name})
        if self.a:
            {assign}(self, "{name}", value(self.a))

@raftd.storable
{decorator}
class Child(Item):
    def {hook}(self, *args):
        if hasattr(Item, "{hook}"):
            Item.{hook}(self, *args)

@raftd.storable
class Constant(Item):
    if not hasattr(Item, "__slots__"):
        {name} = 1  # Not a field, although it is the default of one release.

@raftd.storable
class Holder(pydantic.BaseModel):
    one: Item

def make():
    made = [kind(a=a) for kind in (Item, Child) for a in range(3)]
    made += [Holder(one=dict(a=0)).one, copy.deepcopy(made[0])]
    is_model = issubclass(Item, pydantic.BaseModel)
    return [*made, Item.model_construct(a=0) if is_model else dataclasses.replace(made[1], a=0)]

class Root(raftd.Replicated):
    def __init__(self):
        self.named, self.keys = raftd.ReplicatedDict(), raftd.ReplicatedSet()

    @raftd.replicated
    def run(self, given):
        self.held = self.named["all"] = made = make()
        if Item.__hash__:
            self.keys.update([given, *made])
        self.constant = [Constant(a=0), Constant(a=0).{name}]
        return [given, made, [[one == given, list(getattr(one, "__dict__", ()))] for one in made]]
"""

KINDS = [kind for kind in kinds.RECORDS if "tuple" not in kind]
VALUES = {
    "a number": "n",
    "an instance": "Inner(), n",
    "a value of each start": "PATH if n is None else n",
}
FORMS = "default=", "default_factory=lambda: "


def source(kind, value, form, has_hook, number):
    decorator, bases, _ = kinds.RECORDS[kind]
    default = f"{form}value({'None' if 'PATH' in VALUES[value] else 'N'})"
    name, field = "b", f"dataclasses.field(init=False, {default})"
    hook, assign = "__post_init__", "object.__setattr__"
    if "model" in kind:
        name, field = "_b", f"pydantic.PrivateAttr({default})"
        hook, assign = "model_post_init", "setattr"
    return kinds.HEAD + _SOURCE.format(
        number=number,
        value=VALUES[value],
        decorator=decorator,
        bases=bases,
        name=name,
        field=field,
        hook=hook if has_hook else "unused",
        assign=assign,
    )


def upgrade_and_roll_back(kind, value, form, has_hook):
    old, new = (source(kind, value, form, has_hook, number) for number in (1, 2))
    cluster = Cluster(old)
    for release in (new, old):
        for node in cluster.nodes:
            # The second one applies all earlier calls again.
            disk = node.saved if node is cluster.nodes[1] else node.checkpoint()
            node.start(Program(release), disk)
            cluster.catch_up(node)
            cluster.prepare(node)
            given = node.program.enter().Item(a=0)
            if cluster.call(node, "run", given)[0] != given:
                raise Wrong(f"the argument {given} has lost its default")
            if any(each.records() != node.records() for each in cluster.nodes):
                raise Wrong("a member has stopped, or verify agrees on different records")
        expected = node.program.enter().make()
        if "PATH" not in VALUES[value] and node.root.held != expected:
            raise Wrong(f"a method makes {node.root.held} instead of {expected}")


def trials():
    """Yield the name of each trial, a function that raises Wrong, and its arguments."""
    if CLUSTER_VERSION >= 4 and find_spec("pydantic"):
        for case in product(KINDS, VALUES, FORMS, (False, True)):
            yield f"a default that is not an argument: {case}.", upgrade_and_roll_back, case
