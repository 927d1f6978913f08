"""The checks of `raftctl doctor`: pure functions from collected facts to findings.

The first warning or failure has the advice to follow first. Advice must never make things worse: in
particular, it must not start a new cluster where a node has had data.
"""

from __future__ import annotations

import ipaddress
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

from raftctl.commands.cluster_version import cluster_version_advice, cluster_version_text
from raftctl.commands.snapshot_size import near_limit
from raftctl.errors import ExitCode
from raftctl.options import DURATION
from raftctl.output import format_bytes, format_ids, format_ms
from raftwire.errors import SALVAGE, SORT_OUT, in_lines, lines_of
from raftwire.expiry import RENEWAL, time_left
from raftwire.limits import SNAPSHOT_BYTES_MAX

if TYPE_CHECKING:
    from raftwire.proto.admin_pb2 import StatusReply

OK: Final = "ok"
WARN: Final = "warn"
FAIL: Final = "fail"

TLS_WARN_SECONDS: Final = 30 * 24 * 3600
SKEW_WARN_MS: Final = 1000
FSYNC_WARN_MS: Final = 25.0
FILES_WARN: Final = 8192
LAG_WARN: Final = 10_000
SNAPSHOT_RECENT_MS: Final = 7 * 24 * 3600 * 1000
UNMEASURED_WARN_BYTES: Final = SNAPSHOT_BYTES_MAX // 16
"""Data on disk is compressed and a snapshot is not, so a snapshot may be many times as large."""

_DIFFERENCE_EFFECTS: Final = {
    "raft.read_mode": "a member without lease reads gives its leader no read lease",
    "raft.election_timeout": "read leases end with the shortest, and without pre-votes a member "
    "with a short one can prevent elections",
    "raft.heartbeat": "a member whose election timeout is near its leader's heartbeat deposes it",
    "storage.fsync": "a power failure of a member without fsync can lose acknowledged writes",
    "limits.max_entry_bytes": "one member accepts a write that another refuses",
}


@dataclass(frozen=True)
class Finding:
    """The outcome of one check."""

    check: str  # Its name; stable.
    state: str  # OK, WARN or FAIL.
    text: str
    advice: str = ""


def worst(findings: Iterable[Finding]) -> str:
    """Return the worst state among findings."""
    states = {finding.state for finding in findings}
    return FAIL if FAIL in states else WARN if WARN in states else OK


# --- a node that runs -------------------------------------------------------------------------


@dataclass
class RunningNode:
    """The facts collected from a running node."""

    status: StatusReply  # Includes the status of each member that answered.
    settings: Mapping[str, str] = field(default_factory=dict)
    next_values: Mapping[str, str] = field(default_factory=dict)  # Those that a restart changes.
    settings_refused: bool = False  # This client may not read the settings.
    files_max: int = 0  # The process's limit on open files; 0: unknown.
    resolved: Mapping[str, str] = field(default_factory=dict)  # Addresses of members' host names.


def check_running(facts: RunningNode) -> list[Finding]:
    """Return the findings about a running node and its cluster, health first."""
    checks = (
        _health,
        _voters,
        _versions,
        _cluster_version,
        _clocks,
        _addresses,
        _timeouts,
        _disk_speed,
        _disk_space,
        _state_size,
        _files,
        _load,
        _tls,
        _plaintext_clients,
        _safety,
        _shared_settings,
        _pythons,
        _refused,
    )
    return [finding for check in checks for finding in check(facts)]


def _health(facts: RunningNode) -> Iterator[Finding]:
    """Report the node's own health verdict; see raftd/consensus/health.py."""
    health = facts.status.health
    for reason in health.reasons:
        state = WARN if reason.state == "degraded" else FAIL
        check = "lag" if reason.cause == "member_lagging" else reason.cause.replace("_", " ")
        yield Finding(check, state, reason.text, reason.advice)
    if not health.reasons:
        count = f"{health.tolerance} failure{'' if health.tolerance == 1 else 's'}"
        yield Finding(
            "health", OK, f"node {facts.status.leader} leads, the cluster tolerates {count}"
        )


