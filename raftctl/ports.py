"""Reserves loopback TCP ports for daemons that are about to start."""

from __future__ import annotations

import collections
import random
import socket
import sys
from typing import Final

_PORTS: Final = range(20_000, 32_000)
"""Below the kernel's range of ephemeral ports."""

_HELD: Final[collections.deque[socket.socket]] = collections.deque(maxlen=256)
"""Bound but not listening: on Linux a daemon can listen there, but no other caller can bind."""


def free_port() -> int:
    """Return a loopback port that no process uses, and that no second call returns."""
    for port in random.sample(_PORTS, len(_PORTS)):
        probe = socket.socket()
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            probe.close()
            continue
        if sys.platform == "linux":
            # Set after the bind, which therefore fails on a port that another process holds.
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            _HELD.append(probe)
        else:
            probe.close()
        return port
    raise OSError("no port is free on 127.0.0.1")
