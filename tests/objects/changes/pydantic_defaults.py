"""Each default that pydantic fills in, in each kind of class, while it changes, comes or goes.

The oracle: members agree, and once all have a release, a method makes what other code makes.
"""

from importlib.util import find_spec
from itertools import product

from tests.objects.changes.cluster import CLUSTER_VERSION, Cluster, Program, Wrong

_SOURCE = """
import dataclasses, enum, typing
from decimal import Decimal
from typing import Annotated
import pydantic, raftd
from pydantic import AfterValidator, BaseModel, Field, field_validator, model_validator

N, CONFIG = {number}, dict({config})
Size = raftd.storable(enum.Enum("Size", "S M L XL"))

@raftd.storable
class Inner(BaseModel):
    n: int = 0

class Checked(BaseModel):
    @model_validator(mode="after")
    def check(self):
        assert self.a
        return self

@raftd.storable
{head}:
    a: int
    unit: int = 10
    {field}

Later = int

@raftd.storable
class Holder(BaseModel):
    one: Item
    many: dict[str, list[Item | None]] = dict()

def rebuild():
    if issubclass(Item, BaseModel):
        Item.model_rebuild(force=True)
    elif pydantic.dataclasses.is_pydantic_dataclass(Item):
        pydantic.dataclasses.rebuild_dataclass(Item, force=True)
    Holder.model_rebuild(force=True)

def make():
    made = [Item(a=1), Holder(one=dict(a=1), many=dict(x=[dict(a=2), Item(a=3)]))]
    made.append(Holder.model_validate_json('{{"one": {{"a": 1}}}}'))
    if issubclass(Item, BaseModel):
        made += [Item.model_validate(dict(a=1)), Item.model_validate_strings(dict(a="1"))]
        made += [Item.model_construct(a=1)] * {constructs}
    return made

class Root(raftd.Replicated):
    def __init__(self): self.held = []

    @raftd.replicated
    def run(self):
        self.first = getattr(self, "first", Item(a=1))
        self.held, self.around = make(), Holder(one=self.first)
"""

_ALWAYS = "revalidate_instances='always'"
_DATACLASS = "@pydantic.dataclasses.dataclass({})\nclass Item"
KINDS = {
    "model": "class Item(BaseModel, **CONFIG)",
    "frozen model": "class Item(BaseModel, frozen=True, **CONFIG)",
    "deferred open model": "class Item(BaseModel, defer_build=True, extra='allow', **CONFIG)",
    "model with a validator": "class Item(Checked, **CONFIG)",
    "dataclass": _DATACLASS.format("config=CONFIG"),
    "frozen dataclass": _DATACLASS.format("config=CONFIG, frozen=True, kw_only=True"),
    "slots": _DATACLASS.format("config=dict(CONFIG, validate_assignment=True), slots=True"),
    "plain dataclass": "@dataclasses.dataclass\nclass Item",
    "named tuple": "class Item(typing.NamedTuple)",
}

_VALIDATOR = "\n    @field_validator('b', mode='{}')\n    def convert(cls, b, {}): return {}".format
# The declaration of the field, and the configuration of its class.
_PLAIN = {
    "a constant": ("int = N", ""),
    "another type": ("float = N", ""),
    "a tuple": ("tuple[int, ...] = (N,)", ""),
    "a set": ("frozenset[str] = frozenset('abcd'[:N])", ""),
    "an enum": ("Size = Size(N)", "use_enum_values=True"),
    "a string": ("str = 'X' * N", "str_to_lower=True"),
    "an annotated validator": ("Annotated[int, AfterValidator(lambda b: b * 2)] = N", ""),
}
DEFAULTS = _PLAIN | {
    "an alias": ("Decimal = Field(str(N), alias='B', frozen=True)", ""),
    "a strict set": ("set[int] = Field(default_factory=lambda: {N}, strict=True)", ""),
    "an instance": ("Inner = Field(default_factory=lambda: Inner(n=N))", ""),
    "a dict for a model": ("Inner = Field(default_factory=lambda: dict(n=N))", ""),
    "recursion": ("'tuple[Item | float, ...]' = (N,)", ""),
    "a forward reference": ("'Later' = Field(str(N))", ""),
    "a postponed Field": ("'Annotated[Later, Field(validate_default=True)]' = str(N)", ""),
    "a validator before": ("int = N" + _VALIDATOR("before", "", "str(b) * 2"), ""),
    "a validator around": ("int = N" + _VALIDATOR("wrap", "inner", "inner(b) + 5"), ""),
    "another default": ("int = N" + _VALIDATOR("after", "info", "b * info.data['unit']"), ""),
    "a required field": ("float = N" + _VALIDATOR("after", "info", "info.data['a'] and b"), ""),
    "the field's name": ("str = str(N)" + _VALIDATOR("plain", "info", "info.field_name + b"), ""),
}

