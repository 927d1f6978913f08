"""Transactions: their commands run in memory, and their changes become one revision.

A transaction collects its changes in memory and writes them at its end, so one that is refused at
any step has changed nothing. A put or a delete by itself is a transaction of one command.
"""

import operator
from collections.abc import Callable, Generator, Iterable, Iterator
from functools import partial
from itertools import islice
from typing import Final, Protocol, TypeVar

from raftd.state_machine.history import History
from raftd.state_machine.interface import ApplyContext, CommandRefused
from raftd.state_machine.kv import work
from raftd.state_machine.kv.kinds import known_at
from raftd.state_machine.kv.leased_keys import LeasedKeys
from raftd.state_machine.kv.neighbours import NeighbourScans
from raftd.state_machine.kv.ranges import (
    SORT_KEYS,
    answer_too_large,
    check_key,
    count_rest,
    is_reversed,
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
    is_one_key,
    lease_of,
    pack_change,
    pack_meta,
    unpack_meta,
)
from raftd.state_machine.kv.refusals import Reason, refused
from raftd.state_machine.kv.revisions import (
    Pair,
    Rewind,
    changes_after,
    check_revision,
    earlier_pairs,
    not_kept,
    overlay,
    scan,
)
from raftd.state_machine.kv.scans import Scans, Source
from raftd.state_machine.write_buffer import WriteBuffer
from raftd.storage.cluster_settings import BOUNDED_SCANS_VERSION
from raftwire.limits import MIB
from raftwire.proto import kv_pb2 as pb

T = TypeVar("T")
_AnyScans = Scans | NeighbourScans

# Beside these limits there is one on all the work of a command together; see `work`.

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
"""Pairs that one transaction returns: for earlier clients its answer must fit into a frame."""

PREVIOUS_BYTES_MAX: Final = 4 * MIB
"""The history has the pairs that a command replaces or deletes only if they are no larger, all
together: deleting must free space, also on a full disk."""

_ENCODING_BYTES: Final = 16
"""An upper bound on the encoding overhead of one pair in an answer."""