def _voters(facts: RunningNode) -> Iterator[Finding]:
    count = len(facts.status.config.voters)
    if count == 1:
        yield Finding(
            "voters",
            WARN,
            "there is one voter: if its disk is lost, all data is lost",
            "add two more: raftctl member add ID HOST:PORT",
        )
    elif count and count % 2 == 0:
        yield Finding(
            "voters",
            WARN,
            f"{count} voters tolerate no more failures than {count - 1}",
            "add one, or make one a learner: raftctl member demote ID",
        )
    elif count:
        yield Finding("voters", OK, f"{count} voters, an odd number")


def _versions(facts: RunningNode) -> Iterator[Finding]:
    versions: dict[str, list[int]] = {}
    for member in facts.status.members:
        if member.HasField("status"):
            versions.setdefault(member.status.version, []).append(member.id)
    words = ", ".join(f"{format_ids(ids)} run {v}" for v, ids in sorted(versions.items()))
    if len(versions) > 1:
        yield Finding(
            "versions",
            WARN,
            f"members run different versions: {words}",
            "finish the upgrade one member at a time; you can go back until the version is raised",
        )
    elif versions:
        yield Finding("versions", OK, f"all members that answer run {next(iter(versions))}")


def _cluster_version(facts: RunningNode) -> Iterator[Finding]:
    # A node of an earlier release reports no cluster version, but another member may.
    statuses = (facts.status, *(member.status for member in facts.status.members))
    versions = next((status.versions for status in statuses if status.HasField("versions")), None)
    if versions is not None and facts.status.config.voters:  # Else it has yet to learn it.
        held = versions.cluster_version < versions.cluster_version_max
        advice = cluster_version_advice(versions) if held else ""
        yield Finding(
            "cluster version", WARN if held else OK, cluster_version_text(versions), advice
        )


def _clocks(facts: RunningNode) -> Iterator[Finding]:
    times = {m.id: m.status.now_ms for m in facts.status.members if m.status.now_ms}
    if len(times) < 2:
        return
    skew = max(times.values()) - min(times.values())
    if skew > SKEW_WARN_MS:
        shown = ", ".join(
            f"node {member} {time.strftime('%Y-%m-%d %H:%M:%S', time.gmtime(ms / 1000))}"
            for member, ms in sorted(times.items())
        )
        yield Finding(
            "clocks",
            WARN,
            f"the members' clocks differ by {format_ms(skew)}; UTC according to {shown}",
            "set the wrong one and run NTP there; raftd itself needs no clock, but certificates "
            "and log files do",
        )
    else:
        yield Finding("clocks", OK, f"the members' clocks agree within {format_ms(max(skew, 1))}")


def _addresses(facts: RunningNode) -> Iterator[Finding]:
    local: list[str] = []
    remote: list[str] = []
    for peer in facts.status.peers:
        host = peer.addr.rpartition(":")[0].strip("[]")
        try:
            loopback = ipaddress.ip_address(facts.resolved.get(host, host)).is_loopback
        except ValueError:
            continue
        (local if loopback else remote).append(peer.addr)
    if local and remote:
        yield Finding(
            "addresses",
            FAIL,
            f"{', '.join(local)} is an address of this host itself, other members are elsewhere",
            "start that member with --advertise and an address that all members can reach",
        )


def _timeouts(facts: RunningNode) -> Iterator[Finding]:
    if "raft.election_timeout" not in facts.settings:
        return
    election = 1000 * DURATION.convert(facts.settings["raft.election_timeout"], None, None)
    rtt = max((peer.rtt_us / 1000 for peer in facts.status.peers), default=0.0)
    fsync = facts.status.storage.fsync_p99_ms
    if election < 10 * (rtt + fsync):
        yield Finding(
            "timeouts",
            WARN,
            f"the election timeout of {format_ms(election)} is less than ten times what an answer "
            f"takes (round trip {format_ms(rtt)}, fsync {format_ms(fsync)})",
            "raise raft.election_timeout on every member, or elections will interrupt the work",
        )
    else:
        yield Finding("timeouts", OK, f"the election timeout of {format_ms(election)} is enough")


