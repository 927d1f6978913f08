"""Formatting shared by several commands: configurations, roles, majorities, progress."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from raftctl.output import Styled, format_ids

if TYPE_CHECKING:
    from raftctl.output import Output
    from raftwire.proto import admin_pb2

HEALTH_STYLES: Final = {
    "healthy": "green",
    "degraded": "yellow",
    "read_only": "red",
    "unhealthy": "red",
}


def config_text(config: admin_pb2.Configuration) -> str:
    """Return ``voters 1,2,3 learners 4``, or ``joint voters 1,3 with 1,2,3``."""
    parts = []
    if config.joint:
        parts.append(
            f"joint voters {format_ids(config.voters)} with {format_ids(config.voters_outgoing)}"
        )
    else:
        parts.append(f"voters {format_ids(config.voters)}")
    if config.learners:
        parts.append(f"learners {format_ids(config.learners)}")
    if config.learners_next:
        parts.append(f"to become learners {format_ids(config.learners_next)}")
    if config.promotable:
        parts.append(f"to be promoted {format_ids(config.promotable)}")
    return " ".join(parts)


def config_label(config: admin_pb2.Configuration) -> str:
    """Return whether a configuration is stable or joint, and the entry that made it."""
    return f"{'joint' if config.joint else 'stable'}@{config.index}"


def health_text(health: admin_pb2.Health) -> Styled:
    """Return ``HEALTHY, tolerates 1 failure``, coloured."""
    text = health.state.upper().replace("_", "-") or "UNKNOWN"
    if health.state != "unhealthy":
        count = health.tolerance
        text += f", tolerates {count} failure{'' if count == 1 else 's'}"
    return Styled(text, HEALTH_STYLES.get(health.state, ""))


def print_reasons(out: Output, health: admin_pb2.Health) -> None:
    """Write each problem of the cluster with its advice."""
    shown: set[str] = set()
    for reason in health.reasons:
        out.lines("  ", reason.text, HEALTH_STYLES.get(reason.state, ""))
        out.lines("    ", reason.advice, "dim", shown)


def yes(value: bool, *, good: bool | None = None) -> Styled:
    """Return ``yes`` or ``no``; green if the value equals ``good``, else red."""
    style = "" if good is None else "green" if value == good else "red"
    return Styled("yes" if value else "no", style)


def quorum_text(quorum: admin_pb2.Quorum) -> str:
    """Return ``2 of 3, 3 reachable, tolerates 1 failure``."""
    count = quorum.tolerance
    return (
        f"{quorum.needed} of {quorum.voters}, {quorum.reachable} reachable, "
        f"tolerates {count} failure{'' if count == 1 else 's'}{'' if count else '!'}"
    )


def change_text(before: Iterable[int], after: Iterable[int]) -> str:
    """Return ``1,2,3 -> 1,3``, or the one list when nothing changes."""
    old, new = format_ids(before), format_ids(after)
    return f"{old} -> {new}" if old != new else f"{old} (unchanged)"


def cluster_version_text(versions: admin_pb2.VersionStatus) -> str:
    """Return the cluster version, and which members keep it from being raised."""
    text = f"cluster version {versions.cluster_version}"
    if versions.cluster_version >= versions.cluster_version_max:
        return text
    obstacles = ", ".join(f"node {m.id} {m.obstacle}" for m in versions.members if m.obstacle)
    why = f"held back: {obstacles}" if obstacles else "the leader raises it next"
    return f"{text} of {versions.cluster_version_max}; {why}"
