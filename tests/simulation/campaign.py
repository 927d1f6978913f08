"""Runs many seeds on several processes, and reduces a failure to the actions that cause it."""

from __future__ import annotations

import os
import subprocess
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import FIRST_COMPLETED, Future, ProcessPoolExecutor, wait
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any
from zlib import crc32

from tests.harness.checkers import Violation
from tests.simulation.engine.record import record, shrink
from tests.simulation.engine.run import Run, run_seed, run_settings
from tests.simulation.engine.swarm import FAULTS, Settings
from tests.simulation.recordings import Recording

CHUNK = 10
"""The number of seeds in one task for a process."""
SUITE_START = int(os.environ.get("START", "20270103000"))
"""The first seed of `make test`. It is fixed, so that a commit has the same result every day."""


@dataclass(slots=True)
class Total:
    """The results of all seeds so far."""

    seeds: int = 0
    steps: int = 0
    committed: int = 0
    answered: int = 0
    cpu_seconds: float = 0.0
    sim_seconds: float = 0.0
    counters: Counter[str] = field(default_factory=Counter)
    failures: list[tuple[int, str, str]] = field(default_factory=list)
    """Seed, check and text of each violation."""
    digests: dict[int, int] = field(default_factory=dict)

    @property
    def digest(self) -> int:
        """The digest of all runs, which is the same for the same seeds."""
        return crc32(repr(sorted(self.digests.items())).encode())

    def add(self, other: Total) -> None:
        """Add the results of another process."""
        self.seeds += other.seeds
        self.steps += other.steps
        self.committed += other.committed
        self.answered += other.answered
        self.cpu_seconds += other.cpu_seconds
        self.sim_seconds += other.sim_seconds
        self.counters.update(other.counters)
        self.failures += other.failures
        self.digests |= other.digests


def run_some(first: int, count: int, steps: int, fixed: dict[str, Any]) -> Total:
    """Run seeds one after the other."""
    total = Total()
    for seed in range(first, first + count):
        started = time.process_time()
        outcome = run_seed(seed, steps, **fixed)
        total.cpu_seconds += time.process_time() - started
        total.seeds += 1
        total.steps += outcome.steps
        total.committed += outcome.committed
        total.answered += outcome.answered
        total.sim_seconds += outcome.sim_ms / 1000
        total.counters.update(outcome.counters)
        total.digests[seed] = outcome.digest
        if outcome.violation is not None:
            total.failures.append((seed, outcome.violation.check, outcome.violation.text))
    return total


def run_many(
    first: int,
    count: int,
    steps: int,
    jobs: int,
    seconds: float | None,
    fixed: dict[str, Any],
    report_progress: Callable[[Total], None],
    failures_max: int = 1,
) -> Total:
    """Run seeds on `jobs` processes, until the time limit or `failures_max` violations."""
    total = Total()
    deadline = None if seconds is None else time.monotonic() + seconds

    def chunks() -> Iterator[tuple[int, int]]:
        for start in range(first, first + count, CHUNK):
            if deadline is not None and time.monotonic() > deadline:
                return
            if 0 < failures_max <= len(total.failures):
                return
            yield start, min(CHUNK, first + count - start)

    if jobs <= 1:
        for start, size in chunks():
            total.add(run_some(start, size, steps, fixed))
            report_progress(total)
        return total
    with ProcessPoolExecutor(jobs) as pool:
        pending: set[Future[Total]] = set()
        for start, size in chunks():
            pending.add(pool.submit(run_some, start, size, steps, fixed))
            if len(pending) >= 2 * jobs:
                done, pending = wait(pending, return_when=FIRST_COMPLETED)
                for one in done:
                    total.add(one.result())
                    report_progress(total)
        for one in pending:
            total.add(one.result())
            report_progress(total)
    return total


def git_commit() -> str:
    """Return the commit of this tree, marked if there are uncommitted changes."""
    here = Path(__file__).parent

    def git(*words: str) -> str:
        done = subprocess.run(
            ["git", *words], cwd=here, capture_output=True, text=True, check=False
        )
        return done.stdout.strip()

    commit = git("rev-parse", "--short=12", "HEAD") or "unknown"
    return commit + ("+changes" if git("status", "--porcelain", "--", "../..") else "")


def simpler(seed: int, settings: Settings, like: Violation) -> Settings:
    """Remove faults and steps from the settings of a run as long as the same check fails."""

    def still_fails(candidate: Settings) -> bool:
        violation = run_settings(seed, candidate).violation
        return violation is not None and violation.check == like.check

    for fault in FAULTS:
        faults = {name: mean for name, mean in settings.faults.items() if name != fault}
        if len(faults) < len(settings.faults):
            candidate = replace(settings, faults=faults)
            if still_fails(candidate):
                settings = candidate
    for steps in range(100, settings.steps, 100):
        candidate = replace(settings, steps=steps)
        if still_fails(candidate):
            return candidate
    return settings


def take_apart(
    seed: int,
    settings: Settings,
    directory: Path,
    say: Callable[[str], None],
    tries: int = 3000,
    mutant: str = "",
) -> Recording | None:
    """Reduce a failing run to few actions, print them and write them to a file."""
    violation = run_settings(seed, settings).violation
    if violation is None:
        say(f"seed {seed} does not fail again: the run is not deterministic")
        return None
    settings = simpler(seed, settings, violation)
    violation = run_settings(seed, settings).violation or violation
    say(f"faults that matter: {', '.join(sorted(settings.faults)) or 'none'}")
    file = directory / f"{mutant or f'seed-{seed}'}.json"
    recording = Recording(seed, git_commit(), str(violation), settings, mutant=mutant)
    if settings.profile:
        say("the text of the violation lists the faults and commands")
    elif settings.objects:
        say(f"repeat it with --objects --start {seed} --seeds 1")
    elif violation.check == "liveness":
        for line in _standstill(seed, settings):
            say(line)
    else:
        world = record(seed, settings)
        draws = world.initial_draws
        short = shrink(settings, draws, world.steps, violation, tries)
        recording = replace(recording, draws=draws, steps=short)
        say(f"{len(world.steps)} actions, of which {len(short)} are needed; they are in {file}:")
        for line in recording.describe():
            say(line)
    recording.write(file)
    say(f"python -m tests.simulation --replay {file}")
    return recording


def _standstill(seed: int, settings: Settings) -> Iterator[str]:
    """Describe the nodes at the end of a run that violates liveness."""
    run = Run(seed, settings)
    violation = run.run().violation
    for node_id, node in sorted(run.world.nodes.items()):
        if not node.up:
            yield f"  node {node_id} is down"
            continue
        raft, log = node.raft, node.raft.raft_log
        yield (
            f"  node {node_id}: {raft.state.name} in term {raft.term}, vote {raft.vote}, leader "
            f"{raft.leader_id}, applied {log.applied}, committed {log.committed}, last "
            f"({log.last_index()}, {log.last_term()}), decided by "
            f"{sorted(raft.prs.deciding_voters())}"
        )
    yield f"  {violation}"


def jobs_by_default() -> int:
    """Return the number of cores."""
    return len(os.sched_getaffinity(0))
