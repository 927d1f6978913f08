"""Run seeds with lost sectors and with unequal timeouts: ``make sim-weak SEEDS=n``."""

from __future__ import annotations

import argparse
import os
import sys
from collections import Counter

from tests.simulation.campaign import git_commit
from tests.simulation.engine.lost_sectors import LostSectors
from tests.simulation.engine.unequal import UnequalTimeouts

PROFILES = {"lost-sectors": LostSectors, "unequal-timeouts": UnequalTimeouts}
_SHOWN = ("committed_entries_lost", "all_incomplete", "loss_proven", "read_by_lease")


def main() -> int:
    """Run the command line; return 1 if a property was violated."""
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.weak_members")
    parser.add_argument("--seeds", type=int, default=int(os.environ.get("SEEDS", "200")))
    parser.add_argument("--start", type=int, default=int(os.environ.get("START", "0")))
    parser.add_argument("--profile", choices=PROFILES, help="default: both")
    options = parser.parse_args()
    violations, commit = 0, git_commit()
    for name in [options.profile] if options.profile else PROFILES:
        counters: Counter[str] = Counter()
        for seed in range(options.start, options.start + options.seeds):
            outcome = PROFILES[name](seed).run()
            counters.update(outcome.counters)
            if outcome.violation is not None:
                violations += 1
                replay = f"--profile {name} --start {seed} --seeds 1"
                print(f"{replay}: {outcome.violation}", flush=True)
        shown = ", ".join(f"{counters[event]} {event}" for event in _SHOWN)
        print(f"{name}: {options.seeds} seeds from {options.start}; {shown}", flush=True)
    print(f"{violations} violations on commit {commit}")
    return 1 if violations else 0


if __name__ == "__main__":
    sys.exit(main())
