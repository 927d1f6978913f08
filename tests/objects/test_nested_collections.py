"""A new collection of a nested object may begin with items of a class that has changed."""

import pytest

from tests.objects.changes.cluster import Refused
from tests.objects.changes.histories import KINDS, History

pytestmark = pytest.mark.usefixtures("declared")


@pytest.mark.sample(1)
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("collection", ["Set([Inner()])", "Dict({'a': (Inner(), Right.READ)})"])
def test_a_field_of_its_items_has_changed_its_default_and_gone(kind, collection):
    history = History(kind, False, {"x": "1"})
    history.roll_out({"x": "2"})
    history.roll_out({"e": "changed", "s": f"raftd.Replicated{collection}"}, lags=True)


@pytest.mark.sample(1)
@pytest.mark.parametrize("value", ["Queue([Item()])", "Set([Item()])", "Dict({'a': Item()})"])
def test_a_changed_default_in_its_items_is_refused_although_that_has_lost_a_field(value):
    history = History(KINDS[0], False, {"x": "1"})
    history.roll_out({"i": "None"})
    with pytest.raises(Refused, match=r"begins with the changed default of Item\.i"):
        history.roll_out({"i": "Inner()", "s": f"raftd.Replicated{value}"})
