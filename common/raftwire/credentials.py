"""The process and user at the other end of a Unix socket, from the kernel."""

from __future__ import annotations

import os
import socket
import stat
from struct import Struct, unpack
from typing import Final, NamedTuple

from raftwire._transport._interrupts import raise_if_interrupt

_UCRED: Final = Struct("iII")
_SO_PEERGROUPS: Final = 59
_GROUPS_BYTES_MAX: Final = 1024
"""The most that Python reads of a socket option: enough for 256 groups."""

# macOS and FreeBSD: struct xucred, by the option LOCAL_PEERCRED of level SOL_LOCAL.
_SOL_LOCAL: Final = 0
_LOCAL_PEERCRED: Final = 1
_XUCRED: Final = Struct("IIh2x16I")


class Credentials(NamedTuple):
    """The process at the other end: for a client, the one that made the socket listen."""

    #: 0: not known.
    pid: int
    #: -1: not known.
    uid: int
    groups: frozenset[int]


def credentials_of(sock: socket.socket) -> Credentials:
    """Return the process at the other end.

    On systems that do not report it, only the modes of the socket and its directory protect it.
    """
    option = getattr(socket, "SO_PEERCRED", None)
    try:
        if option is None:
            raw = sock.getsockopt(_SOL_LOCAL, _LOCAL_PEERCRED, _XUCRED.size)
            _, uid, count, *groups = _XUCRED.unpack(raw)
            return Credentials(0, uid, frozenset(groups[:count]))
        pid, uid, gid = _UCRED.unpack(sock.getsockopt(socket.SOL_SOCKET, option, _UCRED.size))
    except OSError as error:
        raise_if_interrupt(error)
        return Credentials(0, -1, frozenset())
    try:
        more = sock.getsockopt(socket.SOL_SOCKET, _SO_PEERGROUPS, _GROUPS_BYTES_MAX)
    except OSError as error:
        raise_if_interrupt(error)
        more = b""  # More groups than that, or another kernel: only the first one counts.
    return Credentials(pid, uid, frozenset({gid, *unpack(f"{len(more) // 4}I", more)}))


def trusted_owner(directory: str) -> int | None:
    """Return the user who may serve sockets in a directory, beside root and this user.

    That is its owner, unless another user can have made or changed it: because others may write in
    it, it is a link, or it lies in a directory that all users may write in, such as /tmp.
    """
    try:
        found, parent = os.lstat(directory), os.stat(os.path.join(directory, os.pardir))
    except OSError as error:
        raise_if_interrupt(error)
        return None
    others_may_write = found.st_mode & (stat.S_IWGRP | stat.S_IWOTH)
    if not stat.S_ISDIR(found.st_mode) or others_may_write or parent.st_mode & stat.S_IWOTH:
        return None
    return found.st_uid
