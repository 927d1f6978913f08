"""Runs seeds with a planted bug until a check detects it; some bugs need `tests.search`."""

from __future__ import annotations

import io
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, redirect_stdout
from dataclasses import dataclass
from typing import Final
from unittest.mock import patch

import pytest

from tests.harness.checkers import Checker
from tests.harness.cluster import World
from tests.mutation.planted.all_mutants import MUTANTS
from tests.mutation.planted.mutants import Mutant
from tests.search.mutants import HUNTS
from tests.simulation.engine.run import run_seed

_SEEDS_BEFORE_SEARCH: Final = 100
"""Some bugs need an order of events that thousands of seeds miss and the search finds at once."""

FAMILIES: Final = range(1, 41)
"""The families of mistakes, each with at least one planted bug."""


@dataclass(frozen=True, slots=True)
class Verdict:
    """The result for one planted bug.

    Attributes:
        name: Its name.
        check: The check that caught it; "": none.
        seed: The seed at which it was caught; -1: the search caught it.
        tried: The number of seeds, or of states of the search.
        seconds: CPU time.
        text: The text of the violation.
    """

    name: str
    check: str
    seed: int
    tried: int
    seconds: float
    text: str

    @property
    def caught(self) -> bool:
        """Whether a check caught it."""
        return bool(self.check)


def family(mutant: Mutant) -> str:
    """Return the family of a planted bug: a number, or the first part of its name."""
    return str(mutant.number) if mutant.number else mutant.name.partition("-")[0]


def to_be_caught() -> list[str]:
    """Return the names of all harmful planted bugs, in the order of their families."""
    order = {"rollback": 1, "found": 2, "canary": 3}
    names = [name for name, mutant in MUTANTS.items() if mutant.caught_by]
    return sorted(names, key=lambda n: (order.get(family(MUTANTS[n]), 0), MUTANTS[n].number, n))


def harmless() -> list[str]:
    """Return the names of the harmless planted bugs."""
    return sorted(name for name, mutant in MUTANTS.items() if not mutant.caught_by)


_OF_THE_LOG: Final = (
    (World, ("_judge_answer", "read_confirmed")),
    (Checker, ("result", "denied", "state_is", "sessions_are", "machine_is", "digest_is")),
)
"""The methods that compare answers and states with the golden log."""


@contextmanager
def linearizability_alone() -> Iterator[None]:
    """Check answers by the search for linearizability only, not by the golden log.

    The golden log would detect the same bugs first, because it is compared with each answer.
    """
    with ExitStack() as stack:
        for owner, names in _OF_THE_LOG:
            for name in names:
                stack.enter_context(patch.object(owner, name, lambda *_: None))
        yield


def hunt_with_linearizability(name: str, start: int, seeds: int) -> Verdict:
    """Look for a seed with a planted bug whose history is not linearizable."""
    mutant = MUTANTS[name]
    began = time.process_time()
    with linearizability_alone(), mutant():
        for seed in range(start, start + seeds):
            violation = run_seed(seed, **mutant.needs).violation
            if violation is not None and violation.check == "linearizability":
                seconds, tried = time.process_time() - began, seed - start + 1
                return Verdict(name, "linearizability", seed, tried, seconds, violation.text)
    return Verdict(name, "", -1, seeds, time.process_time() - began, "")


def seen_by_clients() -> list[str]:
    """Return the names of the planted bugs that cause wrong answers to clients."""
    checks = {"I11", "I12", "linearizability"}
    return [name for name in to_be_caught() if MUTANTS[name].caught_by[0] in checks]


def hunt(name: str, start: int, seeds: int) -> Verdict:
    """Look for a seed that fails only with the planted bug; else use the search."""
    mutant = MUTANTS[name]
    began = time.process_time()
    if tuple(mutant.caught_by) == ("search",):
        return _search(mutant, began)
    if tuple(mutant.caught_by) == ("test",):
        return _test(mutant, began)
    if "search" in mutant.caught_by:
        seeds = min(seeds, _SEEDS_BEFORE_SEARCH)
    for seed in range(start, start + seeds):
        with mutant():
            violation = run_seed(seed, **mutant.needs).violation
        if violation is not None and run_seed(seed, **mutant.needs).violation is None:
            seconds = time.process_time() - began
            tried = seed - start + 1
            return Verdict(name, violation.check, seed, tried, seconds, violation.text)
    if "search" in mutant.caught_by:
        return _search(mutant, began)
    return Verdict(name, "", -1, seeds, time.process_time() - began, "")


def _test(mutant: Mutant, began: float) -> Verdict:
    """Run the test that `needs` names: the simulator has neither RocksDB nor a real clock."""
    test = mutant.needs["test"]
    with mutant(), redirect_stdout(io.StringIO()):
        failed = pytest.main(["-qx", "-m", "", test]) == pytest.ExitCode.TESTS_FAILED
    return Verdict(mutant.name, "test" if failed else "", -1, 1, time.process_time() - began, test)


def _search(mutant: Mutant, began: float) -> Verdict:
    for one in HUNTS:
        if one.mutant is mutant and one.breaks:
            report = one.run()
            if report.found is not None and not one.judge(report):
                seconds = time.process_time() - began
                text = str(report.found.violation)
                return Verdict(mutant.name, "search", -1, report.states, seconds, text)
    return Verdict(mutant.name, "", -1, 0, time.process_time() - began, "")