# For both releases: the number in the default, or None without the field; whether it is validated.
CHANGES = {
    "changes": ((3, False), (4, False)),
    "is validated and changes": ((3, True), (4, True)),
    "becomes validated": ((3, False), (3, True)),
    "is added": ((None, False), (3, False)),
    "is validated and added": ((None, True), (3, True)),
    "is validated and removed": ((3, True), (None, True)),
}


def sources(kind, default, change):
    field, config = DEFAULTS[default]
    # The manual excludes `model_construct` for a validated default that some members lack.
    is_limited = any(
        number is None and (validates or "validate_default" in field)
        for number, validates in CHANGES[change]
    )
    return [
        _SOURCE.format(
            number=number,
            config=f"validate_default={validates}, {config}",
            head=KINDS[kind],
            field=f"b: {field}" if number else "",
            constructs=not is_limited,
        )
        for number, validates in CHANGES[change]
    ]


def upgrade_and_roll_back(kind, default, change):
    old, new = sources(kind, default, change)
    cluster = Cluster(old)
    cluster.call(cluster.nodes[0], "run")
    for source in (new, old):
        for node in cluster.nodes:
            # The second one applies all earlier calls again.
            node.start(
                Program(source), node.saved if node is cluster.nodes[1] else node.checkpoint()
            )
            cluster.catch_up(node)
            cluster.prepare(node)
            cluster.call(node, "run")
            if node is cluster.nodes[0]:
                node.program.enter().rebuild()
                cluster.call(node, "run")
        if failures := [each.failure for each in cluster.nodes if each.failure]:
            raise Wrong(f"a member has stopped: {failures[0]}")
        if node.root.held != (expected := node.program.enter().make()):
            raise Wrong(f"a method makes {node.root.held} instead of {expected}")


def revalidate(kind):
    """A member stops rather than lose a carried field of an instance that pydantic rebuilds."""
    old, new = (
        _SOURCE.format(number=0, config=_ALWAYS, head=KINDS[kind], field=field, constructs=True)
        for field in ("", "b: int = 0")
    )
    if "CONFIG" not in KINDS[kind]:
        old, new = (
            each.replace("Holder(BaseModel", f"Holder(BaseModel, {_ALWAYS}") for each in (old, new)
        )
    cluster = Cluster(new.replace('"first", Item(a=1', '"first", Item(a=1, b=5'))
    node, other, _ = cluster.nodes
    cluster.call(other, "run")
    node.start(Program(old), node.checkpoint())
    cluster.call(other, "run")
    if "Item.b" not in node.failure:
        raise Wrong(f"a member has not stopped for the field: {node.failure}")


def trials():
    """Yield the name of each trial, a function that raises Wrong, and its arguments."""
    if CLUSTER_VERSION < 4 or not find_spec("pydantic"):
        return
    for kind in KINDS:
        yield f"pydantic validates an instance again: {kind}.", revalidate, (kind,)
    for kind, default, change in product(KINDS, DEFAULTS, CHANGES):
        is_converted = default in ("another type", "an annotated validator")
        if is_converted and (kind, change) == ("named tuple", "is added"):
            continue  # The manual excludes it: only the holder converts the default.
        if "CONFIG" in KINDS[kind] or (default in _PLAIN and "validated" not in change):
            name = f"a default of pydantic {change}: {kind}, with {default}."
            yield name, upgrade_and_roll_back, (kind, default, change)
