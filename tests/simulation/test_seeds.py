"""A short campaign of the simulator: regressions, seeds, coverage and determinism.

The environment variables SEEDS and START change the seeds. A failure prints the command to replay
it; see `tests.simulation`.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections import Counter
from pathlib import Path
from typing import Final

import pytest

from tests.mutation.planted.all_mutants import MUTANTS
from tests.simulation.campaign import SUITE_START, Total, run_some, take_apart
from tests.simulation.coverage_counters import focus, missing
from tests.simulation.engine.swarm import draw
from tests.simulation.recordings import REGRESSIONS, read

SEEDS: Final = int(os.environ.get("SEEDS", "36"))
STEPS: Final = 2000
FOCUSED_MAX: Final = 200
"""How many further seeds are run for an event that was not covered. The rarest needs about 70."""

# A seed needs half a second of CPU time, but the machine may be busy.
pytestmark = pytest.mark.timeout(1200)


@pytest.mark.parametrize("file", sorted(REGRESSIONS.glob("*.json")), ids=lambda file: file.stem)
def test_recorded_failures_do_not_happen_again(file: Path) -> None:
    recording = read(file)
    assert recording.play() is None
    if recording.mutant:
        with MUTANTS[recording.mutant]():
            violation = recording.play()
        # Otherwise the recording is obsolete: create another with `--keep`.
        assert violation is not None
        assert violation.check == recording.check


@pytest.fixture(scope="module")
def campaign() -> Total:
    """Run the seeds."""
    print(f"simulation: {SEEDS} seeds from {SUITE_START}")
    return run_some(SUITE_START, SEEDS, STEPS, {})


def test_the_seeds_violate_nothing(campaign: Total, tmp_path: Path) -> None:
    for seed, check, text in campaign.failures[:1]:
        print(f"seed {seed} violates {check}: {text}")
        take_apart(seed, draw(seed, STEPS), tmp_path, print)
    assert not campaign.failures
    assert campaign.committed > 10 * campaign.seeds
    assert campaign.answered > 10 * campaign.seeds


@pytest.mark.long
def test_the_seeds_cover_everything(campaign: Total) -> None:
    # For missing events it runs seeds that make them more frequent. These do not depend on the
    # date, or the test would fail on some days.
    tried: Counter[str] = Counter()
    for counter in missing(campaign.counters):
        settings = focus(counter)
        name = repr(settings)
        while not campaign.counters[counter] and tried[name] < FOCUSED_MAX:
            more = run_some(tried[name], 1, STEPS, settings)
            assert not more.failures
            campaign.counters.update(more.counters)
            tried[name] += 1
    assert not missing(campaign.counters)


@pytest.mark.long
def test_a_run_does_not_depend_on_the_order_of_hashes() -> None:
    runs = []
    for hash_seed in ("1", "2"):
        environment = {**os.environ, "PYTHONHASHSEED": hash_seed}
        command = [sys.executable, "-m", "tests.simulation", "--digests"]
        command += ["--start", str(SUITE_START), "--seeds", "12"]
        runs.append(subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True))
    first, second = (run.communicate()[0] for run in runs)
    assert [run.returncode for run in runs] == [0, 0]
    assert len(first.splitlines()) == 12
    assert first == second
