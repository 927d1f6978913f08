"""Checks whether a start could listen on the addresses that the settings name."""

import errno
import ipaddress
import socket
import struct
from collections import Counter
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import Any, Final

from raftd.config.daemon_config import DaemonConfig, shared_ports
from raftd.config.values import ALL_INTERFACES, includes, is_ip_address
from raftd.transport.listen import ip_of
from raftwire.values import split_address, without_needless_zone

_ANY_IPV6: Final = ALL_INTERFACES[1]
_SOCKET_TABLES: Final = ("/proc/self/net/tcp", "/proc/self/net/tcp6")
_LISTENING: Final = "0A"
"""The state of a listening socket in those tables."""


def _addresses_of(config: DaemonConfig) -> dict[str, str]:
    """Return the addresses on which a node listens, by flag."""
    addresses = {
        "--listen": config.listen,
        "--metrics-listen": config.metrics_listen,
        "--client-listen": config.client_listen,
    }
    return {flag: address for flag, address in addresses.items() if address is not None}


def check_ports(config: DaemonConfig, own: Collection[str] | None) -> Iterator[str]:
    """Yield the problems with the addresses of ``config``.

    Args:
        own: The addresses of the running node, which a restart frees; None if they are unknown.
    """
    yield from shared_ports(_addresses_of(config), _resolve)
    for flag, address in _addresses_of(config).items():
        if (error := _bind_error(address, own)) is None:
            continue
        if error.errno == errno.EADDRINUSE:
            yield f"{flag} {address} is in use by another process"
        # A start waits until the host name in --listen resolves to this host.
        elif (
            flag != "--listen"
            or error.errno == errno.EACCES
            or is_ip_address(split_address(address)[0])
        ):
            yield f"cannot listen on {flag} {address}: {error.strerror}"


def _look_up(host: str, port: int) -> list[tuple[int, tuple[Any, ...]]]:
    """Return the families and socket addresses of a host."""
    found = socket.getaddrinfo(without_needless_zone(host), port, type=socket.SOCK_STREAM)
    return [(family, target) for family, _, _, _, target in found]


def _resolve(host: str) -> list[str]:
    try:
        return [ip_of(target) for _, target in _look_up(host, 0)]
    except OSError:
        return []  # `_bind_error` reports it.


def _bind_error(address: str, own: Collection[str] | None) -> OSError | None:
    """Return the error that would prevent binding to ``address`` once ``own`` is free, or None."""
    host, port = split_address(address)
    try:
        found = _look_up(host, port)
    except OSError as error:
        return error
    unavailable = []
    for family, target in found:
        try:
            with socket.socket(family) as sock:
                # With SO_REUSEADDR and no listen(), this cannot block a starting node.
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                # As the node's own sockets; for ``::`` it has a second one for IPv4.
                if family == socket.AF_INET6 and target[0] != _ANY_IPV6:
                    sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
                sock.bind(target)
        except OSError as error:
            if error.errno in (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT):
                unavailable.append(error)
            elif error.errno != errno.EADDRINUSE or not _is_freed(ip_of(target), port, own):
                return error
    return unavailable[0] if len(unavailable) == len(found) else None


def _is_freed(ip: str, port: int, own: Collection[str] | None) -> bool:
    """Return whether an address that is in use is so only because of the node's own sockets."""
    if own is None:
        return True
    hosts = [host for host, own_port in map(split_address, own) if own_port == port]
    if not all(map(is_ip_address, hosts)):
        return True  # A name may have had this address when the node started.
    own_ips = {each for host in hosts for each in _resolve(host)}  # In their usual spelling.
    if any(includes(each, ip) for each in own_ips):
        return True
    if not any(includes(ip, each) for each in own_ips):
        return False
    # The node moves to all interfaces, so its own socket hides any other from bind().
    others = Counter(_listening_ips(port)) - Counter(each.partition("%")[0] for each in own_ips)
    return not any(includes(ip, each) for each in others)


def _listening_ips(port: int) -> Iterator[str]:
    """Yield the address of each socket that listens at a port: on Linux, without zones.

    psutil reads the same tables, but first the descriptors of every process on the host, which is
    too slow for a check that a running node repeats.
    """
    for table in _SOCKET_TABLES:
        try:
            rows = Path(table).read_text().splitlines()[1:]
        except OSError:
            continue
        for row in rows:
            _, local, _, state, *_ = row.split()
            ip, _, local_port = local.partition(":")
            if state == _LISTENING and int(local_port, 16) == port:
                yield _decode_ip(ip)


def _decode_ip(digits: str) -> str:
    """Decode an address of the tables: words of 32 bits, each in this host's byte order."""
    words = [int(digits[at : at + 8], 16) for at in range(0, len(digits), 8)]
    ip = ipaddress.ip_address(struct.pack(f"={len(words)}I", *words))
    return str(ip.ipv4_mapped or ip if isinstance(ip, ipaddress.IPv6Address) else ip)
