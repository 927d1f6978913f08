"""Change the core in small ways, and report the changes that no test detects.

Start it by ``python -m tests.mutation.random`` or ``make mutation``. The exit status is 1 if
tests detect fewer than ``--least`` percent. For each survivor a test is missing,
or the code is not needed.
"""

from __future__ import annotations

import argparse
import random
import sys
import time
from typing import Final

from tests.mutation.random.runner import (
    Source,
    Tests,
    Verdict,
    measure,
    run_mutant,
    sources,
    with_tests,
)

FILES: Final = (
    "_election.py",
    "_leader.py",
    "_membership.py",
    "_promotion.py",
    "_reads.py",
    "_reconfiguration.py",
    "_replication.py",
    "_state.py",
    "core.py",
    "log_unstable.py",
    "progress/configuration.py",
    "progress/inflights.py",
    "progress/progress.py",
    "progress/progress_set.py",
    "progress/quorum.py",
    "raft_log.py",
    "raw_node.py",
    "read_only.py",
)
LEFT_OUT: Final = {"State.__init__": "`Raft.reset` sets almost all of it again before it is read"}
LIVING: Final = ("survived", "uncovered")


def sample(found: list[Source], count: int, seed: int) -> list[tuple[Source, int]]:
    """Return `count` random mutants, the same for the same seed and source; 0: all.

    They are in random order, so that those within a time budget are a sample too.
    """
    everything = [
        (source, index)
        for source in found
        for index, mutant in enumerate(source.mutants)
        if mutant.function not in LEFT_OUT
    ]
    return random.Random(seed).sample(everything, min(count or len(everything), len(everything)))


def main() -> int:
    """Run the command line; print the survivors and a table of the files."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument(
        "files", nargs="*", help="in common/raft; default: those with the logic of Raft"
    )
    parser.add_argument("--count", type=int, default=0, help="number of random mutants; 0: all")
    parser.add_argument("--seed", type=int, default=1, help="seed of the random choice")
    parser.add_argument("--budget", type=float, default=3600, help="time limit in seconds")
    parser.add_argument("--least", type=float, default=90, help="percentage that must be killed")
    parser.add_argument(
        "--tests",
        type=float,
        default=5,
        help="seconds of tests for each mutant; the fastest tests that cover it run first",
    )
    parser.add_argument("--only", default="", help="mutants whose name contains this text")
    options = parser.parse_args()
    return with_tests(lambda tests: run(tests, options))


def run(tests: Tests, options: argparse.Namespace) -> int:
    """Run the chosen mutants."""
    began = time.monotonic()
    found = sources(options.files or FILES)
    chosen = [
        (s, i)
        for s, i in sample(found, options.count, options.seed)
        if options.only in s.mutants[i].name
    ]
    total = len(sample(found, 0, 0))
    print(f"{total} mutants of {len(found)} files, {len(chosen)} to run, seed {options.seed}")
    covered = measure(tests)
    print(
        f"{len(covered.seconds)} tests, measured after {time.monotonic() - began:.0f} s", flush=True
    )
    verdicts: list[Verdict] = []
    for at, (source, index) in enumerate(chosen):
        mutant = source.mutants[index]
        if time.monotonic() - began > options.budget:
            print(f"time limit reached: {len(chosen) - at} of {len(chosen)} mutants were not run")
            break
        verdict = run_mutant(source, mutant, tests, covered, options.tests)
        verdicts.append(verdict)
        if verdict.outcome in LIVING:
            print(f"{verdict.outcome} :{mutant.line} {mutant.name}", flush=True)
    return report(verdicts, options.least, time.monotonic() - began)


def report(verdicts: list[Verdict], least: float, seconds: float) -> int:
    """Print the number of killed mutants by file; return the exit status."""
    verdicts = [v for v in verdicts if v.outcome != "same"]
    for file in sorted({v.mutant.file for v in verdicts}):
        of_file = [v for v in verdicts if v.mutant.file == file]
        killed = sum(v.outcome == "killed" for v in of_file)
        print(f"{file:28} {killed:5} of {len(of_file):5} killed")
    killed = sum(v.outcome == "killed" for v in verdicts)
    share = 100 * killed / max(1, len(verdicts))
    print(f"{killed} of {len(verdicts)} killed ({share:.1f} %), {seconds:.0f} s")
    return 1 if share < least else 0


if __name__ == "__main__":
    sys.exit(main())
