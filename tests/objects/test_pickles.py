"""Pickles of objects without a node outlive an upgrade."""

from tests.objects.changes import pickles
from tests.objects.trials import each_trial


@each_trial(pickles)
def test_a_loaded_object_acts_as_the_original(trial, arguments):
    trial(*arguments)
