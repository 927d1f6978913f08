"""The checks of `raftctl doctor` that concern a running node's next start, and a move to TLS."""

from __future__ import annotations

from collections.abc import Iterator

from raftctl.commands.doctor_checks import FAIL, OK, WARN, Finding, RunningNode


def check_settings(facts: RunningNode) -> list[Finding]:
    """Return the findings about settings that do no harm yet."""
    return [*_next_start(facts), *_bootstrap(facts), *_optional_tls(facts)]


def _next_start(facts: RunningNode) -> Iterator[Finding]:
    """Report every member that would not start again, so that no rolling restart begins."""
    statuses = {member.id: member.status for member in facts.status.members}
    for node_id, status in sorted((statuses | {facts.status.id: facts.status}).items()):
        for problem in status.settings_problems:
            yield Finding(
                "next start",
                FAIL,
                f"node {node_id} would not start again: {problem}",
                f"do not restart node {node_id}; correct that on its host, then raftctl reload",
            )


def _bootstrap(facts: RunningNode) -> Iterator[Finding]:
    """Check what the node would do if it started without its data."""
    settings = {**facts.settings, **facts.next_values}
    mode, status = settings.get("cluster.bootstrap"), facts.status
    # Until it is a member, a corrected --peers or --join must still be able to replace its data.
    if mode is None or not status.leader:
        return
    advice = 'set bootstrap = "never" in [cluster], or --bootstrap never'
    # With --join, a start without data creates no cluster from --peers.
    peers = "" if settings.get("cluster.join") else settings.get("cluster.peers", "")
    if mode == "never":
        yield Finding("bootstrap", OK, "the node does not start on an empty data directory")
    elif peers and (mode == "new" or "," not in peers):
        text = "without its data, as when its disk is not mounted, the node starts an empty cluster"
        yield Finding("bootstrap", WARN, text, advice)
    else:
        text = f"without its data, the node relies on the others to refuse it; safer: {advice}"
        yield Finding("bootstrap", OK, text)


def _optional_tls(facts: RunningNode) -> Iterator[Finding]:
    status = facts.status
    if facts.settings.get("tls.optional") != "true" or not status.HasField("tls"):
        return
    lacking = [str(member.id) for member in status.members if not member.status.HasField("tls")]
    yield Finding(
        "tls",
        WARN,
        "TLS is optional: a peer without a certificate can act as a member",
        f"first start these nodes with TLS and tls.optional: {', '.join(lacking)}"
        if lacking
        else "all members have TLS: remove tls.optional, then raftctl reload",
    )
