"""The tutorials, followed command by command."""

from __future__ import annotations

import pytest

from tests.cli.transcript import shell, shows
from tests.repo.tree import ROOT


@pytest.mark.parametrize("page", ["first-cluster.md", "membership.md"])
def test_tutorial(page, short_dir):
    with shell(short_dir) as terminal:
        terminal.follow((ROOT / "man" / page).read_text())
    assert not list(short_dir.glob("raftd-*"))


def test_output_is_compared_line_by_line_and_in_order():
    printed = "ok  index=19 term=3\nvoters 1,3 learners 4\n"
    assert shows(["ok index=4 term=2", "...", "voters 1,3 ..."], printed)
    assert not shows(["voters 1,3 ...", "ok ..."], printed)
    assert not shows(["voters 1,2 ..."], printed)
    assert not shows(["voters 1,3"], printed)
