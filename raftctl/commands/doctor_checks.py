"""What `raftctl doctor` concludes from what it has gathered. Pure functions: they ask nothing.

The first finding that is not fine carries the advice to follow first. It must lead out of the state
that the reader is in, and must never make it worse: above all, no advice starts a new cluster where
a node has had data.
"""

from __future__ import annotations

import ipaddress
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

from raftctl.commands.doctor_versions import cluster_version_advice, cluster_version_text
from raftctl.options import DURATION
from raftctl.output import format_bytes, format_ids, format_ms
from raftctl.text import time_left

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
class Seen:
    """What a running node says."""

    status: StatusReply  # With those of the members that answered.
    settings: Mapping[str, str] = field(default_factory=dict)
    settings_refused: bool = False  # This client may not read the settings.
    files_max: int = 0  # The process's limit on open files; 0: unknown.
    resolved: Mapping[str, str] = field(default_factory=dict)  # Addresses of members' host names.


def running(seen: Seen) -> list[Finding]:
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
        _disk_room,
        _files,
        _load,
        _tls,
        _safety,
        _refused,
    )
    return [finding for check in checks for finding in check(seen)]


def _health(seen: Seen) -> Iterator[Finding]:
    """Repeat what the node itself says of the cluster's health; see raftd/consensus/health.py."""
    health = seen.status.health
    for reason in health.reasons:
        state = WARN if reason.state == "degraded" else FAIL
        check = "lag" if reason.cause == "member_lagging" else reason.cause.replace("_", " ")
        yield Finding(check, state, reason.text, reason.advice)
    if not health.reasons:
        count = f"{health.tolerance} failure{'' if health.tolerance == 1 else 's'}"
        yield Finding(
            "health", OK, f"node {seen.status.leader} leads, the cluster tolerates {count}"
        )


def _voters(seen: Seen) -> Iterator[Finding]:
    count = len(seen.status.config.voters)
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


def _versions(seen: Seen) -> Iterator[Finding]:
    versions: dict[str, list[int]] = {}
    for member in seen.status.members:
        if member.HasField("status"):
            versions.setdefault(member.status.version, []).append(member.id)
    words = ", ".join(f"{format_ids(ids)} run {v}" for v, ids in sorted(versions.items()))
    if len(versions) > 1:
        yield Finding(
            "versions",
            WARN,
            f"members run different versions: {words}",
            "finish the upgrade one member at a time; going back is possible at cluster version 1",
        )
    elif versions:
        yield Finding("versions", OK, f"all members that answer run {next(iter(versions))}")


def _cluster_version(seen: Seen) -> Iterator[Finding]:
    # A node of an earlier release reports none; a member that it asked may.
    statuses = (seen.status, *(member.status for member in seen.status.members))
    versions = next((status.versions for status in statuses if status.HasField("versions")), None)
    if versions is not None:
        held = versions.cluster_version < versions.cluster_version_max
        advice = cluster_version_advice(versions) if held else ""
        yield Finding(
            "cluster version", WARN if held else OK, cluster_version_text(versions), advice
        )


def _clocks(seen: Seen) -> Iterator[Finding]:
    times = {m.id: m.status.now_ms for m in seen.status.members if m.status.now_ms}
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


def _addresses(seen: Seen) -> Iterator[Finding]:
    local: list[str] = []
    remote: list[str] = []
    for peer in seen.status.peers:
        host = peer.addr.rpartition(":")[0].strip("[]")
        try:
            loopback = ipaddress.ip_address(seen.resolved.get(host, host)).is_loopback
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


def _timeouts(seen: Seen) -> Iterator[Finding]:
    if "raft.election_timeout" not in seen.settings:
        return
    election = 1000 * DURATION.convert(seen.settings["raft.election_timeout"], None, None)
    rtt = max((peer.rtt_us / 1000 for peer in seen.status.peers), default=0.0)
    fsync = seen.status.storage.fsync_p99_ms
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


def _disk_speed(seen: Seen) -> Iterator[Finding]:
    storage = seen.status.storage
    if storage.fsyncs:
        yield disk_speed("fsync", storage.fsync_p50_ms, storage.fsync_p99_ms)


