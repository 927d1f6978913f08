"""raftctl's side of a command that runs under a lock; see ``raftctl.guard`` for the other."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import Final, NamedTuple

from raftctl import guard
from raftctl.launch import command_line
from raftwire.lock import Lock

GRACE_SECONDS: Final = 5.0

UNLOCKED_GRACE_SECONDS: Final = 0.1
"""The time between SIGTERM and SIGKILL after the lock was deleted or its lease revoked."""

HANDOVER_SECONDS: Final = 0.25
"""A waiter's delay before it starts its command, so that such a former holder has stopped."""

RENEWALS: Final = 6
"""Renewals per TTL: more than usual, because the end of the lease is reserved for stopping."""

FORWARDED: Final = (
    signal.SIGHUP,
    signal.SIGINT,
    signal.SIGQUIT,
    signal.SIGTERM,
    signal.SIGUSR1,
    signal.SIGUSR2,
)


class Timing(NamedTuple):
    """The grace periods of a command, in seconds."""

    #: Between SIGTERM and SIGKILL, while the lease is renewed.
    grace: float
    #: Between SIGTERM and SIGKILL, when the lease is about to end.
    last_grace: float
    #: Between SIGKILL and the end of the lease.
    margin: float

    @classmethod
    def of(cls, ttl: int, grace: float | None) -> Timing:
        """Return the timing for a ttl, and the ``--grace`` if one was given."""
        margin = min(max(ttl / 20, 0.1), 2.0)
        if grace is None:
            return cls(GRACE_SECONDS, min(GRACE_SECONDS, ttl / 4), margin)
        return cls(grace, grace, margin)


class Interrupted(BaseException):
    """A signal has ended the wait for the lock."""

    def __init__(self, number: int) -> None:
        self.number = number


class GuardedCommand:
    """A command with all its descendants.

    Args:
        timing: When they get SIGTERM and SIGKILL.
        stop_on_term: A SIGTERM to raftctl also starts the grace period.
    """

    def __init__(self, timing: Timing, *, stop_on_term: bool) -> None:
        #: The command was stopped because the lease was about to end.
        self.expired = False
        self._timing = timing
        self._stop_on_term = stop_on_term
        self._control: socket.socket | None = None
        self._waiting = True
        self._started = False
        self._pending: list[int] = []

    @contextmanager
    def handling_signals(self) -> Iterator[None]:
        """Until the command starts, signals raise `Interrupted`; then they are forwarded to it."""
        # A signal that is ignored, as under nohup, stays ignored, also for the command.
        numbers = [each for each in FORWARDED if signal.getsignal(each) != signal.SIG_IGN]
        before = {number: signal.signal(number, self._on_signal) for number in numbers}
        try:
            yield
        finally:
            for number, handler in before.items():
                signal.signal(number, handler)

    def _on_signal(self, number: int, _: object) -> None:
        if self._waiting:
            self._waiting = False  # A second signal must not interrupt the withdrawal.
            raise Interrupted(number)
        if self._control is None:
            self._pending.append(number)
        elif number == signal.SIGTERM and self._stop_on_term:
            self._send(f"stop {self._timing.grace}")
        elif not (self._started and _sent_by_terminal(number)):
            self._send(f"signal {number}")

    def lock_lost(self) -> None:
        """Stop the command at once; any thread may call this."""
        self._send(f"stop {UNLOCKED_GRACE_SECONDS}")

    def _send(self, line: str) -> None:
        if self._control is not None:
            with suppress(OSError):  # The guard has ended, or is suspended and reads nothing.
                self._control.send(f"{line}\n".encode())

    def _deadlines(self, lock: Lock) -> tuple[float, float]:
        """Return when to send SIGTERM and SIGKILL unless the lease is renewed."""
        kill_at = guard.now() + lock.remaining - self._timing.margin
        return kill_at - self._timing.last_grace, kill_at

    def run(self, lock: Lock, argv: Sequence[str], variables: Mapping[str, str]) -> int:
        """Return the command's exit status, negative for a signal, once all processes have ended.

        The command inherits what raftctl has inherited, and gets these ``variables`` besides.

        Raises:
            OSError: It could not be started.
        """
        self._waiting = False
        guard.restore_locale_variable()
        others = guard.descendants()
        guard.adopt_orphans(True)  # In case the guard is killed.
        ours, theirs = socket.socketpair()
        try:
            with theirs:
                theirs.set_inheritable(True)
                numbers = (
                    theirs.fileno(),
                    self._timing.grace,
                    *self._deadlines(lock),
                    os.getpgrp(),
                )
                process = subprocess.Popen(  # noqa: S603  (our own module)
                    command_line(guard.__name__, *map(str, numbers), *argv),
                    env={**os.environ, **variables},
                    process_group=0,
                    close_fds=False,  # Those of raftctl itself are closed on exec.
                )
            reports: dict[str, list[str]] = {}
            try:
                reports = self._supervise(ours, lock)
            finally:
                self._control = None
                ours.close()
                if "ended" not in reports:
                    _kill_descendants(skip=others)
                process.wait()
        finally:
            ours.close()
            guard.adopt_orphans(False)
        self.expired = "expired" in reports
        if "failed" in reports:
            number = int(reports["failed"][0])
            raise OSError(number, os.strerror(number))
        return int(reports["ended"][0]) if "ended" in reports else -signal.SIGKILL

    def _supervise(self, control: socket.socket, lock: Lock) -> dict[str, list[str]]:
        """Send each renewal to the guard until it ends; return its reports, by verb."""
        control.settimeout(min(lock.ttl / 40, 0.25))
        self._control = control
        for number in self._pending:
            self._on_signal(number, None)
        received, sent_kill_at = b"", 0.0
        while True:
            term_at, kill_at = self._deadlines(lock)
            if lock.lost.is_set():
                self.lock_lost()
            elif kill_at > sent_kill_at + 0.01:
                self._send(f"lease {term_at} {kill_at}")
                sent_kill_at = kill_at
            try:
                data = control.recv(4096)
            except TimeoutError:
                continue
            except OSError:
                data = b""
            if not data:
                lines = map(str.split, received.decode().splitlines())
                return {verb: words for verb, *words in lines}
            received += data
            self._started = b"started" in received


def _kill_descendants(skip: list[int]) -> None:
    """Kill the command's processes after the guard itself was killed."""
    while left := guard.descendants(skip):
        guard.send(left, signal.SIGKILL)
        time.sleep(0.01)
        for pid in left:
            with suppress(ChildProcessError):
                os.waitpid(pid, os.WNOHANG)


def _sent_by_terminal(number: int) -> bool:
    """Return whether the terminal sends this signal to the command too, as for Ctrl-C."""
    if number not in (signal.SIGINT, signal.SIGQUIT):
        return False
    with suppress(OSError), open("/dev/tty", "rb", buffering=0) as terminal:
        return os.tcgetpgrp(terminal.fileno()) == os.getpgrp()
    return False
