"""A new member of a flag must not take a bit that stored values have without a name."""

import pytest

from tests.objects.changes import unnamed_bits


@pytest.mark.parametrize("place", unnamed_bits.PLACES)
@pytest.mark.parametrize(("kind", "members"), unnamed_bits.CHANGES)
def test_a_new_flag_is_safe_or_refused(declared, kind, members, place):
    unnamed_bits.upgrade(kind, members, place)


@pytest.mark.parametrize("place", unnamed_bits.PLACES)
@pytest.mark.parametrize(("kind", "members"), unnamed_bits.CHANGES)
@pytest.mark.usefixtures("declared")
def test_an_argument_with_such_a_bit_waits_for_all_members(kind, members, place):
    unnamed_bits.grant_meanwhile(kind, members, place)
