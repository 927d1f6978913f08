"""The interface of the on-disk key-value store, and its errors.

``rocksdb.RocksStore`` implements it; tests and the simulator use one in memory. All writes go
through one write-ahead log (WAL). After a crash the store has a prefix of its batches, each
complete or absent, including all that preceded the last ``sync``.
"""

import enum
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Final, Protocol

from raftd.storage.host_faults import HostFault, host_fault
from raftwire.errors import RESTORE_ALL, SALVAGE, SEPARATOR, SORT_OUT, in_lines

UNREADABLE: Final = (
    ValueError,
    KeyError,
    TypeError,
    AttributeError,
    OverflowError,
    RecursionError,
)
"""Exceptions raised by malformed JSON, including overflow and excessive nesting."""

UNUSABLE: Final = in_lines("this node must not vote or serve from this data", SORT_OUT, SALVAGE)
"""The advice for a store that is damaged, or has lost a part of its contents."""

NOT_SALVAGEABLE: Final = in_lines("nothing can be salvaged here", SORT_OUT, RESTORE_ALL)


class StoreError(Exception):
    """Base of all errors of the daemon's stores."""

    @property
    def fault(self) -> HostFault | None:
        """The condition of the host that caused it, such as a full disk; None if none did."""
        return host_fault(self)


class CorruptionError(StoreError):
    """Data on disk differs from what was written.

    The node must stop: it may neither vote nor serve from such a store. Unless ``advice`` says
    otherwise, the remedy is `UNUSABLE`.
    """

    def __init__(self, what: str, advice: str = UNUSABLE) -> None:
        super().__init__(f"{what}{SEPARATOR}{advice}")
        self.what = what


class StoreReadError(StoreError):
    """Opening or reading failed in a system call; see ``fault``. The data may be intact."""


class StoreWriteError(StoreError):
    """A write or a sync failed; whether it took effect is unknown.

    Latched: every later write fails with the same error. A retried fsync that succeeds proves
    nothing, so the process must end and recover from what the disk holds.
    """


class StoreClosed(StoreError):
    """The store has been closed."""


class LockedError(StoreError):
    """Another process uses the data directory. ``pid`` is None if it is unknown."""

    def __init__(self, path: str, pid: int | None) -> None:
        who = f"process {pid}" if pid is not None else "another process"
        super().__init__(
            f"data directory {path} is in use by {who}; two nodes on one directory would destroy"
            " it; stop that process, or give this node its own --data-dir"
        )
        self.path = path
        self.pid = pid


class DataChanged(StoreError):
    """A running node changed its files while another process read them."""


class DataDirError(StoreError):
    """The data directory cannot be used: missing, not ours, or open to others."""


class ColumnFamily(enum.IntEnum):
    """The four key spaces. IntEnum, so that a lookup by family costs what one by int does."""

    LOG = 0  # Raft entries by index.
    META = 1  # Identity, hard state, configuration, applied position.
    STATE = 2  # The state machine's records.
    SESSIONS = 3  # Idempotency keys, cluster records, and named state machines.


@dataclass(frozen=True, slots=True)
class Position:
    """A position in the WAL. Both numbers only increase."""

    sequence: int  # Writes so far.
    wal: int  # Number of the newest write-ahead file; 0 where there is none.


class Batch(Protocol):
    """Changes that take effect together or not at all, in the order they were put here."""

    def put(self, cf: ColumnFamily, key: bytes, value: bytes) -> None:
        """Set ``key`` to ``value``."""

    def put_all(self, cf: ColumnFamily, pairs: Iterable[tuple[bytes, bytes]]) -> None:
        """Set each key to its value, in this order."""

    def delete(self, cf: ColumnFamily, key: bytes) -> None:
        """Remove ``key``; nothing happens if it is absent."""

    def delete_range(self, cf: ColumnFamily, start: bytes, end: bytes) -> None:
        """Remove every key in ``[start, end)``."""

    def __len__(self) -> int:
        """Return the number of changes; 0 means that writing it would do nothing."""

    @property
    def size_bytes(self) -> int:
        """Bytes the batch will take in the WAL, roughly."""


