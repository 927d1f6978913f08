"""The JSON-lines protocol between raftctl and ``python -m raftd.offline``.

The arguments are one JSON object on standard input. Each output line is an object with one field:
any number of ``item`` and ``progress`` lines, then one ``result`` or ``error``.
"""

import json
import sys
import time
from collections.abc import Callable, Mapping
from typing import Any, Final

from raftd.legacy.convert import Progress as ConversionProgress

Arguments = Mapping[str, Any]
Result = Mapping[str, Any]

_PROGRESS_SECONDS: Final = 0.2


def emit(kind: str, value: object) -> None:
    """Write one line."""
    sys.stdout.write(json.dumps({kind: value}) + "\n")
    sys.stdout.flush()


class Progress:
    """Reports the progress of one phase a few times per second. A total of 0 means unknown."""

    def __init__(self, phase: str, total: int = 0) -> None:
        self._phase = phase
        self._total = total
        self._next = 0.0

    def __call__(self, done: int) -> None:
        """Report that ``done`` of the total is done."""
        if (now := time.monotonic()) >= self._next:
            self._next = now + _PROGRESS_SECONDS
            emit("progress", {"done": done, "total": self._total, "note": self._phase})


def conversion_progress() -> Callable[[ConversionProgress], None]:
    """Return a function that reports the steps of a migration from an earlier format."""
    phases: dict[str, Progress] = {}

    def report(step: ConversionProgress) -> None:
        phases.setdefault(step.part, Progress(f"migrating {step.part}", step.total))(step.done)

    return report
