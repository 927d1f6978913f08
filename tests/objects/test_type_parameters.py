"""At run time the type parameters of the public classes are plain, as releases had them."""

import types
from typing import Generic, TypeVar

import pytest

import raftd

OWN = TypeVar("OWN")


@pytest.mark.parametrize(
    "name", ["ReplicatedCounter", "ReplicatedDict", "ReplicatedQueue", "ReplicatedSet", "Delivery"]
)
def test_a_program_may_put_its_own_parameter_after_ours(name):
    (ours,) = getattr(raftd, name).__parameters__
    pair = types.new_class("Pair", (Generic[ours, OWN],))
    assert pair[str, int].__args__ == (str, int)
    assert ours.__bound__ is None
