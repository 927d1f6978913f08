"""Short rounds of torture on loopback with fixed seeds; `make torture` goes on for longer."""

from __future__ import annotations

import pytest

from tests.harness.checkers import Violation
from tests.torture.jobs import check_marks
from tests.torture.kinds import KINDS
from tests.torture.round import Round

EVERYTHING = {kind.kind for kind in KINDS}
ROUNDS = [
    pytest.param(1, 15.0, {"kill", "crash"}, id="kills", marks=pytest.mark.long),
    pytest.param(2, 15.0, {"net", "transfer"}, id="links", marks=pytest.mark.long),
    pytest.param(3, 15.0, {"member", "transfer"}, id="membership", marks=pytest.mark.long),
    pytest.param(4, 15.0, {"pause", "snapshot", "kill"}, id="pauses", marks=pytest.mark.long),
    pytest.param(7, 30.0, {"wrong", "noise"}, id="wrong data", marks=pytest.mark.long),
    pytest.param(5, 40.0, EVERYTHING, id="everything", marks=pytest.mark.long),
    pytest.param(5, 12.0, EVERYTHING, id="everything, briefly"),
]


@pytest.mark.parametrize(("seed", "seconds", "kinds"), ROUNDS)
def test_nothing_is_lost_doubled_or_stale(seed: int, seconds: float, kinds: set[str]) -> None:
    chosen = [kind for kind in KINDS if kind.kind in kinds]
    tally = Round(seed, seconds, chosen, tell=print).run()
    for line in tally.lines():
        print(line)
    assert tally.faults.total() > 0, "no fault provably happened"
    assert tally.acknowledged > 50
    assert tally.keys_explained > 0


@pytest.mark.long
def test_jobs_under_a_lock_never_overlap() -> None:
    chosen = [kind for kind in KINDS if kind.kind in ("kill", "net", "pause")]
    tally = Round(6, 60.0, chosen, tell=print, jobs=True).run()
    print(*tally.lines(), sep="\n")
    assert tally.jobs > 3
    assert tally.job_endings.total() > 3


def test_an_overlap_of_jobs_is_found() -> None:
    assert check_marks([5, 5, 9, 9, 12]) == 3
    with pytest.raises(Violation, match="token 5"):
        check_marks([5, 9, 5])
