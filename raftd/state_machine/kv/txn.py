"""Transactions: what their commands read and change, and how that becomes one revision."""

from collections.abc import Iterator, Sequence
from typing import Any, Final, NamedTuple, Protocol

from raftd.state_machine.history import History
from raftd.state_machine.interface import (
    ApplyContext,
    CommandRefused,
    Reader,
)
from raftd.state_machine.kv.ranges import PAGE_BYTES_MAX, PAGE_PAIRS_MAX, read_range
from raftd.state_machine.kv.records import (
    ATTACHED,
    FULL,
    KEY,
    META_BYTES,
    U64,
    fill,
    pack_change,
    pack_meta,
    pair_of,
    store,
    unpack_meta,
)
from raftwire.proto import kv_pb2 as pb

DELETE_KEYS_MAX: Final = 10_000
"""Keys that one command may delete, compare or count: everything else waits while it is applied."""

TXN_COMMANDS_MAX: Final = 1000
"""Commands and comparisons in a transaction, with those of the transactions inside."""

TXN_BYTES_MAX: Final = 64 * 1024 * 1024
"""Stored pairs that one transaction reads."""

PREVIOUS_BYTES_MAX: Final = 4 * 1024 * 1024
"""The history has the pairs that a command replaces or deletes only if they are no larger, all
together: deleting must free space, also on a full disk."""

_PUT: Final = pb.KvWatchEvent.PUT
_DELETE: Final = pb.KvWatchEvent.DELETE


class _Store(Protocol):
    revision: int
    history: History


class Step(NamedTuple):
    """A command that was checked: a delete with what it deletes, a transaction with its branch."""

    command: pb.KvPut | pb.KvDeleteRange | pb.KvRange | pb.KvTxn
    parts: Sequence[Any] = ()
    holds: bool = True


class Touched:
    """What the commands of a transaction change, and how many keys they look at."""

    def __init__(self) -> None:
        self._puts: set[bytes] = set()
        self._deletes: list[tuple[bytes, bytes]] = []
        self._commands = 0
        self._keys = 0
        self._looks_left = DELETE_KEYS_MAX
        self._read_bytes = 0
        self._copied_bytes = 0

    def count(self) -> None:
        self._commands += 1
        if self._commands > TXN_COMMANDS_MAX:
            raise CommandRefused(
                f"a transaction has at most {TXN_COMMANDS_MAX} commands and comparisons"
            )

    def put(self, key: bytes) -> None:
        key = KEY + key
        if key in self._puts or any(start <= key < end for start, end in self._deletes):
            raise _changed_twice(key)
        self._puts.add(key)

    def delete(self, start: bytes, end: bytes) -> None:
        for key in self._puts:
            if start <= key < end:
                raise _changed_twice(key)
        self._deletes.append((start, end))

    def scan(
        self, reader: Reader, start: bytes, end: bytes, what: str
    ) -> Iterator[tuple[bytes, bytes]]:
        if end == start + b"\x00":
            if (record := reader.get(start)) is not None:
                yield start, self._read(record)
            return
        for key, record in reader.scan(start, end, limit=DELETE_KEYS_MAX - self._keys + 1):
            self._keys += 1
            if self._keys > DELETE_KEYS_MAX:
                raise CommandRefused(
                    f"the range holds more than {DELETE_KEYS_MAX} keys, so that nothing was {what};"
                    " use smaller ranges"
                )
            yield key, self._read(record)

    def look(self, reader: Reader, start: bytes, end: bytes) -> None:
        """Note a range that is returned or counted only as far as the limits allow."""
        for _, record in reader.scan(start, end, limit=max(self._looks_left, 1)):
            self._looks_left -= 1
            self._read(record)

    def _read(self, record: bytes) -> bytes:
        self._read_bytes += len(record)
        # A delete by itself reads each pair once only, and must work on a full disk.
        if self._read_bytes > TXN_BYTES_MAX and self._commands > 1:
            raise CommandRefused(
                f"a transaction reads at most {TXN_BYTES_MAX >> 20} MiB, so that nothing was"
                " changed; use fewer keys"
            )
        return record

    def copy(self, record: bytes) -> None:
        if self._copied_bytes and self._copied_bytes + len(record) > PAGE_BYTES_MAX:
            raise CommandRefused(
                "the previous pairs are too many to be returned or kept, so that nothing was"
                " changed; do not ask for them, or use fewer keys"
            )
        self._copied_bytes += len(record)


