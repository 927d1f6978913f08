"""Periodic checks: systemd's watchdog, and slow, full and hanging disks."""

from __future__ import annotations

import asyncio
import itertools
import socket
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import cast
from unittest.mock import MagicMock

import pytest

from raftd.config.daemon_config import load
from raftd.consensus.flush import FlushTimes
from raftd.consensus.loop import RaftLoop
from raftd.duties.conditions import Conditions
from raftd.duties.quota import Quota
from raftd.member import Member
from raftd.process.systemd import Notifier
from raftd.process.watchdog import WARN_SECONDS, Watchdog
from raftd.state_machine.applier import Applier
from raftd.state_machine.kv import work
from raftd.telemetry.timing import Durations
from raftwire import kv
from raftwire.proto.peer_pb2 import Condition
from tests.unit.raftd.builders import Lines
from tests.unit.raftd.state_machine.kv_bench import Bench


@pytest.fixture
def manager(short_dir: Path) -> Iterator[socket.socket]:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
        sock.bind(str(short_dir / "n"))
        sock.setblocking(False)
        yield sock


def received(sock: socket.socket) -> list[str]:
    found = []
    while True:
        try:
            found.append(sock.recv(4096).decode())
        except BlockingIOError:
            return found


class Setup:
    """A watchdog on a simulated node."""

    def __init__(self, environ: dict[str, str] | None = None, **flags: str) -> None:
        config = load({"node_id": "1", "peers": "1=127.0.0.1:1", **flags}, {})
        self.log = Lines()
        self.member = MagicMock()
        self.node = self.member.consensus
        self.node.counters.ticks = 10
        self.node.cluster.summary.return_value = "leader"
        self.node.cluster.members.to_conf_state().voters_outgoing = []
        self.node.flush_times, self.member.apply_times = FlushTimes(), Durations()
        self.member.conditions.disk_hangs = False
        self.member.peers.changed_at = 0.0
        self.watchdog = Watchdog(
            config, Notifier(environ or {}), cast(Member, self.member), self.log
        )


def test_a_long_command_feeds_the_watchdog_as_it_advances(manager, monkeypatch) -> None:
    bench, member = Bench(), MagicMock()
    bench.result(kv.txn(success=[kv.put(f"k{number}", "") for number in range(500)]))
    member.applier, member.conditions.disk_hangs = bench.by, False
    notifier = Notifier({"NOTIFY_SOCKET": manager.getsockname(), "WATCHDOG_USEC": "30000000"})
    Watchdog(MagicMock(), notifier, member, Lines())
    monkeypatch.setattr("raftd.process.watchdog.monotonic", itertools.count(1).__next__)
    monkeypatch.setattr(work, "_REPORT_COST", 100 * work.WRITE)
    assert bench.result(kv.delete("k", prefix=True)).deleted == 500
    assert received(manager).count("WATCHDOG=1") >= 5


def test_systemd_is_notified_only_while_the_node_makes_progress(manager: socket.socket) -> None:
    setup = Setup({"NOTIFY_SOCKET": manager.getsockname(), "WATCHDOG_USEC": "1000000"})
    watchdog = setup.watchdog
    assert watchdog.interval == 0.5
    watchdog.check(0)
    assert received(manager) == ["WATCHDOG=1", "STATUS=leader"]
    watchdog.check(1)  # It has not ticked.
    assert (received(manager), watchdog.withheld, watchdog.moving) == ([], 1, False)
    setup.node.counters.ticks, setup.member.conditions.disk_hangs = 11, True
    watchdog.check(2)
    assert (received(manager), watchdog.withheld) == ([], 2)
    setup.node.counters.ticks, setup.member.conditions.disk_hangs = 12, False
    watchdog.check(3)
    assert (received(manager), watchdog.moving) == (["WATCHDOG=1"], True)


def test_warnings_are_logged_at_a_limited_rate() -> None:
    setup = Setup(slow_fsync="100ms", slow_apply="100ms", joint_warn_after="1m")
    times, lines = setup.node.flush_times, setup.log.lines
    times.note(0.05)
    setup.watchdog.check(0)
    assert lines == []
    for now in (1.0, 2.0, 3.0):
        times.note(0.3)
        setup.watchdog.check(now)
    ((event, values),) = lines
    assert (event, values["worst_ms"], values["p99_ms"]) == ("slow disk", 300, 300)
    times.note(0.3)
    setup.member.apply_times.note(0.2)
    setup.node.cluster.members.to_conf_state().voters_outgoing = [1]
    setup.watchdog.check(61 + WARN_SECONDS)
    assert [event for event, _ in lines[1:]] == ["slow disk", "slow apply", "still joint"]
    # A warning ends with its cause.
    setup.node.cluster.members.to_conf_state().voters_outgoing = []
    setup.watchdog.check(200 + WARN_SECONDS)
    assert len(lines) == 4


