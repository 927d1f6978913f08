"""A class's own hooks for attributes run once, within the call, when a closure uses them."""

import pytest

from tests.objects.changes import attribute_hooks


@pytest.mark.parametrize(("bases", "ending", "has_getter"), attribute_hooks.CASES)
def test_a_closure_acts_as_a_method(declared, bases, ending, has_getter):
    attribute_hooks.compare(bases, ending, has_getter)
