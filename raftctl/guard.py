"""Runs the command of ``raftctl lock``, and ends all its processes before the lock can pass on.

The guard is a process of its own, so that it still acts when raftctl is killed or suspended. It is
the command's parent and a subreaper: whatever the command starts stays its descendant, also after
a double fork or ``setsid``. It has its own process group, and puts the command into that of
raftctl, where the terminal expects it. It imports only the standard library, to start quickly.

It exchanges lines with raftctl over a socket. Times are those of `now`.

    From raftctl                 From the guard
    lease TERM_AT KILL_AT        started         the command's process exists
    signal NUMBER                failed ERRNO    its program could not be run
    stop SECONDS                 expired         TERM_AT has passed without a later ``lease``
                                 ended STATUS    all processes have ended
"""

from __future__ import annotations

import os
import select
import signal
import sys
import time
from collections.abc import Collection, Iterable
from contextlib import suppress

_CLOCK = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
_NEVER = float("inf")

_WAKE_SECONDS = 0.1
"""The longest sleep. A sleep does not count the time of a system suspend, but the lease does."""

_KILL_AGAIN_SECONDS = 0.01

_PR_SET_PDEATHSIG = 1
_PR_SET_CHILD_SUBREAPER = 36

_HANDLED = (
    signal.SIGHUP,
    signal.SIGINT,
    signal.SIGQUIT,
    signal.SIGTERM,
    signal.SIGUSR1,
    signal.SIGUSR2,
    signal.SIGALRM,
    signal.SIGTSTP,
)
"""A service manager, or ``pkill -f``, signals the guard along with raftctl."""


def now() -> float:
    """Return the seconds on the clock of ``raftwire``'s leases."""
    return time.clock_gettime(_CLOCK)


def _prctl(option: int, value: int) -> None:
    if sys.platform == "linux":
        import ctypes

        ctypes.CDLL(None).prctl(option, *map(ctypes.c_ulong, (value, 0, 0, 0)))


def _execute(argv: list[str]) -> None:
    """Become another program as ``flock`` and ``timeout`` do, or raise OSError.

    Unlike Python's ``execvp``, that of the C library gives a script without ``#!`` to the shell.
    """
    import ctypes

    words = (ctypes.c_char_p * (len(argv) + 1))(*map(os.fsencode, argv), None)
    ctypes.CDLL(None, use_errno=True).execvp(words[0], words)
    raise OSError(ctypes.get_errno(), argv[0])


def restore_locale_variable() -> None:
    """Give ``LC_CTYPE`` the value with which this process was started. Linux only.

    In the C locale Python sets it to C.UTF-8 (PEP 538), which would change how a command sorts,
    counts and matches characters.
    """
    with suppress(OSError), open("/proc/self/environ", "rb") as file:
        pairs = (entry.partition(b"=") for entry in file.read().split(b"\0"))
        given = next((value for name, _, value in pairs if name == b"LC_CTYPE"), None)
        if given is None:
            os.environb.pop(b"LC_CTYPE", None)
        else:
            os.environb[b"LC_CTYPE"] = given


def adopt_orphans(adopt: bool) -> None:
    """Start or stop acting as the subreaper of orphaned descendants. Linux only."""
    _prctl(_PR_SET_CHILD_SUBREAPER, adopt)


def _children_by_parent() -> dict[int, list[int]]:
    children: dict[int, list[int]] = {}
    if os.path.exists("/proc/self/stat"):
        for name in filter(str.isdigit, os.listdir("/proc")):
            with suppress(OSError, IndexError), open(f"/proc/{name}/stat", "rb") as file:
                parent = int(file.read().rpartition(b")")[2].split()[1])
                children.setdefault(parent, []).append(int(name))
    else:
        with os.popen("/bin/ps -A -o pid= -o ppid=") as table:  # noqa: S605  (a fixed line)
            for pid, parent in (map(int, line.split()) for line in table):
                children.setdefault(parent, []).append(pid)
    return children


def descendants(skip: Collection[int] = ()) -> list[int]:
    """Return the descendants of this process, parents first, except the trees in ``skip``."""
    children = _children_by_parent()
    found = [os.getpid()]
    for pid in found:
        found += [child for child in children.pop(pid, ()) if child not in skip]
    return found[1:]


def send(pids: Iterable[int], number: int) -> None:
    """Signal processes. Those that have ended, or belong to another user, are skipped."""
    for pid in pids:
        with suppress(OSError):
            os.kill(pid, number)