def _disk_speed(facts: RunningNode) -> Iterator[Finding]:
    storage = facts.status.storage
    if storage.fsyncs:
        yield disk_speed("fsync", storage.fsync_p50_ms, storage.fsync_p99_ms)


def disk_speed(what: str, p50_ms: float, p99_ms: float) -> Finding:
    """Check the fsync latency."""
    return Finding(
        "disk speed",
        WARN if p99_ms > FSYNC_WARN_MS else OK,
        f"{what} p50 {format_ms(p50_ms)}, p99 {format_ms(p99_ms)}",
        "every write waits for an fsync: use a local SSD that no other busy program writes to",
    )


def _disk_space(facts: RunningNode) -> Iterator[Finding]:
    storage = facts.status.storage
    quota = storage.quota_bytes
    text = f"the data takes {format_bytes(storage.bytes)}"
    if quota and storage.bytes > 0.8 * quota:
        yield Finding(
            "disk room",
            WARN,
            f"{text}; the quota is {format_bytes(quota)}",
            "above it writes are refused: delete keys, keep less history, or raise --quota",
        )
    else:
        yield disk_space(storage.free_bytes, storage.bytes, text)


def disk_space(free: int, used: int, text: str) -> Finding:
    """Check the free space of the disk."""
    return Finding(
        "disk room",
        WARN if free and free < max(1 << 30, used) else OK,
        f"{text}; {format_bytes(free)} free",
        "writes are refused when little is left, and a snapshot needs as much space as the data: "
        "free some space, or use a larger disk",
    )


def _state_size(facts: RunningNode) -> Iterator[Finding]:
    """Compare the state with the limit of a snapshot. Only a snapshot tells its size."""
    statuses = (facts.status, *(member.status for member in facts.status.members))
    snapshots = [status.snapshot for status in statuses if status.HasField("snapshot")]
    newest = max(snapshots, key=lambda snapshot: snapshot.index, default=None)
    used = facts.status.storage.bytes
    if newest is not None and (text := near_limit(newest.bytes)):
        advice = "delete keys or keep less history, then measure again: raftctl snapshot create"
        yield Finding(
            "state size", FAIL if newest.bytes > SNAPSHOT_BYTES_MAX else WARN, text, advice
        )
    elif used > UNMEASURED_WARN_BYTES and (newest is None or newest.age_ms > SNAPSHOT_RECENT_MS):
        yield Finding(
            "state size",
            WARN,
            f"the data takes {format_bytes(used)} compressed, and no recent snapshot shows how "
            f"near it is to the limit of {format_bytes(SNAPSHOT_BYTES_MAX)} for a snapshot",
            "make regular backups, or measure it now: raftctl snapshot create",
        )


def _files(facts: RunningNode) -> Iterator[Finding]:
    if facts.files_max:
        yield Finding(
            "files",
            WARN if facts.files_max < FILES_WARN else OK,
            f"raftd may have {facts.files_max} files and sockets open",
            "give it 65536: LimitNOFILE in the unit, or ulimit -n",
        )


def _load(facts: RunningNode) -> Iterator[Finding]:
    limits = facts.status.limits
    if limits.pending_max and limits.pending > 0.8 * limits.pending_max:
        yield Finding(
            "load",
            WARN,
            f"{limits.pending} of {limits.pending_max} proposals wait",
            "above that they are refused (OVERLOADED): reduce the load, or check the disks",
        )
    elif limits.apply_lag > LAG_WARN:
        yield Finding(
            "load",
            WARN,
            f"{limits.apply_lag} committed entries wait to be applied",
            "the state machine or the disk is too slow for the load",
        )
    else:
        yield Finding("load", OK, f"{limits.pending} proposals wait")


