"""A release is refused if it cannot read the former values or default of a field."""

import pytest

from tests.objects.changes import returns
from tests.objects.trials import each_trial

pytestmark = pytest.mark.usefixtures("declared")


@pytest.mark.sample(2)
@each_trial(returns, "named tuple returns without its enum", "a member, which another")
def test_each_place_of_a_former_value(trial, arguments):
    trial(*arguments)


@pytest.mark.sample(3)
@each_trial(returns, "named tuple changes a default", "a whole named tuple")
def test_a_former_default_or_name(trial, arguments):
    trial(*arguments)


@pytest.mark.sample(3)
@each_trial(returns, "a set has .* default .str. is r")
def test_a_former_default_in_the_keys_of_a_set(trial, arguments):
    trial(*arguments)


@pytest.mark.sample(2)
@each_trial(returns)
def test_every_kind_of_class_and_value(trial, arguments):
    trial(*arguments)
