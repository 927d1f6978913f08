"""A short run of each fuzzing target with its corpus and some damaged input."""

from __future__ import annotations

import math
from collections.abc import Iterator

import pytest

from tests.fuzz.campaign import run
from tests.fuzz.target import CORPUS, Target
from tests.fuzz.targets import TARGETS

COUNTS = {
    "core": 100,
    "config": 300,
    "snapshot": 500,
    "conf_change": 500,
    "http2": 300,
    "json": 1000,
    "object_command": 200,
}
"""The number of damaged inputs of slow targets; others have 3,000."""


@pytest.fixture(params=TARGETS, ids=lambda target: target.name)
def target(request: pytest.FixtureRequest) -> Iterator[Target]:
    made: Target = request.param()
    yield made
    made.close()


def test_corpus_and_damage(target: Target, seed: int) -> None:
    outcome = run(target, seed, math.inf, COUNTS.get(target.name, 1500))
    for data, error in outcome.findings:
        raise AssertionError(f"{target.name} with {data[:300]!r}") from error
    assert outcome.executions >= len(target.seeds() + target.kept())
    # Some input must be accepted, or the code after the first check is not tested.
    assert target.accepted > 0
    assert target.refused > 0


def test_every_folder_of_the_corpus_has_a_target() -> None:
    names = {target.name for target in TARGETS}
    for folder in CORPUS.iterdir():
        assert folder.name in names, f"there is no target {folder.name}"
