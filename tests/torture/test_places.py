"""A node that dies at a named place of its code loses nothing that anybody was promised."""

from __future__ import annotations

import random

import pytest

from raftd.failpoints import CHANGES, PLACES
from tests.torture.faults import Crash, CrashInstalling, CrashMaking, Fault
from tests.torture.membership import CrashChanging, CrashInstallingMembers, CrashMoving
from tests.torture.round import Round

KINDS = (Crash, CrashMaking, CrashInstalling, CrashChanging, CrashMoving)


def test_every_place_is_tortured() -> None:
    tortured = [place for kind in KINDS for place in kind.PLACES]
    assert sorted(tortured) == sorted({**PLACES, **CHANGES})


LONG = pytest.mark.long


# Each place also has a test of its own in tests/daemon, so here one stands for all.
@pytest.mark.parametrize(
    ("kind", "place"),
    [
        *(pytest.param(Crash, place, marks=LONG) for place in Crash.PLACES),
        pytest.param(CrashMaking, "compact.written", marks=LONG),
        pytest.param(CrashInstalling, "snapshot.staged", marks=LONG),
        pytest.param(CrashInstallingMembers, "snapshot.installed", marks=LONG),
        pytest.param(CrashChanging, "begin.applied", marks=LONG),
        (CrashChanging, "rollback.durable"),
    ],
)
def test_death_at_a_place(kind: type[Crash | CrashChanging], place: str) -> None:
    there: type[Fault] = type("There", (kind,), {"PLACES": (place,)})

    class Once(Round):
        def next_faults(self, number: int) -> list[type[Fault]]:
            return [there] if number < 1 else []

    tally = Once(random.Random(place).randrange(2**20), 30.0).run()
    assert tally.faults == {f"crash at {place}": 1}, tally.doubtful