class Guard:
    """The state of the guard process.

    Args:
        control: The socket to raftctl.
        grace: Seconds between SIGTERM and SIGKILL, as far as the lease allows.
        term_at, kill_at: The initial deadlines for SIGTERM and SIGKILL.
    """

    def __init__(self, control: int, grace: float, term_at: float, kill_at: float) -> None:
        self._control = control
        self._grace = grace
        self._term_at, self._kill_at = term_at, kill_at
        self._stop_by = _NEVER
        self._connected = True
        self._received = b""
        self._command = 0
        self._status: int | None = None

    def run(self, argv: list[str], group: int) -> None:
        """Run the command in a process group; return when it and all its descendants have ended."""
        os.set_inheritable(self._control, False)
        restore_locale_variable()
        woken, wake = os.pipe()
        os.set_blocking(wake, False)
        signal.set_wakeup_fd(wake, warn_on_full_buffer=False)
        ignored = [number for number in _HANDLED if signal.getsignal(number) == signal.SIG_IGN]
        for number in (*_HANDLED, signal.SIGCHLD):
            signal.signal(number, lambda *_: None)
        adopt_orphans(True)
        if now() >= self._term_at:
            self._report("expired")
        else:
            self._start(argv, group, ignored)
        while self._reap():
            self._enforce_deadlines()
            sources = select.poll()  # select() refuses descriptors from 1024 on.
            for source in (woken, self._control) if self._connected else (woken,):
                sources.register(source, select.POLLIN)
            for source, _ in sources.poll(1000 * self._sleep_seconds()):
                if source == woken:
                    os.read(woken, 4096)
                else:
                    self._read_commands()
        self._report(f"ended {self._status or 0}")

    def _start(self, argv: list[str], group: int, ignored: list[signal.Signals]) -> None:
        # Blocked, so that a signal between fork and exec does not end up in the guard's handler.
        inherited_mask = signal.pthread_sigmask(signal.SIG_BLOCK, _HANDLED)
        self._command = os.fork()
        if self._command:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, (*_HANDLED, signal.SIGCHLD))
            return
        try:
            # Python ignores the last two from its start, and forgets whether its caller did.
            for number in (*_HANDLED, signal.SIGPIPE, signal.SIGXFSZ):
                signal.signal(number, signal.SIG_IGN if number in ignored else signal.SIG_DFL)
            os.setpgid(0, group)
            self._report("started")
            _prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
            signal.pthread_sigmask(signal.SIG_SETMASK, inherited_mask)
            _execute(argv)
        except OSError as error:
            self._report(f"failed {error.errno}")
        finally:
            os._exit(127)

    def _reap(self) -> bool:
        """Collect the children that have ended; return whether any is left."""
        while True:
            try:
                pid, status = os.waitpid(-1, os.WNOHANG)
            except ChildProcessError:
                return False
            if not pid:
                return True
            if pid == self._command:
                self._status = os.waitstatus_to_exitcode(status)

    def _enforce_deadlines(self) -> None:
        if self._stop_by == _NEVER and now() >= self._term_at:
            self._report("expired")
            self._stop(self._grace)
        if self._status is not None:
            self._stop(self._grace)  # The command has left processes behind.
        if now() >= min(self._stop_by, self._kill_at):
            self._stop_by = -_NEVER
            send(descendants(), signal.SIGKILL)

    def _sleep_seconds(self) -> float:
        due = min(self._stop_by, self._kill_at) if self._stop_by < _NEVER else self._term_at
        return min(max(due - now(), _KILL_AGAIN_SECONDS), _WAKE_SECONDS)

    def _stop(self, seconds: float) -> None:
        """Send SIGTERM, once, and SIGKILL after this time at the latest."""
        if self._stop_by == _NEVER:
            send(descendants(), signal.SIGTERM)
        self._stop_by = min(self._stop_by, now() + seconds)

    def _read_commands(self) -> None:
        try:
            data = os.read(self._control, 65536)
        except OSError:
            data = b""
        if not data:
            self._connected = False
            self._stop(self._grace)
        *lines, self._received = (self._received + data).split(b"\n")
        for verb, *numbers in (line.decode().split() for line in lines):
            if verb == "lease":
                self._term_at, self._kill_at = map(float, numbers)
            elif verb == "stop":
                self._stop(float(numbers[0]))
            elif self._status is None:
                send([self._command], int(numbers[0]))

    def _report(self, line: str) -> None:
        with suppress(OSError):  # raftctl is gone.
            os.write(self._control, f"{line}\n".encode())


if __name__ == "__main__":
    Guard(int(sys.argv[1]), *map(float, sys.argv[2:5])).run(sys.argv[6:], int(sys.argv[5]))
