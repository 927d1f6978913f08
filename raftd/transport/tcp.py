"""The progress of a TCP connection's output, which a program cannot tell from its own writes."""

import socket
import sys
from struct import Struct
from typing import Final

_INFO: Final = Struct("=24xI92xQ16xI")
"""Of Linux's ``struct tcp_info``: tcpi_unacked, tcpi_bytes_acked and tcpi_notsent_bytes."""


def acknowledged_if_sending(sock: socket.socket) -> int:
    """Return the bytes that the other end has acknowledged so far, if the kernel still has more.

    Returns 0 if it has none, and for a socket or a system that does not tell.
    """
    if sys.platform != "linux":
        return 0
    try:
        info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _INFO.size)
    except OSError, ValueError:
        return 0
    if len(info) < _INFO.size:
        return 0
    unacknowledged, acknowledged, unsent = _INFO.unpack(info)
    return int(acknowledged) if unacknowledged or unsent else 0
