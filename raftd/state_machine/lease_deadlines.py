"""Replicated deadlines of leases, by which their remaining time survives an election.

Deadlines are in the time of the *lease clock*. Each leader continues that clock from the last
reading in the log, so it stops while there is no leader and never runs ahead of real time.
A lease without a deadline gets its full time from a new leader. See `duties/lease_expiry.py`.
"""

from functools import partial
from struct import Struct
from typing import Final

from raftd.state_machine.interface import LeaseHolder
from raftd.state_machine.loading import Loader, Steps, in_chunks
from raftd.state_machine.write_buffer import Records
from raftd.storage import keys
from raftd.storage.cluster_settings import LEASE_DEADLINES_VERSION
from raftd.storage.kvstore import ColumnFamily, KeyValueStore
from raftwire.proto.peer_pb2 import LeaseDeadlines as Command

_U64: Final = Struct(">Q")


def deadline_loader(kv: KeyValueStore) -> Loader[dict[int, int]]:
    """Return the loader of `LeaseDeadlines.deadlines`."""

    def load(records: Records) -> Steps[dict[int, int]]:
        start, end = keys.kind_range(records.epoch, keys.LEASE_DEADLINE)
        deadlines = {}
        for chunk in in_chunks(partial(kv.scan, ColumnFamily.SESSIONS), start, end):
            for key, deadline in chunk:
                deadlines[int.from_bytes(key[len(start) :])] = int.from_bytes(deadline)
            yield
        return deadlines

    return Loader(load)


class LeaseDeadlines(Records):
    """The deadlines stored under ``epoch``; none at cluster version 1.

    Attributes:
        clock_ms: The last reading of the lease clock.
        deadlines: By lease; no lease is due later than this unless an entry removes it first.
        changed: Leases that were granted or have ended; the lease keeper clears it.
    """

    def __init__(
        self, kv: KeyValueStore, epoch: int, holder: LeaseHolder, loader: Loader[dict[int, int]]
    ) -> None:
        super().__init__(kv, ColumnFamily.SESSIONS, epoch)
        self._holder = holder
        self.clock_ms = int.from_bytes(self.get(keys.LEASE_CLOCK) or b"")
        self.deadlines = loader.load(self)
        self.changed: set[int] = set()

    def note_changes(self, index: int, cluster_version: int) -> None:
        """Record the leases that the entry at ``index`` has granted or ended."""
        changed = self._holder.changed_leases
        self.changed |= changed
        for lease in changed if cluster_version >= LEASE_DEADLINES_VERSION else ():
            self._remove(lease)
            granted = _U64.pack(index) if lease in self._holder.leases else None
            self.unsaved[keys.LEASE_GRANTED + _U64.pack(lease)] = granted
        changed.clear()

    def apply(self, command: Command) -> None:
        """Advance the lease clock, and update deadlines."""
        if command.clock_ms > self.clock_ms:
            self.clock_ms = command.clock_ms
            self.unsaved[keys.LEASE_CLOCK] = _U64.pack(self.clock_ms)
        for lease in command.renewed:
            self._remove(lease)
        for lease, deadline in zip(command.leases, command.deadlines_ms, strict=False):
            key = _U64.pack(lease)
            # An id may be granted again; the deadline of the earlier lease must not end this one.
            granted = int.from_bytes(self.get(keys.LEASE_GRANTED + key) or b"")
            if lease in self._holder.leases and granted <= command.as_of_index:
                self.deadlines[lease] = deadline
                self.unsaved[keys.LEASE_DEADLINE + key] = _U64.pack(deadline)

    def clear(self) -> None:
        """Give all leases their full time: the renewals after a backup are not known."""
        for lease in list(self.deadlines):
            self._remove(lease)

    def _remove(self, lease: int) -> None:
        if self.deadlines.pop(lease, None) is not None:
            self.unsaved[keys.LEASE_DEADLINE + _U64.pack(lease)] = None
