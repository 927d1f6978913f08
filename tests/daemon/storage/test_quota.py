"""Disk space: the quota, and the space that deletes and compaction free."""

from __future__ import annotations

import os
import time
from contextlib import suppress
from pathlib import Path

import pytest

from raftwire import AdminError, Client, Code
from raftwire.limits import MIB
from tests.harness.processes import Node, running_cluster, wait_for

QUOTA = 10 * MIB
SIZE = 800_000


def used(node: Node) -> int:
    total = 0
    for folder, _, names in os.walk(node.data_dir):
        for name in names:
            with suppress(FileNotFoundError):  # The node deletes files meanwhile.
                total += Path(folder, name).stat().st_blocks * 512
    return total


def accepted(client: Client, key: str, value: bytes) -> bool:
    """Return whether a key could be set; raise any error except that of the quota."""
    try:
        return client.kv.put(key, value).succeeded
    except AdminError as error:
        if error.code != Code.QUOTA:
            raise
        return False


def fill(client: Client) -> int:
    """Put values until the quota is used up permanently; return their number."""
    for number in range(10_000):
        deadline = time.monotonic() + 5.0
        while not accepted(client, f"k/{number:05}", os.urandom(SIZE)):
            if time.monotonic() > deadline:
                return number
            time.sleep(0.1)
    raise AssertionError("the quota was never reached")


@pytest.mark.long
def test_deletes_are_accepted_above_the_quota_and_end_the_alarm() -> None:
    options = ("--state-machine", "kv", "--quota", str(QUOTA))
    with running_cluster(3, *options) as cluster, cluster.client(timeout=10.0) as client:
        client.retries = False
        count = fill(client)
        assert QUOTA // 3 < count * SIZE < QUOTA
        assert all(used(node) < QUOTA + 4 * MIB for node in cluster.nodes.values())
        with pytest.raises(AdminError, match="--quota"):
            client.kv.put("k/00000", b"x" * 100)
        assert client.kv.get("k/00000") is not None
        began = time.monotonic()
        assert client.kv.delete_range("k/").deleted == count
        wait_for("writes to be accepted again", lambda: accepted(client, "again", b"1"))
        assert time.monotonic() - began < 60
        wait_for(
            "the space to be freed",
            lambda: all(used(n) < QUOTA // 4 for n in cluster.nodes.values()),
        )


@pytest.mark.long
def test_the_space_of_deleted_data_is_freed_without_an_alarm() -> None:
    log = ("--history-entries", "10", "--compact-entries", "10", "--compact-trailing", "10")
    with running_cluster(1, "--state-machine", "kv", *log) as cluster, cluster.client() as client:
        for number in range(150):
            client.kv.put(f"k/{number:05}", os.urandom(200_000))
        assert used(cluster[1]) > 30 * MIB
        client.kv.delete_range("k/")
        wait_for("the space to be freed", lambda: used(cluster[1]) < 10 * MIB, 60.0)


def test_the_log_is_bounded_by_bytes_too() -> None:
    """A limit of entries alone would keep up to 5,000 entries of 1 MB."""
    options = ("--compact-trailing-bytes", "4MiB", "--history-bytes", "1MiB")
    with running_cluster(1, *options) as cluster, cluster[1].client() as client:
        for _ in range(60):
            client.propose(os.urandom(500_000))
        assert client.log_stat().bytes < 8 * MIB
