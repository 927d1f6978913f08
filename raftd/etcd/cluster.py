"""The cluster as etcd's clients see it: members, status, alarms and health."""

from typing import Final

from raft.eraftpb import member_ids
from raftd.etcd.call import Backend, EtcdCall
from raftd.etcd.errors import EtcdError, Status
from raftd.etcd.proto import etcd_pb2 as pb

ETCD_VERSION: Final = "3.5.13"
ETCD_CLUSTER_VERSION: Final = "3.5.0"
"""The version whose API this is. Clients choose their paths by it, and Kubernetes relies on
progress requests from 3.5.13 on."""


def _authorize(call: EtcdCall, kind: str) -> None:
    request = call.request()
    getattr(request, kind).SetInParent()
    call.authorize(request)


def members(call: EtcdCall, request: pb.Empty) -> None:
    _authorize(call, "member_list")
    member, response = call.backend.member, pb.MemberListResponse()
    view, now = member.consensus.cluster, member.loop.time()
    configuration = view.configuration()
    for node_id in sorted(member_ids(configuration)):
        link = member.outbound.link(node_id)
        url = link.state.client_url if link is not None else ""
        if node_id == view.id:
            url = member.config.client_url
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
    _authorize(call, "status")
    backend, member = call.backend, call.backend.member
    view, size = member.consensus.cluster, member.store.kv.disk_usage()
    position = view.position()
    errors = [
        f"memberID:{each.memberID} alarm:{pb.AlarmType.Name(each.alarm)}"
        for each in _alarms(backend)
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
    _authorize(call, "health")
    response = pb.AlarmResponse(
        alarms=[each for each in _alarms(call.backend) if request.alarm in (pb.NONE, each.alarm)]
    )
    call.backend.stamp(response.header)
    call.answer(response)


def _alarms(backend: Backend) -> list[pb.AlarmMember]:
    conditions = backend.member.conditions
    causes = ((pb.NOSPACE, conditions.refusals()), (pb.CORRUPT, conditions.differing()))
    return [
        pb.AlarmMember(memberID=node_id, alarm=alarm)
        for alarm, node_ids in causes
        for node_id in sorted(node_ids)
    ]


def health(call: EtcdCall, request: pb.Empty) -> None:
    _authorize(call, "health")
    reply = pb.HealthCheckResponse
    ready = call.backend.member.health().ready
    call.answer(reply(status=reply.SERVING if ready else reply.NOT_SERVING))


def auth_status(call: EtcdCall, request: pb.Empty) -> None:
    _authorize(call, "hello")
    response = pb.AuthStatusResponse(enabled=False)
    call.backend.stamp(response.header)
    call.answer(response)


def authenticate(call: EtcdCall, request: pb.Empty) -> None:
    raise EtcdError(Status.FAILED_PRECONDITION, "etcdserver: authentication is not enabled")
