"""The key-value store ``kv``: revisions, transactions, leases and watches as in etcd 3.

The store has one revision, raised by each command that changes any keys, however many.
A pair knows the revision that created it, the one that changed it last, how often it was changed
since it was created, and the lease with which it ends.

A command that is refused changes nothing: all checks come before the first write.
At cluster version 1, results and the texts of refusals are exactly those of release 0.1b.
"""

import hashlib
from collections.abc import Callable, Iterator
from itertools import islice
from typing import Final

from raftd.state_machine.history import History
from raftd.state_machine.interface import (
    ApplyContext,
    BufferedStateMachine,
    ChangePage,
    CommandRefused,
    LeaseHolder,
    Reader,
)
from raftd.state_machine.kv import commands, work
from raftd.state_machine.kv.commands import parse_version_1, translate
from raftd.state_machine.kv.indexes import load_indexes
from raftd.state_machine.kv.kinds import known_at
from raftd.state_machine.kv.leased_keys import LeasedKeys
from raftd.state_machine.kv.paging import Pager
from raftd.state_machine.kv.parsing import query_parser
from raftd.state_machine.kv.ranges import (
    KEY_BYTES_MAX,
    PAGE_BYTES_MAX,
    PAGE_PAIRS_MAX,
    check_key,
    is_sorted,
    span,
    watched,
)
from raftd.state_machine.kv.records import (
    DENIED,
    FULL,
    KEY,
    LEASE,
    PUT,
    REVISION,
    REVOKING,
    REVOKING_END,
    U64,
    fill,
    keys_of,
    pack_change,
    pack_meta,
    unpack_changes,
    unpack_meta,
)
from raftd.state_machine.kv.refusals import Reason, refused
from raftd.state_machine.kv.revisions import Pair, scan
from raftd.state_machine.kv.txn import Transaction
from raftd.state_machine.kv.version1 import Version1Transaction
from raftd.state_machine.loading import Loader
from raftd.state_machine.write_buffer import WriteBuffer
from raftd.storage.cluster_settings import (
    KV_COMMANDS_VERSION,
    STORED_REVOCATIONS_VERSION,
)
from raftd.storage.kvstore import CorruptionError
from raftwire.limits import KIB
from raftwire.proto import PARSE_ERRORS, kv_pb2 as pb

LEASES_MAX: Final = 100_000
DENIED_MAX: Final = 10_000
DENIED_NAME_BYTES_MAX: Final = 1 * KIB
TTL_MAX: Final = 365 * 24 * 3600
"""The longest TTL of a lease, in seconds."""

_LARGE_RECORD_BYTES: Final = 16 * KIB
"""A put that replaces a larger record does much more work than its entry shows."""

_MANY_LOOKUPS: Final = 32
"""From here on a revocation widens the cache: each key could read the same large neighbour."""

_parse_query = query_parser(pb.KvQuery)


