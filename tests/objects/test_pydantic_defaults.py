"""A sample of the defaults of pydantic; `make class-changes` tries all combinations."""

import pytest

from tests.objects.changes import pydantic_defaults
from tests.objects.changes.cluster import Cluster, Refused
from tests.objects.test_mixed_releases import deploy, run

pytestmark = pytest.mark.usefixtures("declared")


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("kind", "default", "change"),
    [
        ("model", "a constant", "changes"),
        ("slots", "recursion", "is validated and changes"),
        ("deferred open model", "a postponed Field", "is added"),
        ("model with a validator", "a string", "is validated and removed"),
        ("dataclass", "another default", "is validated and added"),
    ],
)
def test_members_agree_on_a_default(kind, default, change):
    pydantic_defaults.upgrade_and_roll_back(kind, default, change)


@pytest.mark.parametrize("kind", ["model", "slots", "plain dataclass"])
def test_revalidation_loses_no_carried_field(kind):
    pydantic_defaults.revalidate(kind)


_SOURCE = """
import dataclasses, typing, pydantic, raftd
from pydantic import BaseModel, Field
CONFIG = dict()
@raftd.storable
{}: a: int; {}
@raftd.storable
class Holder(BaseModel): one: Item
class Root(raftd.Replicated):
    @raftd.replicated
    def run(self, statement): exec(statement)
"""
_COMPUTED = "b: int = Field(default_factory=lambda fields: fields['a'])"


def source(kind, field=""):
    return _SOURCE.format(pydantic_defaults.KINDS[kind], field)


def change(cluster, text, statement):
    for count in (1, 3):
        deploy(cluster, text, count)
        run(cluster, statement)


@pytest.mark.sample(1)
@pytest.mark.parametrize("kind", ["model", "slots", "plain dataclass"])
def test_a_factory_of_the_other_fields_is_removed_only_as_advised(kind):
    cluster = Cluster(source(kind, _COMPUTED))
    for field in ("", "b: int = 0"):
        with pytest.raises(Refused, match=r"Item\.b was a factory .* make the field required"):
            deploy(cluster, source(kind, field))
    for field in (_COMPUTED, "b: int", "b: int = 0", ""):
        change(cluster, source(kind, field), "self.held = Holder(one=dict(a=1, b=0)).one.a")
    for each in (cluster, Cluster(source(kind))):
        with pytest.raises(Refused, match=r"new field Item\.b .* give it a constant"):
            deploy(each, source(kind, _COMPUTED))


@pytest.mark.sample(2)
@pytest.mark.parametrize("kind", ["plain dataclass", "named tuple"])
@pytest.mark.parametrize("given", ["{}", "default_factory=lambda: {}", "{}, validate_default=True"])
def test_a_field_of_pydantic_in_a_plain_class_changes_but_is_not_added_or_removed(kind, given):
    old, new = (source(kind, f"b: float = Field({given.format(n)})") for n in (3, 4))
    cluster = Cluster(old)
    change(cluster, new, "self.held = [Holder(one=dict(a=1)), type(Item(1).b).__name__]")
    assert cluster.nodes[0].root.held[0].one.b == 4
    for each, text in ((cluster, source(kind)), (Cluster(source(kind)), new)):
        with pytest.raises(Refused, match=r"Item\.b .* value; give it a constant default"):
            deploy(each, text)
    for field in ("b: float = 4.0", ""):
        change(cluster, source(kind, field), "self.held = Holder(one=dict(a=1))")
