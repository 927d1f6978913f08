"""The verdict of a soak tells a leak from a sawtooth and from a warm-up."""

import pytest

from tests.soak.samples import is_flat


@pytest.mark.parametrize("period", [7, 40, 111, 170])
def test_a_sawtooth_is_flat_unless_it_rises(period):
    sawtooth = [100 + 100 * (n % period) / period for n in range(720)]
    assert is_flat("disk_mb", sawtooth)
    assert not is_flat("disk_mb", [value + n / 3 for n, value in enumerate(sawtooth)])


def test_only_the_second_half_counts():
    assert is_flat("memory_mb", [50 + min(n, 360) / 6 for n in range(720)])
    assert not is_flat("memory_mb", [100 + n / 30 for n in range(720)])
    assert not is_flat("descriptors", [60 + n // 15 for n in range(720)])
