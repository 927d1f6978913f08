"""A default changes in a hierarchy of dataclasses."""

import pytest

from tests.objects.changes import subclasses

pytestmark = pytest.mark.usefixtures("declared")


@pytest.mark.parametrize("case", list(subclasses.cases()), ids=str)
def test_a_method_gets_the_recorded_default(case):
    subclasses.upgrade_and_roll_back(*case)
