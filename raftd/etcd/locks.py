"""etcd's Lock and Election services, on the keys that raftwire's locks and etcdctl use too.

Each candidate puts a claim, ``NAME/LEASE``. The one created first holds the lock or leads, and each
of the others waits for the end of the claim before its own.
"""

import asyncio
import contextlib
from typing import Final

from raftd.consensus.unexpected import result_of
from raftd.etcd import commands, errors, keys, leases
from raftd.etcd.call import EtcdCall
from raftd.etcd.errors import EtcdError, Status
from raftd.etcd.proto import etcd_pb2 as pb
from raftd.etcd.watches import check_task_limit, follow
from raftd.service.changes import ChangeReader
from raftd.state_machine.interface import HistoryCompacted
from raftd.state_machine.kv.claims import claim_key
from raftd.state_machine.kv.records import KEY, unpack_meta
from raftwire.admin import Request
from raftwire.proto import kv_pb2 as kv

DEFAULT_TTL: Final = 60
"""Seconds of the lease that is made for a request that names none, as in etcd."""

_EXPIRED: Final = Status.UNKNOWN, "mutex: session is expired"


def lock(call: EtcdCall, request: pb.LockRequest) -> None:
    async def run() -> None:
        claim = await _acquire(call, request.name, request.lease, b"")
        response = pb.LockResponse(key=claim.key)
        call.backend.stamp(response.header)
        call.answer(response)

    call.spawn(run)


def unlock(call: EtcdCall, request: pb.UnlockRequest) -> None:
    command = kv.KvCommand()
    commands.delete_range(pb.DeleteRangeRequest(key=request.key), command.delete_range)
    call.propose(command, call.answer_header)


def campaign(call: EtcdCall, request: pb.CampaignRequest) -> None:
    async def run() -> None:
        claim = await _acquire(call, request.name, request.lease, request.value)
        response = pb.CampaignResponse(leader=claim)
        call.backend.stamp(response.header)
        call.answer(response)

    call.spawn(run)


def proclaim(call: EtcdCall, request: pb.ProclaimRequest) -> None:
    command, leader = _while_claimed(request), request.leader
    wanted = kv.KvPut(key=leader.key, value=request.value, ignore_lease=True)
    command.txn.success.add(put=wanted)

    def applied(result: kv.KvResult) -> None:
        if not result.succeeded:
            raise EtcdError(Status.UNKNOWN, "election: not leader")
        call.answer_header(result)

    call.propose(command, applied)


def resign(call: EtcdCall, request: pb.ResignRequest) -> None:
    command = _while_claimed(request)
    command.txn.success.add(delete_range=kv.KvDeleteRange(key=request.leader.key))
    call.propose(command, call.answer_header)


def _while_claimed(request: pb.ProclaimRequest | pb.ResignRequest) -> kv.KvCommand:
    """Return a transaction that succeeds if a leader's claim still exists."""
    key, created = request.leader.key, request.leader.rev
    if not key or created <= 0:
        raise EtcdError(Status.UNKNOWN, '"leader" field must be provided')
    return kv.KvCommand(txn=kv.KvTxn(compare=[kv.KvCompare(key=key, create_revision=created)]))


def leader(call: EtcdCall, request: pb.LeaderRequest) -> None:

    def confirmed() -> None:
        response = _first_claim(call, request.name)
        if response is None:
            raise EtcdError(Status.UNKNOWN, "election: no leader")
        call.answer(response)

    call.read([_claims(call, request.name)], confirmed)


def observe(call: EtcdCall, request: pb.LeaderRequest) -> None:
    check_task_limit(call)
    call.read([_claims(call, request.name)], lambda: call.spawn(_observe, call, request.name))


async def _observe(call: EtcdCall, name: bytes) -> None:
    """Send each leader, and each value that it proclaims."""
    call.audit_watch(kv.KvWatch(key=name + b"/", prefix=True))
    while True:
        await call.responder.drain()
        start = call.backend.machine.revision + 1
        response = _first_claim(call, name)
        # After a compaction it begins again with the present leader.
        with contextlib.suppress(HistoryCompacted):
            if response is None:
                wanted = kv.KvWatch(key=name + b"/", prefix=True, start_revision=start)
                await _changed(follow(call, wanted))
                continue
            await call.emit(response)
            reader = follow(call, kv.KvWatch(key=response.kv.key, start_revision=start))
            await _send_proclamations(call, reader)


async def _send_proclamations(call: EtcdCall, reader: ChangeReader) -> None:
    while True:
        for event in await _changed(reader):
            if event.type == kv.KvWatchEvent.DELETE:
                return
            response = pb.LeaderResponse()
            call.backend.stamp(response.header, event.kv.mod_revision)
            commands.copy_pair(event.kv, response.kv)
            await call.emit(response)
        await call.responder.drain()


def _claims(call: EtcdCall, name: bytes) -> Request:
    """Return the request that reads the claims of a lock."""
    return call.query(kv.KvQuery(range=kv.KvRange(key=name + b"/", prefix=True)))


def _first_claim(call: EtcdCall, name: bytes) -> pb.LeaderResponse | None:
    backend = call.backend
    for key in backend.machine.claims.of(name, limit=1):
        response = pb.LeaderResponse()
        backend.stamp(response.header)
        commands.fill_pair(KEY + key, backend.reader.get(KEY + key) or b"", response.kv)
        return response
    return None


async def _changed(reader: ChangeReader) -> list[kv.KvWatchEvent]:
    """Wait for the next changes, and return them."""
    while not (events := reader.read().events):
        await reader.wait()
    return list(events)


