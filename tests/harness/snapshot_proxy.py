"""A TCP proxy in front of a node that delays, cuts or damages the snapshots sent to it.

It forwards whole frames, so the result does not depend on buffer sizes or on the speed of the
machine.
"""

from __future__ import annotations

import contextlib
import socket
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Self

from raftwire.peer import Hello, PeerFrame


class Cut(Exception):
    """Raised by a rule: the connection is cut after ``rest`` was forwarded."""

    def __init__(self, rest: bytes = b"") -> None:
        super().__init__()
        self.rest = rest


Rule = Callable[[int, PeerFrame, bytes], bytes]
"""(attempt from 1, frame, its payload) -> the payload to forward; may raise `Cut`."""


@dataclass(frozen=True)
class ForwardedChunk:
    """A chunk of a snapshot that was forwarded unchanged."""

    attempt: int
    offset: int
    size: int
    at: float
    """When, by the monotonic clock."""

    @property
    def end(self) -> int:
        """The offset after the chunk."""
        return self.offset + self.size


class SnapshotProxy:
    """Forwards connections to another port, and applies ``rule`` to each frame of a snapshot.

    Attributes:
        rule: May be changed at any time; None: forward everything.
        hold_from: Chunks from this offset wait until it is None or the connection is cut.
        chunks: The chunks that were forwarded unchanged.
        resumed: By attempt, the offset from which the receiver continues.
        attempts: The number of snapshot connections.
    """

    def __init__(self, target: int) -> None:
        self._target = target
        self.rule: Rule | None = None
        self.hold_from: int | None = None
        self.chunks: list[ForwardedChunk] = []
        self.resumed: dict[int, int] = {}
        self.attempts = 0
        self.holding = False
        self._cuts = 0
        self._open: set[socket.socket] = set()
        self._server = socket.create_server(("127.0.0.1", 0))
        self.port: int = self._server.getsockname()[1]
        threading.Thread(target=self._accept, daemon=True).start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        with contextlib.suppress(OSError):
            # Closing the socket does not wake a thread that waits in accept.
            self._server.shutdown(socket.SHUT_RDWR)
        self._server.close()
        self.cut()

    @property
    def carried(self) -> int:
        """The size of the forwarded chunks in bytes."""
        return sum(sent.size for sent in self.chunks)

    def cut(self) -> None:
        """Cut all connections, and drop the chunks that wait."""
        self._cuts += 1
        for sock in list(self._open):
            with contextlib.suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)

    def _accept(self) -> None:
        while True:
            try:
                client, _ = self._server.accept()
            except OSError:
                return
            threading.Thread(target=self._serve, args=(client,), daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        try:
            node = socket.create_connection(("127.0.0.1", self._target), 5.0)
        except OSError:
            client.close()
            return
        node.settimeout(None)
        self._open |= {client, node}
        try:
            hello = _frame(client)
            node.sendall(_framed(hello))
            if Hello.FromString(hello).kind == Hello.SNAPSHOT:
                self.attempts += 1
                attempt = self.attempts
                back = threading.Thread(
                    target=self._answers, args=(node, client, attempt), daemon=True
                )
                back.start()
                self._snapshot(client, node, attempt)
            else:
                back = threading.Thread(target=_pump, args=(node, client), daemon=True)
                back.start()
                _pump(client, node)
            # The node receives everything that was forwarded before its connection ends.
            back.join()
        except OSError:
            pass
        finally:
            self._open -= {client, node}
            client.close()
            node.close()

    def _snapshot(self, client: socket.socket, node: socket.socket, attempt: int) -> None:
        cuts = self._cuts
        try:
            while True:
                payload = _frame(client)
                frame = PeerFrame.FromString(payload)
                passed = payload if self.rule is None else self.rule(attempt, frame, payload)
                if frame.HasField("chunk"):
                    while self.hold_from is not None and frame.chunk.offset >= self.hold_from:
                        self.holding = True
                        if self._cuts != cuts:
                            return
                        time.sleep(0.01)
                    self.holding = False
                node.sendall(_framed(passed))
                if frame.HasField("chunk") and passed == payload:
                    chunk = frame.chunk
                    self.chunks.append(
                        ForwardedChunk(attempt, chunk.offset, len(chunk.data), time.monotonic())
                    )
        except Cut as cut:
            node.sendall(cut.rest)
            with contextlib.suppress(OSError):
                client.shutdown(socket.SHUT_RDWR)
        finally:
            with contextlib.suppress(OSError):
                node.shutdown(socket.SHUT_WR)

    def _answers(self, node: socket.socket, client: socket.socket, attempt: int) -> None:
        try:
            client.sendall(_framed(_frame(node)))  # The reply to the hello.
            while True:
                payload = _frame(node)
                frame = PeerFrame.FromString(payload)
                if frame.HasField("resume"):
                    self.resumed.setdefault(attempt, frame.resume.offset)
                with contextlib.suppress(OSError):
                    client.sendall(_framed(payload))
        except OSError:
            with contextlib.suppress(OSError):
                client.shutdown(socket.SHUT_RDWR)


def _framed(payload: bytes) -> bytes:
    return len(payload).to_bytes(4, "big") + payload


def _frame(sock: socket.socket) -> bytes:
    return _exactly(sock, int.from_bytes(_exactly(sock, 4), "big"))


def _exactly(sock: socket.socket, size: int) -> bytes:
    data = bytearray()
    while len(data) < size:
        chunk = sock.recv(size - len(data))
        if not chunk:
            raise ConnectionResetError
        data += chunk
    return bytes(data)


def _pump(source: socket.socket, target: socket.socket) -> None:
    try:
        while chunk := source.recv(64 * 1024):
            target.sendall(chunk)
    except OSError:
        pass
    finally:
        with contextlib.suppress(OSError):
            target.shutdown(socket.SHUT_WR)
