"""Stops a command with all processes that it has started, also if raftctl itself is killed.

The command stays in the process group of raftctl, so that it can use the terminal.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from glob import glob

from raftctl.launch import command_line

_STOP_SECONDS = 5.0


@contextmanager
def guarded(argv: Sequence[str], env: Mapping[str, str]) -> Iterator[subprocess.Popen[bytes]]:
    """Start a command; another process stops it if this one does not reach the end of the block."""
    with subprocess.Popen(  # noqa: S603  (this module)
        command_line(__name__), stdin=subprocess.PIPE, start_new_session=True
    ) as guard:
        assert guard.stdin is not None
        pipe = guard.stdin.fileno()
        # The command names itself before it runs, so it is never without its guard.
        yield subprocess.Popen(  # noqa: S603  (the user's own)
            argv,
            env=env,
            preexec_fn=lambda: os.write(pipe, b"%d" % os.getpid()),  # noqa: PLW1509  (takes no lock)
        )
        guard.kill()


def stop(pid: int) -> None:
    """Send SIGTERM to a process and its descendants, and SIGKILL to those that do not end."""
    left = _send(_family([pid]), signal.SIGTERM)
    deadline = time.monotonic() + _STOP_SECONDS
    while (left := _send(_family(left), 0)) and time.monotonic() < deadline:
        time.sleep(0.05)
    _send(left, signal.SIGKILL)


def _family(pids: list[int]) -> list[int]:
    """Return these processes and then their descendants, as far as /proc tells; no zombies."""
    parents, ended = {}, set()
    for path in glob("/proc/[0-9]*/stat"):
        with suppress(OSError, ValueError), open(path, "rb") as file:
            state, parent = file.read().rpartition(b")")[2].split()[:2]
            parents[pid := int(path.split("/")[2])] = int(parent)
            if state == b"Z":
                ended.add(pid)
    found = list(pids)
    for each in found:
        found += [pid for pid, parent in parents.items() if parent == each and pid not in found]
    return [pid for pid in found if pid not in ended]


def _send(pids: list[int], number: int) -> list[int]:
    """Send a signal; return the processes that it has reached."""
    reached = []
    for pid in pids:
        with suppress(OSError):
            os.kill(pid, number)
            reached.append(pid)
    return reached


if __name__ == "__main__" and (named := sys.stdin.read()):
    stop(int(named))
