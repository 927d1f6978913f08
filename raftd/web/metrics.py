"""The metrics of a node, in Prometheus' text format, read from its state at each request.

Names and labels are stable. Metrics about followers exist on the leader alone.
"""

import os
import re
import resource
import time
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any, Final

from raft.eraftpb import member_ids
from raftd.consensus.causes import State
from raftd.consensus.cluster_view import ROLES
from raftd.member import Member
from raftd.process.watchdog import Watchdog
from raftd.service.handlers.replies import progress_reply, resident_bytes
from raftd.telemetry.backlog import Backlog
from raftd.telemetry.timing import Durations, now_ms
from raftd.version import __version__

Samples = float | Mapping[Any, float] | Durations
"""One value; or one for each value of a label, for several labels by tuples; or durations."""

_HELP: Final = {
    "raftd_scrape_seconds": "Time to collect these metrics.",
    "raftd_build_info{version,node,cluster,state_machine,loop}": "Version and identity; always 1.",
    "raftd_uptime_seconds": "Time since the start.",
    "raftd_has_leader": "Whether a leader is known.",
    "raftd_is_leader": "Whether this node leads.",
    "raftd_leader_id": "The leader that is known; 0: none.",
    "raftd_role{state}": "The node's role.",
    "raftd_leader_changes_total": "Changes of role or leader seen.",
    "raftd_elections_total": "Elections this node stood for.",
    "raftd_term": "The current Raft term.",
    "raftd_first_index": "First entry in the log.",
    "raftd_last_index": "Last entry in the log.",
    "raftd_commit_index": "Last entry known to be committed.",
    "raftd_applied_index": "Last entry applied.",
    "raftd_apply_lag": "Entries committed and not applied.",
    "raftd_event_loop_stalls_total": "Times the process stalled.",
    "raftd_watchdog_withheld_total": "Times the watchdog was not fed.",
    "raftd_settings_invalid": "Whether the settings on disk would prevent the next start.",
    "raftd_members{role}": "Members by role.",
    "raftd_joint": "Whether a membership change is in progress.",
    "raftd_config_index": "The entry that made the configuration.",
    "raftd_health{state}": "The cluster's health, as this node sees it.",
    "raftd_health_reason{cause}": "Number of the cluster's health problems, by cause.",
    "raftd_failure_tolerance": "Further failures of voters that the cluster survives.",
    "raftd_member_in_sync{member}": "Whether a member keeps up, and counts towards the tolerance.",
    "raftd_cluster_version": "The cluster version.",
    "raftd_cluster_version_obstacles": "Members that block a raise of the cluster version.",
    "raftd_proposals_total{outcome}": "Proposals of this node's clients.",
    "raftd_proposals_forwarded_total": "Proposals sent to the leader.",
    "raftd_proposals_pending": "Proposals without an answer.",
    "raftd_proposals_pending_max": "The limit --max-pending.",
    "raftd_window{of}": "Proposals or reads that may wait at once; lower during an overload.",
    "raftd_reads_total": "Linearizable reads answered.",
    "raftd_read_rounds_total": "Heartbeat rounds made for reads; many reads share one.",
    "raftd_uncommitted_bytes": "Entries appended and not committed.",
    "raftd_fsync_duration_seconds": "Time to make a write durable.",
    "raftd_apply_duration_seconds": "Time to write and apply a batch, without fsync.",
    "raftd_propose_duration_seconds": "Time from a proposal of this node's clients to its answer.",
    "raftd_clients": "Connections to the admin socket and the client port, in all protocols.",
    "raftd_clients_max": "The limit --max-clients.",
    "raftd_peer_reachable{peer}": "Whether the link to a member is up.",
    "raftd_peer_round_trip_seconds{peer}": "Round trip to a member.",
    "raftd_peer_queued_bytes{peer}": "Bytes waiting to be sent to a member.",
    "raftd_peer_last_contact_seconds{peer}": "Time since the last message from a member.",
    "raftd_peer_clock_ahead_seconds{peer}": "How far a member's clock is ahead of this node's.",
    "raftd_messages_dropped_total": "Raft messages dropped because a link was down or full.",
    "raftd_damaged_frames_total": "Frames from members that did not match their checksum.",
    "raftd_peer_match_index{peer}": "Last entry known to be on a member.",
    "raftd_peer_lag_entries{peer}": "Entries that a member lags behind the leader.",
    "raftd_peer_inflight_messages{peer}": "Appends sent and not answered.",
    "raftd_peer_progress{peer,state}": "How entries are sent: probe, replicate or snapshot.",
    "raftd_peer_snapshot_sent_bytes{peer}": "Bytes sent of the snapshot in flight.",
    "raftd_snapshot_index": "Last entry in the newest snapshot.",
    "raftd_snapshot_bytes": "Size of the newest snapshot.",
    "raftd_snapshot_age_seconds": "Age of the newest snapshot.",
    "raftd_storage_bytes": "Size of the database on disk, without snapshots and saved states.",
    "raftd_storage_free_bytes": "Free space on the file system of the data directory.",
    "raftd_storage_quota_bytes": "The limit --quota; 0: none.",
    "raftd_storage_full": "Whether this node has no free space for writes.",
    "raftd_sessions": "Idempotency keys remembered.",
    "raftd_refused_connections_total{reason}": "Connections from peers refused or closed.",
    "raftd_refused_messages_total{reason}": "Raft messages refused.",
    "raftd_refused_clients_total{what}": "Clients and requests refused. Leave what=slow_requests "
    "out of a sum: it repeats raftd_slow_requests_total.",
    "raftd_slow_requests_total": "Steps of requests that held the event loop for too long.",
    "raftd_log_lines_dropped_total": "Log lines lost, because the log was not read or failed.",
    "raftd_tls_not_after_seconds": "When the certificate expires, seconds since 1970.",
    "raftd_tls_ca_not_after_seconds": "When the first CA expires, seconds since 1970.",
    "raftd_tls_crl_not_after_seconds": "When the revocation list expires, seconds since 1970.",
    "raftd_tls_client_ca_not_after_seconds": "When the clients' CA expires, seconds since 1970.",
    "raftd_tls_renewal_due": "TLS files in the last quarter of their life, or its last 30 days.",
    "raftd_tls_expiring": "TLS files in the last tenth of their life, or its last 3 days.",
    "raftd_tls_reload_failed": "Whether newer TLS files could not be used.",
    "process_cpu_seconds_total": "Processor time used.",
    "process_resident_memory_bytes": "Resident memory.",
    "process_virtual_memory_bytes": "Virtual memory.",
    "process_start_time_seconds": "When the process started, seconds since 1970.",
    "process_max_fds": "Descriptors allowed.",
    "process_open_fds": "Descriptors open.",
}
"""The help text of each metric, by its name and labels."""
_LABELS: Final = {name.split("{")[0]: re.findall(r"\w+", name)[1:] for name in _HELP}
TEXTS: Final = {name.split("{")[0]: text for name, text in _HELP.items()}


