"""The key-value store ``kv``: revisions, transactions, leases and watches as in etcd 3.

The store has one revision, raised by each command that changes anything, however much that is.
A pair knows the revision that created it, the one that changed it last, how often it was changed
since it was created, and the lease with which it ends.

A command that is refused changes nothing. Therefore everything that can be refused is checked
before the first write (``_check``).
"""

import hashlib
import operator
from collections.abc import Iterator
from itertools import islice
from typing import Final

from google.protobuf.message import DecodeError

from raftd.state_machine.history import History
from raftd.state_machine.interface import (
    ApplyContext,
    BufferedStateMachine,
    ChangePage,
    CommandRefused,
    HistoryAhead,
    LeaseHolder,
    Reader,
)
from raftd.state_machine.kv.ranges import (
    KEY_BYTES_MAX,
    PAGE_PAIRS_MAX,
    SORT_KEYS,
    check_key,
    is_sorted,
    read_range,
    span,
    watched,
)
from raftd.state_machine.kv.records import (
    ABSENT,
    DENIED,
    DENIED_END,
    FULL,
    KEY,
    LEASE,
    LEASE_END,
    META_BYTES,
    REVISION,
    U64,
    fill,
    keys_of,
    pack_change,
    pair_of,
    store,
    unpack_changes,
    unpack_meta,
)
from raftd.state_machine.kv.txn import DELETE_KEYS_MAX, Change, Step, Touched
from raftd.storage.kvstore import CorruptionError
from raftwire.proto import kv_pb2 as pb

COUNT_MAX: Final = 1_000
"""Keys counted for one answer to a counting query; the client continues after ``next``."""

SCAN_BYTES_MAX: Final = 4 * 1024 * 1024
"""Stored pairs that are read for one answer without values."""

LEASES_MAX: Final = 100_000
DENIED_MAX: Final = 10_000
TTL_MAX: Final = 365 * 24 * 3600
"""Longest time of a lease, seconds."""

_PUT: Final = pb.KvWatchEvent.PUT

_parse = pb.KvCommand.FromString

_RELATIONS: Final = {
    pb.KvCompare.EQUAL: operator.eq,
    pb.KvCompare.GREATER: operator.gt,
    pb.KvCompare.LESS: operator.lt,
    pb.KvCompare.NOT_EQUAL: operator.ne,
}
_TARGETS: Final = ("create_revision", "mod_revision", "version", "lease")
"""The numbers that can be compared, in the order of `unpack_meta`."""


