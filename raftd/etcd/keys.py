"""etcd's KV service: ranges, puts, deletes, transactions and compaction.

Ranges, and transactions that only read, are answered from this node's state once the leader has
confirmed it. They never enter the log, and take as many steps as they need.
"""

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Final

from google.protobuf.message import Message

from raftd.etcd import commands, errors
from raftd.etcd.call import EtcdCall, Steps
from raftd.etcd.deletes import RemainingDeletes
from raftd.etcd.errors import EtcdError, Status
from raftd.etcd.proto import etcd_pb2 as pb
from raftd.state_machine.interface import CommandRefused
from raftd.state_machine.kv.commands import commands_in
from raftd.state_machine.kv.ranges import Selection, span
from raftd.state_machine.kv.records import META_BYTES
from raftd.state_machine.kv.refusals import Reason, refused
from raftd.state_machine.kv.txn import (
    DELETE_KEYS_MAX,
    TXN_COMMANDS_MAX,
    satisfies,
    too_many_operations,
)
from raftd.storage.cluster_settings import KV_COMMANDS_VERSION, WORK_LIMIT_VERSION
from raftd.storage.scan_guard import ScanGuard
from raftwire.limits import KIB, MIB
from raftwire.proto import kv_pb2 as kv

_LONG_VALUE_BYTES: Final = 64 * KIB

ANSWER_BYTES_MAX: Final = 16 * MIB
"""Keys and values in one answer."""

BULK_PAIRS: Final = 1000
"""A read of this many pairs, in one range or in several, is logged, as writes are."""

_PAIR_COST: Final = 1 * KIB
_OPERATION_COST: Final = 8 * KIB
_STEP_COST: Final = 256 * KIB
"""The work of one step in bytes copied, and the bytes counted for each pair or operation."""

_READ_ATTEMPTS: Final = 3

_KEEPS_SPACE: Final = (
    "the disk is nearly full, and this long read kept the node from freeing space; ask again,"
    " or for a smaller range"
)


def range_(call: EtcdCall, request: pb.RangeRequest) -> None:
    query = kv.KvQuery()
    wanted = query.range
    commands.range_(request, wanted)

    # Most reads name nothing but a key.
    answer = _answer_key if len(wanted.ListFields()) == 1 else _answer_range
    call.read([call.query(query)], partial(answer, call, wanted), stale=request.serializable)


def _answer_key(call: EtcdCall, wanted: kv.KvRange) -> None:
    response = pb.RangeResponse()
    stored, _ = span(wanted.key)
    if (record := call.backend.reader.get(stored)) is not None:
        if len(record) > _LONG_VALUE_BYTES:
            _answer_range(call, wanted)  # Only a few such answers are being encoded at a time.
            return
        commands.fill_pair(stored, record, response.kvs.add())
        response.count = 1
    call.backend.stamp(response.header)
    call.answer(response)


def _answer_range(call: EtcdCall, wanted: kv.KvRange) -> None:
    def steps() -> Steps[Message]:
        response = pb.RangeResponse()
        yield from _Reader(call).range(wanted, response, may_cut=True)
        return response

    call.answer_in_steps(steps())


def put(call: EtcdCall, request: pb.PutRequest) -> None:
    command = kv.KvCommand()
    commands.put(request, command.put)
    if not request.prev_kv:
        call.propose(command, call.answer_header)
        return

    def applied(result: kv.KvResult) -> None:
        response = pb.PutResponse()
        call.backend.stamp(response.header, result.revision)
        if result.prev:
            commands.copy_pair(result.prev[0], response.prev_kv)
        call.answer(response)

    call.propose(command, applied)


