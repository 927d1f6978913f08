"""An inherited state: the converted records, their ledger, and unsaved writes."""

from dataclasses import replace
from struct import Struct
from typing import Final

from raftd.legacy.history import InheritedHistory
from raftd.legacy.layout import HISTORY_PREFIXES, U64
from raftd.legacy.sessions import InheritedSessions
from raftd.state_machine.clock import ClusterClock
from raftd.state_machine.kv.records import REVISION
from raftd.state_machine.write_buffer import Records, WriteBuffer
from raftd.storage import keys
from raftd.storage.cluster_settings import ClusterSettings
from raftd.storage.kvstore import Batch, ColumnFamily, KeyValueStore
from raftd.storage.records import AppliedState

CLUSTER_VERSION: Final = 2
"""The cluster version and data format of converted data."""

CLOCK_MARK: Final = Struct(">QQ")
"""The layout of a mark in `raftd.state_machine.clock`: a time, and the last index applied then."""


class InheritedState:
    """The state under ``epoch`` of ``kv``, as of ``applied``.

    Attributes:
        records: The state machine's records; also its ``ApplyContext``.
        history: The history of ``kv`` or ``log``; None for other state machines.
        revision: The ``kv`` revision. In 0.1a an empty store had revision 0.
    """

    def __init__(
        self,
        kv: KeyValueStore,
        epoch: int,
        machine: str,
        settings: ClusterSettings,
        applied: AppliedState,
    ) -> None:
        self._kv = kv
        self._epoch = epoch
        self.machine = machine
        self.applied = applied
        self.clock = ClusterClock(kv)
        self.clock.open(epoch)
        self.records = WriteBuffer(kv, epoch, settings, self.clock)
        self._ledger = Records(kv, ColumnFamily.SESSIONS, epoch)
        self.sessions = InheritedSessions(self._ledger, applied, of_kv=machine == "kv")
        prefix = HISTORY_PREFIXES.get(machine)
        self.history = InheritedHistory(self.records, self._ledger, prefix) if prefix else None
        self.revision = int.from_bytes(self.records.get(REVISION) or b"") if machine == "kv" else 0
        # Clock marks, set when the inherited phase ends.
        self._marks: list[tuple[int, int]] = []

    def end(self) -> None:
        """End the inherited phase at the applied index. ``save`` must follow."""
        now_ms, index = self.clock.now_ms, self.applied.index
        self._marks = [*self.sessions.end(now_ms, self.records.settings), (now_ms, index)]
        if self.history is not None:
            self.history.end(index)
        self.revision = max(self.revision, 1)

    def save(self, batch: Batch) -> AppliedState:
        """Add all changes to ``batch``, and return the matching applied position."""
        if self.history is not None:
            self.history.flush()
        if self.machine == "kv":
            self.records.put(REVISION, U64.pack(self.revision))
        ledger, sessions = self._ledger, self.sessions
        marks = self._marks or [(self.clock.now_ms, 0)]
        ledger.unsaved[keys.CLOCK] = b"".join(CLOCK_MARK.pack(*mark) for mark in marks)
        ledger.unsaved[keys.INHERITED] = b""
        self.records.flush(batch)
        ledger.flush(batch)
        if self._marks:
            start = keys.epoch_prefix(self._epoch) + keys.INHERITED
            batch.delete_range(ColumnFamily.SESSIONS, start, start + b"\xff")
        return replace(
            self.applied,
            sessions_next=sessions.next,
            sessions_oldest=sessions.oldest,
            sessions_floor=sessions.floor,
        )

    def write(self) -> AppliedState:
        """Write all changes in a new batch, and free their memory."""
        batch = self._kv.new_batch()
        applied = self.save(batch)
        self._kv.write(batch)
        self.records.settle()
        self.records.begin()
        self._ledger.settle()
        return applied


def upgraded(settings: ClusterSettings) -> ClusterSettings:
    """Return the settings of 0.1a with the cluster version of converted data."""
    return replace(settings, cluster_version=CLUSTER_VERSION)
