"""The cluster as etcd's clients see it: members, status, alarms and health."""

import asyncio
from functools import partial
from typing import Final

from raft.eraftpb import member_ids
from raftd.etcd.call import Backend, EtcdCall, header_response
from raftd.etcd.errors import EtcdError, Status
from raftd.etcd.proto import etcd_pb2 as pb
from raftd.etcd.watches import check_task_limit
from raftwire.admin import Request
from raftwire.limits import MIB
from raftwire.proto.kv_pb2 import KvCommand, KvCompact

ETCD_VERSION: Final = "3.5.13"
ETCD_CLUSTER_VERSION: Final = "3.5.0"
"""The version whose API this is. Clients choose their paths by it, and Kubernetes relies on
progress requests from 3.5.13 on."""

DEFRAGMENT_FREE_BYTES: Final = 256 * MIB
"""Free space for the largest step of defragmenting, which merges the first two levels of tables."""

_HEALTH_POLL_SECONDS: Final = 0.5


def _request(call: EtcdCall, kind: str) -> Request:
    request = call.request()
    getattr(request, kind).SetInParent()
    return request


def members(call: EtcdCall, request: pb.MemberListRequest) -> None:
    if request.linearizable:
        call.read([_request(call, "member_list")], partial(_answer_members, call))
    else:
        call.authorize(_request(call, "member_list"))
        _answer_members(call)


def _answer_members(call: EtcdCall) -> None:
    member, response = call.backend.member, pb.MemberListResponse()
    view, now = member.consensus.cluster, member.loop.time()
    configuration = view.configuration()
    for node_id in sorted(member_ids(configuration)):
        own = node_id == view.id
        url = member.config.client_url if own else member.peers.client_urls.of(node_id)
        response.members.add(
            ID=node_id,
            name=f"node-{node_id}",
            peerURLs=[f"raftd://{member.book.find(node_id, now)}"],
            clientURLs=[url] if url else [],
            isLearner=node_id in configuration.learners,
        )
    call.backend.stamp(response.header)
    call.answer(response)


def status(call: EtcdCall, request: pb.Empty) -> None:
    call.authorize(_request(call, "status"))
    backend, member = call.backend, call.backend.member
    view, size = member.consensus.cluster, member.store.kv.disk_usage()
    position = view.position()
    errors = [
        f"memberID:{each.memberID} alarm:{pb.AlarmType.Name(each.alarm)}"
        for each in active_alarms(backend)
    ]
    response = pb.StatusResponse(
        version=ETCD_VERSION,
        dbSize=size,
        dbSizeInUse=size,
        leader=view.leader,
        raftIndex=position.committed,
        raftTerm=position.term,
        raftAppliedIndex=position.applied,
        errors=errors if backend.has_leader else ["etcdserver: no leader", *errors],
        isLearner=view.id in view.configuration().learners,
    )
    backend.stamp(response.header)
    call.answer(response)


def alarms(call: EtcdCall, request: pb.AlarmRequest) -> None:
    if request.action != pb.AlarmRequest.GET:
        raise EtcdError(
            Status.UNIMPLEMENTED,
            "setting alarms is not supported: they begin and end with their cause, which"
            " `raftctl doctor` shows",
        )
    call.authorize(_request(call, "health"))
    response = pb.AlarmResponse(
        alarms=[
            each for each in active_alarms(call.backend) if request.alarm in (pb.NONE, each.alarm)
        ]
    )
    call.backend.stamp(response.header)
    call.answer(response)


def defragment(call: EtcdCall, request: pb.Empty) -> None:
    """Give the space of deleted data back on this member, which goes on serving meanwhile."""
    compaction = call.request()  # It needs the same right: to write, without a prefix.
    compaction.propose.data = KvCommand(compact=KvCompact(revision=1)).SerializeToString()
    call.authorize(compaction)
    disk = call.backend.member.store.kv
    free, needed = disk.free_bytes(), min(disk.disk_usage(), DEFRAGMENT_FREE_BYTES)
    if free < needed:  # A write that fails for want of space would stop the node.
        raise EtcdError(
            Status.RESOURCE_EXHAUSTED,
            f"raftd: the disk has {free} bytes free, and defragmenting needs {needed}: free some"
            " space, or wait until the member gives it back by itself",
        )
    call.backend.service.audit.done(call.user, "defragment", "started")

    async def run() -> None:
        await call.backend.member.compaction.reclaim_all()
        call.answer(header_response(call.backend.header(0)))

    call.spawn(run)


def active_alarms(backend: Backend) -> list[pb.AlarmMember]:
    """Return the alarms of all members, except other members that are outvoted.

    Those harm nobody, and etcdctl calls an endpoint unhealthy if it lists any alarm.
    """
    member, view = backend.member, backend.member.consensus.cluster
    corrupt = [view.id] if view.outvoted_at else member.witnesses.differing()
    causes = ((pb.NOSPACE, member.conditions.refusals()), (pb.CORRUPT, corrupt))
    return [
        pb.AlarmMember(memberID=node_id, alarm=alarm)
        for alarm, node_ids in causes
        for node_id in sorted(node_ids)
    ]


def health(call: EtcdCall, request: pb.HealthCheckRequest) -> None:
    call.authorize(_request(call, "health"))
    if request.service:
        raise EtcdError(Status.NOT_FOUND, "unknown service")
    call.answer(_health_of(call.backend, request.service))


def watch_health(call: EtcdCall, request: pb.HealthCheckRequest) -> None:
    call.authorize(_request(call, "health"))
    check_task_limit(call)
    call.spawn(_report_health, call, request.service)


async def _report_health(call: EtcdCall, service: str) -> None:
    """Send the status, and then each change of it."""
    reported = None
    while True:
        if (response := _health_of(call.backend, service)) != reported:
            await call.emit(reported := response)
            await call.responder.drain()
        await asyncio.sleep(_HEALTH_POLL_SECONDS)


def _health_of(backend: Backend, service: str) -> pb.HealthCheckResponse:
    """Return the status of a service; as in etcd, the only one is the whole server."""
    reply, member = pb.HealthCheckResponse, backend.member
    if service:
        return reply(status=reply.SERVICE_UNKNOWN)
    serving = member.health().ready and not member.consensus.closing
    return reply(status=reply.SERVING if serving else reply.NOT_SERVING)


def auth_status(call: EtcdCall, request: pb.Empty) -> None:
    call.authorize(_request(call, "hello"))
    response = pb.AuthStatusResponse(enabled=False, authRevision=1)
    call.backend.stamp(response.header)
    call.answer(response)


def authenticate(call: EtcdCall, request: pb.Empty) -> None:
    raise EtcdError(Status.FAILED_PRECONDITION, "etcdserver: authentication is not enabled")
