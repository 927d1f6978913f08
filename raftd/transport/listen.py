"""Listening sockets, whose connections are accepted one by one."""

import _socket
import asyncio
import errno
import itertools
import socket
import weakref
from collections.abc import Callable
from typing import Any, Final

from raftd import open_files
from raftd.config.values import is_ip_address
from raftwire._transport._link import addresses_of
from raftwire.values import join_address, split_address, without_needless_zone

_BACKLOG: Final = 1024
_ACCEPT_RETRY: Final = 1.0
_EXHAUSTED: Final = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM})
"""Errors of accept() that persist until a descriptor or memory is freed."""
_BATCH: Final = 16
"""Connections accepted in one round of the loop, in which none of them can be refused yet."""
_RESERVE_PAUSE: Final = 0.001

Accepted = Callable[[socket.socket, Any], float | None]
"""Takes a new socket and its peer's address; may return seconds to wait before the next one."""

_LISTENERS: Final[weakref.WeakSet[socket.socket]] = weakref.WeakSet()


def ip_of(address: tuple[Any, ...]) -> str:
    """Return the IP address in a socket's address, with the zone of a link-local one."""
    ip, _, *ipv6 = address
    return f"{ip}%{ipv6[1]}" if ipv6 and ipv6[1] else str(ip)


def bound_addresses() -> set[str]:
    """Return the IP addresses and ports that `listen` has bound in this process, and still has."""
    names = (each.getsockname() for each in _LISTENERS if each.fileno() >= 0)
    return {join_address(ip_of(name), name[1]) for name in names}


async def listen(
    address: str,
    accepted: Accepted,
    failed: Callable[[OSError], None] = lambda error: None,
) -> list[asyncio.Task[None]]:
    """Listen on ``host:port``, and return the tasks that accept connections until cancelled.

    Args:
        failed: Called with each error of accept().

    Raises:
        OSError: The address cannot be bound.
    """
    listeners = await _listeners(*split_address(address))
    _LISTENERS.update(listeners)
    return [serve(each, accepted, failed) for each in listeners]


def serve(
    listener: socket.socket,
    accepted: Accepted,
    failed: Callable[[OSError], None] = lambda error: None,
) -> asyncio.Task[None]:
    """Return a task that accepts connections until it is cancelled, and then closes the socket."""
    listener.setblocking(False)
    task = asyncio.create_task(_accept(listener, accepted, failed), name="accept")
    task.add_done_callback(lambda _: listener.close())  # It may be cancelled before it has begun.
    return task


async def _accept(
    listener: socket.socket, accepted: Accepted, failed: Callable[[OSError], None]
) -> None:
    with listener:
        for number in itertools.count(1):
            try:
                sock, peer = await _next_connection(listener)
            except OSError as error:
                failed(error)
                await asyncio.sleep(_ACCEPT_RETRY if error.errno in _EXHAUSTED else 0)
                continue
            in_reserve = sock.fileno() >= open_files.first_reserved()
            pause = accepted(sock, peer) or in_reserve * _RESERVE_PAUSE
            if pause or not number % _BATCH:
                await asyncio.sleep(pause)


async def _next_connection(listener: socket.socket) -> tuple[socket.socket, Any]:
    """Not ``sock_accept``, which may accept after its cancellation, and then logs a traceback."""
    loop = asyncio.get_running_loop()
    while True:
        try:
            sock, peer = listener.accept()
        except BlockingIOError:
            readable = asyncio.Event()
        else:
            sock.setblocking(False)
            return sock, peer
        loop.add_reader(descriptor := listener.fileno(), readable.set)
        try:
            await readable.wait()
        finally:
            loop.remove_reader(descriptor)


async def _listeners(host: str, port: int) -> list[socket.socket]:
    """Return listening sockets, one for each address of ``host``; ``::`` includes IPv4."""
    targets: dict[tuple[int, Any], None]
    if is_ip_address(host):
        host = without_needless_zone(host)
        numeric = socket.AI_PASSIVE | socket.AI_NUMERICHOST
        # A program's wrapper of `socket.getaddrinfo` may block, fail or filter the address out.
        found = _socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=numeric)
        targets = dict.fromkeys((family, address) for family, _, _, _, address in found)
    else:
        try:
            targets = dict.fromkeys(await addresses_of(host, port))
        except OSError as error:  # The class tells a failed lookup from a failed bind.
            raise socket.gaierror(*error.args) from None
    if any(address[0] == "::" for _, address in targets):
        # A socket of its own: one for both families would report its peers as ::ffff:10.0.0.1.
        targets[socket.AF_INET, ("0.0.0.0", port)] = None  # noqa: S104
    made: list[socket.socket] = []
    unavailable: OSError | None = None
    try:
        for family, address in targets:
            try:
                made.append(socket.create_server(address, family=family, backlog=_BACKLOG))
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
