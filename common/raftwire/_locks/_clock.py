"""The clock of leases."""

from __future__ import annotations

import time
from typing import Final

# Linux stops CLOCK_MONOTONIC while the host is suspended; macOS and FreeBSD do not.
_CLOCK: Final = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)


def now() -> float:
    """Return the seconds on a clock that never goes back and counts suspend.

    All processes of a host share it.
    """
    return time.clock_gettime(_CLOCK)
