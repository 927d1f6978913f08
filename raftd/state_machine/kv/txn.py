"""Transactions: their commands run in memory, and their changes become one revision.

A transaction collects its changes in memory and writes them at its end, so one that is refused at
any step has changed nothing. A put or a delete by itself is a transaction of one command.
"""

import operator
from collections.abc import Callable, Generator, Iterator
from itertools import islice
from typing import Final, Protocol, TypeVar

from raftd.state_machine.history import History
from raftd.state_machine.interface import ApplyContext, CommandRefused, Reader
from raftd.state_machine.kv.commands import is_bounded
from raftd.state_machine.kv.leased_keys import LeasedKeys
from raftd.state_machine.kv.ranges import (
    PAGE_BYTES_MAX,
    PAGE_PAIRS_MAX,
    SORT_KEYS,
    answer_too_large,
    check_key,
    count_rest,
    is_reversed,
    is_sorted,
    read_page,
    select,
    span,
    span_of,
)
from raftd.state_machine.kv.records import (
    ABSENT,
    DELETE,
    FULL,
    KEY,
    KEY_END,
    META_BYTES,
    PUT,
    U64,
    fill,
    lease_of,
    pack_change,
    pack_meta,
    unpack_meta,
)
from raftd.state_machine.kv.refusals import Reason, refused
from raftd.state_machine.kv.revisions import Pair, PastReader, Rewind, check_revision, overlay, scan
from raftwire.limits import MIB
from raftwire.proto import kv_pb2 as pb

T = TypeVar("T")

# Everything else waits while a command is applied, so all its work is bounded.

DELETE_KEYS_MAX: Final = 10_000
"""Keys that one command may delete or compare, or count without ``exact_count``."""

READ_KEYS_MAX: Final = 50_000
"""Keys that the ranges of one transaction may return, sort or count."""

REWIND_CHANGES_MAX: Final = 20_000
"""Changes that the ranges of one transaction may undo to read at earlier revisions."""

TXN_COMMANDS_MAX: Final = 1000
"""Commands and comparisons in a transaction, with those of the transactions inside."""

TXN_BYTES_MAX: Final = 64 * MIB
"""Stored pairs that one transaction reads."""

TXN_ANSWER_BYTES_MAX: Final = 7 * MIB
"""Pairs that one transaction returns: its answer must fit into a frame."""

PREVIOUS_BYTES_MAX: Final = 4 * MIB
"""The history has the pairs that a command replaces or deletes only if they are no larger, all
together: deleting must free space, also on a full disk."""

_ENCODING_BYTES: Final = 16
"""An upper bound on the encoding overhead of one pair in an answer."""

_RELATIONS: Final = {
    pb.KvCompare.EQUAL: operator.eq,
    pb.KvCompare.GREATER: operator.gt,
    pb.KvCompare.LESS: operator.lt,
    pb.KvCompare.NOT_EQUAL: operator.ne,
}
_TARGETS: Final = ("create_revision", "mod_revision", "version", "lease")
"""The numbers that can be compared, in the order of `unpack_meta`."""


class Store(Protocol):
    """The parts of the state machine that a transaction uses."""

    revision: int
    history: History
    leased_keys: LeasedKeys

    def check_lease(self, lease: int, scope: bytes) -> None:
        """Refuse a lease that does not exist, or is not of this scope."""


def satisfies(compare: pb.KvCompare) -> Callable[[bytes | None], bool]:
    """Return the test of a comparison for a record; None stands for a range without keys."""
    target, relation = compare.WhichOneof("target"), _RELATIONS.get(compare.relation)
    if target is None or relation is None:
        raise refused(Reason.INVALID, "a comparison must say what it compares, and how")
    wanted = getattr(compare, target)
    if target == "value":
        return lambda record: record is not None and relation(record[META_BYTES:], wanted)
    number = _TARGETS.index(target)
    return lambda record: bool(relation(unpack_meta(record or ABSENT)[number], wanted))


