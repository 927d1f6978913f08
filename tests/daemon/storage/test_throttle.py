"""A leader with little free space limits the rate of large writes."""

import os
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from unittest.mock import Mock

import pytest

from raft import ProposalDropped
from raftd.consensus.throttle import Throttle
from raftwire import AdminError
from raftwire.envelope import CONTROL, PROPOSAL
from raftwire.errors import Code
from raftwire.limits import KIB, MIB
from raftwire.peer import ControlCommand
from tests.daemon.storage.test_disks import small_disk
from tests.daemon.storage.test_low_space import rocksdb_log
from tests.harness.processes import Cluster, wait_for


class Leader:
    def __init__(self, free_mib=70, reserve_mib=64, *, alarm=True):
        self.now, self.raft = 0.0, Mock(lead_transferee=0, uncommitted_size=0)
        self.throttle = Throttle(Mock(raft=self.raft), lambda: self.now)
        if alarm:
            self.throttle.note_alarm()
        self.throttle.adapt(free_mib * MIB, reserve_mib * MIB)

    def accepted(self, *sizes):
        """Return how often a batch of these sizes is accepted now, up to 300 times."""
        items = [(bytes([PROPOSAL]), bytes(size)) for size in sizes]
        for count in range(300):
            try:
                self.throttle.append(items)
            except ProposalDropped:
                return count
        return 300


@pytest.mark.parametrize(
    ("free", "reserve", "rate"),
    [(70, 64, 4), (400, 64, 68), (72, 16, 10), (528, 512, 100), (2000, 64, 300), (70, 0, 300)],
)
def test_the_rate_follows_the_free_space(free, reserve, rate):
    leader = Leader(free, reserve)
    for leader.now in (0, 1, 20):
        assert leader.accepted(MIB) == rate


@pytest.mark.parametrize("alarm", [False, True])
def test_without_a_recent_alarm_only_the_bytes_in_flight_are_limited(alarm):
    leader = Leader(alarm=alarm)
    leader.now = 30 * alarm
    assert leader.accepted(MIB) == 300
    leader.raft.uncommitted_size = 4 * MIB
    assert leader.accepted(MIB) == 0


def test_one_command_may_exceed_the_rate_but_no_batch():
    assert Leader().accepted(6 * MIB) == 1
    assert Leader().accepted(*[MIB] * 6) == 0


def test_unapplied_commands_count_until_they_are_applied():
    leader = Leader()
    leader.now, leader.raft.uncommitted_size = 20, 3 * MIB
    assert leader.accepted(MIB) == 1


def test_small_commands_and_those_of_the_daemon_pass():
    leader = Leader()
    leader.accepted(MIB)
    assert leader.accepted(16 * KIB + 1) == 0
    assert leader.accepted(16 * KIB) == 256
    assert leader.accepted(513) == 0
    assert leader.accepted(512) == 300
    own = ControlCommand(noop={}).SerializeToString() * KIB
    leader.throttle.append([(bytes([CONTROL]), own)])
    padded = ControlCommand(noop={"padding": bytes(KIB)}).SerializeToString()
    with pytest.raises(ProposalDropped):
        leader.throttle.append([(bytes([CONTROL]), padded)])


def test_a_large_command_passes_each_second_beside_many_medium_ones():
    leader = Leader()
    for leader.now in range(3):
        leader.accepted(16 * KIB, 16 * KIB)
        assert leader.accepted(MIB) == 1


def test_full_disks_refuse_the_data_of_a_benchmark():
    with Cluster(2, "--min-free-disk", "100000GiB") as cluster:
        cluster.start()
        for node in cluster.nodes.values():
            with node.client(timeout=60) as client:
                assert client.propose(b"", noop=True).index
                with pytest.raises(AdminError, match="QUOTA"):
                    client.propose(b"data", noop=True, timeout=5)


def test_a_burst_before_space_ran_low_delays_writes_for_a_second_at_most():
    leader = Leader(1000)
    leader.accepted(MIB)
    leader.throttle.adapt(70 * MIB, 64 * MIB)
    leader.now = 1.5
    assert leader.accepted(MIB) == 2


def give_space_for_a_snapshot(cluster):
    """Enlarge the disks if a member lags and waits for that, as man/limits.md says it may."""
    nodes = cluster.nodes.values()
    if not any("snapshot not made" in node.log_path.read_text() for node in nodes):
        return False
    for node in nodes:
        subprocess.run(["mount", "-o", "remount,size=600m", node.data_dir], check=True)
    return True


@pytest.mark.long
@pytest.mark.parametrize("through", ["leader", "follower"])
def test_a_burst_of_large_writes_fills_no_disk(through):
    value = os.urandom(1_000_000)
    with Cluster(3) as cluster, ExitStack() as disks:
        for node in cluster.nodes.values():
            disks.enter_context(small_disk(node, 214))
        cluster.start()
        entry = cluster[getattr(cluster, through)()]

        def is_stored(key):
            try:
                with entry.client(timeout=60) as client:
                    return client.kv.put(key, value)
            except AdminError as error:
                if error.code == Code.TIMEOUT_UNKNOWN and give_space_for_a_snapshot(cluster):
                    return None
                if error.code not in (Code.QUOTA, Code.OVERLOADED):
                    raise
                return None

        keys = [os.urandom(8) for _ in range(100)]
        with ThreadPoolExecutor(60) as pool:
            list(pool.map(lambda key: wait_for("space", lambda: is_stored(key), 180), keys))
        give_space_for_a_snapshot(cluster)
        for node in cluster.nodes.values():
            assert "No space left" not in rocksdb_log(node.data_dir)
            with node.client(timeout=60) as client:
                assert all(client.kv.get(key).value == value for key in keys)