_TIMED_COMMANDS: Final = 32
"""If so many commands are slow, each may be reading the same large neighbour of its key."""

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

    def __init__(
        self, store: Store, context: ApplyContext, meter: work.Meter, scope: bytes = b""
    ) -> None:
        self._store, self._context, self._meter, self._scope = store, context, meter, scope
        self._revision, self._version = store.revision + 1, context.settings.cluster_version
        # By stored key, in the order of the commands: kind, record, lease before and lease after.
        self._changes: dict[bytes, tuple[int, bytes, int, int]] = {}
        self._previous: dict[bytes, bytes] = {}
        self._previous_bytes = 0
        self._puts: list[bytes] = []
        self._deleted_spans: list[tuple[bytes, bytes]] = []
        self._stored_scans: _AnyScans | None = None
        self._pasts: dict[int, tuple[Rewind, _AnyScans]] = {}  # By revision.
        # Usage of the limits.
        self._commands = self._keys = self._range_keys = self._read_bytes = self._answer_bytes = 0
        self._undone = self._undone_bytes = 0
        self._counts_left = DELETE_KEYS_MAX

    # -- commands --------------------------------------------------------------------------------

    def run(self, command: pb.KvCommand, result: pb.KvResult) -> int:
        """Carry out a command in memory and fill in its result; return the keys deleted."""
        kind = known_at(self._version, command.WhichOneof("command"))
        self._count_command()
        succeeded, deleted = True, 0
        if kind == "put":
            self._put(command.put, result)
        elif kind == "range":
            self._range(command.range, result.range)
        elif kind == "txn":
            txn = command.txn
            # Slicing a repeated field is faster than iterating over it. The limit on commands is
            # reached before the end of a slice that leaves any out.
            succeeded = all(map(self._holds, txn.compare[:TXN_COMMANDS_MAX]))
            add_part = result.parts.add
            for each in (txn.success if succeeded else txn.failure)[:TXN_COMMANDS_MAX]:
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
        if is_one_key(start, end):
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
        self._change(stored, before, PUT, record, old_lease, lease)

    def _delete_range(self, delete: pb.KvDeleteRange, result: pb.KvResult) -> int:
        start, end = span(delete.key, delete.range_end, prefix=delete.prefix)
        if (delete.in_steps or delete.max_mod_revision) and work.limits_work(self._context):
            raise refused(
                Reason.INVALID,
                "only a delete by itself, without prev_kv, can have in_steps, and only such a one"
                " can have max_mod_revision",
            )
        for stored in self._puts:
            if start <= stored < end:
                raise _changed_twice(stored)
        self._deleted_spans.append((start, end))
        deleted, prev_kv = 0, delete.prev_kv
        for stored, record in self._scan_stored(start, end, "deleted"):
            if prev_kv:
                self._charge_copy(stored, record)
            if stored not in self._changes:  # Else an earlier step has deleted it.
                self._delete(stored, record)
                deleted += 1
                if prev_kv:
                    fill(result.prev.add(), stored[1:], record)
        return deleted

    def delete_some(
        self, found: Iterable[Pair], result: pb.KvResult, max_mod_revision: int = 0
    ) -> bytes:
        """Delete as many pairs as one command may; return the first key that is left, if any.

        This is instead of `run`, with a meter that does not refuse.
        """
        meter, limited, left = self._meter, work.limits_work(self._context), b""
        for seen, (stored, record) in enumerate(found):
            if seen == DELETE_KEYS_MAX or (limited and meter.exhausted):
                result.more, left = True, stored[1:]
                break
            meter.add(work.VISIT + len(stored) + len(record))
            if not max_mod_revision or unpack_meta(record)[1] <= max_mod_revision:
                self._delete(stored, record)
        result.deleted = len(self._changes)
        return left

    def _delete(self, stored: bytes, record: bytes) -> None:
        self._change(
            stored, record, DELETE, pack_meta(0, self._revision, 0, 0), lease_of(record), 0
        )

    def _range(self, wanted: pb.KvRange, page: pb.KvQueryResult) -> None:
        """Fill in all pairs up to the limit of the range itself, or refuse the transaction."""
        page.SetInParent()
        if (key := wanted.key) and len(wanted.ListFields()) == 1:
            # One key without options, as in every compare-and-swap: nothing to select or count.
            check_key(key)
            stored = KEY + key
            if (record := self._get(stored)) is not None:
                self._charge_range(stored, record)
                self._charge_copy(stored, record)
                fill(page.kvs.add(), key, record)
            return
        check_range(wanted)
        (start, end), reverse = span_of(wanted), is_reversed(wanted)
        if wanted.revision:
            pairs = self._scan_at(wanted.revision, start, end, reverse)
        else:
            pairs = self._scan(start, end, reverse)
        found = self._charged(pairs, work.SORT if wanted.sort_target else 0)
        selection = _run_to_end(
            select(found, wanted, TXN_ANSWER_BYTES_MAX, self._too_large, at_once=True)
        )
        page.more, page.read_revision = selection.more, wanted.revision
        self._return(selection.pairs, page, keys_only=wanted.keys_only)
        if page.more:
            page.next = page.kvs[-1].key
        page.count = selection.count if page.more or wanted.exact_count else 0
        if wanted.exact_count:
            page.count += _run_to_end(count_rest(found))
        elif page.more or wanted.count_only:
            self._count_some(found, page, count_only=wanted.count_only)

    def _return(self, pairs: list[Pair], page: pb.KvQueryResult, *, keys_only: bool) -> None:
        if keys_only:
            pairs = [(stored, record[:META_BYTES]) for stored, record in pairs]
        self._charge_answer(
            len(pairs), sum([len(stored) + len(record) for stored, record in pairs])
        )
        add = page.kvs.add
        for stored, record in pairs:
            fill(add(), stored[1:], record)

    def _count_some(
        self, rest: Iterator[Pair], page: pb.KvQueryResult, *, count_only: bool
    ) -> None:
        """Count the remaining keys, within the limit that the transaction's ranges share."""
        last, count = b"", 0
        for stored, _ in islice(rest, self._counts_left):
            last = stored
            count += 1
        page.count += count
        self._counts_left -= count
        if count_only and next(rest, None) is not None:
            page.more, page.next = True, last[1:]

    # -- three states: before the transaction, with its changes so far, at an earlier revision ---

    @property
    def _stored(self) -> _AnyScans:
        if self._stored_scans is None:
            self._stored_scans = self._scans(partial(scan, self._context))
        return self._stored_scans

    def _scans(self, source: Source) -> _AnyScans:
        kind = Scans if self._version >= BOUNDED_SCANS_VERSION else NeighbourScans
        return kind(source, self._meter)

    def _get(self, key: bytes) -> bytes | None:
        """Return the record of a stored key with the changes so far, or None."""
        if key not in self._changes:
            return self._context.get(key)
        kind, record, _, _ = self._changes[key]
        return record if kind == PUT else None

    def _scan(self, start: bytes, end: bytes, reverse: bool = False) -> Iterator[Pair]:
        """Yield the pairs of a range with the changes so far."""
        changes = self._changes
        if is_one_key(start, end) and start in changes:
            # Its stored record may be large, and nobody would pay for reading it.
            kind, record, _, _ = changes[start]
            existed = kind == DELETE or unpack_meta(record)[0] != self._revision
            stored: Iterator[Pair] = iter([(start, b"")] * existed)
        else:
            stored = self._stored.scan(start, end, reverse)
        if not changes:
            return stored
        if self._deleted_spans:
            stored = self._unchanged(stored)
        keys = sorted([key for key in self._puts if start <= key < end], reverse=reverse)
        return overlay(stored, ((key, changes[key][1]) for key in keys), reverse)

    def _unchanged(self, stored: Iterator[Pair]) -> Iterator[Pair]:
        for pair in stored:
            if pair[0] in self._changes:
                self._meter.add(work.VISIT + len(pair[0]))
            else:
                yield pair

    def _scan_at(self, revision: int, start: bytes, end: bytes, reverse: bool) -> Iterator[Pair]:
        """Yield the pairs of a range at a revision before this transaction."""
        if revision not in self._pasts:
            self._pasts[revision] = self._go_back_to(revision)
        rewind, scans = self._pasts[revision]
        for pair in scans.scan(start, end, reverse):
            if not pair[1]:
                raise not_kept(rewind, pair[0])
            yield pair

    def _go_back_to(self, revision: int) -> tuple[Rewind, _AnyScans]:
        store, stored, meter = self._store, self._stored, self._meter
        newest = store.revision
        check_revision(store.history, revision, newest)
        rewind = Rewind(revision, KEY, KEY_END, keeps_all=True)
        pages = changes_after(store.history, self._context, revision, rewind.next)
        while rewind.next <= newest:
            revisions, changes, size = rewind.revisions_read, rewind.changes_read, rewind.bytes_read
            rewind.take(next(pages))
            changes, size = rewind.changes_read - changes, rewind.bytes_read - size
            self._charge_undo(changes, size, revision)
            meter.add(
                work.SEEK + (rewind.revisions_read - revisions + changes) * work.UNDO + 3 * size
            )
        rewind.sort_keys()

        def source(start: bytes, end: bytes, reverse: bool) -> Iterator[Pair]:
            earlier = earlier_pairs(rewind, newest, start, end, reverse)
            # As in `_scan`: a record that has changed since is not read.
            is_hidden = is_one_key(start, end) and start in rewind.first_changes
            present = iter(()) if is_hidden else stored.scan_part(start, end, reverse)
            for key, record in overlay(present, earlier, reverse):
                if record is None:
                    meter.add(work.SKIP + len(key))
                else:
                    yield key, record

        return rewind, self._scans(source)

    # -- limits ----------------------------------------------------------------------------------

    def _count_command(self) -> None:
        self._commands += 1
        if self._commands > TXN_COMMANDS_MAX:
            raise too_many_operations()
        if not self._commands % _TIMED_COMMANDS and isinstance(self._context, WriteBuffer):
            self._context.note_lookups(self._commands)
        self._meter.add(work.OPERATION)

    def _get_stored(self, stored: bytes) -> bytes:
        """Return the record of a key as it was before the transaction; empty: none."""
        if record := self._context.get(stored):
            self._charge_read(stored, record)
        return record or b""

    def _scan_stored(self, start: bytes, end: bytes, verb: str) -> Iterator[Pair]:
        """Yield the pairs of a range as they were before the transaction."""
        if is_one_key(start, end):
            if record := self._get_stored(start):
                yield start, record
            return
        for pair in self._stored.scan(start, end):
            self._keys += 1
            if self._keys > DELETE_KEYS_MAX:
                raise _too_many_keys(DELETE_KEYS_MAX, verb)
            self._charge_read(*pair)
            yield pair

    def _charged(self, found: Iterator[Pair], extra_cost: int) -> Iterator[Pair]:
        add, cost = self._meter.add, work.VISIT + extra_cost
        for pair in found:
            size = len(pair[1])
            keys, read_bytes = self._range_keys + 1, self._read_bytes + size
            if keys > READ_KEYS_MAX or read_bytes > TXN_BYTES_MAX:
                self._charge_range(*pair, extra_cost)
            else:  # The same within the limits, without two calls for each pair.
                self._range_keys, self._read_bytes = keys, read_bytes
                add(cost + len(pair[0]) + size)
            yield pair

    def _charge_range(self, stored: bytes, record: bytes, extra_cost: int = 0) -> None:
        self._range_keys += 1
        if self._range_keys > READ_KEYS_MAX:
            raise _too_many_keys(READ_KEYS_MAX, "changed")
        self._charge_read(stored, record, extra_cost)

    def _charge_read(self, stored: bytes, record: bytes, extra_cost: int = 0) -> None:
        self._read_bytes += len(record)
        # A delete by itself reads each pair once only, and must work on a full disk.
        if self._read_bytes > TXN_BYTES_MAX and self._commands > 1:
            raise refused(
                Reason.TOO_MANY_KEYS,
                f"a transaction reads at most {TXN_BYTES_MAX // MIB} MiB, so that nothing was"
                " changed; use fewer keys",
            )
        self._meter.add(work.VISIT + len(stored) + len(record) + extra_cost)

    def _charge_undo(self, changes: int, size: int, revision: int) -> None:
        self._undone += changes
        self._undone_bytes += size
        if self._undone > REWIND_CHANGES_MAX or self._undone_bytes > TXN_BYTES_MAX:
            raise refused(
                Reason.TOO_MANY_KEYS,
                f"a transaction takes back at most {REWIND_CHANGES_MAX} changes or"
                f" {TXN_BYTES_MAX // MIB} MiB to read at earlier revisions, and nothing was"
                f" changed; read revision {revision} outside the transaction",
            )

    def _charge_copy(self, stored: bytes, record: bytes) -> None:
        """Count a pair that is returned, or whose value is stored again."""
        self._charge_answer(1, len(stored) + len(record))

    def _charge_answer(self, pairs: int, size: int) -> None:
        self._answer_bytes += size + pairs * _ENCODING_BYTES
        if self._answer_bytes > TXN_ANSWER_BYTES_MAX:
            raise self._too_large()
        self._meter.add(pairs * work.RETURN + size)

    def _too_large(self) -> CommandRefused:
        return answer_too_large(TXN_ANSWER_BYTES_MAX if work.limits_work(self._context) else 0)

    # -- writing ---------------------------------------------------------------------------------

    def _change(
        self, stored: bytes, before: bytes, kind: int, record: bytes, old_lease: int, lease: int
    ) -> None:
        """Note the change of a key, and count the work of writing it."""
        cost = work.WRITE + work.WRITE_KEY_BYTE * len(stored)
        self._meter.add(cost if lease == old_lease else cost + cost * work.LEASE_PERCENT // 100)
        self._changes[stored] = kind, record, old_lease, lease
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


def check_range(wanted: pb.KvRange) -> tuple[bytes, bytes]:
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