def disk_speed(what: str, p50_ms: float, p99_ms: float) -> Finding:
    """Judge how long the disk takes to make a write durable."""
    return Finding(
        "disk speed",
        WARN if p99_ms > FSYNC_WARN_MS else OK,
        f"{what} p50 {format_ms(p50_ms)}, p99 {format_ms(p99_ms)}",
        "every answer waits for it: use a local SSD, and nothing else on it that writes much",
    )


def _disk_room(seen: Seen) -> Iterator[Finding]:
    storage = seen.status.storage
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
        yield disk_room(storage.free_bytes, storage.bytes, text)


def disk_room(free: int, used: int, text: str) -> Finding:
    """Judge how much of the disk is free."""
    return Finding(
        "disk room",
        WARN if free and free < max(1 << 30, used) else OK,
        f"{text}; {format_bytes(free)} free",
        "writes are refused when little is left, and each snapshot needs as much again as the data:"
        " free some, or use a larger disk",
    )


def _files(seen: Seen) -> Iterator[Finding]:
    if seen.files_max:
        yield Finding(
            "files",
            WARN if seen.files_max < FILES_WARN else OK,
            f"raftd may have {seen.files_max} files and sockets open",
            "give it 65536: LimitNOFILE in the unit, or ulimit -n",
        )