def _tls(facts: RunningNode) -> Iterator[Finding]:
    status = facts.status
    if not status.HasField("tls"):
        if facts.settings.get("listen.insecure_peers") == "true":
            yield Finding(
                "tls",
                WARN,
                "traffic between members is unencrypted",
                'follow "Moving to TLS" in raftd-operations(7); it begins with raftctl tls init',
            )
        return
    tls = status.tls
    if tls.error:
        text = f"newer TLS files are not used: {tls.error}"
        yield Finding("tls", FAIL, text, "correct them; raftctl reload")
    for what, until in (
        ("certificate", tls.not_after_ms),
        ("CA certificate", tls.ca_not_after_ms),
        ("revocation list", tls.crl_not_after_ms),
        ("client CA certificate", tls.client_ca_not_after_ms),
    ):
        advice = RENEWAL[what].format(node=status.id)
        if not until:
            continue
        left = (until - status.now_ms) // 1000
        when = f"expires in {time_left(left)}" if left > 0 else "has expired"
        # The node decides by each file's lifetime; an earlier release does not report that.
        due = what in tls.due if status.HasField("versions") else left < TLS_WARN_SECONDS
        yield Finding(
            "tls",
            WARN if due else OK,
            f"the {what} {when}",
            f"{advice}, copy the files to this host, then raftctl reload",
        )


def _plaintext_clients(facts: RunningNode) -> Iterator[Finding]:
    networks = facts.settings.get("client.plaintext_networks")
    if networks and facts.settings.get("client.listen"):
        yield Finding(
            "clients",
            WARN,
            f"every host in {networks} may read and write all data, unencrypted",
            "keep these networks private, or give the clients certificates (raftctl tls "
            "issue-client) and drop --plaintext-clients",
        )


def _safety(facts: RunningNode) -> Iterator[Finding]:
    if facts.settings_refused:
        yield Finding(
            "settings",
            WARN,
            "the node's settings were not checked: this client may not read them",
            "use a certificate from raftctl tls issue-client --admin, or the admin socket",
        )
    if facts.settings.get("storage.fsync") == "unsafe-never":
        yield Finding(
            "safety",
            FAIL,
            "writes are acknowledged before they are durable (unsafe-never)",
            "set storage.fsync to always and restart: a power failure would lose data",
        )
    for key, name in (("raft.pre_vote", "PreVote"), ("raft.check_quorum", "CheckQuorum")):
        if facts.settings.get(key) == "false":
            yield Finding("safety", WARN, f"{name} is off", f"switch {key} on: it costs nothing")


def _shared_settings(facts: RunningNode) -> Iterator[Finding]:
    """Compare the settings of the members that have answered."""
    members = {m.id: m.status for m in facts.status.members if m.HasField("status")}
    values: dict[str, dict[str, list[int]]] = {}
    for node_id, status in sorted(members.items()):
        for key, value in status.shared_settings.items():
            values.setdefault(key, {}).setdefault(value, []).append(node_id)
    differing = {key: nodes for key, nodes in sorted(values.items()) if len(nodes) > 1}
    for key, nodes in differing.items():
        listed = "; ".join(f"{value} on {format_ids(ids)}" for value, ids in nodes.items())
        yield Finding(
            "settings",
            FAIL if key == "storage.fsync" else WARN,
            f"{key} differs between the members: {listed}",
            f"{_DIFFERENCE_EFFECTS.get(key, 'the cluster behaves differently after an election')};"
            " set the same value on all, one member at a time",
        )
    silent = [node_id for node_id, status in sorted(members.items()) if not status.shared_settings]
    if silent and "lease" in values.get("raft.read_mode", {}):
        yield Finding(
            "settings",
            WARN,
            f"lease reads are on, and the release on {format_ids(silent)} does not compare the "
            "settings that they depend on",
            "until all are upgraded, keep raft.read_mode and raft.election_timeout the same on all",
        )
    elif len(members) > 1 and not differing and not silent:
        yield Finding("settings", OK, "the members that answer agree on their shared settings")


def _pythons(facts: RunningNode) -> Iterator[Finding]:
    """Compare the versions of Python of the members that run their user's code."""
    found: dict[str, list[int]] = {}
    for member in sorted(facts.status.members, key=lambda one: one.id):
        if member.status.python:
            found.setdefault(member.status.python, []).append(member.id)
    if len(found) > 1:
        listed = "; ".join(f"{python} on {format_ids(ids)}" for python, ids in found.items())
        yield Finding(
            "python",
            WARN,
            f"the members run your code on different versions of Python: {listed}",
            "the same method can then have different results; use one version on all; see "
            '"Determinism" in raftd-embed(7)',
        )


