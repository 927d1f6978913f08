"""kill -9 at each crash point, then a restart: no acknowledged write is lost or applied twice.

The crash points of the main loop are reached by a cluster under load, those of snapshots and of
compaction by a node that does just that. Each test first proves, by the log and the exit status,
that the process died at the crash point.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

import pytest

from raftd.failpoints import PLACES
from raftwire import AdminError, Client
from raftwire.errors import Outcome
from tests.daemon.storage.dying import arm, died
from tests.harness.ctl import raftctl
from tests.harness.processes import DEADLINE, Cluster, running_cluster, wait_for

QUICK = ("--heartbeat", "20ms", "--election-timeout", "120ms")
"""Short timeouts, for a cluster of one node."""

LOOP = ("persist", "written", "durable", "apply", "applied", "answer")
BUILDING = tuple(name for name in PLACES if name.startswith("snapshot.") or "compact" in name)[:8]
INSTALLING = (
    "snapshot.chunk",
    # A received file is renamed in the same steps as one that was made here.
    "snapshot.rename",
    "snapshot.renamed",
    "snapshot.received",
    "snapshot.stage",
    "snapshot.staged",
    "snapshot.install",
    "snapshot.installed",
)


def test_every_crash_point_is_tried() -> None:
    assert {*LOOP, "vote", "address.applied", *BUILDING, *INSTALLING} == set(PLACES)


class Keyed:
    """Puts with idempotency keys, one after another, and their outcomes.

    Args:
        size: Least number of bytes of a value.
    """

    def __init__(self, client: Client, size: int = 0) -> None:
        self.client = client
        self.size = size
        self.answered: dict[str, int] = {}
        self.open: list[str] = []
        self.number = 0

    def put(self, timeout: float = 1.0) -> bool:
        """Put the next key; return False if there was no answer in time."""
        self.number += 1
        key = f"order-{self.number}"
        try:
            value = self.value(key)
            reply = self.client.kv.put(key, value, idempotency_key=key, timeout=timeout)
        except AdminError as error:
            if error.outcome is Outcome.UNKNOWN:
                self.open.append(key)
            return False
        self.answered[key] = reply.revision
        return True

    def value(self, key: str) -> str:
        """Return the value of ``key``."""
        return key.removeprefix("order-").zfill(self.size)

    def settle(self) -> None:
        """Repeat the puts whose outcome is unknown."""
        for key in self.open:
            value = self.value(key)
            reply = self.client.kv.put(key, value, idempotency_key=key, timeout=DEADLINE)
            self.answered[key] = reply.revision
        self.open.clear()

    def check(self) -> None:
        """Fail unless each put was applied exactly once, at the revision of its answer."""
        pairs = {
            pair.key.decode(): pair for pair in self.client.kv.range("order-", timeout=DEADLINE)
        }
        for key, revision in self.answered.items():
            pair = pairs[key]
            assert pair.version == 1, f"{key} was applied {pair.version} times"
            assert pair.mod_revision == revision, key
            assert pair.value == self.value(key).encode(), key
        assert len({pair.mod_revision for pair in pairs.values()}) == len(pairs)


@pytest.mark.parametrize("times", [3, pytest.param(17, marks=pytest.mark.long)])
@pytest.mark.parametrize("place", LOOP)
def test_a_single_node_keeps_what_it_acknowledged(place: str, times: int) -> None:
    options = ("--state-machine", "kv", *QUICK)
    with running_cluster(1, *options) as cluster, cluster[1].client() as client:
        puts = Keyed(client)
        for _ in range(5):
            assert puts.put(DEADLINE)
        cluster[1].kill()
        arm(cluster[1], place, times)
        died(cluster[1], place, puts.put)
        cluster.start()
        puts.settle()
        assert puts.put(DEADLINE)
        puts.check()


@pytest.fixture(scope="module")
def three() -> Iterator[Cluster]:
    with running_cluster(3, "--state-machine", "kv") as cluster:
        yield cluster


@pytest.mark.parametrize("role", ["leader", "follower"])
@pytest.mark.parametrize("place", LOOP)
def test_a_cluster_keeps_what_it_acknowledged(three: Cluster, place: str, role: str) -> None:
    victim = three[three.follower()]
    victim.kill()
    arm(victim, place, 40 if role == "leader" else 12)
    others = [node.id for node in three.nodes.values() if node is not victim]
    with three.client(*others, timeout=1.0) as client, victim.client() as at_victim:
        puts = Keyed(client)
        puts.number = 1000 * (list(LOOP).index(place) * 2 + (role == "leader"))
        if role == "leader":

            def leads() -> bool:
                if victim.running:
                    with suppress(AdminError):
                        client.transfer_leader(victim.id, timeout=5.0)
                status = victim.status()
                return not victim.running or (status is not None and status.role == "leader")

            wait_for("the victim to lead or to be dead", leads)
        # Only a node with clients of its own answers some.
        puts.client = at_victim if place == "answer" else client
        died(victim, place, puts.put)
        puts.client = client
        three.start()
        puts.settle()
        assert puts.put(DEADLINE)
        puts.check()
        three.catch_up()
        assert raftctl("verify", node=victim)["ok"]


def test_a_node_that_died_before_it_sent_its_vote_does_not_vote_twice(three: Cluster) -> None:
    voter = three[three.follower()]
    others = [node.id for node in three.nodes.values() if node is not voter]
    voter.kill()
    arm(voter, "vote", 1)

    def elect() -> None:
        """Have the others elect another leader; the voter may be connected only the next time."""
        leader = three.settle(others)
        to = next(node_id for node_id in others if node_id != leader)
        with suppress(AdminError), three[to].client() as client:
            client.transfer_leader(to, timeout=2.0)

    died(voter, "vote", elect)
    held = raftctl("offline", "info", "--data-dir", voter.data_dir)
    assert held["vote"] in others
    three.start()
    with voter.client() as client:
        status = client.status()
        assert status.term > held["term"] or status.vote == held["vote"]
    three.catch_up()


def test_a_node_that_died_while_an_address_changed_knows_the_new_one(three: Cluster) -> None:
    victim, moved = three[three.follower()], three[three.leader()]
    victim.kill()
    arm(victim, "address.applied")
    wait_for(
        "the victim to follow",
        lambda: (status := victim.status()) is not None and status.leader > 0,
    )
    there = moved.address.replace("127.0.0.1", "localhost")
    with moved.client(30.0) as client:
        client.member_set_addr(moved.id, there)
        died(victim, "address.applied")
        three.start()
        with Client(str(victim.socket), no_forward=True) as at_victim:
            at_victim.wait("applied", index=client.status().applied, timeout=30.0)
            assert at_victim.member_status().addrs[moved.id] == there
        client.member_set_addr(moved.id, moved.address)
    three.catch_up()


# --- snapshots and compaction --------------------------------------------------------------------

SMALL = (
    "--state-machine",
    "kv",
    "--snapshot-entries",
    "40",
    "--snapshot-keep",
    "1",
    "--compact-entries",
    "10",
    "--compact-trailing",
    "20",
    "--history-entries",
    "20",
)


@pytest.mark.parametrize("place", BUILDING)
def test_snapshots_and_compaction_are_atomic(place: str) -> None:
    with running_cluster(1, *SMALL, *QUICK) as cluster, cluster[1].client() as client:
        puts = Keyed(client)
        cluster[1].kill()
        # The second time there is an older snapshot and a compacted log.
        arm(cluster[1], place, 2)
        died(cluster[1], place, puts.put)
        whole = raftctl("offline", "check", "--data-dir", cluster[1].data_dir)
        # The node makes the overdue snapshot at once, perhaps under the same temporary name.
        # So links follow the files that the crash has left.
        links = []
        for path in (cluster[1].data_dir / "snapshots").iterdir():
            if path.suffix != ".raftsnap":
                links.append(cluster.folder / path.name)
                links[-1].hardlink_to(path)
        assert links or place != "snapshot.rename"
        cluster.start()
        left = [link.name for link in links if link.stat().st_nlink > 1]
        assert not left, "temporary files are removed at the start"
        puts.settle()
        for _ in range(60):
            assert puts.put(DEADLINE)
        puts.check()
        assert client.log_stat().first_index >= whole["first_index"]
        # It still makes snapshots, and they can be restored.
        wait_for("a snapshot", lambda: len(client.snapshot_list().snapshots) == 1)
        saved = cluster.folder / "saved"
        assert raftctl("snapshot", "save", saved, node=cluster[1])["bytes"] > 0
        assert raftctl("snapshot", "inspect", saved)["ok"]


@pytest.mark.parametrize("place", INSTALLING)
def test_installing_a_snapshot_is_atomic(place: str) -> None:
    options = ("--state-machine", "kv", "--compact-entries", "10", "--compact-trailing", "20")
    with running_cluster(1, *options) as cluster, cluster[1].client(30.0) as client:
        puts = Keyed(client)
        for _ in range(40):
            assert puts.put(DEADLINE)
        for number in range(16):
            client.kv.put(f"big-{number}", b"x" * 60_000)
        node = cluster.join(2, 1)
        node.kill()
        arm(node, place, 2 if place in ("snapshot.chunk", "snapshot.stage") else 1)
        wait_for("the new node to answer", lambda: node.status() is not None)
        client.member_add_learner(2, node.address)
        died(node, place)
        # Its state is the old one or the new one.
        found = raftctl("offline", "check", "--data-dir", node.data_dir)
        assert found["applied"] == found["commit"] or found["applied"] == 0
        for _ in range(30):
            assert puts.put(DEADLINE)
        node.start()
        wait_for(
            "the new node to catch up",
            lambda: (
                (status := node.status()) is not None and status.applied == client.status().applied
            ),
        )
        assert raftctl("verify", node=cluster[1])["ok"]
        with node.client() as at_node:
            assert at_node.kv.get("order-1", consistency="stale") is not None
        left = {path.suffix for path in (node.data_dir / "snapshots").iterdir()}
        assert left == {".raftsnap"}
        puts.check()
