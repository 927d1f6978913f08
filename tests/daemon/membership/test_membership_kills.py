"""kill -9 during membership changes: four cells of the table that `make matrix` runs."""

from __future__ import annotations

import pytest

from raftd.failpoints import CHANGES
from tests.daemon.membership.matrix import ABORTED, DEATHS, ROWS, cells, run


def test_every_place_and_item_is_in_the_table() -> None:
    places = {place for _, place, _ in DEATHS.values()} | {p for _, p in ABORTED.values()}
    assert places == set(CHANGES)
    items = {"".join(filter(str.isdigit, item)) for item in ROWS}
    assert items == {str(number) for number in range(55, 69)}
    assert len(cells()) > len(cells("57")) > len(cells("57:leader")) == 1


# `make matrix` runs all cells.
@pytest.mark.sample(1)
@pytest.mark.parametrize(("item", "role"), [("57w", "new"), ("65d", "leader")])
def test_kill_9_during_a_change(item: str, role: str) -> None:
    assert run(item, role)
