"""Keeps other users of this host away from a peer port that has no TLS.

Only accepted connections are checked. A dialed address may be translated, as a container's
published port is, so that no local socket matches it; or it may be another user's tunnel.
"""

import asyncio
import contextlib
import errno
import ipaddress
import os
import socket
import struct
from pathlib import Path
from typing import Final

from raftd.transport.tls import SecurityError

_TABLES: Final = (Path("/proc/self/net/tcp"), Path("/proc/self/net/tcp6"))
_LOCAL, _REMOTE, _STATE, _UID = 1, 2, 3, 7
_ESTABLISHED: Final = "01"
_MAPPED: Final = bytes(10) + b"\xff\xff"

# See sock_diag(7).
_NETLINK_SOCK_DIAG, _BY_FAMILY, _REQUEST, _TCP_ESTABLISHED = 4, 20, 1, 1
_QUESTION: Final = struct.Struct("=IHH8x BB2xI 2s2s16s16s4x8s")
_ANSWER: Final = struct.Struct("=4xH10x xB2x48x12xI")
"""The type of the message, and the socket's state and user."""

UNKNOWN: Final = -1
"""The uid of a local peer that has closed its socket, or whose socket is not found."""

CLOSED: Final = "closed"
"""The reason for refusing the former. It may be a port probe, or a member that has given up."""


def refuse_other_users(transport: asyncio.BaseTransport) -> None:
    """Raise SecurityError if a local peer runs as neither root nor this process's user."""
    peer, own = (transport.get_extra_info(name) for name in ("peername", "sockname"))
    if peer is None and transport.get_extra_info("socket") is not None:
        # The bytes that it sent before the reset could still be read.
        raise SecurityError("the connection was reset before its user could be checked", CLOSED)
    try:
        uid = user_at(peer[:2], own[:2]) if peer and own else None
    except OSError as error:
        if error.errno in (errno.EMFILE, errno.ENFILE):
            raise SecurityError(f"its user cannot be checked: {error.strerror}", "user") from None
        return  # This system has no /proc/net tables.
    if uid == UNKNOWN and _is_open(transport, peer[:2], own[:2]):
        raise SecurityError(
            "its user cannot be checked, because its socket was not found, as with a translated "
            "address or a socket that is bound to a device; connect directly or use TLS",
            "user",
        )
    if uid == UNKNOWN:
        raise SecurityError("the connection was closed before its user could be checked", CLOSED)
    if uid not in (None, 0, os.geteuid()):
        raise SecurityError(
            f"user {uid} of this host may not connect without TLS; root and the user that raftd "
            "runs as may",
            "user",
        )


def _is_open(transport: asyncio.BaseTransport, peer: tuple[str, int], own: tuple[str, int]) -> bool:
    with contextlib.suppress(OSError, AttributeError):
        if _look_up(peer, own) == UNKNOWN:  # Its FIN may still be in flight.
            return False
    with contextlib.suppress(OSError, AttributeError):
        info = transport.get_extra_info("socket").getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1)
        return bool(info[0] == _TCP_ESTABLISHED)
    return False


def user_at(peer: tuple[str, int], own: tuple[str, int]) -> int | None:
    """Return the uid of a local peer, or None for a remote one; OSError without /proc."""
    if peer[0] != own[0] and not ipaddress.ip_address(peer[0].partition("%")[0]).is_loopback:
        return None
    with contextlib.suppress(OSError, AttributeError):
        if (uid := _look_up(peer, own)) is not None:
            return uid
        # A kernel that cannot look sockets up says the same, but then of this end too.
        if _look_up(own, peer) is not None:
            return UNKNOWN
    return _search_tables(peer, own)


def _look_up(local: tuple[str, int], remote: tuple[str, int]) -> int | None:
    """Ask the kernel for the user of one socket; None if it finds none."""
    hosts = [ipaddress.ip_address(end[0].partition("%")[0]) for end in (local, remote)]
    family = socket.AF_INET if hosts[0].version == 4 else socket.AF_INET6
    question = _QUESTION.pack(
        *(_QUESTION.size, _BY_FAMILY, _REQUEST, family, socket.IPPROTO_TCP, 2**32 - 1),
        *(local[1].to_bytes(2), remote[1].to_bytes(2), hosts[0].packed, hosts[1].packed),
        b"\xff" * 8,  # Any cookie.
    )
    with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _NETLINK_SOCK_DIAG) as sock:
        sock.setblocking(False)  # The kernel has answered when the send returns.
        sock.send(question)
        answer, (sender, _) = sock.recvfrom(1024)
    if sender or len(answer) < _ANSWER.size:
        return None
    kind, state, uid = _ANSWER.unpack_from(answer)
    if kind != _BY_FAMILY:
        return None
    return int(uid) if state == _TCP_ESTABLISHED else UNKNOWN


def _search_tables(peer: tuple[str, int], own: tuple[str, int]) -> int:
    """Search all sockets of the host, which takes long if there are thousands."""
    ends = [(_encoded(*peer, mapped), _encoded(*own, mapped)) for mapped in (False, True)]
    ipv4, ipv6 = _TABLES
    tables = [ipv4, ipv6] if ipv6.exists() else [ipv4]
    # Twice, because the kernel may skip a row while other sockets open and close.
    for table in 2 * tables:
        for line in table.read_text().splitlines()[1:]:
            fields = line.split()
            if (fields[_LOCAL], fields[_REMOTE]) in ends:
                return int(fields[_UID]) if fields[_STATE] == _ESTABLISHED else UNKNOWN
    return UNKNOWN


def _encoded(host: str, port: int, mapped: bool) -> str:
    """Format an address as in /proc/net/tcp: 32-bit words in the machine's byte order."""
    packed = ipaddress.ip_address(host.partition("%")[0]).packed
    if len(packed) == 4 and mapped:
        packed = _MAPPED + packed
    words = struct.unpack(f"={len(packed) // 4}I", packed)
    return f"{''.join(f'{word:08X}' for word in words)}:{port:04X}"