async def _acquire(call: EtcdCall, name: bytes, lease: int, value: bytes) -> pb.LeaderKey:
    """Claim a lock and wait for it; withdraw the claim if the call ends first."""
    call.authorize(_claims(call, name))
    if not lease:
        lease = (await call.invoke(leases.grant, pb.LeaseGrantRequest(TTL=DEFAULT_TTL))).ID
    if lease < 0:
        raise EtcdError(*errors.NO_LEASE)
    key = claim_key(name, lease)
    put = await _put_claim(call, name, lease, value)
    try:
        created = put.prev_kv.create_revision or put.header.revision
        if await _wait_until_first(call, name, key, created):
            # The state here may be old by now, and the lease may have ended since.
            await call.invoke(keys.range_, pb.RangeRequest(key=key))
            _predecessor(call, name, key, created)
    except BaseException:
        _withdraw(call, name, lease, put)
        raise
    return pb.LeaderKey(name=name, key=key, rev=created, lease=lease)


async def _put_claim(call: EtcdCall, name: bytes, lease: int, value: bytes) -> pb.PutResponse:
    """Put a claim; first delete its key if that exists without this lease.

    Such a key is no claim. With the lease it would be one, and its old create revision would put
    it before the holder.
    """
    node, key = call.backend.member.consensus, claim_key(name, lease)
    is_no_claim = [
        pb.Compare(key=key, target=pb.Compare.VERSION, result=pb.Compare.GREATER, version=0),
        pb.Compare(key=key, target=pb.Compare.LEASE, result=pb.Compare.NOT_EQUAL, lease=lease),
    ]
    put = pb.RequestOp(request_put=pb.PutRequest(key=key, value=value, lease=lease, prev_kv=True))
    delete = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key))

    def withdraw(done: "asyncio.Future[pb.TxnResponse]") -> None:
        if done.cancelled() or done.exception() is not None:
            return  # If it was applied after all, it ends with its lease.
        for step in done.result().responses:
            _withdraw(call, name, lease, step.response_put)

    while True:
        claiming = call.invoke(keys.txn, pb.TxnRequest(compare=is_no_claim, failure=[put]))
        try:
            answer: pb.TxnResponse = await result_of(node, claiming, EtcdError)
        except BaseException:
            claiming.add_done_callback(withdraw)
            raise
        if not answer.succeeded:
            return answer.responses[0].response_put
        # A call with a wrong lease must not delete the key.
        if (await call.invoke(leases.time_to_live, pb.LeaseTimeToLiveRequest(ID=lease))).TTL < 0:
            raise EtcdError(*errors.NO_LEASE)
        await call.invoke(keys.txn, pb.TxnRequest(compare=is_no_claim, success=[delete]))


def _predecessor(call: EtcdCall, name: bytes, key: bytes, created: int) -> bytes | None:
    """Return the claim just before one, by this node's state; refuse if that one has ended."""
    backend = call.backend
    record, claims = backend.reader.get(KEY + key), backend.machine.claims
    # A transaction can create several claims at one revision.
    ties = claims.count(name, created) - (claims.count(name, created - 1) if created > 1 else 0)
    latest = claims.of(name, created, limit=ties + 1, descending=True)
    if record is None or unpack_meta(record)[0] != created or key not in latest:
        raise EtcdError(*_EXPIRED)
    return next(iter(latest[latest.index(key) + 1 :]), None)


async def _wait_until_first(call: EtcdCall, name: bytes, key: bytes, created: int) -> bool:
    """Return once no claim is left before this one, and whether there was any."""
    waited = False
    while before := _predecessor(call, name, key, created):
        waited, start = True, call.backend.machine.revision + 1
        changes = [
            asyncio.ensure_future(_changed(follow(call, kv.KvWatch(key=k, start_revision=start))))
            for k in (before, key)
        ]
        try:
            done, _ = await asyncio.wait(changes, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for change in changes:
                change.cancel()
        for change in done:
            with contextlib.suppress(HistoryCompacted):
                change.result()
    return waited


def _deletion(key: bytes, put: pb.PutResponse) -> pb.TxnRequest:
    """Return a transaction that deletes a key unless it was changed after ``put``."""
    unchanged = pb.Compare(key=key, target=pb.Compare.MOD, mod_revision=put.header.revision)
    delete = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key))
    return pb.TxnRequest(compare=[unchanged], success=[delete])


def _withdraw(call: EtcdCall, name: bytes, lease: int, put: pb.PutResponse) -> None:
    """Delete a claim, unless another call with the same lease holds it or has made it again."""
    key = claim_key(name, lease)
    call.deadline_ms = 0
    if put.prev_kv.lease == lease:
        _withdraw_shared(call, name, key, put)
    else:
        call.invoke(keys.txn, _deletion(key, put))


def _withdraw_shared(call: EtcdCall, name: bytes, key: bytes, put: pb.PutResponse) -> None:
    """Delete a claim that an earlier call has made, but only while it does not hold the lock.

    This node may lag, and that call may get the lock at any time. So the transaction itself checks
    that the first claim is still there.
    """
    reader, first = call.backend.reader, call.backend.machine.claims.of(name, limit=1)
    own = reader.get(KEY + key)
    if first in ([], [key]) or own is None or unpack_meta(own)[1] != put.header.revision:
        return
    created, _, _, lease = unpack_meta(reader.get(KEY + first[0]) or b"")
    deletion = _deletion(key, put)
    deletion.compare.add(key=first[0], target=pb.Compare.CREATE, create_revision=created)
    deletion.compare.add(key=first[0], target=pb.Compare.LEASE, lease=lease)

    def applied(done: "asyncio.Future[pb.TxnResponse]") -> None:
        if done.exception() is None and not done.result().succeeded:
            _withdraw_shared(call, name, key, put)  # Another claim may be the first now.

    call.invoke(keys.txn, deletion).add_done_callback(applied)
