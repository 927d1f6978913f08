"""Reserves loopback TCP ports for daemons that are about to start."""

from __future__ import annotations

import collections
import errno
import itertools
import random
from typing import Final

from raftwire._transport._ports import ReservedPort

_PORTS: Final = range(20_000, 32_000)
"""Below the kernel's range of ephemeral ports."""

_HELD: Final[collections.deque[ReservedPort]] = collections.deque(maxlen=256)


def free_port() -> int:
    """Return a loopback port that no process uses, and that no second call returns."""
    first = random.randrange(len(_PORTS))  # noqa: S311
    for port in itertools.chain(_PORTS[first:], _PORTS[:first]):
        try:
            _HELD.append(ReservedPort(port))
        except OSError as error:
            if error.errno not in (errno.EADDRINUSE, errno.EACCES):  # Another port would fail too.
                raise
        else:
            return port
    raise OSError("no port is free on 127.0.0.1")
