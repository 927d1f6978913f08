"""The subjects by which ``raftd --help`` and the manual group the options."""

from collections.abc import Iterable
from typing import Final

from raftd.config.options import OPTIONS

_START: Final = "Starting a node"
_STARTING: Final = ("--id", "--peers", "--join", "--listen", "--data-dir", "--config")
"""The few options with which a cluster is started, or joined."""

_SECTIONS: Final = {
    "Cluster and peers": ("node", "cluster", "listen", "membership", "upgrade"),
    "Clients": ("admin", "client"),
    "TLS": ("tls",),
    "Log and metrics": ("log", "http"),
    "Storage and snapshots": ("storage", "snapshot", "history"),
    "Limits": ("limits",),
    "Consensus": ("raft",),
    "Process": ("shutdown", "runtime"),
}
"""The sections of the settings file that belong to each subject."""

_INSTEAD: Final = "Instead of running"
"""The subject of options that are no settings."""


def by_subject(flags: Iterable[str]) -> dict[str, list[str]]:
    """Return flags, such as ``--id``, by their subjects, in the order in which they are shown."""
    of_section = {section: subject for subject in _SECTIONS for section in _SECTIONS[subject]}
    of_flag = {f"--{option.flag_name}": of_section[option.section] for option in OPTIONS}
    groups = {_START: list(_STARTING)}
    groups |= {subject: [] for subject in (*_SECTIONS, _INSTEAD)}
    for flag in flags:
        if flag not in _STARTING:
            groups[of_flag.get(flag, _INSTEAD)].append(flag)
    return groups
