"""The transport of the asyncio client in asyncio's own event loop."""

from __future__ import annotations

import asyncio
import socket
from typing import Final

from raftwire._transport._interrupts import raise_if_interrupt
from raftwire._transport._socket import NO_SIGPIPE, RECEIVE_BYTES

_PAUSE_BYTES: Final = 64 * 1024
_RESUME_BYTES: Final = 16 * 1024
"""The unsent bytes at which the protocol stops and resumes writing, as in asyncio."""


class SelectorTransport(asyncio.Transport):
    """A transport that ends at an interrupt, which may have hidden the result of a system call.

    That of asyncio goes on after a ``KeyboardInterrupt`` or ``SystemExit``: it drops the bytes that
    it has just read, and sends again those that it has just sent.

    Each ``except BaseException`` first sets `_closing`, without a call, at which Python would run
    the next signal handler.
    """

    def __init__(self, sock: socket.socket, protocol: asyncio.Protocol) -> None:
        self._loop = asyncio.get_running_loop()
        self._sock = unclaimed(sock, self._loop)
        super().__init__({"socket": self._sock})
        self._protocol = protocol
        self._unsent = bytearray()
        self._closing = self._is_full = self._awaits_space = False

    def start(self) -> None:
        """Connect the protocol, and begin to read."""
        try:
            self._protocol.connection_made(self)
            self.resume_reading()
        except BaseException:
            self._closing = True
            self.abort()
            raise

    def pause_reading(self) -> None:
        if not self._closing:
            self._loop.remove_reader(self._sock.fileno())

    def resume_reading(self) -> None:
        if not self._closing:
            self._loop.add_reader(self._sock.fileno(), self._read)

    def _read(self) -> None:
        try:
            try:
                data = b"" if self._closing else self._sock.recv(RECEIVE_BYTES)
            except OSError as error:
                raise_if_interrupt(error, self._sock.recv)
                if not isinstance(error, BlockingIOError):
                    self.abort()
                return
            if data:
                self._protocol.data_received(data)
            else:
                self.abort()
        except BaseException as error:
            self._closing = True
            self.abort()
            if not (isinstance(error, OSError) and error.errno):
                raise

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Send as much as the socket takes now, and the rest when it has space."""
        if self._closing:
            self.abort()
            return
        try:
            self._unsent += data
            try:
                del self._unsent[: self._sock.send(self._unsent, NO_SIGPIPE)]
            except OSError as error:
                raise_if_interrupt(error, self._sock.send)
                if not isinstance(error, BlockingIOError):
                    self.abort(error)
                    return
            if self._unsent or self._awaits_space:
                self._pace()
        except BaseException as error:
            self._closing = True
            if not (isinstance(error, OSError) and error.errno):
                self.abort()
                raise
            self.abort(error)

    def _pace(self) -> None:
        """Wait for space while there are unsent bytes, and pause the protocol while many are."""
        size = len(self._unsent)
        if not size:
            self._loop.remove_writer(self._sock.fileno())
        elif not self._awaits_space:
            self._loop.add_writer(self._sock.fileno(), self.write, b"")
        self._awaits_space = size > 0
        if size > _PAUSE_BYTES and not self._is_full:
            self._is_full = True
            self._protocol.pause_writing()
        elif size <= _RESUME_BYTES and self._is_full:
            self._is_full = False
            self._protocol.resume_writing()

    def is_closing(self) -> bool:
        return self._closing

    def abort(self, error: OSError | None = None) -> None:
        """Close in the next turn. A further call completes one that was interrupted."""
        self._closing = True
        if self._sock.fileno() >= 0:
            self._loop.call_soon(self._finish, error)

    def _finish(self, error: OSError | None) -> None:
        if (descriptor := self._sock.fileno()) >= 0:
            # First: if an interrupt ends this call, the reader gives it another try.
            self._protocol.connection_lost(error)
            self._loop.remove_reader(descriptor)
            self._loop.remove_writer(descriptor)
            self._sock.close()
            self._unsent = bytearray()
            del self._protocol  # A cycle would keep its buffers until the collector runs.


def unclaimed(sock: socket.socket, loop: asyncio.AbstractEventLoop) -> socket.socket:
    """Return the socket, under another descriptor if the loop refuses to watch this one.

    If a program closes a socket and not its transport, asyncio keeps the number for that transport.
    """
    try:
        loop.remove_reader(sock.fileno())
    except RuntimeError:
        with sock:
            return unclaimed(sock.dup(), loop)
    return sock