class View(Protocol):
    """A consistent view of the store at one moment, for a long-running reader.

    It may be read from any thread, but by only one at a time.
    """

    def scan(self, cf: ColumnFamily, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield the pairs in ``[start, end)`` by key; CorruptionError if a block is damaged."""

    def close(self) -> None:
        """Release the view. Until then the store keeps deleted data on disk."""


class KeyValueStore(Protocol):
    """An ordered key-value store with atomic batches and one WAL for all families."""

    def get(self, cf: ColumnFamily, key: bytes) -> bytes | None:
        """Return the value of ``key``, or None; CorruptionError if its block is damaged."""

    def scan(
        self,
        cf: ColumnFamily,
        start: bytes = b"",
        end: bytes | None = None,
        *,
        limit: int = 0,
        reverse: bool = False,
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yield pairs with keys in ``[start, end)`` in key order, as of the first step.

        Args:
            start, end: Half-open range; ``end`` None: to the last key.
            limit: The maximum number of pairs; 0: all.
            reverse: From the last to the first.

        Raises:
            CorruptionError: A block did not match its checksum. Raised during iteration: a scan
                that ended without an error is complete.
        """

    def new_batch(self) -> Batch:
        """Return an empty batch for ``write`` of this store."""

    def write(self, batch: Batch) -> None:
        """Apply ``batch``: visible at once, durable with the next ``sync``; waits for no disk.

        Raises:
            StoreWriteError: Latched; the process must stop.
        """

    def sync(self) -> None:
        """Make all earlier writes durable. Blocks; raises like ``write``."""

    def flush(self) -> None:
        """Flush the memtables to table files, which survive loss of the WAL. Blocks."""

    def view(self, *families: ColumnFamily) -> View:
        """Return the present contents of ``families`` as a view. Call it between two writes."""

    def compact(self, cf: ColumnFamily, start: bytes | None, end: bytes | None) -> None:
        """Reclaim the space of deleted keys in a range. Blocks; meant for a worker thread."""

    @property
    def worth_reclaiming(self) -> bool:
        """Whether ``reclaim`` would probably free a large part of the space."""

    def reclaim(self) -> bool:
        """Reclaim the space of all deleted keys, and of the WAL. Blocks like ``compact``.

        Return False if it has paused because of open scans; the next call continues.
        """

    def checkpoint(self, path: str) -> None:
        """Make a complete, consistent copy at ``path``, which must not exist. Blocks."""

    def side_read(self, name: str) -> bytes | None:
        """Return the small file ``name`` kept beside the database, or None."""

    def side_write(self, name: str, data: bytes) -> None:
        """Replace the small file ``name`` atomically and durably. Blocks; any thread may do it."""

    def side_delete(self, name: str) -> None:
        """Remove the small file ``name``, durably, if it is there."""

    @property
    def recovered(self) -> Position:
        """The WAL's position when the store was opened."""

    def note_opening(self, opens: int) -> None:
        """Note that the bounds have counted this opening, as number ``opens``. Blocks."""

    def position(self) -> Position:
        """Return the WAL's position. After a sync, a restart finds at least this one."""

    @property
    def failure(self) -> StoreWriteError | None:
        """The latched write error, if one happened."""

    def widen_cache(self, cf: ColumnFamily) -> None:
        """Prepare for many lookups of neighbouring keys, until the next `tune`."""

    def note_lookups(self, cf: ColumnFamily, count: int) -> None:
        """Note how many lookups a command has made so far; slow ones widen the cache."""

    def tune(self) -> None:
        """Adapt to the amount of data and of free space; called regularly."""

    def compaction_backlog(self) -> int:
        """Return the further free bytes that compactions need because writes have outrun them."""

    def pinned_bytes(self) -> int:
        """Return the bytes that are freed when the open scans end."""

    def disk_usage(self) -> int:
        """Return the bytes the store's files take, without `pinned_bytes`."""

    def free_bytes(self) -> int:
        """Return the bytes free on the store's file system for this process."""

    def close(self) -> None:
        """Close the store. Everything written is made durable unless a write has failed."""