def delete_range(call: EtcdCall, request: pb.DeleteRangeRequest) -> None:
    command = kv.KvCommand()
    wanted = command.delete_range
    commands.delete_range(request, wanted)
    if request.range_end and not request.prev_kv and _deletes_in_steps(call):
        wanted.in_steps = True

    def following(result: kv.KvResult) -> kv.KvCommand:
        # Keys that are written after the first command stay, as if it had deleted them all.
        wanted.key, wanted.max_mod_revision = (
            result.next,
            wanted.max_mod_revision or result.revision,
        )
        return command

    def steps(result: kv.KvResult) -> Steps[Message]:
        response = pb.DeleteRangeResponse()
        yield from _ResultTranslator(call, result).deleted(result, response)
        return response

    def done(result: kv.KvResult) -> None:
        call.answer_in_steps(steps(result), reads=False)

    if wanted.in_steps:
        RemainingDeletes(call, following, done).begin(command)
    else:
        call.propose(command, done)


def _deletes_in_steps(call: EtcdCall) -> bool:
    return call.backend.member.versions.current >= WORK_LIMIT_VERSION


def txn(call: EtcdCall, request: pb.TxnRequest) -> None:
    command = kv.KvCommand()
    commands.txn(request, command.txn)
    inside = commands_in(command)
    if inside is not None and all(each.HasField("range") for each in inside):
        steps_given = (*request.success, *request.failure)
        stale = bool(steps_given) and all(each.request_range.serializable for each in steps_given)
        _read_only_txn(call, command.txn, stale=stale)
        return
    truncates = call.backend.member.versions.current < KV_COMMANDS_VERSION

    def steps(result: kv.KvResult) -> Steps[Message]:
        response = pb.TxnResponse()
        yield from _ResultTranslator(call, result, truncates).txn(command.txn, result, response)
        return response

    call.propose(command, lambda result: call.answer_in_steps(steps(result), reads=False))


def _read_only_txn(call: EtcdCall, wanted: kv.KvTxn, *, stale: bool) -> None:
    ranges = (kv.KvRange(key=keys.key, range_end=keys.range_end) for keys in _keys_read(wanted))
    queries = [call.query(kv.KvQuery(range=keys)) for keys in ranges]

    def steps() -> Steps[Message]:
        attempts = _READ_ATTEMPTS
        while True:
            response, reader = pb.TxnResponse(), _Reader(call)
            try:
                yield from reader.txn(wanted, response)
                return response
            except CommandRefused as error:
                # The revision at which it began may have been compacted between its steps.
                attempts -= 1
                moved = call.backend.machine.revision != reader.revision
                if not (error.reason == Reason.COMPACTED and moved and attempts):
                    raise

    call.read(queries, partial(call.answer_in_steps, steps()), stale=stale)


def _keys_read(wanted: kv.KvTxn) -> Iterator[kv.KvCompare | kv.KvRange]:
    yield from wanted.compare
    for step in (*wanted.success, *wanted.failure):
        yield from _keys_read(step.txn) if step.HasField("txn") else (step.range,)


def compact(call: EtcdCall, request: pb.CompactionRequest) -> None:
    command = kv.KvCommand(compact=kv.KvCompact(revision=max(request.revision, 1)))
    asked = call.request()
    asked.propose.data = command.SerializeToString()

    def confirmed() -> None:
        # `kv` lets its own clients repeat a compaction; etcd does not.
        if 1 < call.backend.machine.history.first >= request.revision:
            raise EtcdError(*errors.COMPACTED)
        call.propose(command, call.answer_header)

    call.read([asked], confirmed)


class _StepCounter:
    """Divides work into steps of about the same cost."""

    def __init__(self) -> None:
        self._cost = 0

    def _step_ends(self, cost: int) -> bool:
        self._cost += cost
        if self._cost < _STEP_COST:
            return False
        self._cost = 0
        return True


