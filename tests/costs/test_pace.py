"""A cost above the aim counts, unless the processor was slow for all code."""

import itertools

import pytest

from tests.costs.pace import Pace


@pytest.mark.parametrize(
    ("loops", "costs", "expected"),
    [
        ([1.1], [5, 3], 5),
        ([2], [3, 1], 3),
        ([2, 2, 1], [5, 3], 3),
        ([2, 1], [9, 5, 3], 5),
        ([2], [5] * 5, 5),
    ],
    ids=["idle", "within the aim", "disturbed", "costly anyway", "never idle"],
)
def test_only_a_disturbed_measurement_is_repeated(loops, costs, expected):
    pace = Pace(itertools.chain([1], loops, itertools.repeat(loops[-1])).__next__)
    assert not pace.is_disturbed()
    assert pace.on_idle_core(iter(costs).__next__, aim=4) == expected
