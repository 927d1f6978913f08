"""Reserves loopback TCP ports for daemons that are about to start."""

from __future__ import annotations

import collections
import errno
import random
from typing import Final

from raftwire._transport._ports import ReservedPort

_PORTS: Final = range(20_000, 32_000)
"""Below the kernel's range of ephemeral ports."""

_HELD: Final[collections.deque[ReservedPort]] = collections.deque(maxlen=256)


def free_port() -> int:
    """Return a loopback port that no process uses, and that no second call returns."""
    for port in random.sample(_PORTS, len(_PORTS)):
        try:
            _HELD.append(ReservedPort(port))
        except OSError as error:
            if error.errno not in (errno.EADDRINUSE, errno.EACCES):  # Another port would fail too.
                raise
        else:
            return port
    raise OSError("no port is free on 127.0.0.1")
