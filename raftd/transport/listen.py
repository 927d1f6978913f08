"""Listening TCP sockets, whose connections are accepted one by one."""

import asyncio
import errno
import socket
from collections.abc import Callable
from typing import Final

from raftwire.values import split_address

_BACKLOG: Final = 1024
_ACCEPT_RETRY: Final = 1.0
_EXHAUSTED: Final = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM})
"""Errors of accept() that persist until a descriptor or memory is freed."""


async def listen(
    address: str,
    accepted: Callable[[socket.socket, object], None],
    failed: Callable[[OSError], None] = lambda error: None,
) -> list[asyncio.Task[None]]:
    """Listen on ``host:port``, and return the tasks that accept connections until cancelled.

    Args:
        accepted: Called with each new socket and its peer's address.
        failed: Called with each error of accept().

    Raises:
        OSError: The address cannot be bound.
    """
    loop = asyncio.get_running_loop()
    return [
        loop.create_task(_accept(listener, accepted, failed), name="accept")
        for listener in await _listeners(*split_address(address))
    ]


async def _accept(
    listener: socket.socket,
    accepted: Callable[[socket.socket, object], None],
    failed: Callable[[OSError], None],
) -> None:
    loop = asyncio.get_running_loop()
    with listener:
        while True:
            try:
                sock, peer = await loop.sock_accept(listener)
            except OSError as error:
                failed(error)
                await asyncio.sleep(_ACCEPT_RETRY if error.errno in _EXHAUSTED else 0)
                continue
            accepted(sock, peer)


async def _listeners(host: str, port: int) -> list[socket.socket]:
    """Return listening sockets, one for each address of ``host``."""
    numeric = socket.AI_PASSIVE | socket.AI_NUMERICHOST
    try:
        found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=numeric)
    except socket.gaierror:  # A name: the event loop resolves it in a thread.
        found = await asyncio.get_running_loop().getaddrinfo(
            host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
        )
    made: list[socket.socket] = []
    unavailable: OSError | None = None
    try:
        for family, _, _, _, address in dict.fromkeys(found):
            try:
                made.append(socket.create_server(address, family=family, backlog=_BACKLOG))
                made[-1].setblocking(False)
            except OSError as error:
                # A name may also have an IPv6 address that this host does not have.
                if error.errno not in (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT):
                    raise
                unavailable = error
        if not made and unavailable is not None:
            raise unavailable
    except BaseException:
        for sock in made:
            sock.close()
        raise
    return made
