"""Hooks that read the replicated object must stop no member, nor keep one from starting."""

import pytest

from tests.objects.changes import lookups


@pytest.mark.sample(5)
@pytest.mark.parametrize("case", lookups.CASES, ids=" ".join)
def test_hooks_may_read_the_object(declared, case):
    lookups.look_up(*case)
