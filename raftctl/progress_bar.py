"""Progress of a long operation: bars on a terminal, a line every two seconds elsewhere."""

from __future__ import annotations

import os
import shutil
import time
from typing import Final, Self

from raftctl.output import Output, safe

LINE_SECONDS: Final = 2.0
"""Seconds between two plain lines."""
COUNT_SECONDS: Final = 0.25
"""Seconds between two redraws of a count, and before the first."""
WIDTH: Final = 40


class Bars:
    """A progress bar for each member, removed at the end; a context manager."""

    def __init__(self, out: Output, title: str) -> None:
        self._out = out
        self._title = title
        self._live = out.live and not out.quiet and out.stderr.isatty()
        self._rows: dict[int, str] = {}
        self._printed_at: dict[int, float] = {}
        self._last_lines: dict[int, str] = {}
        self._began = time.monotonic()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc_info: object) -> None:
        if self._rows:
            self._draw(f"\x1b[{len(self._rows)}A\x1b[J")

    def update(self, key: int, done: int, total: int, note: str = "") -> None:
        """Show the progress of the member with the id ``key``, or with 0 of the whole operation.

        A ``total`` of 0 means unknown, and gives no bar.
        """
        name = f"{self._title}: node {key}" if key else self._title
        if self._live:
            up = f"\x1b[{len(self._rows)}A" if self._rows else ""
            amount = f" {done:,}" if done else ""
            if total:
                bar = "#" * (WIDTH * min(done, total) // total)
                amount = f" [{bar:.<{WIDTH}}] {done}/{total}"
            self._rows[key] = f"{name}{amount} {note}"
            # A row that wraps would not be overwritten by the next redraw.
            columns = shutil.get_terminal_size().columns
            rows = [safe(row)[:columns] for row in self._rows.values()]
            self._draw(up + "".join(f"\x1b[K{row}\n" for row in rows))
        elif time.monotonic() - self._printed_at.get(key, self._began) >= LINE_SECONDS:
            self._printed_at[key] = time.monotonic()
            about = f": {note.removeprefix('is ')}" if note else ""
            amount = f" at {done} of {total}" if total else f" at {done:,}" if done else ""
            line = f"{name}{amount}{about}"
            if line != self._last_lines.get(key):
                self._last_lines[key] = line
                self._out.note(line)

    def _draw(self, text: str) -> None:
        self._out.stderr.write(text)
        self._out.stderr.flush()


class Count:
    """A count without a known end, on standard error if that is a terminal; a context manager.

    Args:
        printing: The command prints while it counts, so a terminal needs no count.
    """

    def __init__(self, out: Output, unit: str, *, printing: bool = False) -> None:
        self._out = out
        self._unit = unit
        terminal = out.stderr.isatty() and os.environ.get("TERM", "dumb") != "dumb"
        self._live = terminal and not out.quiet and not (printing and out.stdout.isatty())
        self._due = time.monotonic() + COUNT_SECONDS
        self._shown = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc_info: object) -> None:
        if self._shown:
            self._draw("")

    def update(self, done: int) -> None:
        if self._live and (now := time.monotonic()) >= self._due:
            self._due, self._shown = now + COUNT_SECONDS, True
            self._draw(f"{done:,} {self._unit}")

    def _draw(self, text: str) -> None:
        self._out.stderr.write(f"\r\x1b[K{text}")
        self._out.stderr.flush()