class _Reader(_StepCounter):
    """Reads ranges for one answer, all at the revision at which it began."""

    def __init__(self, call: EtcdCall, revision: int = 0) -> None:
        super().__init__()
        self._call, self._backend = call, call.backend
        self.revision = revision or call.backend.machine.revision
        self._bytes = self._pairs = 0
        self._operations = 0

    def _select(self, wanted: kv.KvRange, *, may_cut: bool = False) -> Steps[Selection]:
        machine = self._backend.machine
        if wanted.revision > self.revision:
            raise refused(Reason.FUTURE_REVISION, f"the newest revision is {self.revision}")
        at = kv.KvRange(revision=self.revision)
        at.MergeFrom(wanted)
        reader = self._backend.reader
        steps = machine.pager.read(
            reader, at, machine.revision, ANSWER_BYTES_MAX, may_cut=may_cut, bytes_used=self._bytes
        )
        member = self._backend.member
        guard = ScanGuard(member.store.kv, member.config.min_free_disk, member.loop.time)
        try:
            while self._backend.reader is reader:
                next(steps)
                yield
                if guard.must_end():
                    raise EtcdError(*errors.TIMED_OUT, _KEEPS_SPACE)
        except StopIteration as done:
            selection: Selection = done.value
            return selection
        finally:
            steps.close()  # The traceback of an error would keep its scan open.
        # The history of the former state is being deleted, and could look complete.
        raise EtcdError(*errors.TIMED_OUT, "the node has installed a snapshot meanwhile; ask again")

    def range(
        self, wanted: kv.KvRange, response: pb.RangeResponse, *, may_cut: bool = False
    ) -> Steps[None]:
        selection = yield from self._select(wanted, may_cut=may_cut)
        self._backend.stamp(response.header, self.revision)
        response.count, response.more = selection.count, selection.more
        pairs, keys_only = selection.pairs, wanted.keys_only
        self._pairs += len(pairs)
        if self._pairs >= BULK_PAIRS:
            self._pairs = 0
            self._call.audit_range(wanted, self.revision)
        pairs.reverse()
        while pairs:  # Freeing many pairs takes long, too: each goes in its step.
            stored, record = pairs.pop()
            commands.fill_pair(stored, record, response.kvs.add(), keys_only=keys_only)
            self._bytes += len(stored) - 1 + (0 if keys_only else len(record) - META_BYTES)
            if self._step_ends(_PAIR_COST + len(stored) + len(record)):
                yield

    def txn(self, wanted: kv.KvTxn, response: pb.TxnResponse) -> Steps[None]:
        self._backend.stamp(response.header, self.revision)
        holds = True
        for compare in wanted.compare:
            yield from self._next_operation(compare)
            if not (holds := (yield from self._holds(compare))):
                break
        response.succeeded = holds
        for step in wanted.success if holds else wanted.failure:
            yield from self._next_operation(step.range)
            if step.HasField("txn"):
                yield from self.txn(step.txn, response.responses.add().response_txn)
            else:
                yield from self.range(step.range, response.responses.add().response_range)

    def _next_operation(self, keys: kv.KvCompare | kv.KvRange) -> Steps[None]:
        self._operations += 1
        if self._operations >= TXN_COMMANDS_MAX:
            raise too_many_operations()
        # A range may read many more pairs than it returns.
        if self._step_ends(_STEP_COST if keys.range_end else _OPERATION_COST):
            yield

    def _holds(self, compare: kv.KvCompare) -> Steps[bool]:
        test, numbers = satisfies(compare), not compare.HasField("value")
        keys = kv.KvRange(key=compare.key, range_end=compare.range_end, keys_only=numbers)
        selection = yield from self._select(keys)
        for _, record in selection.pairs:
            if not test(record):
                return False
            if self._step_ends(_PAIR_COST + len(record)):
                yield
        return bool(selection.pairs) or test(None)


