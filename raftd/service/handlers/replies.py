"""Makes the messages that describe a node and its cluster: status, progress, members, health.

They come from this node's memory, so they can be made without a leader or a quorum.
"""

import os
import resource
import sys
from collections.abc import Container, Iterable
from typing import Final

from raft import ProgressState, majority
from raft.eraftpb import member_ids
from raftd.config.options import BY_KEY
from raftd.consensus import health
from raftd.member import Member
from raftd.membership.preview import configuration_message
from raftd.membership.status import next_step
from raftd.membership.target import kept_as_learners
from raftd.state_machine.registry import BUILT_IN
from raftd.telemetry.timing import now_ms
from raftd.version import __version__
from raftwire import admin, peer
from raftwire.errors import in_lines
from raftwire.proto import admin_pb2 as pb

_STATES: Final = {
    ProgressState.Probe: "probe",
    ProgressState.Replicate: "replicate",
    ProgressState.Snapshot: "snapshot",
}

_SHARED_SETTINGS: Final = (
    "raft.read_mode",
    "raft.election_timeout",
    "raft.heartbeat",
    "raft.check_quorum",
    "raft.pre_vote",
    "storage.fsync",
    "limits.max_entry_bytes",
)
"""Settings of one member that change what the whole cluster promises; `doctor` compares them."""


def status_reply(member: Member) -> pb.StatusReply:
    """Return the node's own view of itself and the cluster."""
    node, config = member.consensus, member.config
    view = node.cluster
    log = view.position()
    now = member.loop.time()
    state = node.cluster.configuration()
    reply = pb.StatusReply(
        id=node.id,
        role=node.cluster.role,
        leader=node.cluster.leader,
        term=log.term,
        vote=view.vote,
        commit=log.committed,
        applied=log.applied,
        last_index=log.last_index,
        first_index=log.first_index,
        config=configuration_message(state),
        cluster_id=member.identity.cluster_id.hex(),
        version=__version__,
        uptime_ms=int((now - member.started) * 1000),
        state_machine=member.identity.state_machine,
        addr=member.book.find(node.id, now),
        incarnation=node.incarnation,
        lead_transferee=view.transferee,
        promotable=view.promotable,
        leader_contact_ms=0 if node.is_leader else int((now - node.leader_heard) * 1000),
        pid=os.getpid(),
        rss_bytes=resident_bytes(),
        protocol_min=min(admin.PROTOCOL_MIN, peer.PROTOCOL_MIN),
        protocol_max=max(admin.PROTOCOL_MAX, peer.PROTOCOL_MAX),
        loop=member.loop_name,
        now_ms=now_ms(),
    )
    if member.applier.hosted.keys() - BUILT_IN:
        reply.python = f"{sys.implementation.name} {sys.version.split()[0]}"
    reply.settings_problems.extend(member.settings_problems)
    reply.peers.extend(_peers(member))
    reply.health.CopyFrom(health_message(member.health()))
    storage = reply.storage
    storage.bytes = member.store.kv.disk_usage()
    storage.free_bytes = member.store.kv.free_bytes()
    storage.fsync_p50_ms = node.flush_times.percentile(0.5) * 1000
    storage.fsync_p99_ms = node.flush_times.percentile(0.99) * 1000
    storage.fsyncs = node.flush_times.count
    storage.path = str(config.data_dir)
    times = node.proposals.times
    reply.propose.p50_ms, reply.propose.p99_ms = (1000 * times.percentile(f) for f in (0.5, 0.99))
    reply.propose.count = times.count
    times = member.apply_times
    reply.apply.p50_ms, reply.apply.p99_ms = (1000 * times.percentile(f) for f in (0.5, 0.99))
    reply.apply.count = times.count
    reply.versions.CopyFrom(_versions(member))
    for key in _SHARED_SETTINGS:
        value = BY_KEY[key].shown(getattr(config, BY_KEY[key].name))
        reply.shared_settings[key] = str(value).lower() if isinstance(value, bool) else str(value)
    limits = reply.limits
    limits.pending, limits.pending_max = len(node.proposals), config.max_pending
    limits.apply_lag = max(0, log.committed - log.applied)
    limits.uncommitted_bytes = log.uncommitted_bytes
    limits.uncommitted_bytes_max = config.max_uncommitted_size
    limits.entry_bytes_max = config.max_entry_bytes
    storage.quota_bytes = config.quota
    limits.sessions, limits.sessions_max = len(member.applier.sessions), config.dedup_entries
    limits.apply_lag_max = config.max_apply_lag
    limits.connections, limits.connections_max = member.requests.count, config.max_clients
    reply.counters.update(member.counters())
    snapshot = member.snapshots.info()
    if snapshot is not None:
        reply.snapshot.CopyFrom(snapshot)
    material = member.security.material
    if material is not None:
        reply.tls.name = str(material.name)
        reply.tls.not_after_ms = material.ends["certificate"]
        reply.tls.ca_not_after_ms = material.ends["CA certificate"]
        reply.tls.crl_not_after_ms = material.ends["revocation list"]
        reply.tls.client_ca_not_after_ms = material.ends["client CA certificate"]
        reply.tls.due.update(material.due(reply.now_ms))
        reply.tls.loaded_ms = material.loaded_ms
        reply.tls.error = member.security.error
    return reply


