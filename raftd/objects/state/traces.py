"""Notices that the program changes a value which a read has changed."""

from typing import Any

from raftd.objects.state.visits import Path, Saved, is_large, part_at


class Trace:
    """The parts of a value that changed during a read, as the reads since have left them.

    Of a large part only the length is kept, so that a read still costs what it uses.

    Attributes:
        is_shared: The program changes the value too, so it may have made the first change.
    """

    def __init__(self, value: Any, paths: list[Path], *, is_shared: bool) -> None:
        self._value, self._paths, self.is_shared = value, [*{(), *paths}], is_shared
        self._left = Saved(self._sample())

    def _sample(self) -> list[Any]:
        parts = (part_at(self._value, path) for path in self._paths)
        return [len(part) if is_large(part) else part for part in parts]

    def check_shared(self) -> bool:
        """Bring `is_shared` up to date, between two reads; return it."""
        self.is_shared = self.is_shared or not self._left.matches(self._sample())
        return self.is_shared

    def after_read(self) -> None:
        if not (self.is_shared or self._left.matches(sample := self._sample())):
            self._left = Saved(sample)
