"""Some planted bugs are caught quickly; `make mutants` runs all of them."""

from __future__ import annotations

from pathlib import Path
from typing import Final

import pytest

from tests.mutation.planted.hunting import (
    FAMILIES,
    harmless,
    hunt,
    hunt_with_linearizability,
    linearizability_alone,
    seen_by_clients,
    to_be_caught,
)
from tests.mutation.planted.mutants import MUTANTS, Mutant, find_function
from tests.simulation.__main__ import main as simulate
from tests.simulation.engine.run import run_seed

pytestmark = pytest.mark.timeout(600)

QUICK: Final = (
    # Name, the seed at which it was caught, and by which check.
    ("vote-not-stored", 0, "I8"),
    ("half-is-a-quorum", 0, "I1"),
    ("older-term-committed-by-counting", 17, "I7"),
    ("conflict-kept", 3, "I3"),
    ("vote-without-log-check", 22, "I4"),
    ("uncommitted-applied", 0, "I5"),
    ("commit-goes-back", 0, "I6"),
    ("match-goes-back", 1, "I9"),
    ("joint-by-union", 19, "I10"),
    ("read-before-applied", 6, "I11"),
    ("result-not-remembered", 6, "I12"),
    ("snapshot-without-data", 6, "I13"),
    ("transfer-to-a-lagging-node", 4, "I14"),
    ("window-not-freed", 2, "liveness"),
    ("change-finalized-at-once", 62, "change_rollback"),
)
"""At least one planted bug for each check of the simulator."""
NEIGHBOURS: Final = 25
"""How many seeds are tried from the stored one: other changes can move a violation."""


@pytest.mark.parametrize(("name", "seed", "check"), QUICK, ids=[one[0] for one in QUICK])
@pytest.mark.sample(1)
def test_a_planted_bug_is_caught(name: str, seed: int, check: str) -> None:
    verdict = hunt(name, seed, NEIGHBOURS)
    assert verdict.caught
    assert verdict.check in {check, *MUTANTS[name].caught_by}


@pytest.mark.long
@pytest.mark.parametrize("name", [name for name in MUTANTS if name.startswith("change-")])
@pytest.mark.timeout(3600)
def test_the_operator_finds_a_missing_check(name: str) -> None:
    assert hunt(name, 0, 2000).check in MUTANTS[name].caught_by


@pytest.mark.long
@pytest.mark.parametrize(
    "name", [pytest.param("read-before-applied", marks=pytest.mark.long), "lease-too-long"]
)
def test_wrong_answers_are_also_detected_without_the_golden_log(name: str) -> None:
    assert name in seen_by_clients()
    assert hunt_with_linearizability(name, 0, NEIGHBOURS).check == "linearizability"
    with linearizability_alone():
        assert run_seed(0, **MUTANTS[name].needs).violation is None


@pytest.mark.parametrize("name", sorted(MUTANTS))
def test_every_bug_can_be_planted_and_is_removed_afterwards(name: str) -> None:
    mutant: Mutant = MUTANTS[name]
    functions = [find_function(edit.where) for edit in mutant.edits]
    before = [function.__code__ for function in functions]
    with mutant():
        assert all(f.__code__ is not b for f, b in zip(functions, before, strict=True))
    assert [function.__code__ for function in functions] == before


def test_every_family_is_planted() -> None:
    assert {MUTANTS[name].number for name in to_be_caught()} >= set(FAMILIES)
    assert harmless() == ["rollback-e", "rollback-h1", "rollback-i1"]


@pytest.mark.long
def test_the_canary_is_reported(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """A violation is reported with seed and commit, reduced, written to a file, and replayed."""
    arguments = ["--mutant", "canary", "--seeds", "40", "--jobs", "1", "--found", str(tmp_path)]
    assert simulate(arguments) == 1
    printed = capsys.readouterr().out
    assert " violates I" in printed
    assert "commit " in printed
    recording, *_ = sorted(tmp_path.glob("seed-*.json"))
    assert f"--replay {recording}" in printed
    assert simulate(["--mutant", "canary", "--replay", str(recording)]) == 1
    assert simulate(["--replay", str(recording)]) == 0
