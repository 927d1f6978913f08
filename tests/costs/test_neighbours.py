"""Small keys that share a block with a large value do not read it once for each of them."""

import asyncio
import itertools
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

from raftd.state_machine.kv.leased_keys import LeasedKeys
from raftd.state_machine.kv.records import ATTACHED, U64, pack_meta
from raftwire.limits import MIB
from tests.costs.rounds import REVOCATION, SINGLE_PUTS, among_large_values

IO = Path("/proc/thread-self/io")
needs_io = pytest.mark.skipif(not IO.exists(), reason="needs the I/O accounting of Linux")


def bytes_read():
    return int(IO.read_text().split()[1])


@pytest.mark.sample(1)
@needs_io
@pytest.mark.parametrize("size", [MIB, 3 * MIB])
def test_a_revocation_reads_each_of_ten_large_values_a_few_times(short_dir, size):
    read = asyncio.run(among_large_values(REVOCATION, short_dir, 0.05, bytes_read, size))
    assert size < read < 100 * size


@pytest.mark.long
@needs_io
def test_a_slow_transaction_does_not_read_a_large_value_for_each_key(short_dir, monkeypatch):
    monkeypatch.setattr(time, "thread_time", lambda: bytes_read() / MIB / 1000)
    read = asyncio.run(among_large_values(SINGLE_PUTS, short_dir, 0.05, bytes_read))
    assert MIB < read < 150 * MIB


def test_one_step_of_loading_looks_up_few_claims():
    claims = [(ATTACHED + U64.pack(1) + b"%03d/1" % n, b"") for n in range(500)]
    lookups = []

    def get(key):
        lookups.append(key)
        return pack_meta(1, 1, 1, 1)

    reader = SimpleNamespace(scan=lambda start, end: claims, get=get)
    counts = [0, *(len(lookups) for _ in LeasedKeys().load(reader))]
    assert counts[-1] == 500
    assert max(after - before for before, after in itertools.pairwise(counts)) <= 32
