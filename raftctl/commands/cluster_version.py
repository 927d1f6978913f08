"""Describes the cluster version, for ``raftctl doctor``."""

from __future__ import annotations

from typing import TYPE_CHECKING

from raftctl.text import cluster_version_text as cluster_version_text  # Released under this name.

if TYPE_CHECKING:
    from raftwire.proto.admin_pb2 import VersionStatus


def cluster_version_advice(versions: VersionStatus) -> str:
    """Return the next step of an upgrade."""
    holding = [member for member in versions.members if member.obstacle]
    if any(not member.cluster_version_max for member in holding):
        return "start the members that are down, or remove them; learners count too"
    if any(member.cluster_version_max < versions.cluster_version_max for member in holding):
        return "upgrade the other members one at a time, each after `raftctl wait healthy`"
    if holding:
        return (
            "when you no longer need to go back to the earlier release, remove "
            "--max-cluster-version from every member"
        )
    return "it is raised as soon as the cluster has a leader"
