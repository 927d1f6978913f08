"""The size of a container must not change the result of an operator in a read."""

import pytest

from tests.objects.changes import operators


@pytest.mark.sample(7)
@pytest.mark.parametrize(("left", "right"), operators.PAIRS)
def test_large_containers_combine_as_plain_ones(declared, left, right):
    operators.combine(left, right)


@pytest.mark.sample(20)
@pytest.mark.parametrize(("kind", "statement"), operators.LOOPS)
def test_changes_in_a_loop_do_not_copy_the_container(declared, kind, statement):
    operators.repeat(kind, statement)


@pytest.mark.parametrize("kind", operators.STORABLE)
def test_a_large_container_is_sent_as_a_plain_one(declared, kind):
    operators.send(kind)


@pytest.mark.sample(20)
@pytest.mark.parametrize(("kind", "statement"), operators.MIXED)
def test_a_variable_and_the_attribute_stay_one_container(declared, kind, statement):
    operators.mix(kind, statement)
