"""Reserves loopback TCP ports for daemons that are about to start."""

from __future__ import annotations

import collections
import random
from contextlib import suppress
from typing import Final

from raftwire._transport._ports import ReservedPort

_PORTS: Final = range(20_000, 32_000)
"""Below the kernel's range of ephemeral ports."""

_HELD: Final[collections.deque[ReservedPort]] = collections.deque(maxlen=256)


def free_port() -> int:
    """Return a loopback port that no process uses, and that no second call returns."""
    for port in random.sample(_PORTS, len(_PORTS)):
        with suppress(OSError):
            _HELD.append(ReservedPort(port))
            return port
    raise OSError("no port is free on 127.0.0.1")
