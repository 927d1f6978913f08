"""A control group with a memory limit, below that of this process."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

from raftd.process.memory import cgroups


def _parent() -> tuple[Path, str] | None:
    """Return this process's group and the name of its limit, if it can have such children."""
    for directory, limit_name in cgroups():
        controllers = directory / "cgroup.subtree_control"
        delegates = not controllers.exists() or "memory" in controllers.read_text().split()
        if delegates and (directory / limit_name).exists() and os.access(directory, os.W_OK):
            return directory, limit_name
    return None


def missing() -> str:
    """Return why there can be no such group here; empty: there can."""
    return "" if _parent() else "this process may not make control groups with a memory limit"


class MemoryGroup:
    """Its processes together may take ``megabytes``; beyond that the kernel kills one."""

    def __init__(self, megabytes: int) -> None:
        parent = _parent()
        assert parent is not None, missing()
        self._path = parent[0] / f"raftd-test-{os.getpid()}-{os.urandom(4).hex()}"
        self._path.mkdir()
        (self._path / parent[1]).write_text(str(megabytes * 2**20))

    def prefix(self) -> list[str]:
        """Return a prefix that runs a command in the group."""
        return ["sh", "-c", 'echo $$ >"$0" && exec "$@"', str(self._path / "cgroup.procs")]

    def pids(self) -> list[int]:
        return [int(word) for word in (self._path / "cgroup.procs").read_text().split()]

    def close(self) -> None:
        """Remove the group, after moving its processes back."""
        for pid in self.pids():
            with contextlib.suppress(ProcessLookupError):
                (self._path.parent / "cgroup.procs").write_text(str(pid))
        self._path.rmdir()
