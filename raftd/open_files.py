"""The process's limit of open files, and the part of it that clients cannot take.

The kernel gives each new file the lowest free number. So if clients are refused the highest
numbers, those stay free for storage and peers, whatever else the process has open. That needs no
counting, and holds for several nodes in one program and for a limit that changes at run time.
"""

import contextlib
import resource
from typing import Final

RESERVE_MAX: Final = 2048
"""The reserve is a third of the limit, and at most this."""

_WANTED: Final = 1024 * 1024
_WANTED_LEAST: Final = 10240  # What macOS allows although its hard limit is infinite.


def limit() -> int:
    """Return the soft limit."""
    soft = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    return _WANTED if soft == resource.RLIM_INFINITY else soft


def raise_limit() -> None:
    """Raise the soft limit towards the hard one. It is low only for programs that use select()."""
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    for wanted in (_WANTED, _WANTED_LEAST):
        soft = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
        if soft > limit():
            with contextlib.suppress(OSError, ValueError):
                resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def first_reserved() -> int:
    """Return the lowest number of a descriptor that belongs to the reserve."""
    soft = limit()
    return soft - min(soft // 3, RESERVE_MAX)


def share(most: int, divisor: int) -> int:
    """Return how many files one user of the reserve may have: ``most``, or less at a low limit.

    Together they must leave some for the links between members: storage has an eighth of the limit,
    handshakes of clients a sixteenth, and every other user a thirty-second or less.
    """
    return min(most, max(2, limit() // divisor))
