"""Attaches strace to a running node, to make its system calls fail or take long."""

from __future__ import annotations

import signal
import subprocess
from functools import cache
from pathlib import Path

from tests.harness.needs import needs
from tests.harness.processes import Node, wait_for

INJECTED = "(INJECTED)"
DELAYED = "(DELAYED)"


@cache
def may_trace() -> str:
    """Return why processes cannot be traced in this environment; empty: they can."""
    found = subprocess.run(
        ["strace", "-f", "-o", "/dev/null", "true"], capture_output=True, check=False, timeout=60
    )
    return "" if found.returncode == 0 else "processes may not be traced here"


needs_strace = needs("strace", why_not=may_trace)


class Strace:
    """Changes the system calls of a node from its creation until `detach`.

    Args:
        node: A running node.
        inject: As for ``-e inject=``: the system call, a colon, and the injected fault.
        paths: Only calls with these files; none: all calls.
    """

    def __init__(self, node: Node, inject: str, *paths: Path) -> None:
        self._node = node
        self._trace = node.folder / f"{node.id}.trace"
        self._trace.unlink(missing_ok=True)
        only = [word for path in paths for word in ("-P", str(path))]
        call = inject.split(":", 1)[0]
        self._process = subprocess.Popen(
            [
                "strace",
                "-f",
                "-qq",
                "-p",
                str(node.pid),
                "-o",
                self._trace,
                *only,
                "-e",
                f"trace={call}",
                "-e",
                f"inject={inject}",
            ],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        wait_for("strace to be attached", self._attached, 10.0)

    def _attached(self) -> bool:
        """Return whether every thread is traced."""
        if self._process.poll() is not None:
            return True
        try:
            threads = list(Path(f"/proc/{self._node.pid}/task").iterdir())
            return bool(threads) and all(
                "TracerPid:\t0\n" not in (thread / "status").read_text() for thread in threads
            )
        except OSError:
            return True

    def detach(self) -> None:
        """Detach strace; the node continues."""
        if self._process.poll() is None:
            self._process.send_signal(signal.SIGINT)
            try:
                self._process.wait(5.0)
            except subprocess.TimeoutExpired:
                self._process.kill()
                self._process.wait()

    def calls(self, mark: str) -> int:
        """Return the number of calls with this mark: `INJECTED` or `DELAYED`."""
        try:
            return self._trace.read_text(errors="replace").count(mark)
        except OSError:
            return 0
