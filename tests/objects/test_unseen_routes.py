"""A starting node names the callbacks and caches that calls cannot keep up to date."""

import pytest

from tests.objects.changes import routes

pytestmark = pytest.mark.usefixtures("declared")


def _trials(prefix):
    found = [pytest.param(*rest, id=name) for name, *rest in routes.trials() if prefix in name]
    return pytest.mark.parametrize(("trial", "arguments"), found)


@pytest.mark.sample(12)
@_trials("a captured private value")
def test_a_warning_names_captured_private_data(trial, arguments):
    trial(*arguments)


@_trials("a memoized method")
def test_a_warning_names_a_memoized_method(trial, arguments):
    trial(*arguments)


@_trials("a search at the start")
def test_the_search_neither_delays_nor_prevents_a_start(trial, arguments):
    trial(*arguments)