def _lines(name: str, samples: Samples) -> Iterator[str]:
    """Yield a metric as text. The name of a value that only grows ends in ``_total``."""
    yield f"# HELP {name} {TEXTS[name]}"
    if isinstance(samples, Durations):
        yield f"# TYPE {name} histogram"
        for bound, count in samples.cumulative():
            yield f'{name}_bucket{{le="{bound}"}} {count:.0f}'
        yield f"{name}_count {samples.count}"
        yield f"{name}_sum {samples.total!r}"
        return
    yield f"# TYPE {name} {'counter' if name.endswith('_total') else 'gauge'}"
    if not isinstance(samples, Mapping):
        yield f"{name} {_number(samples)}"
        return
    for key, value in samples.items():
        keys = key if isinstance(key, tuple) else (key,)
        shown = ",".join(f'{n}="{_escaped(k)}"' for n, k in zip(_LABELS[name], keys, strict=True))
        yield f"{name}{{{shown}}} {_number(value)}"


def _number(value: float) -> str:
    return repr(int(value)) if isinstance(value, (bool, int)) else repr(value)


def _escaped(text: object) -> str:
    return str(text).replace("\\", r"\\").replace('"', r"\"").replace("\n", r"\n")


def _one_of(known: Iterable[str], current: str) -> dict[str, float]:
    return {state: state == current for state in known}


