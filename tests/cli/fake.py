"""A fake node on a real admin socket, which answers each kind of request as a test says."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from raftwire.proto.admin_pb2 import (
    Configuration,
    Error,
    Health,
    HealthReason,
    MemberChangeReply,
    PeerStatus,
    ProgressReply,
    ProgressRow,
    Quorum,
    Request,
    Response,
    StatusReply,
    StorageStatus,
)
from tests.harness import fake_node

CLUSTER_ID = "9f0c1122334455667788990011223344"
UNREACHABLE = HealthReason(
    cause="member_unreachable", state="degraded", text="node 3 is not reachable", advice="start it"
)

Answer = Callable[[Request], Response | Sequence[Response] | None]
"""Returns one answer, a stream of them, [] for silence, or None to close the connection."""


class FakeNode(fake_node.FakeNode):
    """Node 2, a follower of node 1 in term 7."""

    def __init__(self) -> None:
        self.answers: dict[str, Answer] = {}
        super().__init__(self._reply)

    def answer(self, body: str, answer: Answer | Response | Error) -> None:
        """Set the answer to a kind of request."""
        if isinstance(answer, Response):
            self.answers[body] = lambda request: answer
        elif isinstance(answer, Error):
            self.answers[body] = lambda request: Response(error=answer)
        else:
            self.answers[body] = answer

    def bodies(self) -> list[str]:
        """Return the kinds of the requests, in order."""
        return [request.WhichOneof("body") or "" for request in self.requests]

    def _reply(self, request: Request, connection: fake_node.FakeConnection) -> bool:
        body = request.WhichOneof("body") or ""
        made = self.answers[body](request) if body in self.answers else _unasked(body)
        if made is None:
            return False
        responses = [made] if isinstance(made, Response) else list(made)
        for n, response in enumerate(responses):
            sent = Response(node=2, leader=1, term=7, cluster_id=CLUSTER_ID)
            sent.MergeFrom(response)
            # After an answer that itself says "more", the connection is closed.
            connection.answer(request, sent, more=response.more or n < len(responses) - 1)
        return not responses or not responses[-1].more


def _unasked(body: str) -> Response:
    message = f"unexpected request: {body}"
    return Response(error=Error(code="INTERNAL", message=message, outcome="NOT_APPLIED"))


def config(*voters: int, learners: Sequence[int] = (), index: int = 1) -> Configuration:
    """Return a stable configuration."""
    return Configuration(voters=voters, learners=learners, index=index)


def joint() -> Configuration:
    """Return a joint configuration: from 1, 2, 3 to 1, 3 with the learners 4, 5, 6."""
    return Configuration(
        joint=True, voters=[1, 3], voters_outgoing=[1, 2, 3], learners=[4, 5, 6], index=981
    )


def status() -> StatusReply:
    """Return the status of follower 2 in a cluster of three of which 3 is down."""
    return StatusReply(
        id=2,
        role="follower",
        leader=1,
        term=7,
        vote=1,
        commit=1042,
        applied=1042,
        last_index=1043,
        first_index=2,
        config=config(1, 2, 3, index=980),
        cluster_id=CLUSTER_ID,
        peers=[
            PeerStatus(id=1, addr="127.0.0.1:7001", reachable=True, since_ms=61_000, rtt_us=210),
            PeerStatus(id=2, addr="127.0.0.1:7002", reachable=True),
            PeerStatus(id=3, addr="127.0.0.1:7003", since_ms=40_000, error="connection refused"),
        ],
        health=Health(state="degraded", tolerance=0, reasons=[UNREACHABLE]),
        storage=StorageStatus(bytes=1_572_864, path="/var/lib/raftd/2"),
        version="0.1.0",
        uptime_ms=3_725_000,
        state_machine="log",
        addr="127.0.0.1:7002",
        pid=4242,
    )


def progress() -> ProgressReply:
    """Return the progress of a leader, with a member in each state."""
    return ProgressReply(
        leader=1,
        term=7,
        last_index=1043,
        commit=1042,
        config=config(1, 2, 3, learners=[4], index=980),
        rows=[
            ProgressRow(id=1, state="self", matched=1043, next_idx=1044, committed_index=1042),
            ProgressRow(
                id=2,
                state="replicate",
                matched=1043,
                next_idx=1044,
                recent_active=True,
                inflight_max=256,
                committed_index=1042,
            ),
            ProgressRow(id=3, state="probe", matched=900, next_idx=901, paused=True, lag=143),
            ProgressRow(
                id=4,
                state="snapshot",
                next_idx=1,
                recent_active=True,
                lag=1043,
                learner=True,
                pending_snapshot=1000,
                snapshot_bytes=512,
                snapshot_bytes_total=2048,
                rate_bytes_per_s=1536.0,
                eta_ms=1000,
            ),
        ],
    )


def changed(after: Configuration, **more: Any) -> Response:
    reply = MemberChangeReply(
        index=981,
        term=7,
        before=config(1, 2, 3, index=980),
        after=after,
        quorum_before=Quorum(voters=3, needed=2, reachable=3, tolerance=1),
        quorum_after=Quorum(voters=2, needed=2, reachable=2, tolerance=0),
        **more,
    )
    return Response(member_change=reply)
