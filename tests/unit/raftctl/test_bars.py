"""Progress on standard error: bars on a terminal, otherwise a line every two seconds."""

from __future__ import annotations

import io

import pytest

from raftctl import progress_bar
from raftctl.output import Output


@pytest.mark.parametrize(
    ("key", "quiet", "text"),
    [(4, False, "check: node 4 at 9 of 10: 1/s\n"), (0, False, "check at 9 of 10: 1/s\n"),
     (4, True, "")],
)  # fmt: skip
def test_a_line_every_two_seconds(
    monkeypatch: pytest.MonkeyPatch, key: int, quiet: bool, text: str
) -> None:
    now = 100.0
    monkeypatch.setattr("raftctl.progress_bar.time.monotonic", lambda: now)
    err = io.StringIO()
    with progress_bar.Bars(Output(quiet=quiet, stdout=io.StringIO(), stderr=err), "check") as bars:
        for done in range(9):
            bars.update(key, done, 10)
        assert err.getvalue() == ""
        for _ in range(2):  # What has not changed is not told again.
            now += progress_bar.LINE_SECONDS
            bars.update(key, 9, 10, "1/s")
    assert err.getvalue() == text


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


def test_a_bar_is_not_longer_than_the_line(monkeypatch: pytest.MonkeyPatch) -> None:
    """A longer one would continue on the next line, and not be overwritten."""
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setenv("COLUMNS", "60")
    err = Terminal()
    with progress_bar.Bars(Output(stdout=Terminal(), stderr=err), "catching up") as bars:
        bars.update(4, 10, 2000, "is 1990 entries behind")
    rows = err.getvalue().replace("\x1b[K", "").splitlines()
    assert rows[0].startswith("catching up: node 4 [...")
    assert len(rows[0]) == 60
