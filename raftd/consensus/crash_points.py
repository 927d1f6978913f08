"""The write path with its failpoints, which only a process that is to die at one of them uses."""

from collections.abc import Sequence
from typing import Any

from raft import Ready
from raft.eraftpb import Entry, MsgRequestVoteResponse
from raftd.consensus.persist import Replica
from raftd.consensus.ready import Driver
from raftd.failpoints import hit, hit_changes
from raftd.state_machine.applier import Applied


class CrashingReplica(Replica):
    """A `Replica` with failpoints around applying and writing."""

    def persist(self, ready: Ready) -> Sequence[Applied]:
        """As `Replica.persist`."""
        hit_changes("append", ready.entries)
        applied = super().persist(ready)
        if applied:
            hit("answer")
        return applied

    def _apply(self, entries: Sequence[Entry]) -> Sequence[Applied]:
        hit("apply")
        hit_changes("apply", entries)
        applied = super()._apply(entries)
        hit("applied")
        hit_changes("applied", [each for each in entries if each.index <= self.applier.index])
        return applied

    def _write(self) -> None:
        hit("persist")
        super()._write()
        hit("written")


class CrashingDriver(Driver[Any]):
    """A `Driver` with failpoints between a flush and the messages that waited for it."""

    def end_sync(self, mark: int) -> None:
        """As `Driver.end_sync`."""
        hit("durable")
        for ready in self.unsynced:
            if ready.number <= mark:
                hit_changes("durable", ready.entries)
                if any(m.msg_type == MsgRequestVoteResponse and not m.reject for m in ready.unsent):
                    hit("vote")
        super().end_sync(mark)
