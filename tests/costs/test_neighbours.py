"""Small keys that share a block with a large value do not read it once for each of them."""

import asyncio
from pathlib import Path

import pytest

from raftwire.limits import MIB
from tests.costs.rounds import revoke_among_large_values

IO = Path("/proc/thread-self/io")


@pytest.mark.skipif(not IO.exists(), reason="needs the I/O accounting of Linux")
@pytest.mark.parametrize("size", [MIB, 3 * MIB])
def test_a_revocation_reads_each_of_ten_large_values_a_few_times(short_dir, size):
    def bytes_read():
        return int(IO.read_text().split()[1])

    read = asyncio.run(revoke_among_large_values(short_dir, 0.05, bytes_read, size))
    assert size < read < 100 * size