def _versions(member: Member) -> pb.VersionStatus:
    versions, obstacles = member.versions, member.versions.obstacles()
    return pb.VersionStatus(
        cluster_version=versions.current,
        cluster_version_max=versions.code.of(member.consensus.id).supported,
        members=[
            pb.MemberVersion(
                id=node_id,
                version=announced.software,
                cluster_version_max=announced.supported,
                cluster_version_allowed=announced.allowed,
                obstacle=obstacles.get(node_id, ""),
            )
            for node_id, announced in versions.code.members().items()
        ],
    )


def resident_bytes() -> int:
    """Return the memory that this process uses; 0 if the system does not report it."""
    try:
        with open("/proc/self/statm") as statm:
            return int(statm.read().split()[1]) * resource.getpagesize()
    except OSError, ValueError, IndexError:
        return 0


def _peers(member: Member) -> Iterable[pb.PeerStatus]:
    now, round_trips = member.loop.time(), member.conditions.round_trips()
    for peer_id in member.peer_ids():
        link = member.outbound.link(peer_id)
        status = pb.PeerStatus(id=peer_id, addr=member.book.find(peer_id, now))
        if link is None:
            status.error = member.peers.why_unreachable(peer_id)
        else:
            status.reachable = link.state.reachable
            status.since_ms = int((now - link.state.since) * 1000)
            status.error = link.state.error
            status.rtt_us = int(round_trips.get(peer_id, 0.0) * 1e6)
            status.version = link.state.version
            status.queued_bytes = link.queued_bytes
        if (contact := member.peers.contacts.get(peer_id)) is not None:
            status.last_contact_ms = int((now - contact.heard) * 1000)
        yield status


def health_message(found: health.Health) -> pb.Health:
    """Convert the health of the cluster to its message."""
    return pb.Health(
        state=found.state,
        tolerance=found.tolerance,
        in_sync=found.in_sync,
        reasons=[
            pb.HealthReason(cause=r.cause, state=r.state, text=r.text, advice=r.advice)
            for r in found.reasons
        ],
    )


def progress_reply(member: Member) -> pb.ProgressReply:
    """Return the leader's view of every member; on another node, only its own row."""
    node = member.consensus
    members, log = node.cluster.members, node.cluster.position()
    state, last = members.to_conf_state(), log.last_index
    now = member.loop.time()
    reply = pb.ProgressReply(
        leader=node.cluster.leader,
        term=log.term,
        last_index=last,
        commit=log.committed,
        config=configuration_message(state),
    )
    learners = members.learner_ids()
    for node_id, progress in members.iter():
        if not node.is_leader:
            # Only a leader tracks the others.
            if node_id == node.id:
                row = pb.ProgressRow(id=node_id, state="self", matched=last, next_idx=last + 1)
                row.committed_index, row.addr = reply.commit, member.book.find(node_id, now)
                row.learner, row.recent_active = node_id in learners, True
                reply.rows.append(row)
            continue
        rounds = progress.catch_up
        row = pb.ProgressRow(
            id=node_id,
            state="self" if node_id == node.id else _STATES[progress.state],
            matched=progress.matched,
            next_idx=progress.next_idx,
            paused=node_id != node.id and progress.is_paused(),
            pending_snapshot=progress.pending_snapshot,
            pending_request_snapshot=progress.pending_request_snapshot,
            recent_active=progress.recent_active or node_id == node.id,
            inflight=progress.ins.count,
            inflight_max=progress.ins.cap,
            inflight_bytes=progress.ins.bytes,
            lag=max(0, last - progress.matched),
            learner=node_id in learners,
            committed_index=progress.committed_index,
            addr=member.book.find(node_id, now),
            promotable=node_id in members.awaiting_promotion,
            catch_up_round=rounds.round if rounds else 0,
            voter_incoming=node_id in state.voters,
            voter_outgoing=node_id in state.voters_outgoing,
        )
        transfer = member.snapshots.transfers.get(node_id)
        if transfer is not None:
            row.snapshot_bytes, row.snapshot_bytes_total = transfer.offset, transfer.file.size
            row.rate_bytes_per_s = transfer.rate(now)
            row.eta_ms = int(transfer.seconds_left(now) * 1000)
        reply.rows.append(row)
    return reply