class _ResultTranslator(_StepCounter):
    """Translates the result of a command that went through the log.

    Args:
        truncates: It may have been applied at cluster version 1, which truncates long ranges.
    """

    def __init__(self, call: EtcdCall, result: kv.KvResult, truncates: bool = False) -> None:
        super().__init__()
        self._call, self._backend, self._truncates = call, call.backend, truncates
        self._revision = result.revision
        self._changes = self._changes_left = 0
        self._counted = self._pairs = 0

    def _stamp(self, header: pb.ResponseHeader) -> None:
        """As in etcd, steps before the first change have the revision before the transaction."""
        before = self._changes and self._changes_left == self._changes
        self._backend.stamp(header, self._revision - bool(before))

    def _copy(self, found: Iterable[kv.KeyValue], add: Callable[[], pb.KeyValue]) -> Steps[None]:
        for each in found:
            commands.copy_pair(each, add())
            if self._step_ends(_PAIR_COST + each.ByteSize()):
                yield

    def deleted(self, result: kv.KvResult, response: pb.DeleteRangeResponse) -> Steps[None]:
        self._stamp(response.header)
        response.deleted = result.deleted
        yield from self._copy(result.prev, response.prev_kvs.add)

    def txn(self, wanted: kv.KvTxn, result: kv.KvResult, response: pb.TxnResponse) -> Steps[None]:
        self._changes = self._changes_left = _changes_in(wanted, result)
        yield from self._branch(wanted, result, response)

    def _branch(
        self, wanted: kv.KvTxn, result: kv.KvResult, response: pb.TxnResponse
    ) -> Steps[None]:
        self._backend.stamp(response.header, self._revision)
        response.succeeded = result.succeeded
        for step, part in _steps_of(wanted, result):
            kind, answer = step.WhichOneof("command"), response.responses.add()
            if kind == "put":
                self._changes_left -= 1
                self._stamp(answer.response_put.header)
                if part.prev:
                    commands.copy_pair(part.prev[0], answer.response_put.prev_kv)
            elif kind == "delete_range":
                self._changes_left -= part.deleted
                yield from self.deleted(part, answer.response_delete_range)
            elif kind == "range":
                yield from self._range(step.range, part.range, answer.response_range)
            else:
                yield from self._branch(step.txn, part, answer.response_txn)

    def _range(
        self, wanted: kv.KvRange, page: kv.KvQueryResult, response: pb.RangeResponse
    ) -> Steps[None]:
        self._stamp(response.header)
        self._counted += page.count
        whole = wanted.limit and len(page.kvs) == wanted.limit and self._counted < DELETE_KEYS_MAX
        if self._truncates and page.more and not whole:
            yield from self._read_again(wanted, response)
            return
        self._pairs += len(page.kvs)
        if self._pairs >= BULK_PAIRS:
            self._pairs = 0
            self._call.audit_range(wanted, self._revision)
        response.count, response.more = max(page.count, len(page.kvs)), page.more
        yield from self._copy(page.kvs, response.kvs.add)

    def _read_again(self, wanted: kv.KvRange, response: pb.RangeResponse) -> Steps[None]:
        """Read a truncated range again, unless it saw only a part of the transaction's changes."""
        why = "the range stands between two changes"
        if self._changes_left in (0, self._changes):
            try:
                yield from _Reader(self._call, response.header.revision).range(wanted, response)
                return
            except CommandRefused as error:
                why = str(error)
            except EtcdError:  # Its advice to ask again would repeat the transaction.
                why = "the read was interrupted"
        raise EtcdError(
            Status.UNKNOWN,
            f"the transaction was applied, and the store had revision {self._revision} after it,"
            f" but at cluster version 1 one of its ranges is too large to be returned: {why}",
        )


def _steps_of(wanted: kv.KvTxn, result: kv.KvResult) -> Iterator[tuple[kv.KvCommand, kv.KvResult]]:
    return zip(wanted.success if result.succeeded else wanted.failure, result.parts, strict=True)


def _changes_in(wanted: kv.KvTxn, result: kv.KvResult) -> int:
    """Return how many keys a transaction has changed."""
    return sum(
        _changes_in(step.txn, part) if step.HasField("txn") else step.HasField("put") + part.deleted
        for step, part in _steps_of(wanted, result)
    )
