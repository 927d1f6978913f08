"""A starting node names the callbacks and caches that calls cannot keep up to date."""

import pytest

from tests.objects.changes import routes
from tests.objects.trials import each_trial

pytestmark = pytest.mark.usefixtures("declared")


@pytest.mark.sample(10)
@each_trial(routes, "a captured private value")
def test_a_warning_names_captured_private_data(trial, arguments):
    trial(*arguments)


@each_trial(routes, "a memoized method")
def test_a_warning_names_a_memoized_method(trial, arguments):
    trial(*arguments)


@pytest.mark.sample(10)
@each_trial(routes, "a search at the start")
def test_the_search_neither_delays_nor_prevents_a_start(trial, arguments):
    trial(*arguments)
