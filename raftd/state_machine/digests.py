"""The rolling digests of recent entries, by which members at different positions are compared."""

from collections.abc import Iterable
from typing import Final

RECENT_ENTRIES: Final = 2048
"""The digest of each of the last applied entries is kept, for at least this many."""

CHECKPOINT_ENTRIES: Final = 1024
"""The digest at each multiple of this index is a checkpoint. Under load, members report positions
that are far apart, but pass the same checkpoints."""

_CHECKPOINTS_MAX: Final = 256


class DigestHistory:
    """The digests since a state was loaded at ``index`` with ``digest``.

    Attributes:
        append: Adds the digest after the next entry.
    """

    def __init__(self, index: int, digest: bytes) -> None:
        self._first = index
        self._recent = [digest]
        self._checkpoints: dict[int, bytes] = {}
        self._kept: dict[int, bytes] = {}
        self.append = self._recent.append

    def at(self, index: int) -> bytes | None:
        """Return the digest after the entry at ``index``; None if it is not known."""
        if 0 <= index - self._first < len(self._recent):
            return self._recent[index - self._first]
        return self._checkpoints.get(index) or self._kept.get(index)

    def continues(self, former: "DigestHistory") -> bool:
        """Return whether its first state is known to be one that ``former`` has passed."""
        return former.at(self._first) == self._recent[0]

    def trim(self, keep: Iterable[int] = ()) -> None:
        """Forget all but the checkpoints, the recent digests and those at the indexes ``keep``."""
        surplus = len(self._recent) - RECENT_ENTRIES
        if surplus <= 0:
            return
        self._kept = {index: digest for index in keep if (digest := self.at(index))}
        first, checkpoints = self._first, self._checkpoints
        for index in range(
            first + -first % CHECKPOINT_ENTRIES, first + surplus, CHECKPOINT_ENTRIES
        ):
            checkpoints[index] = self._recent[index - first]
        while len(checkpoints) > _CHECKPOINTS_MAX:
            del checkpoints[next(iter(checkpoints))]
        del self._recent[:surplus]
        self._first += surplus


def checkpoint_before(index: int) -> int:
    """Return the last checkpoint up to ``index``."""
    return index - index % CHECKPOINT_ENTRIES