class KvMachine(BufferedStateMachine, LeaseHolder):
    """The state machine ``kv``.

    Attributes:
        lease_owners: The scope that granted a lease, for those that have one.
        denied: Names and serial numbers of the clients that are refused.
        pager: Reads ranges of any size in steps.
        on_work: Functions that get the cost of commands, also in the middle of a long one.
    """

    name = "kv"

    def __init__(self) -> None:
        # As in etcd an empty store has revision 1: clients take 0 for "from now on".
        self.revision = 1
        self.leases: dict[int, int] = {}
        self.lease_owners: dict[int, bytes] = {}
        self.changed_leases: set[int] = set()
        self.revoking: set[int] = set()
        # Those of them that are stored. Only these are the same on every member.
        self._closed: set[int] = set()
        self.on_work: list[Callable[[int], None]] = []
        self.denied: set[str] = set()
        self.history = History(b"h")
        self.leased_keys = LeasedKeys()
        self.claims = self.leased_keys.claims
        self.pager = Pager(self.history)
        self._raftd_preloader = Loader(load_indexes)
        self._stored_revision = 1
        self._put_result = pb.KvResult(succeeded=True)  # Reused: only the revision differs.

    def open(self, reader: Reader) -> None:
        """Load the revision and the leases."""
        stored = reader.get(REVISION)
        self.revision = self._stored_revision = U64.unpack(stored)[0] if stored else 1
        found = self._raftd_preloader.load(reader)
        self.leases, self.lease_owners, self.denied = found.leases, found.lease_owners, found.denied
        self._closed, self.revoking = found.revoking, set(found.revoking)
        self.leased_keys, self.claims = found.leased_keys, found.leased_keys.claims
        self.history.open(reader)
        self.pager = Pager(self.history)

    # -- commands --------------------------------------------------------------------------------

    def apply(self, context: ApplyContext, command: bytes) -> bytes:
        """Carry out a ``KvCommand``; return a ``KvResult``."""
        cluster_version = context.settings.cluster_version
        current = cluster_version >= KV_COMMANDS_VERSION
        parsed, form, kind = (
            translate(command, cluster_version) if current else parse_version_1(command)
        )
        if kind != "put" or (put := parsed.put).prev_kv or put.ignore_value or put.ignore_lease:
            if form == "old_delete_range":
                commands.refuse_unreadable_txn(command, parsed, cluster_version)
            in_steps = kind == "lease_revoke" or (
                kind == "delete_range" and _in_steps(parsed, context)
            )
            meter = work.Meter(self._worked, refuses=not in_steps and work.limits_work(context))
            try:
                result = self._apply_other(context, parsed, kind, meter, current=current)
            finally:
                meter.report()
            if form == "old_cas":
                return commands.old_cas_result(result)
            return result.SerializeToString()
        # Most commands are puts without options. A transaction would take twice as long.
        key, lease = put.key, put.lease
        if not key or len(key) > KEY_BYTES_MAX:
            check_key(key)
        if lease:
            self.check_lease(lease, parsed.scope if current else b"")
        self._put_result.revision = self.revision = revision = self.revision + 1
        stored = KEY + key
        if before := context.get(stored) or b"":
            created, _, version, old_lease = unpack_meta(before)
            if len(before) > _LARGE_RECORD_BYTES:
                self._worked(work.WRITE_KEY_BYTE * len(before))
        else:
            created, version, old_lease = revision, 0, 0
        record = pack_meta(created, revision, version + 1, lease) + put.value
        context.put(stored, record)
        if lease != old_lease:
            self.leased_keys.move(context, key, record, old_lease, lease)
        self.history.append(context, revision, pack_change(PUT, key, record, before))
        return self._put_result.SerializeToString()

    def _worked(self, cost: int) -> None:
        for note in self.on_work:
            note(cost)

    def _apply_other(
        self,
        context: ApplyContext,
        parsed: pb.KvCommand,
        kind: str | None,
        meter: work.Meter,
        *,
        current: bool,
    ) -> pb.KvResult:
        """Apply any command but a put without options; ``current``: not at cluster version 1."""
        scope, kind = (
            parsed.scope if current else b"",
            known_at(context.settings.cluster_version, kind),
        )
        result = pb.KvResult(succeeded=True)
        if kind == "delete_range" and _in_steps(parsed, context):
            self._delete_some(context, parsed.delete_range, meter, result)
        elif kind in ("txn", "delete_range", "put"):
            txn = (
                Transaction(self, context, meter, scope)
                if current
                else Version1Transaction(self, context, meter)
            )
            txn.run(parsed, result)
            txn.commit()
        elif kind == "lease_grant":
            self._grant(context, parsed.lease_grant, scope)
        elif kind == "lease_revoke":
            self._revoke(context, parsed.lease_revoke, scope, meter, result)
        elif kind == "compact":
            self._compact(context, parsed.compact)
        elif kind == "deny":
            meter.add(work.WRITE * min(len(parsed.deny.names) + len(self.denied), 2 * DENIED_MAX))
            self._deny(context, parsed.deny)
            result.denied.extend(sorted(self.denied))
        else:
            raise commands.unknown_command()
        result.revision = self.revision
        return result

    def sees_lease(self, lease: int, scope: bytes) -> bool:
        """Return whether a lease exists for a client with this ``scope``; empty: any client."""
        return lease in self.leases and (not scope or self.lease_owners.get(lease) == scope)

    def check_lease(self, lease: int, scope: bytes) -> None:
        """Refuse a lease that does not exist, is not of this scope, or is being revoked."""
        if not self.sees_lease(lease, scope) or lease in self._closed:
            raise _no_lease(lease)

    def _delete_some(
        self,
        context: ApplyContext,
        delete: pb.KvDeleteRange,
        meter: work.Meter,
        result: pb.KvResult,
    ) -> None:
        found = scan(context, *span(delete.key, delete.range_end, prefix=delete.prefix))
        txn = Transaction(self, context, meter)
        result.next = txn.delete_some(found, result, delete.max_mod_revision)
        txn.commit()

    def _grant(self, context: ApplyContext, grant: pb.KvLeaseGrant, scope: bytes) -> None:
        lease, ttl = grant.id, grant.ttl
        if not 0 < lease < 1 << 63:
            raise refused(Reason.INVALID, "the id of a lease is a random number from 1 to 2^63-1")
        if not 0 < ttl <= TTL_MAX:
            raise refused(Reason.LEASE_TTL, f"a lease lasts 1 to {TTL_MAX} seconds, not {ttl}")
        if lease in self.leases:
            raise refused(Reason.LEASE_EXISTS, f"lease {lease} exists already")
        if len(self.leases) >= LEASES_MAX:
            raise refused(
                Reason.TOO_MANY_LEASES,
                f"there are {LEASES_MAX} leases already, and no more are allowed",
            )
        self.leases[lease] = ttl
        if scope:
            self.lease_owners[lease] = scope
        self.changed_leases.add(lease)
        context.put(LEASE + U64.pack(lease), U64.pack(ttl) + scope)

    def _revoke(
        self,
        context: ApplyContext,
        revoke: pb.KvLeaseRevoke,
        scope: bytes,
        meter: work.Meter,
        result: pb.KvResult,
    ) -> None:
        lease = revoke.id
        if not self.sees_lease(lease, scope):
            raise _no_lease(lease)
        if revoke.term not in (0, context.term):
            raise refused(
                Reason.LEASE_RENEWED, f"lease {lease} was given new time by a later leader"
            )
        txn = Transaction(self, context, meter)
        txn.delete_some(self._pairs_of(context, lease, meter), result)
        txn.commit()
        if result.more:
            self.revoking.add(lease)
            if _stores_revocations(context):
                self._closed.add(lease)
                self.changed_leases.add(lease)
                context.put(REVOKING + U64.pack(lease), b"")
            return
        if lease in self._closed:
            self._closed.remove(lease)
            context.delete(REVOKING + U64.pack(lease))
        del self.leases[lease]
        self.revoking.discard(lease)
        self.lease_owners.pop(lease, None)
        self.leased_keys.forget(lease)
        self.changed_leases.add(lease)
        context.delete(LEASE + U64.pack(lease))

    def _pairs_of(self, context: ApplyContext, lease: int, meter: work.Meter) -> Iterator[Pair]:
        for count, key in enumerate(self.leased_keys.of(context, lease)):
            if count == _MANY_LOOKUPS and isinstance(context, WriteBuffer):
                # Not `note_lookups`: among so many keys, lookups below its threshold add up too.
                context.widen_cache()
            meter.add(work.of_lookup(context, key))
            if (record := context.get(stored := KEY + key)) is None:
                raise CorruptionError(f"lease {lease} of 'kv' has a key that does not exist")
            yield stored, record

    def _compact(self, context: ApplyContext, compact: pb.KvCompact) -> None:
        if compact.revision > self.revision:
            raise refused(Reason.FUTURE_REVISION, f"the newest revision is {self.revision}")
        if compact.revision < self.history.first:
            raise refused(
                Reason.COMPACTED, f"changes before revision {self.history.first} are forgotten"
            )
        self.history.forget(context, compact.revision)

    def _deny(self, context: ApplyContext, deny: pb.KvDeny) -> None:
        if len(self.denied) + len(deny.names) > DENIED_MAX and not deny.allow:
            raise refused(Reason.TOO_MANY_DENIED, f"at most {DENIED_MAX} clients can be refused")
        if work.limits_work(context):
            if len(deny.names) > DENIED_MAX:
                raise refused(
                    Reason.TOO_MANY_DENIED, f"a command names at most {DENIED_MAX} clients"
                )
            longest = max((len(name.encode()) for name in deny.names), default=0)
            if longest > DENIED_NAME_BYTES_MAX and not deny.allow:
                raise refused(
                    Reason.INVALID,
                    f"a client's name has at most {DENIED_NAME_BYTES_MAX} bytes, not {longest}",
                )
        for name in deny.names:
            if deny.allow:
                self.denied.discard(name)
                context.delete(DENIED + name.encode())
            else:
                self.denied.add(name)
                context.put(DENIED + name.encode(), b"")

    def end_lease(self, lease: int, term: int) -> bytes:
        """Return the command that ends a lease."""
        command = pb.KvCommand()
        revoke = command.lease_revoke
        revoke.id, revoke.term = lease, term
        return command.SerializeToString()

    def count_keys(self, reader: Reader, lease: int, limit: int) -> int:
        """Return the number of keys that end with a lease, up to ``limit``."""
        return sum(1 for _ in islice(self.leased_keys.of(reader, lease), limit))

    def frees_space(self, command: bytes) -> bool:
        """Return whether ``command`` sets no key: it is accepted while the disks are full."""
        try:
            return commands.needs_no_space(commands.parse_command(command))
        except CommandRefused:
            return False

    def recorded(self, command: bytes) -> str:
        """Name the commands that delete many keys, forget changes, or refuse clients."""
        return commands.recorded_at(command, KV_COMMANDS_VERSION)

    def cluster_version_needed(self, command: bytes) -> int:
        """Return the lowest cluster version that reads ``command`` as its client means it."""
        return commands.version_needed(command)

    def make_room(self, context: ApplyContext) -> None:
        """Forget the history; lagging watchers get an error that says where to resume."""
        self.history.clear(context)
        context.put(FULL, U64.pack(self.revision))

    def restored(self, context: ApplyContext) -> None:
        """After a restore, skip every revision that lost writes may have used."""
        self.history.skip(context, self.revision)
        self.revision = self.history.last

    def advance(self, context: ApplyContext) -> None:
        """Forget changes that have become too old."""
        self.history.trim(context)

    def finish(self, context: ApplyContext) -> None:
        """Store the revision and the history of the commands since the last save."""
        if self.revision != self._stored_revision:
            self._stored_revision = self.revision
            context.put(REVISION, U64.pack(self.revision))
        self.history.flush(context)

    # -- reads -----------------------------------------------------------------------------------

    def query(self, reader: Reader, request: bytes) -> bytes:
        """Answer a ``KvQuery`` with a ``KvQueryResult``."""
        try:
            parsed = _parse_query(request)
        except PARSE_ERRORS:
            raise refused(Reason.INVALID, "this is not a query of the state machine 'kv'") from None
        kind = parsed.WhichOneof("query")
        if kind == "get":
            get = parsed.get
            key = get.key
            if get.revision:
                wanted = pb.KvRange(key=key, revision=get.revision)
                result = self.pager.page(reader, wanted, self.revision)
            else:
                check_key(key)
                result = pb.KvQueryResult()
                if (record := reader.get(KEY + key)) is not None:
                    fill(result.kvs.add(), key, record)
        elif kind == "range" and not (is_sorted(parsed.range) or commands.is_bounded(parsed.range)):
            result = self.pager.page(reader, parsed.range, self.revision)
        elif kind == "leases":
            result = self._leases(reader, parsed.leases, parsed.scope)
        elif kind == "claims":
            result = self._claims(reader, parsed.claims)
        else:
            raise refused(Reason.INVALID, "this is not a query that this version of 'kv' knows")
        result.revision = self.revision
        return result.SerializeToString()

    def _leases(self, reader: Reader, wanted: pb.KvLeases, scope: bytes) -> pb.KvQueryResult:
        if wanted.id:
            if not self.sees_lease(wanted.id, scope):
                return pb.KvQueryResult()
            keys = list(islice(keys_of(reader, wanted.id, scope), PAGE_PAIRS_MAX + 1))
            lease = pb.KvLease(id=wanted.id, ttl=self.leases[wanted.id], keys=keys[:PAGE_PAIRS_MAX])
            return pb.KvQueryResult(leases=[lease], more=len(keys) > PAGE_PAIRS_MAX)
        ids = sorted(lease for lease in self.leases_of(scope) if lease > wanted.after)
        return pb.KvQueryResult(
            leases=[pb.KvLease(id=lease, ttl=self.leases[lease]) for lease in ids[:PAGE_PAIRS_MAX]],
            more=len(ids) > PAGE_PAIRS_MAX,
        )

    def leases_of(self, scope: bytes) -> list[int]:
        """Return the leases that exist for a client with this ``scope``; see `sees_lease`."""
        if not scope:
            return list(self.leases)
        return [lease for lease, owner in self.lease_owners.items() if owner == scope]

    def _claims(self, reader: Reader, wanted: pb.KvClaims) -> pb.KvQueryResult:
        name, max_created = wanted.name, wanted.max_create_revision
        result, left = pb.KvQueryResult(count=self.claims.count(name, max_created)), PAGE_BYTES_MAX
        limit = min(wanted.limit or PAGE_PAIRS_MAX, PAGE_PAIRS_MAX)
        for key in self.claims.of(name, max_created, limit=limit, descending=wanted.descending):
            record = reader.get(KEY + key)
            if record is None:
                raise CorruptionError("a lease of 'kv' has a key that does not exist")
            left -= len(key) + len(record)
            if result.kvs and left < 0:
                break
            fill(result.kvs.add(), key, record)
        result.more = len(result.kvs) < result.count
        return result

    def changes(self, reader: Reader, request: bytes, start: int) -> ChangePage:
        """Return the changes that match a ``KvWatch`` from ``start`` on, as ``KvWatchEvents``.

        A revision that does not exist yet has no changes so far.
        """
        watch, low, high = watched(request)
        if start < 0:
            start = watch.start_revision or self.revision + 1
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
        for key, value in reader.scan(KEY, REVOKING_END):
            total.update(U64.pack(len(key)) + key + U64.pack(len(value)) + value)
        total.update(self.history.digest(reader))
        return total.digest()


def _in_steps(command: pb.KvCommand, context: ApplyContext) -> bool:
    """Return whether a delete may end early; below cluster version 3 the field is not known."""
    delete = command.delete_range
    return delete.in_steps and not delete.prev_kv and work.limits_work(context)


def _stores_revocations(context: ApplyContext) -> bool:
    return context.settings.cluster_version >= STORED_REVOCATIONS_VERSION


def _no_lease(lease: int) -> CommandRefused:
    return refused(Reason.LEASE_NOT_FOUND, f"there is no lease {lease}: it has ended, or never was")
