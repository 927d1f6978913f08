"""The base of all fuzzing targets."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from pathlib import Path
from typing import Any, ClassVar, Final

CORPUS: Final = Path(__file__).parent / "corpus"


class Finding(AssertionError):
    """A target behaved incorrectly."""


class Target(ABC):
    """Code that decodes bytes."""

    name: ClassVar[str]

    def __init__(self) -> None:
        self.accepted = 0
        self.refused = 0

    @abstractmethod
    def seeds(self) -> list[bytes]:
        """Return valid input to start from."""

    @abstractmethod
    def run(self, data: bytes) -> None:
        """Run it with one input.

        Raises:
            Exception: A finding.
        """

    def kept(self) -> list[bytes]:
        """Return the inputs of the corpus."""
        folder = CORPUS / self.name
        return [path.read_bytes() for path in sorted(folder.glob("*"))] if folder.is_dir() else []

    def close(self) -> None:  # noqa: B027  (most have none)
        """Release its resources."""

    def tried(self, call: Callable[[], Any], *refusals: type[Exception]) -> Any:
        """Return the result of ``call``; None if it raises one of ``refusals``."""
        try:
            found = call()
        except refusals:
            self.refused += 1
            return None
        self.accepted += 1
        return found