class Transaction:
    """One command, with its nested commands; `run` it, then `commit`."""

    def __init__(self, store: Store, context: ApplyContext, scope: bytes = b"") -> None:
        self._store, self._context, self._scope = store, context, scope
        self._revision = store.revision + 1
        # By stored key, in the order of the commands: kind, record, lease before and lease after.
        self._changes: dict[bytes, tuple[int, bytes, int, int]] = {}
        self._previous: dict[bytes, bytes] = {}
        self._previous_bytes = 0
        self._puts: list[bytes] = []
        self._deleted_spans: list[tuple[bytes, bytes]] = []
        self._rewinds: dict[int, Rewind] = {}
        # Usage of the limits.
        self._commands = self._keys = self._range_keys = self._read_bytes = self._answer_bytes = 0
        self._counts_left = DELETE_KEYS_MAX

    # -- commands --------------------------------------------------------------------------------

    def run(self, command: pb.KvCommand, result: pb.KvResult) -> int:
        """Carry out a command in memory and fill in its result; return the keys deleted."""
        kind = command.WhichOneof("command")
        self._count_command()
        succeeded, deleted = True, 0
        if kind == "put":
            self._put(command.put, result)
        elif kind == "range":
            self._range(command.range, result.range)
        elif kind == "txn":
            txn = command.txn
            # Slicing a repeated field is faster than iterating over it.
            succeeded, add_part = all(map(self._holds, txn.compare[:])), result.parts.add
            for each in (txn.success if succeeded else txn.failure)[:]:
                deleted += self.run(each, add_part())
        elif kind == "delete_range":
            deleted = self._delete_range(command.delete_range, result)
        else:
            raise refused(
                Reason.INVALID, "a transaction holds puts, deletes, ranges and transactions only"
            )
        result.succeeded = succeeded
        if deleted:
            result.deleted = deleted
        return deleted

    def _holds(self, compare: pb.KvCompare) -> bool:
        """Compare with the state before the transaction."""
        self._count_command()
        start, end = span(compare.key, compare.range_end, prefix=compare.prefix)
        test = satisfies(compare)
        if end == start + b"\x00":
            return test(self._get_stored(start) or None)
        results = [test(record) for _, record in self._scan_stored(start, end, "compared")]
        return all(results) if results else test(None)

    def _put(self, put: pb.KvPut, result: pb.KvResult) -> None:
        key, lease = put.key, put.lease
        prev_kv, ignore_value, ignore_lease = put.prev_kv, put.ignore_value, put.ignore_lease
        check_key(key)
        if lease:
            self._store.check_lease(lease, self._scope)
        stored = KEY + key
        before = self._get_stored(stored)
        if (ignore_value or ignore_lease) and not before:
            raise refused(
                Reason.KEY_NOT_FOUND, "there is no such key, whose value or lease could be kept"
            )
        if stored in self._changes:
            raise _changed_twice(stored)
        for start, end in self._deleted_spans:
            if start <= stored < end:
                raise _changed_twice(stored)
        self._puts.append(stored)
        if before:
            if prev_kv or ignore_value:
                self._charge_copy(stored, before)
            if prev_kv:
                fill(result.prev.add(), key, before)
            created, _, version, old_lease = unpack_meta(before)
        else:
            created, version, old_lease = self._revision, 0, 0
        if ignore_lease:
            lease = old_lease
        value = before[META_BYTES:] if ignore_value else put.value
        record = pack_meta(created, self._revision, version + 1, lease) + value
        self._changes[stored] = PUT, record, old_lease, lease
        self._keep_previous(stored, before)

    def _delete_range(self, delete: pb.KvDeleteRange, result: pb.KvResult) -> int:
        start, end = span(delete.key, delete.range_end, prefix=delete.prefix)
        for stored in self._puts:
            if start <= stored < end:
                raise _changed_twice(stored)
        self._deleted_spans.append((start, end))
        deleted, prev_kv = 0, delete.prev_kv
        for stored, record in self._scan_stored(start, end, "deleted"):
            if prev_kv:
                self._charge_copy(stored, record)
            if stored not in self._changes:  # Else an earlier step has deleted it.
                self.delete(stored, record)
                deleted += 1
                if prev_kv:
                    fill(result.prev.add(), stored[1:], record)
        return deleted

    def delete(self, stored: bytes, record: bytes) -> None:
        """Delete a key that has this record."""
        self._changes[stored] = DELETE, pack_meta(0, self._revision, 0, 0), lease_of(record), 0
        self._keep_previous(stored, record)

    def _range(self, wanted: pb.KvRange, page: pb.KvQueryResult) -> None:
        """Fill in all pairs up to the limit of the range itself, or refuse the transaction."""
        page.SetInParent()
        if (key := wanted.key) and len(wanted.ListFields()) == 1:
            # One key without options, as in every compare-and-swap: nothing to select or count.
            check_key(key)
            stored = KEY + key
            if (record := self.get(stored)) is not None:
                self._charge_range(record)
                self._charge_copy(stored, record)
                fill(page.kvs.add(), key, record)
            return
        _check_range(wanted)
        reader = self._reader_at(wanted.revision) if wanted.revision else self
        partly = wanted.limit or wanted.count_only
        whole = wanted.exact_count or wanted.sort_target or is_bounded(wanted)
        most = wanted.limit + self._counts_left + 1 if partly and not whole else 0
        found = self._charged(
            reader.scan(*span_of(wanted), limit=most, reverse=is_reversed(wanted))
        )
        selection = _run_to_end(select(found, wanted, TXN_ANSWER_BYTES_MAX))
        page.more, page.read_revision = selection.more, wanted.revision
        for stored, record in selection.pairs:
            shown = record[:META_BYTES] if wanted.keys_only else record
            self._charge_copy(stored, shown)
            fill(page.kvs.add(), stored[1:], shown)
        if page.more:
            page.next = page.kvs[-1].key
        page.count = selection.count if page.more or wanted.exact_count else 0
        if wanted.exact_count:
            page.count += _run_to_end(count_rest(found))
        elif page.more or wanted.count_only:
            self._count_some(found, page, count_only=wanted.count_only)

    def _count_some(
        self, rest: Iterator[Pair], page: pb.KvQueryResult, *, count_only: bool
    ) -> None:
        """Count the remaining keys, within the limit that the transaction's ranges share."""
        last = b""
        for stored, _ in islice(rest, self._counts_left):
            last = stored
            page.count += 1
            self._counts_left -= 1
        if count_only and next(rest, None) is not None:
            page.more, page.next = True, last[1:]

    def _reader_at(self, revision: int) -> PastReader:
        """Return a reader of the state at a revision before this transaction."""
        store = self._store
        check_revision(store.history, revision, store.revision)
        rewinds = self._rewinds
        rewind = rewinds.setdefault(revision, Rewind(revision, KEY, KEY_END))
        while rewind.next <= store.revision:
            rewind.advance(store.history, self._context)
            changes = sum(each.changes_read for each in rewinds.values())
            size = sum(each.bytes_read for each in rewinds.values())
            if changes > REWIND_CHANGES_MAX or size > TXN_BYTES_MAX:
                raise refused(
                    Reason.TOO_MANY_KEYS,
                    f"a transaction takes back at most {REWIND_CHANGES_MAX} changes or"
                    f" {TXN_BYTES_MAX // MIB} MiB to read at earlier revisions, and nothing was"
                    f" changed; read revision {revision} outside the transaction",
                )
        return PastReader(self._context, store.history, rewind, store.revision)

    # -- the state with this transaction's changes: a `Reader` ---------------------------------

    def get(self, key: bytes) -> bytes | None:
        """Return the record of a stored key, or None."""
        if key not in self._changes:
            return self._context.get(key)
        kind, record, _, _ = self._changes[key]
        return record if kind == PUT else None

    def scan(
        self, start: bytes = b"", end: bytes | None = None, *, limit: int = 0, reverse: bool = False
    ) -> Iterator[Pair]:
        """Yield the pairs of a range."""
        end = KEY_END if end is None else end
        changes = self._changes
        if end == start + b"\x00":
            keys = [start] if start in changes else []
        else:
            keys = sorted((key for key in changes if start <= key < end), reverse=reverse)
        changed = ((key, self.get(key)) for key in keys)
        stored = scan(self._context, start, end, limit=limit and limit + len(keys), reverse=reverse)
        return islice(overlay(stored, changed, reverse=reverse) if keys else stored, limit or None)

    # -- limits ----------------------------------------------------------------------------------

    def _count_command(self) -> None:
        self._commands += 1
        if self._commands > TXN_COMMANDS_MAX:
            raise too_many_operations()

    def _get_stored(self, stored: bytes) -> bytes:
        """Return the record of a key as it was before the transaction; empty: none."""
        return self._charge_read(self._context.get(stored) or b"")

    def _scan_stored(self, start: bytes, end: bytes, verb: str) -> Iterator[Pair]:
        """Yield the pairs of a range as they were before the transaction."""
        if end == start + b"\x00":
            if record := self._get_stored(start):
                yield start, record
            return
        for key, record in self._context.scan(start, end, limit=DELETE_KEYS_MAX - self._keys + 1):
            self._keys += 1
            if self._keys > DELETE_KEYS_MAX:
                raise _too_many_keys(DELETE_KEYS_MAX, verb)
            yield key, self._charge_read(record)

    def _charged(self, found: Iterator[Pair]) -> Iterator[Pair]:
        for key, record in found:
            self._charge_range(record)
            yield key, record

    def _charge_range(self, record: bytes) -> None:
        self._range_keys += 1
        if self._range_keys > READ_KEYS_MAX:
            raise _too_many_keys(READ_KEYS_MAX, "changed")
        self._charge_read(record)

    def _charge_read(self, record: bytes) -> bytes:
        self._read_bytes += len(record)
        # A delete by itself reads each pair once only, and must work on a full disk.
        if record and self._read_bytes > TXN_BYTES_MAX and self._commands > 1:
            raise refused(
                Reason.TOO_MANY_KEYS,
                f"a transaction reads at most {TXN_BYTES_MAX // MIB} MiB, so that nothing was"
                " changed; use fewer keys",
            )
        return record

    def _charge_copy(self, stored: bytes, record: bytes) -> None:
        """Count a pair that is returned, or whose value is stored again."""
        self._answer_bytes += len(stored) + len(record) + _ENCODING_BYTES
        if self._answer_bytes > TXN_ANSWER_BYTES_MAX:
            raise answer_too_large()

    # -- writing ---------------------------------------------------------------------------------

    def _keep_previous(self, stored: bytes, before: bytes) -> None:
        self._previous[stored] = before
        self._previous_bytes += len(before)
        if self._previous_bytes > PREVIOUS_BYTES_MAX:
            self._previous.clear()

    def commit(self) -> None:
        """Write the changes, if there are any, as one revision."""
        store, context, changes = self._store, self._context, self._changes
        if not changes:
            return
        if not self._puts and context.get(FULL) == U64.pack(store.revision):
            context.put(FULL, U64.pack(self._revision))
            self._previous.clear()  # Many small deletes would fill the disk like a large one.
        payload = []
        for stored, (kind, record, old_lease, lease) in changes.items():
            key = stored[1:]
            if lease != old_lease:
                store.leased_keys.move(context, key, record, old_lease, lease)
            if kind == PUT:
                context.put(stored, record)
            else:
                context.delete(stored)
            payload.append(pack_change(kind, key, record, self._previous.get(stored, b"")))
        store.revision = self._revision
        store.history.append(context, self._revision, b"".join(payload))


