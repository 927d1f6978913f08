"""The pages that etcd 3.5 has beside its API: version, probes and metrics."""

import json
from collections.abc import Awaitable, Mapping
from typing import Final
from urllib.parse import parse_qs

from raftd.consensus.causes import State
from raftd.etcd import cluster, errors
from raftd.etcd.call import LEADERLESS_ELECTIONS, Backend, EtcdCall
from raftd.etcd.errors import EtcdError
from raftd.etcd.proto import etcd_pb2 as pb
from raftd.web.server import METRICS_KIND, Answer, Request
from raftwire.admin import Request as AdminRequest
from raftwire.errors import on_one_line

JSON_KIND: Final = "application/json"

_CHECKS: Final = {
    "/livez": ("serializable_read",),
    "/readyz": ("data_corruption", "serializable_read", "linearizable_read"),
}
_PROBES: Final = _CHECKS | {
    f"{path}/{check}": (check,) for path, checks in _CHECKS.items() for check in checks
}
"""The checks of each probe, by etcd's names. Each check is also a probe by itself."""

PATHS: Final = frozenset({"/version", "/health", "/metrics", *_PROBES})

_Query = Mapping[str, list[str]]


def answer(call: EtcdCall, request: Request, *, details: bool) -> Answer | Awaitable[Answer]:
    """Return one of `PATHS`; awaiting it may raise EtcdError.

    Args:
        details: The client may see metrics and reasons. Verdicts go to all: a load balancer may
            ask under any name.
    """
    query = parse_qs(request.query, keep_blank_values=True)
    match request.path:
        case "/version":
            found = {
                "etcdserver": cluster.ETCD_VERSION,
                "etcdcluster": cluster.ETCD_CLUSTER_VERSION,
            }
            return Answer(200, json_line(found), JSON_KIND)
        case "/health":
            return _health(call.backend, query, details=details)
        case "/metrics" if details:
            return _metrics(call)
        case "/metrics":
            return Answer(
                421,
                b"use this host's address, the name in --client-advertise, or --metrics-listen\n",
            )
    return _probe(call, _PROBES[request.path], query)


def json_line(found: Mapping[str, object]) -> bytes:
    return json.dumps(found, separators=(",", ":")).encode() + b"\n"


def _health(backend: Backend, query: _Query, *, details: bool) -> Answer:
    """Say whether the node serves reads and writes; with ``serializable``, whether it is alive."""
    health = backend.member.health()
    healthy, reason = health.ready, "; ".join(on_one_line(each.text) for each in health.reasons)
    if not healthy:  # Otherwise an alarm is another member's, and the cluster does without it.
        alarms = {pb.AlarmType.Name(each.alarm) for each in cluster.active_alarms(backend)}
        if alarms.issubset(query.get("exclude", ())):
            if query.get("serializable") == ["true"]:
                healthy = not _stalled(backend)
            else:
                healthy = bool(alarms) and health.state is State.READ_ONLY
    found = {"health": "true" if healthy else "false", "reason": reason if details else ""}
    return Answer(200 if healthy else 503, json_line(found), JSON_KIND)


async def _probe(call: EtcdCall, checks: tuple[str, ...], query: _Query) -> Answer:
    problems = {
        check: await _problem(call, check)
        for check in checks
        if check not in query.get("exclude", ())
    }
    lines = "".join(
        f"[-]{check} failed: {problem}\n" if problem else f"[+]{check} ok\n"
        for check, problem in problems.items()
    )
    if any(problems.values()):
        return Answer(503, lines.encode())
    return Answer(200, f"{lines if 'verbose' in query else ''}ok\n".encode())


async def _problem(call: EtcdCall, check: str) -> str:
    """Return why a check fails; empty if it passes."""
    backend = call.backend
    consensus = backend.member.consensus
    if check == "serializable_read":
        return _stalled(backend)
    if check == "data_corruption":
        return "alarm activated: CORRUPT" if consensus.cluster.outvoted_at else ""
    if consensus.closing:
        return "the node is stopping"
    if (refused := backend.service.availability.refusal()) is not None:
        return errors.not_serving(refused).text
    if not backend.has_leader:
        return "etcdserver: no leader"
    call.deadline_ms = int(LEADERLESS_ELECTIONS * consensus.election_timeout * 1000)
    try:
        # Any client may make this read, also one that is limited to a prefix.
        await call.invoke(cluster.members, pb.MemberListRequest(linearizable=True))
    except EtcdError as error:
        return error.text
    return ""


def _stalled(backend: Backend) -> str:
    """Return why the node is not alive. A stalled event loop shows itself by not answering."""
    return "the disk does not answer" if backend.member.conditions.disk_hangs else ""


async def _metrics(call: EtcdCall) -> Answer:
    def ask(inner: EtcdCall, _: pb.Empty) -> None:
        # Not addressed to `kv`, which a node without data may not have yet.
        inner.ask(AdminRequest(metrics={}), lambda response: inner.answer(response.metrics))

    return Answer(200, (await call.invoke(ask, pb.Empty())).text.encode(), METRICS_KIND)
