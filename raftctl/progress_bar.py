"""Progress of a long operation: bars on a terminal, a line every two seconds elsewhere."""

from __future__ import annotations

import os
import shutil
import time
from typing import Final, Self

from raftctl.output import Output, safe

EVERY: Final = 2.0
"""Seconds between two plain lines."""
COUNT_EVERY: Final = 0.25
"""Seconds before a count is drawn, and drawn again."""
WIDTH: Final = 40


class Bars:
    """A progress bar for each member, removed at the end; a context manager."""

    def __init__(self, out: Output, title: str) -> None:
        self._out = out
        self._title = title
        self._live = out.live and not out.quiet and out.stderr.isatty()
        self._rows: dict[int, str] = {}
        self._told: dict[int, float] = {}
        self._said: dict[int, str] = {}
        self._began = time.monotonic()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc_info: object) -> None:
        if self._rows:
            self._draw(f"\x1b[{len(self._rows)}A\x1b[J")

    def update(self, key: int, done: int, total: int, note: str = "") -> None:
        """Show how much is done; ``key`` is a member's id, or 0 if it concerns no single one.

        A ``total`` of 0 is not known, and gives no bar.
        """
        name = f"{self._title}: node {key}" if key else self._title
        if self._live:
            up = f"\x1b[{len(self._rows)}A" if self._rows else ""
            amount = f" {done:,}" if done else ""
            if total:
                bar = "#" * (WIDTH * min(done, total) // total)
                amount = f" [{bar:.<{WIDTH}}] {done}/{total}"
            self._rows[key] = f"{name}{amount} {note}"
            # A row that the terminal continues on a second line would not be drawn over.
            columns = shutil.get_terminal_size().columns
            rows = [safe(row)[:columns] for row in self._rows.values()]
            self._draw(up + "".join(f"\x1b[K{row}\n" for row in rows))
        elif time.monotonic() - self._told.get(key, self._began) >= EVERY:
            self._told[key] = time.monotonic()
            about = f": {note.removeprefix('is ')}" if note else ""
            amount = f" at {done} of {total}" if total else f" at {done:,}" if done else ""
            line = f"{name}{amount}{about}"
            if line != self._said.get(key):
                self._said[key] = line
                self._out.note(line)

    def _draw(self, text: str) -> None:
        self._out.stderr.write(text)
        self._out.stderr.flush()


class Count:
    """A count without a known end, on standard error if that is a terminal; a context manager.

    Args:
        printing: The command prints while it counts. On a terminal that shows its progress.
    """

    def __init__(self, out: Output, what: str, *, printing: bool = False) -> None:
        self._out = out
        self._what = what
        terminal = out.stderr.isatty() and os.environ.get("TERM", "dumb") != "dumb"
        self._live = terminal and not out.quiet and not (printing and out.stdout.isatty())
        self._due = time.monotonic() + COUNT_EVERY
        self._shown = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc_info: object) -> None:
        if self._shown:
            self._draw("")

    def update(self, done: int) -> None:
        if self._live and (now := time.monotonic()) >= self._due:
            self._due, self._shown = now + COUNT_EVERY, True
            self._draw(f"{done:,} {self._what}")

    def _draw(self, text: str) -> None:
        self._out.stderr.write(f"\r\x1b[K{text}")
        self._out.stderr.flush()
