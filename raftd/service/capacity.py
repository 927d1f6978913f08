"""Places for the connections of clients, and the records of those that were refused."""

import math
import time
from collections import Counter
from collections.abc import Callable
from typing import Final

from raftd import open_files
from raftd.consensus.pending import over_limit
from raftd.telemetry.logger import Log
from raftwire.errors import AdminError
from raftwire.limits import ADMIN_CONNECTIONS_RESERVED, KIB

CONNECTION_BYTES: Final = 256 * KIB
"""Of the process's memory limit. An idle TLS connection takes a quarter of this."""

SLICE_BYTES: Final = 32 * KIB
"""A long answer is given to TLS in writes of this size, and writing pauses when so much waits.

Its buffers never shrink, so a connection would keep the memory of its largest answer.
"""

_LOG_SECONDS: Final = 60.0


class OverLimit:
    """Counts the connections that were refused or closed, and logs each limit once a minute."""

    def __init__(self, log: Log) -> None:
        self._log = log
        self.counts: Counter[str] = Counter()  # By the name of the limit.
        self._logged_at: dict[tuple[str, str], float] = {}

    def note(self, error: AdminError, client: object, action: str = "refused") -> None:
        """Record that a connection was refused, or ``closed`` to make room."""
        limit, now = str(error.details["limit"]).replace(" ", "_"), time.monotonic()
        self.counts[limit] += 1
        if now - self._logged_at.get((limit, action), -math.inf) >= _LOG_SECONDS:
            self._logged_at[limit, action] = now
            self._log.warning(
                "client over a limit",
                limit=limit,
                action=action,
                client=str(client),
                reason=error.message,
                total=self.counts[limit],
            )


class Malformed:
    """Counts the requests that break their protocol, and logs each reason once a minute."""

    def __init__(self, log: Log) -> None:
        self._log = log
        self.count = 0
        self._logged_at: dict[str, float] = {}

    def note(self, client: str, reason: str) -> None:
        """Record a request; ``reason`` is one of a few texts, with nothing of the request."""
        self.count += 1
        now = time.monotonic()
        if now - self._logged_at.get(reason, -math.inf) >= _LOG_SECONDS:
            self._logged_at[reason] = now
            self._log.warning("malformed request", client=client, reason=reason, total=self.count)


class Capacity:
    """The places under one limit.

    Args:
        name, most: The limit's name, and a function that returns its value.
        uses_reserve: Connections may have descriptors of the reserve, because they are few.

    Attributes:
        memory: The process's memory limit in bytes, if it has one.
    """

    def __init__(
        self, name: str, most: Callable[[], int], over: OverLimit, *, uses_reserve: bool = False
    ) -> None:
        self._name, self._most, self._uses_reserve = name, most, uses_reserve
        self.over = over
        self.memory: int | None = None
        self._taken: set[object] = set()
        self._in_reserve: set[object] = set()

    def __len__(self) -> int:
        return len(self._taken)

    def take(self, holder: object, descriptor: int, *, operator: bool = False) -> AdminError | None:
        """Give a connection a place, or return why there is none.

        An ``operator`` has some places beyond each limit, and so gets in when clients have all.
        """
        count, name, most = len(self._taken), self._name, self._most()
        if self.memory is not None and self.memory // CONNECTION_BYTES < most:
            name, most = "memory", self.memory // CONNECTION_BYTES
        if count >= most + operator * min(ADMIN_CONNECTIONS_RESERVED, most // 4):
            return over_limit(name, count, most, f"{count} clients are connected")
        if not self._uses_reserve and descriptor >= (first := open_files.first_reserved()):
            if len(self._in_reserve) >= operator * open_files.share(ADMIN_CONNECTIONS_RESERVED, 64):
                return _no_files(count, descriptor, first)
            self._in_reserve.add(holder)
        self._taken.add(holder)
        return None

    def release(self, holder: object) -> None:
        """Free a connection's place, if it has one."""
        self._taken.discard(holder)
        self._in_reserve.discard(holder)


def _no_files(clients: int, files: int, most: int) -> AdminError:
    words = (
        f"{clients} clients are connected, and the rest of the process's {open_files.limit()} open "
        "files is kept for storage and peers"
    )
    error = over_limit("open_files", files, most, words)
    error.hint = "raise the node's limit of open files: LimitNOFILE in its unit, or ulimit -n"
    return error


def places(name: str, most: int, over: OverLimit) -> Capacity:
    """Return the capacity of a port with few clients, which must work when files are short."""
    return Capacity(name, lambda: open_files.share(most, 32), over, uses_reserve=True)
