"""A fake admin socket that answers requests with a handler function."""

from __future__ import annotations

import shutil
import socket
import tempfile
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Self

from raftwire.admin import Request, Response, parse_request
from raftwire.frame import FrameDecoder, encode_frame
from raftwire.limits import PEER_FRAME_BYTES_MAX

Handler = Callable[[Request, "FakeConnection"], bool]
"""Answers a request on its connection; returns whether the connection stays open."""


class FakeConnection:
    """An accepted connection, as a handler sees it."""

    def __init__(self, sock: socket.socket) -> None:
        self.sock = sock

    def answer(self, request: Request, response: Response, *, more: bool = False) -> None:
        """Send one answer to a request."""
        response.id = request.id
        response.more = more
        response.node = response.node or 1
        self.raw(encode_frame(response.SerializeToString()))

    def raw(self, data: bytes) -> None:
        """Send any bytes."""
        self.sock.sendall(data)


class FakeNode:
    """A Unix socket whose requests a handler answers; a context manager that listens."""

    def __init__(self, handler: Handler) -> None:
        self.folder = Path(tempfile.mkdtemp(dir="/tmp"))
        self.socket = str(self.folder / "2.sock")
        #: Every request received, in order.
        self.requests: list[Request] = []
        #: Connections accepted.
        self.accepted = 0
        self._handler = handler
        self._listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self._connections: list[socket.socket] = []
        self._threads: list[threading.Thread] = []

    def __enter__(self) -> Self:
        self._listener.bind(self.socket)
        self._listener.listen(64)
        self._spawn(self._accept)
        return self

    def _spawn(self, target: Callable[..., None], *args: object) -> None:
        thread = threading.Thread(target=target, args=args, daemon=True)
        self._threads.append(thread)
        thread.start()

    def _accept(self) -> None:
        while True:
            try:
                sock, _ = self._listener.accept()
            except OSError:
                return
            self.accepted += 1
            self._connections.append(sock)
            self._spawn(self._serve, sock)

    def _serve(self, sock: socket.socket) -> None:
        decoder = FrameDecoder(PEER_FRAME_BYTES_MAX)
        connection = FakeConnection(sock)
        try:
            while data := sock.recv(65536):
                for frame in decoder.feed(data):
                    request = parse_request(frame)
                    self.requests.append(request)
                    if not self._handler(request, connection):
                        return
        except OSError:
            return
        finally:
            # shutdown reaches the client even while another thread is in recv.
            with suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)
            sock.close()

    def __exit__(self, *_: object) -> None:
        for sock in (self._listener, *self._connections):
            with suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)
            sock.close()
        for thread in self._threads:
            thread.join(5)
        shutil.rmtree(self.folder)