def _refused(facts: RunningNode) -> Iterator[Finding]:
    if damaged := facts.status.counters.get("damaged_frames"):
        yield Finding(
            "network",
            WARN,
            f"{damaged} frames from other members were damaged on the way, and sent again",
            "check the network cards, cables and proxies between the members",
        )
    for name, number in sorted(facts.status.counters.items()):
        # Sound members cause these: one that learns of its removal, and one that stops dialing.
        if name in ("refused_connection_removed_member", "refused_connection_closed"):
            continue
        if name.startswith(("refused_connection_", "refused_message_")) and number:
            _, kind, reason = name.split("_", 2)
            yield Finding(
                "refused",
                WARN,
                f"{number} {kind}{'' if number == 1 else 's'} refused since the start: {reason}",
                "something that is not a member connects here, or a member has a wrong address: "
                "raftctl events",
            )
    stalls = facts.status.counters.get("stalls", 0)
    if stalls:
        yield Finding(
            "stalls",
            WARN,
            f"the process stalled {stalls} times since its start",
            "check whether the machine is overloaded, or was suspended",
        )


# --- a node that does not answer --------------------------------------------------------------


_JOIN_LOG: Final = 'its log says why it waits, in "no member answers here yet"'


@dataclass
class DownNode:
    """The facts collected on the host of a node that does not answer."""

    # Why raftctl got no answer.
    code: str = "CONNECT"
    text: str = ""
    node: int = 0  # Its id; 0: not known.
    start: str = ""  # The command that starts it; empty: not known.
    settings: Sequence[str] = ()  # The errors in its settings.
    damage: str = ""  # The damage for which a start would refuse its data, with the advice.
    data: Mapping[str, Any] | None = None  # As `raftctl offline info` shows it.
    join: Sequence[str] | None = None  # Whom it asks at a start without data; None: not known.
    data_dir: str = ""  # Where its data should be; empty: not known.
    # Why the data could not be read.
    data_code: str = ""
    data_text: str = ""
    # The process that has its socket and does not answer, and its state as in ps.
    pid: int = 0
    process: str = ""
    stopped: Mapping[str, Any] | None = None  # The note that raftd left when it stopped.
    others: Sequence[str] = ()  # Data directories of nodes on this host, if none was named.


def check_down(facts: DownNode) -> list[Finding]:
    """Return the findings about a node that does not answer; the first one says what to do."""
    start = facts.start or "start raftd as it was started before, with the same --data-dir"
    text, advice = facts.text, start
    if facts.code == "PERMISSION":
        advice = (
            "run raftctl as root, as the user that raftd runs as, or as a member of --admin-group"
        )
    elif facts.pid:
        text = f"process {facts.pid} does not answer"
        if facts.process in "Tt":
            text, advice = f"{text}: it was stopped", f"kill -CONT {facts.pid}"
        elif facts.process == "D":
            text, advice = f"{text}: it waits for its disk", "see the kernel's log: dmesg"
        else:
            advice = "check its log, and whether this host is overloaded; if this lasts, restart it"
    elif _may_be_joining(facts):
        return [_joining(facts, start), Finding("raftd", FAIL, "it does not answer", "see above")]
    elif causes := list(_causes(facts, start)):
        return [*causes, Finding("raftd", FAIL, _split(text)[0], "see above")]
    elif facts.data is not None:
        text = (
            f"{text.rstrip('.')}. Nothing keeps it from starting, as far as its files show. "
            "The code of an embedded node is not checked, so read that program's log"
        )
    elif facts.stopped is None and facts.others:
        text += f" This host has nodes in {', '.join(facts.others)}"
        advice = "name the node that you mean: raftctl doctor --id N"
    elif facts.stopped is None:
        advice = (
            "if a node has run on this host: raftctl doctor --config FILE, or --data-dir DIR. "
            "To try raftd: raftctl demo. To set up a new cluster: raftd(8), EXAMPLES"
        )
    return [Finding("raftd", FAIL, text, advice)]


