"""The data of ``/status.json``, which anyone who reaches the port can read.

It describes the cluster and never clients or their data. Events are therefore chosen by an
allow-list, so that a new kind of event stays private until it is added here.
"""

import asyncio
from typing import Any, Final

from raftd.member import Member
from raftd.service.handlers.replies import member_list_reply
from raftd.service.handlers.status import cluster_status, leader_progress
from raftd.telemetry.events import Event, EventLog
from raftwire.message_json import to_dict
from raftwire.proto import admin_pb2 as pb

KEPT_SECONDS: Final = 0.9
"""How long the answers of other members are kept: every open page asks once a second."""
ASK_SECONDS: Final = 0.7
EVENTS: Final = 60

_PUBLIC_KINDS: Final = frozenset({"config", "election", "limit", "peer", "snapshot", "storage"})
_TEXT_MAX: Final = 300


class Overview:
    """Gathers the data of the live page: answers of the admin protocol, as raftctl shows them."""

    def __init__(self, member: Member, events: EventLog) -> None:
        self._member = member
        self._events = events
        self._asked = -KEPT_SECONDS
        self._asking: asyncio.Task[None] | None = None
        self._found: dict[str, Any] = {}

    async def get(self) -> dict[str, Any]:
        """Return ``status``, ``progress`` and ``events``, beside a flat summary of them."""
        if self._member.loop.time() - self._asked >= KEPT_SECONDS:
            if self._asking is None:
                self._asking = self._member.loop.create_task(self._ask())
            # Shielded: the client that asked first may be gone before the others.
            await asyncio.shield(self._asking)
        public = [event for event in self._events.after(0) if is_public(event)]
        return {**self._found, "events": [public_event(event) for event in public[-EVENTS:]]}

    async def _ask(self) -> None:
        member = self._member
        try:
            status, progress = await asyncio.gather(
                cluster_status(member, ASK_SECONDS), leader_progress(member, ASK_SECONDS)
            )
            self._found = _summary(
                status, progress, member_list_reply(member), member.membership.phase
            )
            self._found |= {"status": to_dict(status), "progress": to_dict(progress)}
            self._asked = member.loop.time()
        finally:
            self._asking = None


def is_public(event: Event) -> bool:
    """Return whether an event is about the node, and not about a client or a request."""
    return event.kind in {*_PUBLIC_KINDS, "life"} or event.name.startswith("certificate")


def public_event(event: Event) -> dict[str, Any]:
    """Return an event without the fields that could quote data, such as an exception's text."""
    trusted = event.kind in _PUBLIC_KINDS
    fields = {name: text for name, text in event.fields.items() if trusted or text.isdecimal()}
    text = " ".join(f"{name}={value}" for name, value in fields.items())[:_TEXT_MAX]
    return event._asdict() | {"fields": fields, "text": text}


def _summary(
    own: pb.StatusReply, progress: pb.ProgressReply, listed: pb.MemberListReply, phase: str
) -> dict[str, Any]:
    statuses = {row.id: row.status for row in own.members if row.HasField("status")}
    rows = {row.id: row for row in progress.rows}
    if progress.leader not in rows:  # A follower's own row always has a lag of 0.
        rows = {}
    return {
        "node": own.id,
        "role": own.role,
        "leader": own.leader,
        "term": own.term,
        "cluster_id": own.cluster_id,
        "cluster_name": own.tls.name.partition("://")[2].partition("/")[0],
        "state_machine": own.state_machine,
        "version": own.version,
        "as_of_ms": own.now_ms,
        "health": {
            "state": own.health.state,
            "tolerance": own.health.tolerance,
            "reasons": [reason.text for reason in own.health.reasons],
        },
        "config": {
            "phase": phase,
            "index": own.config.index,
            "voters": list(own.config.voters),
            "voters_outgoing": list(own.config.voters_outgoing),
            "learners": list(own.config.learners),
        },
        "log": {
            "first_index": own.first_index,
            "last_index": max(status.last_index for status in statuses.values()),
            "commit": max(status.commit for status in statuses.values()),
            "applied": own.applied,
        },
        "pending": own.limits.pending,
        "members": [_member(one, statuses.get(one.id), rows.get(one.id)) for one in listed.members],
    }


def _member(
    member: pb.Member, status: pb.StatusReply | None, row: pb.ProgressRow | None
) -> dict[str, Any]:
    shown = to_dict(member)
    if status is not None:
        shown |= {
            "state": status.role,
            "commit": status.commit,
            "applied": status.applied,
            "last_index": status.last_index,
            "first_index": status.first_index,
            "uptime_ms": status.uptime_ms,
            "bytes": status.storage.bytes,
            "free_bytes": status.storage.free_bytes,
            "rss_bytes": status.rss_bytes,
            "fsync_p99_ms": round(status.storage.fsync_p99_ms, 2),
            "proposals": status.counters.get("proposals_applied", 0),
            "tls_not_after_ms": status.tls.not_after_ms,
        }
    if row is not None:
        shown |= {
            "progress": row.state,
            "match": row.matched,
            "lag": row.lag,
            "snapshot_bytes": row.snapshot_bytes,
            "snapshot_bytes_total": row.snapshot_bytes_total,
        }
    return shown
