"""Limits of the host for a node under test: an unread pipe, and few open files."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path


class StalledPipe:
    """A named pipe that is full, and has a reader that reads only when it is told to."""

    def __init__(self, path: Path) -> None:
        self.path = path
        os.mkfifo(path)
        self._descriptor = os.open(path, os.O_RDWR | os.O_NONBLOCK)
        self.is_full()

    def as_stderr(self) -> list[str]:
        """Return a prefix that runs a command with the pipe as its standard error."""
        return ["sh", "-c", 'exec "$@" 2>"$0"', str(self.path)]

    def is_full(self) -> bool:
        """Fill it; return whether it was full already."""
        written = 0
        for size in (4096, 1):
            with contextlib.suppress(BlockingIOError):
                while True:
                    written += os.write(self._descriptor, b"\n" * size)
        return not written

    def read(self) -> str:
        """Return what it holds."""
        found = b""
        with contextlib.suppress(BlockingIOError):
            while True:
                found += os.read(self._descriptor, 65536)
        return found.decode(errors="replace")

    def close(self) -> None:
        os.close(self._descriptor)
        self.path.unlink()


def with_open_files(soft: int, hard: int | None = None) -> list[str]:
    """Return a prefix that runs a command with this limit of open files; ``hard`` None: as soft."""
    return ["sh", "-c", f'ulimit -Sn {soft} && ulimit -Hn {hard or soft} && exec "$@"', "sh"]
