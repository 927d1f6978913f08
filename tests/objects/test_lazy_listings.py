"""The lists and iterators of a large collection act as if they were made at once."""

import re

import pytest

from tests.objects.changes import listings
from tests.objects.trials import each_trial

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


@pytest.mark.sample(3)
@each_trial(listings, *map(re.escape, _DELICATE))
def test_a_listing_outlasts_clears_commits_and_threads(trial, arguments):
    trial(*arguments)


@pytest.mark.sample(1)
@each_trial(listings)
def test_a_listing_acts_as_a_plain_list(trial, arguments):
    trial(*arguments)