def _may_be_joining(facts: DownNode) -> bool:
    """Return whether a running node that looks for its cluster would leave these traces."""
    is_untouched = facts.data_code == "MISSING" and facts.stopped is None
    return bool(facts.join) and is_untouched and not facts.settings


def _joining(facts: DownNode, start: str) -> Finding:
    text = (
        f"there is no data in {facts.data_dir}: a node that joins has neither data nor an admin "
        f"socket until a member answers at {', '.join(facts.join or ())}"
    )
    advice = in_lines(
        f"if raftd runs: {_JOIN_LOG}",
        "if the node has been a member: mount its disk, or name the right --data-dir",
        SORT_OUT,
        f"only if it has never been one, and does not run: {start}",
    )
    return Finding("data", FAIL, text, advice)


def _causes(facts: DownNode, start: str) -> Iterator[Finding]:
    """Yield the problems that keep the node from running, in the order in which to fix them."""
    if facts.data_code == "DENIED":
        advice = "run raftctl doctor as root, or as the user that raftd runs as"
        yield Finding("data", FAIL, facts.data_text, advice)
        return
    is_damaged, stopped = facts.data_code == "CORRUPT", facts.stopped
    for problem in facts.settings:
        reason, steps = _split(problem)
        yield Finding("settings", FAIL, reason, steps or f"correct that, then {start}")
    # Opening the data does not read every block, so it may miss damage that a node has recorded.
    if facts.damage and not is_damaged:
        yield Finding("data", FAIL, *_split(facts.damage))
        if stopped is not None and stopped["status"] == ExitCode.CORRUPT:
            stopped = None  # It would repeat that finding.
    if facts.data_code == "LOCKED":
        yield Finding(
            "data",
            FAIL,
            facts.data_text,
            "raftd is running: wait a few seconds until it recreates its socket, or name the "
            "socket with --socket PATH",
        )
        return
    if facts.data is not None and facts.node not in (0, facts.data["id"]):
        yield Finding(
            "data",
            FAIL,
            f"{facts.data_dir} has the data of node {facts.data['id']}, not of node {facts.node}",
            f"name the data directory of node {facts.node}, or select the node with --id",
        )
        return
    # A start that refused its settings has not looked at the data.
    by_settings = stopped is not None and stopped["status"] == ExitCode.USAGE
    if stopped is not None and stopped["status"] and not (by_settings and facts.settings):
        when = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(stopped["time_ms"] / 1000))
        reason, steps = _split(stopped["reason"])
        advice = stopped["advice"] or steps or f"correct that; then {start}"
        if stopped["status"] == ExitCode.CORRUPT and facts.data is not None:
            advice = in_lines(advice, f"if `raftctl offline check` has passed since: {start}")
        yield Finding("stopped", FAIL, f"raftd stopped at {when}: {reason}", advice)
        by_data = stopped["status"] in (ExitCode.PRECONDITION, ExitCode.CORRUPT)
        if not by_settings and (by_data or not is_damaged):
            return
    if facts.data_code == "MISSING":
        advice = in_lines(
            "if the node has run before: mount its disk, or name the right --data-dir",
            SORT_OUT,
            f"only if it has never run: {start}",
            f"if raftd runs with --join: {_JOIN_LOG}" if facts.join is None and not stopped else "",
        )
        yield Finding("data", FAIL, f"there is no data in {facts.data_dir}", advice)
    elif is_damaged:
        reason, steps = _split(facts.data_text)
        yield Finding("data", FAIL, reason, in_lines(steps, SORT_OUT, SALVAGE))
    elif facts.data_code:
        yield Finding("data", FAIL, facts.data_text, f"correct that, then {start}")


def _split(error: str) -> tuple[str, str]:
    """Return the first line of an error, and the advice in its further lines."""
    first, *steps = lines_of(error) or [""]
    return first, in_lines(*steps)
