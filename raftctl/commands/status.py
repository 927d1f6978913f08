"""``raftctl status``, ``progress`` and ``health``: a node, and its view of the cluster."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any

from raftctl.command import command, option
from raftctl.errors import CtlError, ExitCode
from raftctl.options import FROM_ZERO, WATCH, Settings
from raftctl.output import Styled, format_bytes, format_ms
from raftctl.session import Session, repeat
from raftctl.text import (
    cluster_version_text,
    config_label,
    config_text,
    health_text,
    print_reasons,
    yes,
)
from raftwire import admin
from raftwire.message_json import to_dict
from raftwire.proto.admin_pb2 import PeerStatus

if TYPE_CHECKING:
    from raftctl.output import Output
    from raftwire.proto.admin_pb2 import ProgressRow, StatusReply


@command("status")
def status(
    session: Session,
    cluster: bool = option(
        "--cluster", "Have the node ask all members, and show their answers side by side."
    ),
    all_: bool = option("--all", "Show every node that runs on this host."),
    watch: float | None = WATCH,
) -> None:
    """Show a node and its view of the cluster.

    The node answers from its own state, so this also works without a leader.
    """
    if all_:
        repeat(session, watch, lambda: _show_all(session))
    else:
        repeat(session, watch, lambda: _show(session, cluster))


def _show(session: Session, cluster: bool) -> None:
    reply = session.call(admin.status(cluster=cluster))
    # By id: the node that answers puts itself first.
    reply.members.sort(key=lambda member: member.id)
    if cluster:
        session.out.result(reply, lambda: _print_members(session.out, reply), rows="members")
    else:
        data = to_dict(reply, drop=_MEMBERS) if session.out.machine else {}
        session.out.result(data, lambda: _print_one(session, reply))


def _show_all(session: Session) -> None:
    from raftwire import paths

    items: list[dict[str, Any]] = []
    rows: list[list[object]] = []
    for path in session.settings.endpoints or paths.find_sockets() or session.sockets():
        one = Session(Settings(**vars(session.settings) | {"sockets": (path,), "id": None}))
        try:
            reply = one.call(admin.status())
            session.out.meta = one.out.meta
            items.append({"socket": path, "status": to_dict(reply, drop=_MEMBERS)})
            rows.append([*_member_cells(reply), path])
        except CtlError as error:
            items.append({"socket": path, "error": error.as_dict()})
            rows.append(["-", Styled(error.code, "red"), *["-"] * 7, path])
        finally:
            one.close()
    headers = [*MEMBER_HEADERS, "SOCKET"]
    session.out.result({"nodes": items}, lambda: session.out.table(headers, rows), rows="nodes")


_MEMBERS = frozenset({"members"})
MEMBER_HEADERS = ("ID", "ROLE", "LEADER", "TERM", "COMMIT", "APPLIED", "LAST", "HEALTH", "VERSION")


def _member_cells(node: StatusReply) -> list[object]:
    role = Styled(node.role, "green" if node.role == "leader" else "")
    leader, health = node.leader or "none", health_text(node.health)
    return [
        node.id,
        role,
        leader,
        node.term,
        node.commit,
        node.applied,
        node.last_index,
        health,
        node.version,
    ]


def _print_members(out: Output, reply: StatusReply) -> None:
    rows = []
    for member in reply.members:
        if member.HasField("error"):
            rows.append([member.id, Styled(member.error.code, "red"), *["-"] * 7, member.addr])
        else:
            rows.append([*_member_cells(member.status), member.addr])
    out.table([*MEMBER_HEADERS, "ADDR"], rows)
    _print_version(out, reply)


def _print_one(session: Session, reply: StatusReply) -> None:
    out = session.out
    config = reply.config
    if reply.role == "leader":
        role = "LEADER"
    elif reply.leader:
        role = f"{reply.role.upper()} of {reply.leader}"
    else:
        role = f"{reply.role.upper()}, no leader"
    health = health_text(reply.health)
    parts = [
        out.style(f"node {reply.id}", "bold"),
        out.style(role, "green" if reply.role == "leader" else "" if reply.leader else "red"),
        f"term {reply.term}",
        f"cluster {reply.cluster_id[:8] or '-'}",
        out.style(health),
    ]
    out.line(" · ".join(parts))
    print_reasons(out, reply.health)
    out.line(f"config {config_label(config)} · {config_text(config)}")
    behind = reply.commit - reply.applied
    out.line(
        f"log {reply.first_index}..{reply.last_index} · commit {reply.commit} · "
        f"applied {reply.applied}{f' ({behind} behind)' if behind else ''} · "
        f"{format_bytes(reply.storage.bytes)} on disk · up {format_ms(reply.uptime_ms)}"
    )
    _print_version(out, reply)
    if reply.HasField("tls"):
        _print_tls(out, reply)
    if session.settings.verbose:
        _print_more(out, reply)
    out.line()
    rows = []
    peers = list(reply.peers)
    if all(peer.id != reply.id for peer in peers):
        peers.append(PeerStatus(id=reply.id, addr=reply.addr))
    for peer in sorted(peers, key=lambda peer: peer.id):
        own = peer.id == reply.id
        since = format_ms(peer.since_ms) if peer.since_ms and not own else "-"
        rows.append(
            [
                Styled(peer.id, "bold" if peer.id == reply.leader else ""),
                peer.addr or "-",
                admin.member_role(config, peer.id) + (", leads" if peer.id == reply.leader else ""),
                yes(peer.reachable or own, good=True),
                since,
                format_ms(peer.rtt_us / 1000) if peer.rtt_us and not own else "-",
                peer.version or (reply.version if own else "-"),
                Styled(peer.error, "red"),
            ]
        )
    out.table(["ID", "ADDR", "ROLE", "REACHABLE", "SINCE", "RTT", "VERSION", "ERROR"], rows)


def _print_version(out: Output, reply: StatusReply) -> None:
    """Write the cluster version and what holds it back; earlier releases report none."""
    if reply.HasField("versions") and reply.config.voters:  # Else it has yet to learn it.
        versions = reply.versions
        held = versions.cluster_version < versions.cluster_version_max
        out.line(cluster_version_text(versions), "yellow" if held else "")


def _print_tls(out: Output, reply: StatusReply) -> None:
    """Write how long the certificates are valid, in colour if they expire soon."""
    tls = reply.tls
    ends = (tls.not_after_ms, tls.ca_not_after_ms, tls.crl_not_after_ms, tls.client_ca_not_after_ms)
    end_ms = min((end for end in ends if end), default=0)
    left = end_ms // 1000 - int(time.time())
    overdue = any(reason.cause == "certificate" for reason in reply.health.reasons)
    style = "red" if overdue or left <= 0 else "yellow" if tls.due else ""
    from raftwire.expiry import time_left  # Here, because most of a start is spent on imports.

    out.line(f"TLS {tls.name} · {f'good for {time_left(left)}' if left > 0 else 'expired'}", style)
    if tls.error:
        out.line(f"  newer files are not used: {tls.error}", "red")


def _print_more(out: Output, reply: StatusReply) -> None:
    storage, limits, snapshot = reply.storage, reply.limits, reply.snapshot
    out.line(
        f"fsync p50 {storage.fsync_p50_ms:.2f}ms p99 {storage.fsync_p99_ms:.2f}ms · "
        f"free {format_bytes(storage.free_bytes)} · {storage.path}"
    )
    out.line(
        f"pending {limits.pending}/{limits.pending_max} · connections "
        f"{limits.connections}/{limits.connections_max} · idempotency keys {limits.sessions}/"
        f"{limits.sessions_max}"
    )
    if reply.HasField("snapshot") and snapshot.index:
        out.line(
            f"snapshot at {snapshot.index} term {snapshot.term} · "
            f"{format_bytes(snapshot.bytes)} · {format_ms(snapshot.age_ms)} old"
        )
    out.line(
        f"raftd {reply.version} · {reply.state_machine} · pid {reply.pid} · "
        f"{format_bytes(reply.rss_bytes)} resident · {reply.loop}"
    )
    for name, value in sorted(reply.counters.items()):
        out.line(f"  {name} {value}", "dim")


@command("progress")
def progress(session: Session, watch: float | None = WATCH) -> None:
    """Show the log position of each member.

    Only the leader knows them; other nodes ask it. Without a leader, a node shows only itself.
    STATE is replicate (the leader sends new entries), probe (it looks for the last common entry),
    snapshot (it sends a snapshot, because the log no longer has the next entry) or self.
    """
    repeat(session, watch, lambda: _show_progress(session))


_STATE_STYLES = {"self": "bold", "replicate": "green", "probe": "yellow", "snapshot": "cyan"}
_PROGRESS_HEADERS = (
    "ID",
    "STATE",
    "MATCH",
    "LAG",
    "INFLIGHT",
    "ACTIVE",
    "SNAPSHOT",
    "SENT",
    "RATE",
    "ETA",
)


def _show_progress(session: Session) -> None:
    out = session.out
    reply = session.call(admin.progress())

    def human() -> None:
        leader = f"leader {reply.leader}" if reply.leader else "no leader"
        out.line(
            f"{leader} · term {reply.term} · last {reply.last_index} · "
            f"commit {reply.commit} · {config_label(reply.config)} {config_text(reply.config)}"
        )
        out.line()
        out.table(_PROGRESS_HEADERS, [_progress_cells(row) for row in reply.rows])
        if all(row.state == "self" for row in reply.rows) and len(reply.config.voters) > 1:
            out.note(
                "there is no leader, so the positions of the others are unknown: see raftctl status"
            )

    out.result(reply, human, rows="rows")


def _progress_cells(row: ProgressRow) -> list[str]:
    own = row.state == "self"
    total = row.snapshot_bytes_total
    return [
        str(row.id),
        Styled(row.state, _STATE_STYLES.get(row.state, "")),
        str(row.matched),
        Styled(row.lag, "yellow" if row.lag else ""),
        "-" if own else f"{row.inflight}/{row.inflight_max}",
        yes(row.recent_active or own, good=True),
        str(row.pending_snapshot) if row.pending_snapshot else "-",
        f"{100 * row.snapshot_bytes // total}%" if total else "-",
        f"{format_bytes(int(row.rate_bytes_per_s))}/s" if row.rate_bytes_per_s else "-",
        format_ms(row.eta_ms) if row.eta_ms else "-",
    ]


@command("health")
def health(
    session: Session,
    strict: bool = option("--strict", "Also fail when the cluster is only degraded."),
    max_lag: int = option(
        "--max-lag N",
        "Also report degraded if more than N committed entries wait to be applied.",
        FROM_ZERO,
        default=0,
    ),
) -> ExitCode | None:
    """Show the cluster's health, with the cause of each problem and what to do.

    \b
    healthy     it serves, and every member is connected and in sync
    degraded    it serves, but something needs attention
    read-only   it refuses writes, because disks are full
    unhealthy   no quorum or no leader, or the node is catching up or is not a member

    Exits with 0 if the node serves reads and writes, else with 7. Only voters that are in sync
    count towards the tolerated failures.
    """  # noqa: D301 - click reads the \b
    reply = session.call(admin.health(max_lag))
    out = session.out

    def human() -> None:
        out.line(health_text(reply.health))
        print_reasons(out, reply.health)

    out.result(reply, human)
    if not reply.ready or (strict and reply.health.state != "healthy"):
        return ExitCode.CHECK_FAILED
    return None