class Version1Transaction(Transaction):
    """A transaction at cluster version 1, whose ranges share one page and are cut at its end."""

    def __init__(self, store: Store, context: ApplyContext) -> None:
        super().__init__(store, context)
        self._pairs_left, self._bytes_left = PAGE_PAIRS_MAX, PAGE_BYTES_MAX
        self._looks_left = DELETE_KEYS_MAX

    def _range(self, wanted: pb.KvRange, page: pb.KvQueryResult) -> None:
        bounds = _check_range(wanted)
        if is_sorted(wanted):
            for _ in self._scan_stored(*bounds, "changed"):
                pass
        else:
            for _, record in self._context.scan(*bounds, limit=max(self._looks_left, 1)):
                self._looks_left -= 1
                self._charge_read(record)
        reader: Reader = self
        pairs_max = self._pairs_left if self._bytes_left > 0 else 0
        page.SetInParent()
        page.MergeFrom(read_page(reader, wanted, pairs_max, self._counts_left))
        if page.more and not page.count:
            wanted.count_only = True
            page.count = read_page(reader, wanted, 0, self._counts_left).count
        self._counts_left -= page.count
        self._pairs_left -= len(page.kvs)
        self._bytes_left -= sum(len(pair.key) + len(pair.value) for pair in page.kvs)

    def _charge_copy(self, stored: bytes, record: bytes) -> None:
        if self._answer_bytes and self._answer_bytes + len(record) > PAGE_BYTES_MAX:
            raise refused(
                Reason.ANSWER_TOO_LARGE,
                "the previous pairs are too many to be returned or kept, so that nothing was"
                " changed; do not ask for them, or use fewer keys",
            )
        self._answer_bytes += len(record)


