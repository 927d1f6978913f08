"""A new collection of a nested object may begin with items of a class that has changed."""

import pytest

from tests.objects.changes.histories import KINDS, History

pytestmark = pytest.mark.usefixtures("declared")


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("collection", ["Set([Inner()])", "Dict({'a': (Inner(), Right.READ)})"])
def test_a_field_of_its_items_has_changed_its_default_and_gone(kind, collection):
    history = History(kind, False, {"x": "1"})
    history.roll_out({"x": "2"})
    history.roll_out({"e": "changed", "s": f"raftd.Replicated{collection}"}, lags=True)