class KvMachine(BufferedStateMachine, LeaseHolder):
    """The state machine ``kv``; clients whose name or serial number is in `denied` are refused."""

    name = "kv"

    def __init__(self) -> None:
        # As in etcd an empty store has revision 1: clients take 0 for "from now on".
        self.revision = 1
        self.leases: dict[int, int] = {}
        self.changed_leases: set[int] = set()
        self.denied: set[str] = set()
        self.history = History(b"h")
        self._stored_revision = 1
        self._was_put = pb.KvResult(succeeded=True)  # The answer to most puts.

    def open(self, reader: Reader) -> None:
        """Load the revision and the leases."""
        stored = reader.get(REVISION)
        self.revision = self._stored_revision = U64.unpack(stored)[0] if stored else 1
        self.leases = {
            U64.unpack_from(key, 1)[0]: U64.unpack(ttl)[0]
            for key, ttl in reader.scan(LEASE, LEASE_END)
        }
        self.denied = {key[1:].decode() for key, _ in reader.scan(DENIED, DENIED_END)}
        self.history.open(reader)

    # -- commands --------------------------------------------------------------------------------

    def apply(self, context: ApplyContext, command: bytes) -> bytes:
        """Carry out a ``KvCommand``; return a ``KvResult``."""
        try:
            parsed = _parse(command)
        except DecodeError:
            raise CommandRefused("this is not a command of the state machine 'kv'") from None
        kind = parsed.WhichOneof("command")
        if kind == "put":
            put = parsed.put
            if not (put.prev_kv or put.ignore_value or put.ignore_lease):
                # Most commands are such a put: what follows does the same in twice the time.
                key, lease, result = put.key, put.lease, self._was_put
                if lease or not 0 < len(key) <= KEY_BYTES_MAX:
                    self._check_put(key, lease)
                result.revision = revision = self.revision = self.revision + 1
                record, before = store(context, key, put.value, lease, revision)
                self.history.append(context, revision, pack_change(_PUT, key, record, before))
                return result.SerializeToString()
        if kind == "lease_grant":
            result = self._grant(context, parsed.lease_grant)
        elif kind == "lease_revoke":
            result = self._revoke(context, parsed.lease_revoke)
        elif kind == "compact":
            result = self._compact(context, parsed.compact)
        elif kind == "deny":
            result = self._deny(context, parsed.deny)
        elif kind is None or kind == "range":
            raise CommandRefused("this is not a command that this version of 'kv' knows")
        else:
            step = self._check(context, parsed, Touched())
            change = Change(self, context)
            result = change.carry_out(step)
            change.finish()
        result.revision = self.revision
        return result.SerializeToString()

    def _check(self, reader: Reader, command: pb.KvCommand, touched: "Touched") -> "Step":
        """Refuse what cannot be done, before anything is written; choose a transaction's branch."""
        kind = command.WhichOneof("command")
        touched.count()
        if kind == "put":
            put = command.put
            self._check_put(put.key, put.lease)
            before = [record for _, record in touched.scan(reader, *span(put.key), "changed")]
            if (put.ignore_value or put.ignore_lease) and not before:
                raise CommandRefused("there is no such key, whose value or lease could be kept")
            touched.put(put.key)
            if before and (put.prev_kv or put.ignore_value):
                touched.copy(before[0])
            return Step(put)
        if kind == "delete_range":
            delete = command.delete_range
            start, end = span(delete.key, delete.range_end, prefix=delete.prefix)
            touched.delete(start, end)
            keys = []
            for key, record in touched.scan(reader, start, end, "deleted"):
                keys.append(key[1:])
                if delete.prev_kv:
                    touched.copy(record)
            return Step(delete, keys)
        if kind == "range":
            wanted = command.range
            start, end = span(wanted.key, wanted.range_end, prefix=wanted.prefix)
            if wanted.sort_target not in SORT_KEYS:
                raise CommandRefused("this version of 'kv' cannot sort a range like that")
            if is_sorted(wanted):
                list(touched.scan(reader, start, end, "changed"))
            else:
                touched.look(reader, start, end)
            return Step(wanted)
        if kind == "txn":
            txn = command.txn
            holds = all(self._holds(reader, compare, touched) for compare in txn.compare)
            chosen = txn.success if holds else txn.failure
            steps = [self._check(reader, each, touched) for each in chosen]
            return Step(txn, steps, holds)
        raise CommandRefused("a transaction holds puts, deletes, ranges and transactions only")

    def _check_put(self, key: bytes, lease: int) -> None:
        check_key(key)
        if lease and lease not in self.leases:
            raise CommandRefused(f"there is no lease {lease}: it has ended, or never was")

    def _holds(self, reader: Reader, compare: pb.KvCompare, touched: "Touched") -> bool:
        touched.count()
        start, end = span(compare.key, compare.range_end, prefix=compare.prefix)
        target = compare.WhichOneof("target")
        if target is None or compare.relation not in _RELATIONS:
            raise CommandRefused("a comparison must say what it compares, and how")
        relation, wanted = _RELATIONS[compare.relation], getattr(compare, target)
        found = [record for _, record in touched.scan(reader, start, end, "compared")]
        if target == "value":
            return bool(found) and all(relation(each[META_BYTES:], wanted) for each in found)
        number = _TARGETS.index(target)
        return all(relation(unpack_meta(each)[number], wanted) for each in found or [ABSENT])

    def _grant(self, context: ApplyContext, grant: pb.KvLeaseGrant) -> pb.KvResult:
        if not 0 < grant.id < 1 << 63:
            raise CommandRefused("the id of a lease is a random number from 1 to 2^63-1")
        if not 0 < grant.ttl <= TTL_MAX:
            raise CommandRefused(f"a lease lasts 1 to {TTL_MAX} seconds, not {grant.ttl}")
        if grant.id in self.leases:
            raise CommandRefused(f"lease {grant.id} exists already")
        if len(self.leases) >= LEASES_MAX:
            raise CommandRefused(f"there are {LEASES_MAX} leases already, and no more are allowed")
        self.leases[grant.id] = grant.ttl
        self.changed_leases.add(grant.id)
        context.put(LEASE + U64.pack(grant.id), U64.pack(grant.ttl))
        return pb.KvResult(succeeded=True)

    def _revoke(self, context: ApplyContext, revoke: pb.KvLeaseRevoke) -> pb.KvResult:
        if revoke.id not in self.leases:
            raise CommandRefused(f"there is no lease {revoke.id}: it has ended, or never was")
        if revoke.term not in (0, context.term):
            raise CommandRefused(f"lease {revoke.id} was given new time by a later leader")
        keys = list(islice(keys_of(context, revoke.id), DELETE_KEYS_MAX + 1))
        more = len(keys) > DELETE_KEYS_MAX
        change = Change(self, context)
        for key in keys[:DELETE_KEYS_MAX]:
            if not change.delete(key):
                raise CorruptionError(f"lease {revoke.id} of 'kv' has a key that does not exist")
        change.finish()
        if not more:
            del self.leases[revoke.id]
            self.changed_leases.add(revoke.id)
            context.delete(LEASE + U64.pack(revoke.id))
        return pb.KvResult(succeeded=True, deleted=len(keys) - more, more=more)

    def _compact(self, context: ApplyContext, compact: pb.KvCompact) -> pb.KvResult:
        if compact.revision > self.revision:
            raise CommandRefused(f"the newest revision is {self.revision}")
        if compact.revision < self.history.first:
            raise CommandRefused(f"changes before revision {self.history.first} are forgotten")
        self.history.forget(context, compact.revision)
        return pb.KvResult(succeeded=True)

    def _deny(self, context: ApplyContext, deny: pb.KvDeny) -> pb.KvResult:
        if len(self.denied) + len(deny.names) > DENIED_MAX and not deny.allow:
            raise CommandRefused(f"at most {DENIED_MAX} clients can be refused")
        for name in deny.names:
            if deny.allow:
                self.denied.discard(name)
                context.delete(DENIED + name.encode())
            else:
                self.denied.add(name)
                context.put(DENIED + name.encode(), b"")
        return pb.KvResult(succeeded=True, denied=sorted(self.denied))

    def end_lease(self, lease: int, term: int) -> bytes:
        """Return the command that ends a lease."""
        return pb.KvCommand(lease_revoke=pb.KvLeaseRevoke(id=lease, term=term)).SerializeToString()

    def frees_space(self, command: bytes) -> bool:
        """Return whether ``command`` deletes keys and sets none."""
        try:
            return _only_deletes(_parse(command))
        except DecodeError:
            return False

    def recorded(self, command: bytes) -> str:
        """Name the commands that delete many keys, forget changes, or refuse clients."""
        try:
            return _recorded(_parse(command))
        except DecodeError:
            return ""

    def make_room(self, context: ApplyContext) -> None:
        """Forget the history; watchers that have not read it are told where to start again."""
        self.history.clear(context)
        context.put(FULL, U64.pack(self.revision))

    def restored(self, context: ApplyContext) -> None:
        """Leave out the revisions that lost changes may have had."""
        self.history.skip(context, self.revision)
        self.revision = self.history.last

    def advance(self, context: ApplyContext) -> None:
        """Forget changes that have become too old."""
        self.history.trim(context)

    def finish(self, context: ApplyContext) -> None:
        """Store the revision and the history of the commands applied together."""
        if self.revision != self._stored_revision:
            self._stored_revision = self.revision
            context.put(REVISION, U64.pack(self.revision))
        self.history.flush(context)

    # -- reads -----------------------------------------------------------------------------------

    def query(self, reader: Reader, request: bytes) -> bytes:
        """Answer a ``KvQuery`` with a ``KvQueryResult``."""
        try:
            parsed = pb.KvQuery.FromString(request)
        except DecodeError:
            raise CommandRefused("this is not a query of the state machine 'kv'") from None
        kind = parsed.WhichOneof("query")
        if kind == "get":
            key = parsed.get.key
            check_key(key)
            record = reader.get(KEY + key)
            result = pb.KvQueryResult()
            if record is not None:
                fill(result.kvs.add(), key, record)
        elif kind == "range" and not is_sorted(parsed.range):
            result = read_range(reader, parsed.range, PAGE_PAIRS_MAX, COUNT_MAX, SCAN_BYTES_MAX)
        elif kind == "leases":
            result = self._leases(reader, parsed.leases)
        else:
            raise CommandRefused("this is not a query that this version of 'kv' knows")
        result.revision = self.revision
        return result.SerializeToString()

    def _leases(self, reader: Reader, wanted: pb.KvLeases) -> pb.KvQueryResult:
        if wanted.id:
            if wanted.id not in self.leases:
                return pb.KvQueryResult()
            keys = list(islice(keys_of(reader, wanted.id), PAGE_PAIRS_MAX + 1))
            lease = pb.KvLease(id=wanted.id, ttl=self.leases[wanted.id], keys=keys[:PAGE_PAIRS_MAX])
            return pb.KvQueryResult(leases=[lease], more=len(keys) > PAGE_PAIRS_MAX)
        ids = sorted(lease for lease in self.leases if lease > wanted.after)
        return pb.KvQueryResult(
            leases=[pb.KvLease(id=lease, ttl=self.leases[lease]) for lease in ids[:PAGE_PAIRS_MAX]],
            more=len(ids) > PAGE_PAIRS_MAX,
        )

    def pairs(self, reader: Reader, key: bytes, range_end: bytes) -> Iterator[pb.KeyValue]:
        """Yield the pairs of a range, all as they are at the first step."""
        start, end = span(key, range_end)
        if range_end:
            yield from (pair_of(stored[1:], record) for stored, record in reader.scan(start, end))
        elif (record := reader.get(start)) is not None:
            yield pair_of(key, record)

    def changes(self, reader: Reader, request: bytes, start: int) -> ChangePage:
        """Return what a ``KvWatch`` asks for from revision ``start`` on, as ``KvWatchEvents``."""
        watch, low, high = watched(request)
        if start < 0:
            start = watch.start_revision or self.revision + 1
        if start > self.revision + 1:
            raise HistoryAhead(start, self.revision)
        page = self.history.read(reader, start)
        answer = pb.KvWatchEvents(revision=page.next - 1)
        for change in page.records:
            for kind, key, record, before in unpack_changes(change.payload):
                if low <= KEY + key < high:
                    event = answer.events.add(type=kind)
                    fill(event.kv, key, record)
                    if before and watch.prev_kv:
                        fill(event.prev, key, before)
        return ChangePage(answer.SerializeToString(), page.next, page.more, empty=not answer.events)

    def changed(self, reader: Reader, start: int) -> tuple[list[bytes], int]:
        """Return the stored keys changed from revision ``start`` on, in order, and the next one."""
        page = self.history.read(reader, start)
        found = {
            KEY + key for change in page.records for _, key, _, _ in unpack_changes(change.payload)
        }
        return sorted(found), page.next

    def digest(self, reader: Reader) -> bytes:
        """Return a hash over all pairs, leases, the revision and the history."""
        total = hashlib.blake2b(U64.pack(self.revision), digest_size=16)
        for key, value in reader.scan(KEY, DENIED_END):
            total.update(U64.pack(len(key)) + key + U64.pack(len(value)) + value)
        total.update(self.history.digest(reader))
        return total.digest()


def _only_deletes(command: pb.KvCommand) -> bool:
    kind = command.WhichOneof("command")
    if kind == "txn":
        return all(map(_only_deletes, (*command.txn.success, *command.txn.failure)))
    return kind in ("delete_range", "lease_revoke", "range", "compact")


def _recorded(command: pb.KvCommand) -> str:
    kind = command.WhichOneof("command") or ""
    if kind == "txn":
        return next(filter(None, map(_recorded, (*command.txn.success, *command.txn.failure))), "")
    many = kind == "delete_range" and ((keys := command.delete_range).prefix or keys.range_end)
    return f"kv_{kind}" if many or kind in ("compact", "deny") else ""