def member_list_reply(member: Member) -> pb.MemberListReply:
    """Return the members, and this node's links to them."""
    node = member.consensus
    state = node.cluster.configuration()
    now = member.loop.time()
    reply = pb.MemberListReply(config=configuration_message(state))
    if node.cluster.outside:
        reply.outdated = (
            f"node {node.id} is not a member any more, and learns of no changes: this is the last "
            "configuration that it knows of; ask a member for the current one"
        )
    for node_id in sorted(member_ids(state)):
        link = member.outbound.link(node_id)
        row = pb.Member(
            id=node_id,
            addr=member.book.find(node_id, now),
            role=admin.member_role(reply.config, node_id),
            leader=node_id == node.cluster.leader,
            reachable=node_id == node.id,
            promotable=node_id in state.awaiting_promotion,
        )
        row.self = node_id == node.id  # protobuf's Python back end takes no such keyword.
        if node_id == node.id:
            row.version, row.client_url = __version__, member.config.client_url
        elif link is not None:
            row.reachable = link.state.reachable
            row.since_ms = int((now - link.state.since) * 1000)
            row.error = link.state.error
            row.version, row.client_url = link.state.version, member.peers.client_urls.of(node_id)
        reply.members.append(row)
    return reply


def member_status_reply(member: Member) -> pb.MemberStatusReply:
    """Return the progress of a membership change, and the next step."""
    node = member.consensus
    members = node.cluster.members
    state = node.cluster.configuration()
    phase, planned = member.membership.phase, member.membership.planned
    since = member.peers.changed_at
    if phase in ("preparing", "entering"):
        since = planned.recorded_at if planned.request is not None else since
    reply = pb.MemberStatusReply(
        phase=phase,
        since_ms=int((member.loop.time() - since) * 1000),
        config=configuration_message(state),
    )
    pending = max(node.cluster.unapplied_changes(), default=0)
    reply.pending_index = pending
    groups = [("incoming", state.voters)]
    if state.voters_outgoing:
        groups.append(("outgoing", state.voters_outgoing))
    # Without a leader nobody can catch up, and a member that is connected can vote.
    lags = node.cluster.facts().lagging if node.cluster.leader else {}
    lagging = {node_id for node_id, lag in lags.items() if lag.blocks_commits}
    for name, voters in groups:
        acked = [v for v in sorted(voters) if _acked(member, v, pending, lagging)]
        needed = majority(len(voters)) if voters else 0
        reply.majorities.append(
            pb.Majority(
                name=name,
                voters=sorted(voters),
                needed=needed,
                acked=acked,
                missing=sorted(set(voters) - set(acked)),
                satisfied=len(acked) >= needed,
            )
        )
    target = planned.target()
    if target is not None:
        reply.planned.CopyFrom(configuration_message(target))
    if node.is_leader:
        reply.waits_for.update(dict.fromkeys(state.awaiting_promotion, "is about to be promoted"))
        postponed = kept_as_learners(planned.request, state)
        for learner in state.awaiting_promotion if state.voters_outgoing else postponed:
            reply.waits_for[learner] = "is promoted after the change in progress"
        reply.waits_for.update({k: problem.what for k, problem in planned.waits_for().items()})
        behind = {*members.learner_ids(), *reply.waits_for}
        reply.catching_up.extend(row for row in progress_reply(member).rows if row.id in behind)
    reply.advice = in_lines(*next_step(node, planned))
    reply.addrs.update({**member.book.waiting(member.loop.time()), **member.book.replicated})
    return reply


def _acked(member: Member, node_id: int, pending: int, lagging: Container[int]) -> bool:
    node = member.consensus
    if pending and node.is_leader:
        progress = node.cluster.members.get(node_id)
        return progress is not None and progress.matched >= pending
    return node_id not in lagging and (node_id == node.id or node.cluster.reachable(node_id))
