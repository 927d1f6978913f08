"""Run seeds of the simulator: ``python -m tests.simulation --seeds 1000`` or ``make sim SEEDS=n``.

A failure prints its seed, the commit and the actions that cause it, and writes them to a file for
``--replay``. ``--keep`` creates the regression of a corrected bug: it plants the bug
(`tests.mutation.planted.mutants_found`), looks for a seed that shows it, and records the actions.
"""

from __future__ import annotations

import argparse
import datetime
import os
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from tests.mutation.planted.all_mutants import MUTANTS
from tests.simulation.campaign import (
    Total,
    git_commit,
    jobs_by_default,
    run_many,
    run_some,
    take_apart,
)
from tests.simulation.coverage_counters import EXPECTED, EXPECTED_OF_PROFILE, missing
from tests.simulation.engine.run import run_seed
from tests.simulation.engine.swarm import PRESETS, draw
from tests.simulation.recordings import REGRESSIONS, read

_FOUND = Path(tempfile.gettempdir()) / "raft-simulation"
_PRINT_EVERY_S = 30.0


def main(arguments: list[str] | None = None) -> int:
    """Run the command line; return 1 if a property was violated."""
    parser = argparse.ArgumentParser(prog="python -m tests.simulation", description=__doc__)
    parser.add_argument("--seeds", type=int, default=int(os.environ.get("SEEDS", "500")))
    parser.add_argument("--start", type=int, default=int(os.environ.get("START", "0")))
    parser.add_argument("--steps", type=int, default=2000, help="steps of the phase with faults")
    parser.add_argument("--jobs", type=int, default=jobs_by_default(), help="default: all cores")
    parser.add_argument("--budget", type=float, help="minutes after which no seed is started")
    parser.add_argument("--until", help="time of day, HH:MM, after which no seed is started")
    parser.add_argument("--every", type=int, help="report progress after so many seeds")
    parser.add_argument("--mode", choices=("core", "engine"), help="library alone, or daemon")
    parser.add_argument(
        "--profile", choices=PRESETS, help="the daemon with all mechanisms, or a preset of some"
    )
    parser.add_argument("--objects", action="store_true", help="host a replicated object too")
    parser.add_argument(
        "--failures", type=int, default=1, help="stop after so many violations; 0: never"
    )
    parser.add_argument("--found", type=Path, default=_FOUND, help="folder for recordings")
    parser.add_argument("--counters", action="store_true", help="print all counters of coverage")
    parser.add_argument("--digests", action="store_true", help="print only the digest of each seed")
    parser.add_argument("--replay", type=Path, help="replay the recording in this file")
    parser.add_argument("--mutant", help="with this planted bug")
    parser.add_argument("--keep", metavar="MUTANT", help="write the regression of this bug")
    parser.add_argument(
        "--settings", action="store_true", help="print the settings of the first seed"
    )
    options = parser.parse_args(arguments)
    fixed: dict[str, Any] = {"mode": options.mode} if options.mode else {}
    if options.profile:
        fixed["profile"] = options.profile
    if options.objects:
        fixed |= {"mode": "engine", "objects": True}
    if options.mutant:
        with MUTANTS[options.mutant]():
            return _run(options, {**MUTANTS[options.mutant].needs, **fixed})
    return _run(options, fixed)


def _run(options: argparse.Namespace, fixed: dict[str, Any]) -> int:
    if options.replay:
        return _replay(options.replay)
    if options.keep:
        return _keep(options.keep, options.start, options.seeds, options.steps)
    if options.settings:
        print(draw(options.start, options.steps, **fixed))
        return 0
    if options.digests:
        total = run_some(options.start, options.seeds, options.steps, fixed)
        for seed, digest in sorted(total.digests.items()):
            print(seed, f"{digest:08x}")
        return 1 if total.failures else 0
    return _campaign(options, fixed)


class _Progress:
    """Prints the progress of a campaign: violations immediately, the number of seeds regularly."""

    def __init__(self, every: int | None) -> None:
        self.began = self._printed_at = time.monotonic()
        self._every = every
        self._printed_seeds = self._printed_failures = 0

    def report(self, total: Total) -> None:
        """Print what is new in `total`, if it is time."""
        now = time.monotonic()
        for seed, check, text in total.failures[self._printed_failures :]:
            print(f"seed {seed} violates {check}: {text}", flush=True)
        self._printed_failures = len(total.failures)
        if self._every is None:
            if now - self._printed_at < _PRINT_EVERY_S:
                return
        elif total.seeds // self._every == self._printed_seeds // self._every:
            return
        self._printed_at, self._printed_seeds = now, total.seeds
        print(
            f"{total.seeds} seeds, {len(total.failures)} violations, {now - self.began:.0f} s",
            flush=True,
        )


def _seconds_left(options: argparse.Namespace) -> float | None:
    limits = [] if options.budget is None else [options.budget * 60]
    if options.until:
        now = datetime.datetime.now().astimezone()
        until = datetime.time.fromisoformat(options.until)
        limits.append((now.replace(hour=until.hour, minute=until.minute) - now).total_seconds())
    return min(limits, default=None)


def _campaign(options: argparse.Namespace, fixed: dict[str, Any]) -> int:
    # Read the commit first: the tree may change during the run.
    commit = git_commit()
    progress = _Progress(options.every)
    total = run_many(
        options.start,
        options.seeds,
        options.steps,
        options.jobs,
        _seconds_left(options),
        fixed,
        progress.report,
        options.failures,
    )
    wall = time.monotonic() - progress.began
    print(
        f"commit {commit}: {total.seeds} seeds from {options.start}, {total.steps} steps, "
        f"{total.committed} entries committed, {total.answered} operations answered, "
        f"{total.sim_seconds:.0f} s simulated"
    )
    cpu = total.cpu_seconds or 1.0
    print(
        f"{wall:.1f} s on {options.jobs} processes; one core: {total.seeds / cpu:.1f} seeds/s, "
        f"{total.steps / cpu:.0f} steps/s, {total.sim_seconds / cpu:.0f} times real time"
    )
    print(f"digest of all {total.seeds} runs: {total.digest:08x}")
    if options.counters:
        for name, count in sorted(total.counters.items()):
            print(f"  {name} {count}")
    expected = EXPECTED_OF_PROFILE.get(fixed.get("profile"), EXPECTED)
    absent = missing(total.counters, expected)
    print(f"{len(expected) - len(absent)} of {len(expected)} counters of coverage are not zero")
    if absent:
        print(f"not covered: {', '.join(absent)}")
    for number, (seed, check, text) in enumerate(total.failures):
        print(f"\ncommit {commit}, seed {seed} violates {check}: {text}")
        if number < 3:
            take_apart(seed, draw(seed, options.steps, **fixed), options.found, print)
    print(f"{len(total.failures)} violations in {total.seeds} seeds on commit {commit}")
    return 1 if total.failures else 0


def _replay(file: Path) -> int:
    recording = read(file)
    print(f"recorded: {recording.violation}")
    for line in recording.describe():
        print(line)
    return 1 if recording.play() is not None else 0


def _keep(name: str, start: int, seeds: int, steps: int) -> int:
    mutant = MUTANTS[name]
    with mutant():
        for seed in range(start, start + seeds):
            if run_seed(seed, steps, **mutant.needs).violation is not None:
                settings = draw(seed, steps, **mutant.needs)
                take_apart(seed, settings, REGRESSIONS, print, mutant=name)
                return 0
    print(f"{name} was not caught within {seeds} seeds")
    return 1


if __name__ == "__main__":
    sys.exit(main())
