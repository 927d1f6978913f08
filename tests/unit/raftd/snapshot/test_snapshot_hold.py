"""The part of the log that is kept for members that get snapshots."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import cast
from unittest.mock import Mock

from raft import Config, MemStorage, RawNode, StateRole
from raft.core import Raft
from raftd.snapshot.files import SnapshotFile, SnapshotManifest, SnapshotStore
from raftd.snapshot.log_hold import SILENCE_SECONDS, LogHold
from raftd.snapshot.send import Sender
from raftd.storage.log_store import LogStore


class Sent:
    """Simulated transfers."""

    def __init__(self) -> None:
        self.delivered: dict[int, int] = {}
        self.files: dict[int, SnapshotFile] = {}
        self.forgotten: list[int] = []
        self.forgot_all = 0

    def unfinished(self, to: int, at_least: int) -> SnapshotFile | None:
        file = self.files.get(to)
        return file if file and file.header.index >= at_least else None

    def pinned(self) -> dict[int, int]:
        return {to: file.header.index for to, file in self.files.items()}

    def forget(self, to: int) -> None:
        self.forgotten.append(to)

    def forget_all(self) -> None:
        self.forgot_all += 1


class Scene:
    """Node 1 of three, its log from 101 to 200, with a snapshot at 150."""

    def __init__(self, *, leads: bool = True) -> None:
        node = RawNode(Config(id=1), MemStorage.new_with_conf_state(([1, 2, 3], [])))
        self.raft = node.raft
        if leads:
            self.raft.state, self.raft.leader_id = StateRole.Leader, 1
        self.sent = Sent()
        self.newest = 150
        self.now = 0.0
        self.hold = LogHold(
            cast(Raft[LogStore], self.raft),
            cast(Sender, self.sent),
            lambda: self.newest,
            lambda: self.now,
        )
        for member in (2, 3):
            self.at(member, 200)

    def at(self, member: int, matched: int, *, heard: bool = True) -> None:
        progress = self.raft.prs.get(member)
        assert progress is not None
        progress.matched, progress.recent_active = matched, heard

    def needed(self) -> int:
        return self.hold.needed_from(101, 190)


def test_the_file_of_an_interrupted_transfer_is_released_once_the_member_has_its_entries() -> None:
    async def run() -> None:
        scene, files = Scene(), Mock()
        files.find = {"offered": Mock(header=Mock(index=120))}.get
        scene.hold._sender = sender = Sender(Mock(), files, Mock(), Mock(), Mock())
        sender._unfinished[2] = "offered"
        scene.at(2, 119)
        assert (scene.needed(), list(files.pinned)) == (121, ["offered"])
        scene.at(2, 120)
        assert (scene.needed(), list(files.pinned)) == (0, [])

    asyncio.run(run())


def test_such_files_are_released_without_a_compaction() -> None:
    async def run() -> None:
        scene, files = Scene(), Mock()
        scene.hold._sender = sender = Sender(Mock(), files, Mock(), Mock(), Mock())
        sender._unfinished |= {2: "120-a", 3: "130-b"}
        scene.at(2, 119)
        scene.at(3, 0)
        scene.hold.tick()
        assert (list(files.pinned), files.mock_calls) == (["120-a", "130-b"], [])
        scene.at(2, 120)
        scene.hold.tick()
        assert list(files.pinned) == ["130-b"]
        scene.raft.prs.remove(3)
        scene.hold.tick()
        assert (list(files.pinned), files.prune.call_count) == ([], 2)

    asyncio.run(run())


def test_no_entries_are_kept_for_members_that_need_no_snapshot() -> None:
    scene = Scene()
    assert scene.needed() == 0
    scene.at(2, 100)
    assert scene.needed() == 0, "its next entry is still in the log"


def test_entries_after_the_snapshot_for_a_member_are_kept() -> None:
    scene = Scene()
    scene.at(2, 99)
    assert scene.needed() == 151
    scene.newest = 90
    assert scene.needed() == 0, "the snapshot is too old, and a new one will be made"


def test_entries_are_kept_until_a_member_has_caught_up_after_its_snapshot() -> None:
    scene = Scene()
    scene.sent.delivered[2] = 120
    scene.at(2, 0)
    assert scene.needed() == 121
    scene.at(2, 180)
    assert scene.needed() == 181
    scene.at(2, 190)
    assert scene.needed() == 0
    assert scene.sent.delivered == {}


def test_entries_for_a_member_that_does_not_answer_are_kept_for_a_limited_time() -> None:
    scene = Scene()
    scene.at(2, 0, heard=False)
    assert scene.needed() == 151, "a new leader has no answers yet"
    scene.now = SILENCE_SECONDS
    assert scene.needed() == 151
    scene.now += 0.1
    assert scene.needed() == 0
    assert scene.sent.forgotten == [2]
    scene.at(2, 0)
    assert scene.needed() == 151


def test_a_follower_keeps_nothing_and_a_node_without_a_leader_everything() -> None:
    scene = Scene(leads=False)
    scene.raft.leader_id = 0
    assert scene.needed() == 101
    scene.raft.leader_id = 3
    assert scene.needed() == 0
    assert scene.sent.forgot_all == 1


def test_partly_received_snapshots_are_removed_when_they_are_outdated(short_dir: Path) -> None:
    passed, ahead = "9-1-0123456789abcdef", "30-1-0123456789abcdef"
    SnapshotStore(short_dir).receive(SnapshotManifest(passed, 10, bytes(32))).write(0, b"half")
    files = SnapshotStore(short_dir)
    files.drop_obsolete_parts(8)
    assert [path.stem for path in short_dir.iterdir()] == [passed]
    files.drop_obsolete_parts(9)
    assert list(short_dir.iterdir()) == []
    files.receive(SnapshotManifest(ahead, 10, bytes(32))).write(0, b"half")
    files.drop_obsolete_parts(29)
    assert [path.stem for path in short_dir.iterdir()] == [ahead]


def test_the_time_between_two_compactions_is_not_counted_as_silence() -> None:
    scene = Scene()
    scene.at(2, 0)
    assert scene.needed() == 151
    scene.now = 2 * SILENCE_SECONDS
    scene.at(2, 0, heard=False)
    assert scene.needed() == 151
    scene.now += SILENCE_SECONDS + 0.1
    assert scene.needed() == 0


def test_an_answer_between_two_compactions_ends_the_silence() -> None:
    scene = Scene()
    scene.at(2, 0, heard=False)
    assert scene.needed() == 151
    scene.now = 2 * SILENCE_SECONDS
    scene.at(2, 0)
    scene.hold.tick()
    scene.at(2, 0, heard=False)
    assert scene.needed() == 151


def test_the_file_of_a_silent_member_is_released_without_a_compaction() -> None:
    scene = Scene()
    scene.sent.files = dict.fromkeys((2, 3), Mock(header=Mock(index=300)))
    scene.at(2, 0, heard=False)
    for scene.now, forgotten in (0, []), (SILENCE_SECONDS, []), (SILENCE_SECONDS + 1, [2]):
        scene.hold.tick()
        assert scene.sent.forgotten == forgotten


def test_a_member_goes_silent_without_a_check_of_the_quorum_too() -> None:
    scene = Scene()
    scene.raft.set_check_quorum(False)
    scene.at(2, 0)
    for _ in range(scene.raft.config.election_tick + 1):
        scene.raft.tick()
    assert scene.needed() == 151
    scene.now = SILENCE_SECONDS + 1
    assert scene.needed() == 0