class Metrics:
    def __init__(self, member: Member, watchdog: Watchdog) -> None:
        self._member, self._watchdog = member, watchdog

    def text(self) -> str:
        started = time.perf_counter()
        found = self._node() | self._cluster() | self._requests() | self._peers()
        if self._member.consensus.is_leader:
            found |= self._followers()
        found |= self._storage() | self._refused() | self._tls() | _process()
        lines = [line for name, samples in found.items() for line in _lines(name, samples)]
        lines += _lines("raftd_scrape_seconds", time.perf_counter() - started)
        return "\n".join(lines) + "\n"

    def _node(self) -> dict[str, Samples]:
        member = self._member
        node, identity = member.consensus, member.identity
        log, counters = node.cluster.position(), node.counters
        cluster = identity.cluster_id.hex()
        build = (__version__, node.id, cluster, identity.state_machine, member.loop_name)
        return {
            "raftd_build_info": {build: 1},
            "raftd_uptime_seconds": member.loop.time() - member.started,
            "raftd_has_leader": bool(node.cluster.leader),
            "raftd_is_leader": node.is_leader,
            "raftd_leader_id": node.cluster.leader,
            "raftd_role": _one_of(ROLES, node.cluster.role),
            "raftd_leader_changes_total": counters.leader_changes,
            "raftd_elections_total": counters.elections,
            "raftd_term": log.term,
            "raftd_first_index": log.first_index,
            "raftd_last_index": log.last_index,
            "raftd_commit_index": log.committed,
            "raftd_applied_index": log.applied,
            "raftd_apply_lag": log.committed - log.applied,
            "raftd_event_loop_stalls_total": counters.stalls,
            "raftd_watchdog_withheld_total": self._watchdog.withheld,
            "raftd_settings_invalid": bool(member.settings_problems),
        }

    def _cluster(self) -> dict[str, Samples]:
        state, health = self._member.consensus.cluster.configuration(), self._member.health()
        versions = self._member.versions
        voters = len({*state.voters, *state.voters_outgoing})
        return {
            "raftd_members": {"voter": voters, "learner": len(state.learners)},
            "raftd_joint": bool(state.voters_outgoing),
            "raftd_config_index": state.config_index,
            "raftd_health": _one_of(State, health.state),
            "raftd_health_reason": Counter(reason.cause for reason in health.reasons),
            "raftd_failure_tolerance": health.tolerance,
            "raftd_member_in_sync": {n: n in health.in_sync for n in sorted(member_ids(state))},
            "raftd_cluster_version": versions.current,
            "raftd_cluster_version_obstacles": len(versions.obstacles()),
        }

    def _requests(self) -> dict[str, Samples]:
        member, node = self._member, self._member.consensus
        counters, position = node.counters, node.cluster.position()
        return {
            "raftd_proposals_total": {
                "applied": counters.proposals_applied,
                "not_applied": counters.proposals_refused,
                "unknown": counters.proposals_unknown,
            },
            "raftd_proposals_forwarded_total": counters.proposals_forwarded,
            "raftd_proposals_pending": len(node.proposals),
            "raftd_proposals_pending_max": member.config.max_pending,
            "raftd_window": {"proposals": node.proposals.window, "reads": node.reads.window},
            "raftd_reads_total": counters.reads,
            "raftd_read_rounds_total": position.read_rounds,
            "raftd_uncommitted_bytes": position.uncommitted_bytes,
            "raftd_fsync_duration_seconds": node.flush_times,
            "raftd_apply_duration_seconds": member.apply_times,
            "raftd_propose_duration_seconds": node.proposals.times,
            "raftd_clients": member.requests.count,
            "raftd_clients_max": member.config.max_clients,
        }

    def _peers(self) -> dict[str, Samples]:
        member, contacts = self._member, self._member.peers.contacts
        now = member.loop.time()
        links = {peer: member.outbound.link(peer) for peer in member.peer_ids()}
        known = {peer: link for peer, link in links.items() if link is not None}
        return {
            "raftd_peer_reachable": {
                peer: link is not None and link.state.reachable for peer, link in links.items()
            },
            "raftd_peer_round_trip_seconds": member.conditions.round_trips(),
            "raftd_peer_queued_bytes": {peer: link.queued_bytes for peer, link in known.items()},
            "raftd_peer_last_contact_seconds": {
                peer: now - contacts[peer].heard for peer in links if peer in contacts
            },
            "raftd_peer_clock_ahead_seconds": member.conditions.clocks(),
            "raftd_messages_dropped_total": member.outbound.dropped,
        }

    def _followers(self) -> dict[str, Samples]:
        rows = [row for row in progress_reply(self._member).rows if row.state != "self"]
        states = ("probe", "replicate", "snapshot")
        return {
            "raftd_peer_match_index": {row.id: row.matched for row in rows},
            "raftd_peer_lag_entries": {row.id: row.lag for row in rows},
            "raftd_peer_inflight_messages": {row.id: row.inflight for row in rows},
            "raftd_peer_progress": {
                (r.id, state): r.state == state for r in rows for state in states
            },
            "raftd_peer_snapshot_sent_bytes": {row.id: row.snapshot_bytes for row in rows},
        }

    def _storage(self) -> dict[str, Samples]:
        member, quota = self._member, self._member.quota
        found: dict[str, Samples] = {}
        info = member.snapshots.info()
        if info is not None:
            found["raftd_snapshot_index"] = info.index
            found["raftd_snapshot_bytes"] = info.bytes
            found["raftd_snapshot_age_seconds"] = info.age_ms / 1000
        return found | {
            "raftd_storage_bytes": quota.used,
            "raftd_storage_free_bytes": quota.free,
            "raftd_storage_quota_bytes": member.config.quota,
            "raftd_storage_full": quota.error is not None,
            "raftd_sessions": len(member.applier.sessions),
        }

    def _refused(self) -> dict[str, Samples]:
        member, requests = self._member, self._member.requests.refusals()
        return {
            "raftd_refused_connections_total": dict(sorted(member.peers.inbound.refused.items())),
            "raftd_refused_messages_total": dict(sorted(member.consensus.refusals.items())),
            "raftd_damaged_frames_total": member.counters()["damaged_frames"],
            "raftd_log_lines_dropped_total": Backlog.dropped,
            "raftd_slow_requests_total": requests["slow_requests"],
            "raftd_refused_clients_total": {
                name.removeprefix("refused_"): number for name, number in requests.items()
            },
        }

    def _tls(self) -> dict[str, Samples]:
        security = self._member.security
        material = security.material
        if material is None:
            return {}
        found: dict[str, Samples] = {
            "raftd_tls_not_after_seconds": material.ends["certificate"] / 1000,
            "raftd_tls_ca_not_after_seconds": material.ends["CA certificate"] / 1000,
        }
        if end_ms := material.ends["revocation list"]:
            found["raftd_tls_crl_not_after_seconds"] = end_ms / 1000
        if end_ms := material.ends["client CA certificate"]:
            found["raftd_tls_client_ca_not_after_seconds"] = end_ms / 1000
        return found | {
            "raftd_tls_renewal_due": len(material.due(now_ms())),
            "raftd_tls_expiring": len(material.expiring(now_ms())),
            "raftd_tls_reload_failed": bool(security.error),
        }


def _process() -> dict[str, Samples]:
    """Return the standard process metrics of Prometheus' client libraries."""
    used = resource.getrusage(resource.RUSAGE_SELF)
    found: dict[str, Samples] = {
        "process_cpu_seconds_total": used.ru_utime + used.ru_stime,
        "process_resident_memory_bytes": resident_bytes(),
        "process_max_fds": resource.getrlimit(resource.RLIMIT_NOFILE)[0],
    }
    if os.path.isdir("/proc/self/fd"):
        # After the name of the program, which may contain anything, comes field 3 of proc(5).
        stat = Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()
        age = time.clock_gettime(time.CLOCK_BOOTTIME) - int(stat[19]) / os.sysconf("SC_CLK_TCK")
        found["process_start_time_seconds"] = round(time.time() - age, 1)
        found["process_virtual_memory_bytes"] = int(stat[20])
        found["process_open_fds"] = len(os.listdir("/proc/self/fd"))
    return found