def _check_range(wanted: pb.KvRange) -> tuple[bytes, bytes]:
    """Refuse an invalid range; return the stored keys ``[start, end)`` that it names."""
    bounds = span(wanted.key, wanted.range_end, prefix=wanted.prefix)
    if wanted.sort_target not in SORT_KEYS:
        raise refused(Reason.INVALID, "this version of 'kv' cannot sort a range like that")
    return bounds


def too_many_operations() -> CommandRefused:
    """Return the refusal of a transaction that is too long."""
    return refused(
        Reason.TOO_MANY_OPERATIONS,
        f"a transaction has at most {TXN_COMMANDS_MAX} commands and comparisons",
    )


def _too_many_keys(most: int, verb: str) -> CommandRefused:
    return refused(
        Reason.TOO_MANY_KEYS,
        f"the range holds more than {most} keys, so that nothing was {verb}; use smaller ranges",
    )


def _changed_twice(stored: bytes) -> CommandRefused:
    return refused(
        Reason.DUPLICATE_KEY,
        f"a transaction can change a key only once, and changes {stored[1:]!r} twice",
    )


def _run_to_end(steps: Generator[None, None, T]) -> T:
    """Run all steps, and return their result."""
    try:
        while True:
            next(steps)
    except StopIteration as done:
        result: T = done.value
        return result
