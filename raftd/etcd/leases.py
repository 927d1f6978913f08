"""etcd's Lease service."""

import math
from itertools import islice
from typing import Final

from google.protobuf.message import Message

from raftd.etcd import errors
from raftd.etcd.call import EtcdCall, Steps
from raftd.etcd.commands import lease_id
from raftd.etcd.deletes import RemainingDeletes
from raftd.etcd.errors import EtcdError, Status
from raftd.etcd.keys import BULK_PAIRS
from raftd.etcd.proto import etcd_pb2 as pb
from raftd.state_machine.kv.records import keys_of
from raftwire.admin import Request, Response, new_key
from raftwire.limits import LEASES_PER_REQUEST_MAX, NUMBER_MAX
from raftwire.proto import kv_pb2 as kv

LEASE_KEYS_MAX: Final = 10_000
"""Keys of a lease in one answer."""

RENEWALS_WAITING_MAX: Final = 100_000
"""Renewals of one stream that are not answered yet."""

_STEP_ITEMS: Final = 1000


def grant(call: EtcdCall, request: pb.LeaseGrantRequest) -> None:
    response = pb.LeaseGrantResponse(
        ID=request.ID or int(new_key(), 16) % NUMBER_MAX + 1, TTL=max(1, request.TTL)
    )

    def applied(result: kv.KvResult) -> None:
        call.backend.stamp(response.header, result.revision)
        call.answer(response)

    wanted = kv.KvLeaseGrant(id=lease_id(response.ID), ttl=response.TTL)
    call.propose(kv.KvCommand(lease_grant=wanted), applied)


def revoke(call: EtcdCall, request: pb.LeaseRevokeRequest) -> None:
    command = kv.KvCommand(lease_revoke=kv.KvLeaseRevoke(id=lease_id(request.ID)))
    call.propose(command, RemainingDeletes(call, lambda _: command, call.answer_header).after)


def _lease_request(call: EtcdCall, ids: list[int], *, renew: bool) -> Request:
    request = call.request()
    request.leases.ids.extend(map(lease_id, ids))
    request.leases.renew = renew
    return request


def time_to_live(call: EtcdCall, request: pb.LeaseTimeToLiveRequest) -> None:
    backend, lease, scope = call.backend, lease_id(request.ID), call.user.prefix
    asked = _lease_request(call, [request.ID], renew=False)

    def steps(left_ms: int) -> Steps[Message]:
        response = pb.LeaseTimeToLiveResponse(ID=request.ID, TTL=-1)
        backend.stamp(response.header)
        if backend.machine.sees_lease(lease, scope):
            response.TTL, response.grantedTTL = left_ms // 1000, backend.machine.leases[lease]
            keys = iter(keys_of(backend.reader, lease, scope) if request.keys else ())
            while some := list(islice(keys, _STEP_ITEMS // 10)):
                response.keys.extend(some)
                if len(response.keys) > LEASE_KEYS_MAX:
                    raise EtcdError(
                        Status.RESOURCE_EXHAUSTED, f"the lease has more than {LEASE_KEYS_MAX} keys"
                    )
                yield
            if len(response.keys) >= BULK_PAIRS:
                call.audit_lease(lease)
        return response

    def leader_answered(times: Response) -> None:
        # The leader has reported the time, but this node may not have applied the lease yet.
        call.read([asked], lambda: call.answer_in_steps(steps(times.leases.leases[0].left_ms)))

    call.ask(asked, leader_answered)


def leases(call: EtcdCall, request: pb.Empty) -> None:
    def steps() -> Steps[Message]:
        response = pb.LeaseLeasesResponse()
        call.backend.stamp(response.header)
        for number, lease in enumerate(call.backend.machine.leases_of(call.user.prefix), 1):
            response.leases.add().ID = lease
            if number % _STEP_ITEMS == 0:
                yield
        return response

    call.read([call.query(kv.KvQuery(leases=kv.KvLeases()))], lambda: call.answer_in_steps(steps()))


class KeepAlive:
    """A stream of renewals, answered in order. Those that arrive together are one request."""

    def __init__(self, call: EtcdCall) -> None:
        self._call = call
        self._waiting: list[int] = []
        self._busy = self._requests_ended = False
        call.backend.supervise(call)

    def receive(self, request: pb.LeaseKeepAliveRequest) -> None:
        if len(self._waiting) >= RENEWALS_WAITING_MAX:
            raise EtcdError(*errors.TOO_MANY_REQUESTS)
        self._waiting.append(request.ID)
        if not self._busy:
            self._busy = True
            self._call.later(self._renew)

    def requests_ended(self) -> None:
        self._requests_ended = True
        if not self._busy:
            self._call.end()

    def _renew(self) -> None:
        call = self._call
        ids = self._waiting[:LEASES_PER_REQUEST_MAX]
        del self._waiting[:LEASES_PER_REQUEST_MAX]
        call.ask(_lease_request(call, ids, renew=True), lambda times: self._renewed(ids, times))

    def _renewed(self, ids: list[int], times: Response) -> None:
        call = self._call
        left_ms = {each.id: each.left_ms for each in times.leases.leases[:]}
        for lease in ids:
            response = pb.LeaseKeepAliveResponse()
            response.ID, response.TTL = lease, math.ceil(left_ms[lease_id(lease)] / 1000)
            call.backend.stamp(response.header)
            call.responder.send(response)
        self._busy = bool(self._waiting)
        if self._busy:
            call.later(self._renew)
        elif self._requests_ended:
            call.end()
