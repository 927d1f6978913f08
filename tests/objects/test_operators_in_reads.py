"""The size of a container must not change the result of an operator in a read."""

import pytest

from tests.objects.changes import operators


@pytest.mark.parametrize(("left", "right"), operators.PAIRS)
def test_large_containers_combine_as_plain_ones(declared, left, right):
    operators.combine(left, right)
