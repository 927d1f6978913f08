"""A sample of the defaults of pydantic; `make class-changes` tries all combinations."""

import pytest

from tests.objects.changes import pydantic_defaults

pytestmark = pytest.mark.usefixtures("declared")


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
