"""Starts raftd and its offline tool quickly: a process that has imported them forks for each start.

Most of the time of a start is spent on imports, and the tests start more than a thousand daemons.
For each daemon one more process waits for its end and reports the exit status.
"""

from __future__ import annotations

import contextlib
import ctypes
import gc
import importlib
import json
import os
import select
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Mapping, Sequence
from pathlib import Path

from raftd import failpoints

_TOOL = "raftd.offline.__main__"
_NUMBER = 8
"""Bytes of a process id, and of an exit status."""
_REQUEST_BYTES_MAX = 1 << 18
_PR_SET_PDEATHSIG = 1
"""See prctl(2): a process is killed when its parent ends, so no daemon remains after the tests."""


class Forked:
    """A started process, with the interface of `subprocess.Popen`."""

    def __init__(self, reports: int) -> None:
        self._reports = reports
        self._lock = threading.Lock()
        self.pid = int.from_bytes(os.read(reports, _NUMBER), "little")
        self.returncode: int | None = None

    def __del__(self) -> None:
        os.close(self._reports)

    def poll(self) -> int | None:
        """Return its exit status, negative for a signal; None while it runs."""
        return self._ended(0)

    def wait(self, timeout: float | None = None) -> int:
        """Return its exit status once it has ended."""
        status = self._ended(timeout)
        if status is None:
            raise subprocess.TimeoutExpired("raftd", timeout or 0)
        return status

    def kill(self) -> None:
        """Kill it, if it runs."""
        if self.poll() is None:
            os.kill(self.pid, signal.SIGKILL)

    def _ended(self, timeout: float | None) -> int | None:
        if self.returncode is None:
            waiting = select.poll()
            waiting.register(self._reports, select.POLLIN)
            if waiting.poll(None if timeout is None else timeout * 1000):
                with self._lock:
                    if self.returncode is None:
                        report = os.read(self._reports, _NUMBER)
                        self.returncode = int.from_bytes(report, "little", signed=True)
        return self.returncode


class ForkedTool(Forked):
    """The offline tool, with the pipes that `raftctl.launch` asks of `subprocess.Popen`."""

    def __init__(self, command: Sequence[str], *, encoding: str, **_: object) -> None:
        (its_input, stdin), (stdout, its_output) = os.pipe(), os.pipe()
        streams = [its_input, its_output, 2]
        super().__init__(_fork(command[command.index(_TOOL) :], Path.cwd(), os.environ, streams))
        os.close(its_input)
        os.close(its_output)
        self.stdin = os.fdopen(stdin, "w", encoding=encoding)
        self.stdout = os.fdopen(stdout, encoding=encoding)

    def terminate(self) -> None:
        """Send it SIGTERM."""
        with contextlib.suppress(ProcessLookupError):
            os.kill(self.pid, signal.SIGTERM)


def start(arguments: Sequence[str], cwd: Path, env: Mapping[str, str], log: int) -> Forked:
    """Start ``raftd ARGUMENTS`` and write its output to the descriptor ``log``."""
    with Path(os.devnull).open("rb") as nothing:
        return Forked(_fork(["raftd", *arguments], cwd, env, [nothing.fileno(), log, log]))


def _fork(argv: Sequence[str], cwd: Path, env: Mapping[str, str], streams: list[int]) -> int:
    """Start a program; return the pipe that reports its process id and exit status."""
    reports, report = os.pipe()
    request = json.dumps([argv, str(cwd), dict(env)]).encode()
    with _starting:
        if not _forkers:
            _forkers.append(_forker(env))
        socket.send_fds(_forkers[0], [request], [*streams, report])
    os.close(report)
    return reports


_starting = threading.Lock()
_forkers: list[socket.socket] = []
"""The connection to the process that forks, once it runs."""


def _forker(env: Mapping[str, str]) -> socket.socket:
    """Start the process that forks; it ends when this one does."""
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    subprocess.Popen(
        [sys.executable, "-m", "tests.harness.forking"],
        stdin=theirs.fileno(),
        env=env,
        start_new_session=True,
    )
    theirs.close()
    return ours


def _serve() -> None:
    import uvloop  # noqa: F401  (all that a start imports)

    from raftd import check_config, daemon  # noqa: F401
    from raftd.cli import main
    from raftd.state_machine import kv  # noqa: F401

    tool = importlib.import_module(_TOOL)
    gc.freeze()  # Or the first collection of each daemon would copy all pages.
    libc = ctypes.CDLL(None)
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # Its children report to the tests.
    requests = socket.socket(fileno=0)
    while True:
        request, descriptors, *_ = socket.recv_fds(requests, _REQUEST_BYTES_MAX, 4)
        if not request:
            return
        *streams, report = descriptors
        if os.fork() == 0:
            libc.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            daemon_id = os.fork()
            if daemon_id == 0:
                libc.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
                argv, cwd, env = json.loads(request)
                _become(argv, cwd, env, streams)
                sys.exit(tool.main(argv[1:]) if argv[0] == _TOOL else main())
            os.write(report, daemon_id.to_bytes(_NUMBER, "little"))
            # Its id is not given to another process before its status is known.
            ended = os.waitid(os.P_PID, daemon_id, os.WEXITED | os.WNOWAIT)
            assert ended is not None
            status = ended.si_status if ended.si_code == os.CLD_EXITED else -ended.si_status
            os.write(report, status.to_bytes(_NUMBER, "little", signed=True))
            os._exit(0)
        for descriptor in descriptors:
            os.close(descriptor)


def _become(argv: list[str], cwd: str, env: dict[str, str], streams: list[int]) -> None:
    """Set up this process as if it had been started with these arguments."""
    os.setsid()
    os.chdir(cwd)
    os.environ.clear()
    os.environ.update(env)
    importlib.reload(failpoints)  # It reads the environment when it is loaded.
    for number, descriptor in enumerate(streams):
        os.dup2(descriptor, number)
    os.closerange(3, 1024)
    sys.argv = argv


if __name__ == "__main__":
    _serve()
