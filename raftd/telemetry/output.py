"""Where the daemon's text goes: standard error, standard output or the log file.

No write to any of them blocks. A file on the file system of the data is written at once, so it is
complete when the process is killed; if that disk stalls, the node does too. Anything else (a pipe,
a terminal, the journal, another disk) is written by a thread.
"""

import contextlib
import io
import os
import stat
from functools import partial
from pathlib import Path
from typing import BinaryIO, Self, cast

from raftd.telemetry.backlog import DRAIN_SECONDS, Backlog, wait_until_writable


class Output(io.RawIOBase):
    """A descriptor to which a write never blocks or fails: what it does not take is dropped.

    Args:
        data_device: The device number of the data directory.
        fallback: Takes what cannot be written, as on a full disk.
    """

    def __init__(self, descriptor: int, data_device: int, fallback: Self | None = None) -> None:
        self._descriptor, self._data_device, self._fallback = descriptor, data_device, fallback
        found = os.fstat(descriptor)
        is_direct = stat.S_ISREG(found.st_mode) and found.st_dev == data_device
        self._backlog = None if is_direct else Backlog()

    def open_file(self, path: Path) -> "Output":
        """Return an output that appends to a file and falls back to this one; raises OSError."""
        # Opening a named pipe for writing alone would wait for its reader.
        access = os.O_RDWR if path.is_fifo() else os.O_WRONLY
        descriptor = os.open(path, access | os.O_APPEND | os.O_CREAT | os.O_NOCTTY, 0o666)
        return Output(descriptor, self._data_device, self)

    def is_at(self, path: Path) -> bool:
        """Return whether ``path`` still names this file."""
        try:
            return os.path.samestat(os.fstat(self._descriptor), path.stat())
        except OSError:
            return False

    def fileno(self) -> int:
        return self._descriptor

    def isatty(self) -> bool:
        return os.isatty(self._descriptor)

    def writable(self) -> bool:
        return True

    def write(self, data: bytes) -> int:  # type: ignore[override]
        """Write or queue all of ``data``."""
        if self._backlog is None:
            self._write(data)
        else:
            self._backlog.put(partial(self._write, bytes(data)), len(data))
        return len(data)

    def _write(self, data: bytes) -> None:
        rest = data
        while rest:
            try:
                rest = rest[os.write(self._descriptor, rest) :]
            except BlockingIOError:
                wait_until_writable(self._descriptor)
            except OSError:
                if self._fallback is None:
                    Backlog.dropped += 1
                else:
                    self._fallback.write(data)
                return

    def retire(self) -> None:
        """Close the descriptor after the queued lines, without waiting for them."""
        if self._backlog is None:
            with contextlib.suppress(OSError):
                os.close(self._descriptor)
        else:
            self._backlog.put(partial(os.close, self._descriptor), 0)
            self._backlog.close()

    def finish(self) -> None:
        """Wait a short time for the queued lines, because the process is ending."""
        if self._backlog is not None:
            self._backlog.close()
            self._backlog.join(DRAIN_SECONDS)

    def as_text(self) -> io.TextIOWrapper:
        """Return a replacement for ``sys.stderr`` or ``sys.stdout``."""
        return io.TextIOWrapper(
            cast(BinaryIO, self), "utf-8", "backslashreplace", line_buffering=True
        )


def device_of(directory: Path) -> int:
    """Return the device number of a directory, which may not exist yet."""
    directory = Path(os.path.abspath(directory))
    return next(os.stat(p).st_dev for p in (directory, *directory.parents) if os.path.exists(p))


def nonblocking_stderr() -> int:
    """Return a descriptor of standard error for signal handlers, which cannot use a thread.

    The mode of the inherited descriptor is shared with other processes and outlasts this one.
    """
    mode = os.fstat(2).st_mode
    if stat.S_ISREG(mode):
        return 2
    if not stat.S_ISSOCK(mode):
        try:
            return os.open("/proc/self/fd/2", os.O_WRONLY | os.O_NONBLOCK | os.O_NOCTTY)
        except OSError:
            return 2
    if os.environ.get("SYSTEMD_EXEC_PID") == str(os.getpid()) and is_journal(2):
        os.set_blocking(2, False)  # systemd has connected it for this process alone.
        return 2
    return _relay_to_stderr()


def _relay_to_stderr() -> int:
    """Return a non-blocking pipe that is copied to a socket, which cannot be opened again.

    A process copies it, because a thread would die with the crash whose stacks it should deliver.
    That process ends when this one has.
    """
    source, sink = os.pipe()
    try:
        actions = [(os.POSIX_SPAWN_DUP2, source, 0), (os.POSIX_SPAWN_DUP2, 2, 1)]
        # Not `setsid`, which portable builds of Python lack, such as those of conda.
        os.posix_spawn("/bin/cat", ["cat"], {}, file_actions=actions, setpgroup=0)
    except OSError, NotImplementedError:
        os.close(sink)
        return 2
    finally:
        os.close(source)
    os.set_blocking(sink, False)
    return sink


def is_journal(descriptor: int) -> bool:
    """Return whether what is written to a descriptor goes to systemd's journal."""
    found = os.fstat(descriptor)
    return os.environ.get("JOURNAL_STREAM") == f"{found.st_dev}:{found.st_ino}"
