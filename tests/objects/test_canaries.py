"""Sets while only some members have a new field."""

import pytest

from tests.objects.changes.canaries import trials

pytestmark = pytest.mark.usefixtures("declared")


@pytest.mark.sample(2)
@pytest.mark.parametrize(
    ("run", "form"), [pytest.param(*trial, id=name) for name, *trial in trials()]
)
def test_a_set_finds_its_items_while_a_field_is_unrecorded(run, form):
    run(*form)
