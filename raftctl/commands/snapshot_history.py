"""Keeps ``snapshot save`` from replacing a backup whose data the cluster has lost.

A cluster id does not name a history: a cluster that loses all its disks starts again, empty, with
the same id. So a backup is replaced only if the new one is shown to continue it.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from raftctl.errors import CtlError
from raftwire.errors import Code

if TYPE_CHECKING:
    from raftwire.proto.admin_pb2 import TimelineInfo

History = Mapping[str, Any]
"""What ``raftd.offline.backup.history`` says of a snapshot file."""

_TIMELINE_INDEX_MIN: Final = 10**15
"""Only a restore or recovery reaches this index: it continues at the time in microseconds."""

_HINT: Final = "keep that file, and save to another one; if it is not needed, use --discard-history"
_STARTED_EMPTY: Final = "has lost its data and started empty"


def _read(path: Path, **more: object) -> History:
    from raftctl.launch import run_tool

    return run_tool("history", {"file": os.path.realpath(path), **more})


def read_former(path: Path) -> History | None:
    """Return the history of the backup at ``path``; None if nothing could be restored from it."""
    try:
        return _read(path) if path.is_file() else None
    except CtlError as error:
        if error.code == Code.CORRUPT:
            return None
        message = f"{path} cannot be compared with this cluster: {error.message}"
        raise CtlError(Code.PRECONDITION, message, hint=_HINT) from None


def check_same_history(path: Path, former: History, new_file: Path, timeline: TimelineInfo) -> None:
    """Raise CtlError unless ``new_file`` may replace the backup at ``path``."""
    new = _read(new_file, source=former["sha256"], above=timeline.above)
    if text := loss(former, new, timeline):
        raise CtlError(Code.PRECONDITION, f"{path} {text}.", hint=_HINT)


def loss(former: History, new: History, timeline: TimelineInfo) -> str:
    """Describe what replacing one backup by another may lose; empty if the new one continues it.

    The indexes of two clusters are comparable only if the former one was restored or recovered:
    every later restore continues above it, and a cluster that started empty stays far below it.
    """
    same_cluster = former["cluster_id"] == new["cluster_id"]
    if former["index"] > new["index"] and (same_cluster or former["index"] >= _TIMELINE_INDEX_MIN):
        return (
            f"has {'this' if same_cluster else 'a restored or recovered'} cluster up to index"
            f" {former['index']}, but the node has only {new['index']}: it lags, or the cluster"
            f" {_STARTED_EMPTY}"
        )
    if not former["has_data"] or timeline.origin == new["origin"]:
        return ""
    # A node of an earlier release does not report its timeline.
    begins = timeline.index or (_TIMELINE_INDEX_MIN if new["index"] >= _TIMELINE_INDEX_MIN else 0)
    if former["index"] < begins:
        return (
            "is older than the last restore or recovery of the cluster, and may have writes that"
            " were given up then"
        )
    if not same_cluster:
        return (
            f"is of cluster {former['cluster_id']}, not of {new['cluster_id']}: this is another"
            f" cluster, or it {_STARTED_EMPTY}"
        )
    if not new["has_data"] or new["term"] < former["term"] or not _same_birth(former, new):
        return f"is from another history of this cluster, which {_STARTED_EMPTY}"
    return ""


def _same_birth(former: History, new: History) -> bool:
    """Return whether the cluster's clock began at the same time and index in both backups."""
    if former["birth"] is not None or new["birth"] is None:
        return bool(former["birth"] == new["birth"])
    _, index = new["birth"]
    return bool(index > former["index"])