def _load(seen: Seen) -> Iterator[Finding]:
    limits = seen.status.limits
    if limits.pending_max and limits.pending > 0.8 * limits.pending_max:
        yield Finding(
            "load",
            WARN,
            f"{limits.pending} of {limits.pending_max} proposals wait",
            "above that they are refused (OVERLOADED): send less, or see what is slow above",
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


def _tls(seen: Seen) -> Iterator[Finding]:
    status = seen.status
    if not status.HasField("tls"):
        if seen.settings.get("listen.insecure_peers") == "true":
            yield Finding(
                "tls",
                WARN,
                "members talk to each other unencrypted",
                "make certificates with raftctl tls init and raftctl tls issue",
            )
        return
    tls = status.tls
    if tls.error:
        text = f"newer TLS files are not used: {tls.error}"
        yield Finding("tls", FAIL, text, "correct them; raftctl reload")
    for what, until, advice in (
        ("certificate", tls.not_after_ms, f"raftctl tls issue {status.id} --renew"),
        (
            "CA certificate",
            tls.ca_not_after_ms,
            "raftctl tls init --dir NEW, issue certificates with it",
        ),
        ("revocation list", tls.crl_not_after_ms, "raftctl tls revoke"),
        ("client CA certificate", tls.client_ca_not_after_ms, "see raftctl-tls(1)"),
    ):
        if not until:
            continue
        left = (until - status.now_ms) // 1000
        when = f"expires in {time_left(left)}" if left > 0 else "has expired"
        # The node knows the whole life of each file; one of an earlier release does not say.
        due = what in tls.due if status.HasField("versions") else left < TLS_WARN_SECONDS
        yield Finding(
            "tls",
            WARN if due else OK,
            f"the {what} {when}",
            f"{advice}, copy the files to this host, then raftctl reload",
        )


def _safety(seen: Seen) -> Iterator[Finding]:
    if seen.settings_refused:
        yield Finding(
            "settings",
            WARN,
            "the node's settings were not checked: this client may not read them",
            "use a certificate from raftctl tls issue-client --admin, or the admin socket",
        )
    if seen.settings.get("storage.fsync") == "unsafe-never":
        yield Finding(
            "safety",
            FAIL,
            "writes are acknowledged before they are durable (unsafe-never)",
            "set storage.fsync to always and restart: a power failure would lose data",
        )
    for key, name in (("raft.pre_vote", "PreVote"), ("raft.check_quorum", "CheckQuorum")):
        if seen.settings.get(key) == "false":
            yield Finding("safety", WARN, f"{name} is off", f"switch {key} on: it costs nothing")


def _refused(seen: Seen) -> Iterator[Finding]:
    for name, number in sorted(seen.status.counters.items()):
        if name.startswith(("refused_connection_", "refused_message_")) and number:
            _, kind, reason = name.split("_", 2)
            yield Finding(
                "refused",
                WARN,
                f"{number} {kind}{'' if number == 1 else 's'} refused since the start: {reason}",
                "something that is not a member connects here, or a member has a wrong address: "
                "raftctl events",
            )
    stalls = seen.status.counters.get("stalls", 0)
    if stalls:
        yield Finding(
            "stalls",
            WARN,
            f"the process stalled {stalls} times since its start",
            "is the machine overloaded, or suspended now and then?",
        )


# --- a node that does not answer --------------------------------------------------------------


@dataclass
class Down:
    """What can be learned on its host about a node that does not answer."""

    # Why raftctl got no answer.
    code: str = "CONNECT"
    text: str = ""
    start: str = ""  # The command that starts it; empty: not known.
    settings: Sequence[str] = ()  # What is wrong with its settings.
    data: Mapping[str, Any] | None = None  # As `raftctl offline info` shows it.
    data_dir: str = ""  # Where its data should be; empty: not known.
    # Why the data could not be read.
    data_code: str = ""
    data_text: str = ""
    # The process that has its socket and does not answer, and its state as in ps.
    pid: int = 0
    process: str = ""
    stopped: Mapping[str, Any] | None = None  # What raftd noted beside its socket when it stopped.
    others: Sequence[str] = ()  # Data directories of nodes on this host, if none was named.


def down(seen: Down) -> list[Finding]:
    """Return the findings about a node that does not answer; the first one says what to do."""
    start = seen.start or "start raftd as it was started before, with the same --data-dir"
    text, advice = seen.text, start
    if seen.code == "PERMISSION":
        advice = (
            "run raftctl as root, as the user that raftd runs as, or as a member of --admin-group"
        )
    elif seen.pid:
        text = f"process {seen.pid} does not answer"
        if seen.process in "Tt":
            text, advice = f"{text}: it was stopped", f"kill -CONT {seen.pid}"
        elif seen.process == "D":
            text, advice = f"{text}: it waits for its disk", "see the kernel's log: dmesg"
        else:
            advice = (
                "see its log, and whether this host is overloaded; if it does not end, restart it"
            )
    elif causes := list(_causes(seen, start)):
        return [*causes, Finding("raftd", FAIL, text, "see above")]
    elif seen.data is not None:
        text = f"{text.rstrip('.')}. Nothing keeps it from starting"
    elif seen.stopped is None and seen.others:
        text += f" There is data of nodes in {', '.join(seen.others)}"
        advice = "name the node that you mean: raftctl doctor --id N"
    elif seen.stopped is None:
        advice = (
            "if a node has run on this host: raftctl doctor --config FILE, or --data-dir DIR. "
            "To try raftd: raftctl demo. To set up a new cluster: raftd(8), EXAMPLES"
        )
    return [Finding("raftd", FAIL, text, advice)]


def _causes(seen: Down, start: str) -> Iterator[Finding]:
    """Yield what keeps the node from running, in the order in which it is to be mended."""
    for problem in seen.settings:
        yield Finding("settings", FAIL, problem, f"correct that, then {start}")
    if seen.data_code == "LOCKED":
        yield Finding(
            "data",
            FAIL,
            seen.data_text,
            "it does run: wait some seconds until it has made its socket again, or name the socket "
            "with --socket PATH",
        )
        return
    stopped = seen.stopped
    if stopped is not None and stopped["status"]:
        when = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(stopped["time_ms"] / 1000))
        yield Finding(
            "stopped",
            FAIL,
            f"raftd stopped at {when}: {stopped['reason']}",
            stopped["advice"] or f"correct that; then {start}",
        )
        return
    if seen.data_code == "MISSING":
        yield Finding(
            "data",
            FAIL,
            f"there is no data in {seen.data_dir}",
            "if the node has run before: mount its disk, or name the right --data-dir; if the data "
            "is lost, replace the member, on another one: raftctl member replace ID NEW=HOST:PORT. "
            f"Only if it has never run: {start}",
        )
    elif seen.data_code == "CORRUPT":
        yield Finding(
            "data",
            FAIL,
            seen.data_text,
            "keep the directory, and replace the member, on another one: raftctl member replace ID "
            "NEW=HOST:PORT; if no majority is left, see raftctl-recover(1)",
        )
    elif seen.data_code:
        yield Finding("data", FAIL, seen.data_text, f"correct that, then {start}")
