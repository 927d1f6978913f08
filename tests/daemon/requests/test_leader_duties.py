"""The cluster's clock and settings, which a real leader keeps."""

from __future__ import annotations

import stat
import time
from typing import Final

import pytest

from raftwire import Client
from tests.harness.processes import DEADLINE, Cluster, Node, running_cluster, wait_for


def described(node: Node) -> list[str]:
    with node.client() as client:
        return [entry.description for entry in client.log_read(applied=True, types=["control"])]


def test_limits_are_the_same_on_all_members() -> None:
    options = ["--dedup-entries", "3", "--history-entries", "4"]
    with running_cluster(3, *options) as cluster, cluster[cluster.follower()].client() as client:
        client.propose(b"first", key="k0")
        wait_for("the settings", lambda: "set_settings" in described(cluster[1]))
        for number in range(1, 8):
            client.propose(b"%d" % number, key=f"k{number}")
        cluster.catch_up()
        for node in cluster.nodes.values():
            assert described(node).count("set_settings") == 1
        # There are more keys than the limit, but a recent key is kept longer.
        assert client.propose(b"first", key="k0").deduplicated


YEAR: Final = 365 * 24 * 3600.0


def advanced(node: Node) -> list[int]:
    """Return the milliseconds by which each entry advanced the cluster's clock."""
    return [int(words.split()[1]) for words in described(node) if words.startswith("advance_clock")]


@pytest.mark.long
def test_one_wrong_wall_clock_changes_nothing() -> None:
    """The first leader's clock is years ahead, the next one's years behind."""
    # Short ages, so that the cluster's clock is advanced every quarter of a second.
    options = ["--dedup-ttl", "1h", "--history-age", "4s"]
    cluster = Cluster(3, *options)
    cluster[1].shift_wall_clock(3 * YEAR)
    cluster[2].shift_wall_clock(-3 * YEAR)
    with cluster:
        cluster.start()
        started = time.monotonic()
        with cluster[3].client(DEADLINE) as client:
            assert not client.propose(b"once", key="k").deduplicated
        for leader in (1, 2, 1, 3):
            with cluster[3].client(DEADLINE) as client:
                if client.status().leader != leader:
                    client.transfer_leader(leader)
                before = len(advanced(cluster[3]))
                assert client.propose(b"once", key="k").deduplicated

                def advances(client: Client = client, before: int = before) -> bool:
                    client.propose(b"more")
                    return len(advanced(cluster[3])) > before + 1

                wait_for("the clock to be advanced", advances)
        assert sum(advanced(cluster[3])) <= (time.monotonic() - started + 5) * 1000
        with cluster[3].client() as client:
            assert client.propose(b"once", key="k").deduplicated
            assert client.log_stat().first_index == 2


def test_files_of_a_node_are_private_to_its_user() -> None:
    with running_cluster(1) as cluster:
        for path in [cluster[1].data_dir, *cluster[1].data_dir.rglob("*")]:
            assert not stat.S_IMODE(path.stat().st_mode) & 0o077, path
