"""A default changes in a hierarchy of dataclasses."""

import pytest

from tests.objects.changes import subclasses

pytestmark = pytest.mark.usefixtures("declared")


@pytest.mark.parametrize("case", list(subclasses.cases()), ids=str)
@pytest.mark.sample(3)
def test_a_method_gets_the_recorded_default(case):
    subclasses.upgrade_and_roll_back(*case)


@pytest.mark.sample(4)
@pytest.mark.parametrize("method", subclasses.BASES)
@pytest.mark.parametrize("parameters", subclasses.PARAMETERS)
def test_a_written_constructor_follows_or_is_refused(method, parameters):
    subclasses.change_under_constructor(method, parameters)
