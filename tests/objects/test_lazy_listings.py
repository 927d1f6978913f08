"""The lists and iterators of a large collection act as if they were made at once."""

import pytest

from tests.objects.changes import listings

pytestmark = pytest.mark.usefixtures("declared")

_DELICATE = (
    "edited: d.values(); d.clear(); q",
    "kept: iter(d); del",
    "thread: d.values(); edit",
    "of keys: d.keys(); del",
    "of pairs",
    "picklable",
    "outside a call: q",
)


def _trials(*texts):
    found = [
        pytest.param(*rest, id=name)
        for name, *rest in listings.trials()
        if any(text in name for text in texts)
    ]
    return pytest.mark.parametrize(("trial", "arguments"), found)


@_trials(*_DELICATE)
def test_a_listing_outlasts_clears_commits_and_threads(trial, arguments):
    trial(*arguments)


@pytest.mark.sample(6)
@_trials("")
def test_a_listing_acts_as_a_plain_list(trial, arguments):
    trial(*arguments)
