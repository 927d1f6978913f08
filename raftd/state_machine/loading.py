"""Loads in-memory state from the store, in steps that a node can run beforehand."""

from collections.abc import Callable, Generator, Iterable, Iterator
from itertools import islice
from typing import Any, Final, Generic, TypeVar

from raftwire.limits import MIB

_Pair = tuple[bytes, bytes]

T = TypeVar("T")
Steps = Generator[None, None, T]
"""Yields every few milliseconds, and returns what it has loaded."""

STEP_RECORDS: Final = 1000
STEP_BYTES: Final = MIB


def in_chunks(
    scan: Callable[[bytes, bytes], Iterable[_Pair]], start: bytes, end: bytes
) -> Iterator[list[_Pair]]:
    """Yield the pairs of a range, as many at a time as one step can handle."""
    while True:
        # A new scan for each: the store may be closed between two steps.
        chunk, size = [], 0
        for pair in islice(scan(start, end), STEP_RECORDS):
            chunk.append(pair)
            if (size := size + len(pair[0]) + len(pair[1])) >= STEP_BYTES:
                break
        if chunk:
            yield chunk
        if len(chunk) < STEP_RECORDS and size < STEP_BYTES:
            return
        start = chunk[-1][0] + b"\x00"


class Loader(Generic[T]):
    """Runs ``load`` in steps, or at once if nobody has; see `raftd.snapshot.preload`."""

    def __init__(self, load: Callable[[Any], Steps[T]]) -> None:
        self._load = load
        self._preloaded: dict[int | None, T] = {}  # By epoch.

    def steps(self, records: Any) -> Iterator[None]:
        """Load the state for a later `load` from the same epoch."""
        self._preloaded = {records.epoch: (yield from self._load(records))}

    def discard(self) -> None:
        """Free the result of `steps`."""
        self._preloaded = {}

    def load(self, records: Any) -> T:
        """Return the state that ``records`` hold."""
        if (epoch := getattr(records, "epoch", None)) in self._preloaded:
            return self._preloaded.pop(epoch)
        steps = self._load(records)
        while True:
            try:
                next(steps)
            except StopIteration as end:
                loaded: T = end.value
                return loaded
