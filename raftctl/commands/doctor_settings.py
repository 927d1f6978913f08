"""The checks of `raftctl doctor` that concern a running node's next start."""

from __future__ import annotations

from collections.abc import Iterator

from raftctl.commands.doctor_checks import OK, WARN, Finding, RunningNode


def check_settings(facts: RunningNode) -> list[Finding]:
    """Return the findings about settings that do no harm yet."""
    return [*_bootstrap(facts)]


def _bootstrap(facts: RunningNode) -> Iterator[Finding]:
    """Check what the node would do if it started without its data."""
    mode, status = facts.settings.get("cluster.bootstrap"), facts.status
    # Until it is a member, a corrected --peers or --join must still be able to replace its data.
    if mode is None or not status.leader:
        return
    advice = 'set bootstrap = "never" in [cluster], or --bootstrap never'
    peers = facts.settings.get("cluster.peers", "")
    if mode == "never":
        yield Finding("bootstrap", OK, "without its data, the node does not start")
    elif peers and (mode == "new" or "," not in peers):
        text = "without its data, as when its disk is not mounted, the node starts an empty cluster"
        yield Finding("bootstrap", WARN, text, advice)
    else:
        text = f"without its data, the node relies on the others to refuse it; safer: {advice}"
        yield Finding("bootstrap", OK, text)