def test_a_full_disk_refuses_writes_until_enough_space_is_free() -> None:
    disk = MagicMock(compaction_backlog=lambda: 0)
    log = Lines()
    flags = {"node_id": "1", "peers": "1=127.0.0.1:1", "quota": "1000", "min_free_disk": "100"}
    node, writer = MagicMock(config=load(flags, {}), log=log), MagicMock(bytes_written=0)
    node.clock.return_value, writer.store.kv = 0.0, disk
    quota = Quota(node, writer, MagicMock(), MagicMock())
    # Used, free, and the limit that is reached; 950 and 105 are too near to it to end the alarm.
    for used, free, limit in (
        (0, 500, ""),
        (1001, 500, "quota"),
        (950, 500, "quota"),
        (890, 500, ""),
        (890, 99, "min_free_disk"),
        (890, 105, "min_free_disk"),
        (890, 200, ""),
    ):
        disk.disk_usage.return_value, disk.free_bytes.return_value = used, free
        quota.update()
        assert (quota.error.details["limit"] if quota.error else "") == limit
        if quota.error:
            assert quota.error.code == "QUOTA"
            assert f"--{limit.replace('_', '-')}" in quota.error.hint
            assert ("too close to" in quota.error.message) == (used == 950 or free == 105)
    assert [event for event, _ in log.lines] == ["disk full", "disk has room again"] * 2


def leader_of_three() -> tuple[MagicMock, Conditions]:
    """Return node 1 and what it knows of the others; it takes the smallest able successor."""
    node, applier = MagicMock(), SimpleNamespace(index=7, digest=b"same")
    node.id, node.is_leader, node.flush_waits = 1, True, False
    node.loop = asyncio.get_running_loop()
    node.raft.lead_transferee, node.flush_times = 0, SimpleNamespace(count=7)
    node.raft.prs.to_conf_state.return_value = SimpleNamespace(voters=[1, 2, 3], voters_outgoing=[])
    node.raft.prs.ids.return_value = (1, 2, 3)
    node.cluster.best_successor.side_effect = lambda able, old=False: min(able, default=0)
    node.cluster.sync.snapshot_failure.return_value = None
    node.call.side_effect = lambda action: action()
    quota = MagicMock(error=None)
    return node, Conditions(
        cast(RaftLoop, node), quota, cast(Applier, applier), MagicMock(), lambda: 5000
    )


@pytest.mark.parametrize(("reached", "hands_over"), [([1, 2], True), ([1], False), ([2], False)])
def test_a_leader_hands_over_to_a_member_that_reaches_more(
    reached: list[int], hands_over: bool
) -> None:
    async def run() -> None:
        node, conditions = leader_of_three()
        node.cluster.reachable.side_effect = lambda peer_id: peer_id == 3
        conditions.heard(3, Condition(reaches=reached))
        for _ in range(4):
            conditions.start()
            node.raw.transfer_leader.assert_not_called()
        conditions.start()
        conditions.stop()
        assert [call.args for call in node.raw.transfer_leader.mock_calls] == [(3,)] * hands_over

    asyncio.run(run())


def test_a_leader_whose_disk_hangs_hands_over() -> None:
    async def run() -> None:
        node, conditions = leader_of_three()
        node.flush_waits = True
        conditions.heard(2, Condition(now_ms=9000, refusal="its disk is full", advice="free some"))
        for peer_id in (3, 4):  # 4 is no member.
            conditions.heard(peer_id, Condition(now_ms=5000))
        assert conditions.clocks() == {2: 4, 3: 0}
        echo_us = int((node.loop.time() - 2) * 1e6)  # It took a second each way.
        conditions.heard(2, Condition(now_ms=8000, refusal="its disk is full", echo_us=echo_us))
        assert conditions.round_trips() == {2: pytest.approx(2, abs=0.5), 3: 0}
        assert conditions.clocks() == {2: pytest.approx(4, abs=0.5), 3: 0}
        conditions.start()
        conditions.start()
        node.raw.transfer_leader.assert_not_called()
        conditions.start()  # The same flush in three checks.
        conditions.stop()
        assert conditions.disk_hangs
        node.raw.transfer_leader.assert_called_once_with(3)
        assert sorted(conditions.refusals()) == [1, 2]
        # Only one of three has room, so no entry could be committed.
        assert node.proposals.refusal.code == "QUOTA"

    asyncio.run(run())


def test_durations() -> None:
    found = Durations((0.001, 0.01, 0.1))
    for seconds in (0.0005, 0.001, 0.002, 0.05, 7):
        found.note(seconds)
    assert found.cumulative() == [("0.001", 2), ("0.01", 3), ("0.1", 4), ("+Inf", 5)]
    assert found.total == pytest.approx(7.0535)
    assert (found.percentile(0), found.percentile(0.5), found.percentile(1)) == (0.0005, 0.002, 7)
    assert found.take_worst() == 7
    assert found.take_worst() == 0
    assert Durations().percentile(0.99) == 0


def test_without_a_service_manager_nothing_fails() -> None:
    Notifier({}).ready()
    Notifier({"NOTIFY_SOCKET": "/nowhere/at/all"}).ready()
    # The watchdog of another process.
    environ = {"NOTIFY_SOCKET": "@x", "WATCHDOG_USEC": "1000", "WATCHDOG_PID": "1"}
    assert Notifier(environ).watchdog_seconds == 0