def _changed_twice(key: bytes) -> CommandRefused:
    return CommandRefused(
        f"a transaction can change a key only once, and changes {key[1:]!r} twice"
    )


class Change:
    """What one command changes, as one revision."""

    def __init__(self, machine: _Store, context: ApplyContext) -> None:
        self._machine = machine
        self._context = context
        self._revision = machine.revision + 1
        self._events: list[tuple[int, bytes, bytes]] = []
        self._previous: dict[bytes, bytes] = {}
        self._previous_bytes = 0
        # For all ranges of a transaction together.
        self._pairs_left = PAGE_PAIRS_MAX
        self._bytes_left = PAGE_BYTES_MAX
        self._counts_left = DELETE_KEYS_MAX

    def carry_out(self, step: Step) -> pb.KvResult:
        """Do what was checked."""
        command = step.command
        if isinstance(command, pb.KvPut):
            key, value, lease = command.key, command.value, command.lease
            before = self._context.get(KEY + key)
            if before and command.ignore_value:
                value = before[META_BYTES:]
            if before and command.ignore_lease:
                lease = unpack_meta(before)[3]
            self._note(_PUT, key, *store(self._context, key, value, lease, self._revision))
            previous = [pair_of(key, before)] if command.prev_kv and before else ()
            return pb.KvResult(succeeded=True, prev=previous)
        if isinstance(command, pb.KvDeleteRange):
            result = pb.KvResult(succeeded=True)
            for key in step.parts:
                if before := self.delete(key):  # Unless an earlier step has deleted it.
                    result.deleted += 1
                    if command.prev_kv:
                        fill(result.prev.add(), key, before)
            return result
        if isinstance(command, pb.KvRange):
            pairs_max = self._pairs_left if self._bytes_left > 0 else 0
            page = read_range(self._context, command, pairs_max, self._counts_left)
            if page.more and not page.count:
                command.count_only = True
                page.count = read_range(self._context, command, 0, self._counts_left).count
            self._counts_left -= page.count
            self._pairs_left -= len(page.kvs)
            self._bytes_left -= sum(len(pair.key) + len(pair.value) for pair in page.kvs)
            return pb.KvResult(succeeded=True, range=page)
        parts = [self.carry_out(part) for part in step.parts]
        return pb.KvResult(succeeded=step.holds, parts=parts, deleted=sum(p.deleted for p in parts))

    def delete(self, key: bytes) -> bytes | None:
        """Delete a key; return its record, None if there was none."""
        before = self._context.get(KEY + key)
        if before is None:
            return None
        if lease := unpack_meta(before)[-1]:
            self._context.delete(ATTACHED + U64.pack(lease) + key)
        self._context.delete(KEY + key)
        self._note(_DELETE, key, pack_meta(0, self._revision, 0, 0), before)
        return before

    def _note(self, kind: int, key: bytes, record: bytes, before: bytes) -> None:
        self._events.append((kind, key, record))
        self._previous[key] = before
        self._previous_bytes += len(before)
        if self._previous_bytes > PREVIOUS_BYTES_MAX:
            self._previous.clear()

    def finish(self) -> None:
        """Add the revision to the history, if anything has changed."""
        if self._events:
            full = self._context.get(FULL) == U64.pack(self._machine.revision)
            if full and all(kind == _DELETE for kind, _, _ in self._events):
                self._context.put(FULL, U64.pack(self._revision))
                self._previous.clear()  # Many small deletes would fill the disk like a large one.
            self._machine.revision = self._revision
            payload = b"".join(
                pack_change(kind, key, record, self._previous.get(key, b""))
                for kind, key, record in self._events
            )
            self._machine.history.append(self._context, self._revision, payload)
