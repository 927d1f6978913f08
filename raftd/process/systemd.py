"""Sends the daemon's state to systemd: ready, status, reloading, stopping, alive; see sd_notify(3).

Without ``NOTIFY_SOCKET`` nothing is sent.
"""

import contextlib
import os
import socket
import time
from collections.abc import Iterator, Mapping


class Notifier:
    """Sends messages to the service manager that started a process with ``environ``."""

    def __init__(self, environ: Mapping[str, str]) -> None:
        address = environ.get("NOTIFY_SOCKET", "")
        # A leading @ names a socket in the abstract namespace.
        self._address = "\0" + address[1:] if address.startswith("@") else address
        self._status = ""
        self._ready = self._stopping = False
        self._ready_is_due = False  # READY=1 was not taken, and is sent with the next message.
        self.watchdog_seconds = _watchdog_seconds(environ) if address else 0.0
        """How long the service manager waits for `alive`; 0: it has no watchdog."""

    def opening(self, seconds: float) -> None:
        """Report that the data is being opened, which takes ``seconds`` at most."""
        self._send(f"EXTEND_TIMEOUT_USEC={int(seconds * 1e6)}", "STATUS=opening the data")

    def ready(self) -> None:
        """Report that the data is open and all sockets listen, unless the shutdown has begun."""
        if not self._stopping:
            self._ready = True
            self._send("READY=1")

    @contextlib.contextmanager
    def reloading(self) -> Iterator[None]:
        """Report a reload, but only of a node that is ready: READY=1 marks its end."""
        if self._ready:
            self._send("RELOADING=1", f"MONOTONIC_USEC={time.monotonic_ns() // 1000}")
        try:
            yield
        finally:
            if self._ready:
                self._send("READY=1")

    def stopping(self, seconds: float) -> None:
        """Report that the shutdown has begun and takes ``seconds`` at most."""
        self._ready, self._stopping = False, True
        self._send(
            "STOPPING=1", "STATUS=stopping", f"EXTEND_TIMEOUT_USEC={int((seconds + 5) * 1e6)}"
        )

    def status(self, text: str) -> None:
        """Describe the node in a line; the same line is not sent twice."""
        if text != self._status:
            self._status = text
            self._send(f"STATUS={text}")

    def alive(self) -> None:
        self._send("WATCHDOG=1")

    def _send(self, *lines: str) -> None:
        if not self._address:
            return
        if self._ready_is_due and self._ready and "RELOADING=1" not in lines:
            lines = (*dict.fromkeys(("READY=1", *lines)),)
        self._ready_is_due = "READY=1" in lines
        # The node neither fails nor waits if the manager does not listen.
        with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
            sock.setblocking(False)
            sock.sendto("\n".join(lines).encode(), self._address)
            self._ready_is_due = False


def _watchdog_seconds(environ: Mapping[str, str]) -> float:
    pid = environ.get("WATCHDOG_PID", "")
    microseconds = environ.get("WATCHDOG_USEC", "")
    if not microseconds.isdigit() or (pid and pid != str(os.getpid())):
        return 0.0
    return int(microseconds) / 1e6
