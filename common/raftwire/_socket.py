"""What both clients do before a request leaves: choose and check a socket, and encode."""

from __future__ import annotations

import os
import socket
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from errno import EACCES, EAGAIN, ECONNREFUSED, ENOENT, EPERM, errorcode
from functools import partial
from time import monotonic
from typing import Any, Final, Self

from raftwire import admin
from raftwire._attempts import Attempts, Reading
from raftwire.admin import Call, Stream
from raftwire.credentials import credentials_of, trusted_owner
from raftwire.errors import AdminError, Code, LocalError
from raftwire.frame import encode_frame
from raftwire.limits import REQUEST_TIMEOUT_MS, SOCKET_PATH_BYTES_MAX

SocketPath = str | os.PathLike[str]

RECEIVE_BYTES: Final = 256 * 1024


class InProcess(str):
    """An endpoint in this process, taken wherever a socket's path is.

    Args:
        name: Stands for it in error messages.
        connect: Returns a socket whose other end a node serves, or raises OSError or AdminError.
            It is called from any thread and must not wait.
    """

    connect: Callable[[], socket.socket]

    def __new__(cls, name: str, connect: Callable[[], socket.socket]) -> Self:
        """Make an endpoint that equals its name."""
        endpoint = super().__new__(cls, name)
        endpoint.connect = connect
        return endpoint


class Sockets:
    """The sockets of a client, and its settings: see ``raftwire.Client``."""

    def __init__(
        self,
        *sockets: SocketPath | Sequence[SocketPath],
        timeout: float = REQUEST_TIMEOUT_MS / 1000,
        no_forward: bool = False,
        retries: bool = True,
    ) -> None:
        self.sockets: list[str] = []
        for item in sockets:
            paths = [item] if isinstance(item, str | os.PathLike) else item
            self.sockets.extend(os.fspath(path) for path in paths)
        if not self.sockets:
            raise LocalError("a client needs at least one socket path")
        self.timeout = timeout
        self.no_forward = no_forward
        self.retries = retries
        self.last: admin.Response | None = None
        self._at = 0
        self._start()

    def _start(self) -> None:
        """Begin without a connection."""

    @property
    def _path(self) -> str:
        return self.sockets[self._at]

    def _turn(self) -> None:
        """Let the next connection go to the next socket."""
        self._at = (self._at + 1) % len(self.sockets)

    def _attempts(self, call: Call[Any], deadline: float | None = None) -> Attempts:
        """Return the attempts to get a call answered; by default within the client's time."""
        if deadline is None:
            deadline = monotonic() + self.timeout
        return Attempts(call, deadline, sockets=len(self.sockets), retries=self.retries)

    def _reading(self, stream: Stream[Any]) -> Reading:
        begin = partial(self._attempts, stream.call)
        return Reading(begin, resumable=stream.resumable, patience=self.timeout)

    def _timeout(self, stream: Stream[Any]) -> float | None:
        """Return how long to wait for each answer, seconds; None: without limit."""
        timeout = stream.call.timeout
        return self.timeout if timeout is None and not stream.endless else timeout

    def _encode(self, call: Call[Any], request_id: int, seconds: float | None) -> bytes:
        """Return a request as a frame; ``seconds``: how long to wait for an answer."""
        request = call.request
        request.id = request_id
        request.deadline_ms = 0 if seconds is None else max(1, int(seconds * 1000))
        request.protocol = admin.PROTOCOL_MAX
        request.no_forward = self.no_forward
        return encode_frame(request.SerializeToString())


def connect(path: str) -> socket.socket:
    """Return a connected socket that does not block, or raise an AdminError. It never waits."""
    try:
        if isinstance(path, InProcess):
            sock = path.connect()
            sock.setblocking(False)
            return sock
        check_path(path)
        with ExitStack() as unless_returned:
            sock = unless_returned.enter_context(socket.socket(socket.AF_UNIX))
            sock.setblocking(False)
            sock.connect(path)
            check_server(path, sock)
            unless_returned.pop_all()
    except OSError as error:
        raise cannot_connect(path, error) from None
    return sock


def check_path(path: str) -> None:
    """Refuse a path that is longer than the kernel allows."""
    if len(os.fsencode(path)) > SOCKET_PATH_BYTES_MAX:
        raise AdminError(
            Code.CONNECT,
            f"{path}: the path of a Unix socket has at most {SOCKET_PATH_BYTES_MAX} bytes",
            hint="use a shorter path, or change into its directory and name it from there",
            details={"socket": path},
        )


def check_server(path: str, sock: socket.socket) -> None:
    """Refuse to speak to a socket that another user may have put there."""
    uid = credentials_of(sock).uid
    directory = os.path.dirname(path) or "."
    if uid in (-1, 0, os.geteuid()) or uid == trusted_owner(directory):
        return
    raise AdminError(
        Code.PERMISSION,
        f"{path} is served by user {uid}, neither root nor you, and {directory} does not belong to "
        "that user alone: it may not be your raftd. Nothing was sent",
        hint="if it is, move its --admin-socket to a directory in which only its user can write, "
        "and not directly below /tmp",
        details={"socket": path, "uid": uid},
    )


def cannot_connect(path: str, error: OSError) -> AdminError:
    """Return the error of a socket that could not be connected to, with what that means."""
    code, hint = Code.CONNECT, None
    if error.errno in (EACCES, EPERM):
        code, why = Code.PERMISSION, "no permission to connect"
    elif error.errno == ENOENT:
        why = "no such socket: raftd does not run here"
    elif error.errno == ECONNREFUSED:
        why = "no process listens: raftd has ended without removing its socket"
        hint = "start raftd again, or remove the file"
    elif error.errno == EAGAIN:
        why = "too many clients wait to be accepted: raftd is suspended or overloaded"
        hint = "try again, or ask another member"
    else:
        why = f"cannot connect: {error.strerror or error}"
    details = {"socket": path, "errno": errorcode.get(error.errno or 0, "")}
    return AdminError(code, f"{path}: {why}", hint=hint, details=details)
