"""Run decoders and the core with damaged input.

Start it by ``python -m tests.fuzz`` or ``make fuzz``. Each kind of finding is reported once. Its
shortened input is added to the corpus, which the test suite uses.
"""

from __future__ import annotations

import argparse
import os
import sys
import time
import traceback

from tests.fuzz.campaign import keep, run
from tests.fuzz.targets import TARGETS
from tests.simulation.campaign import git_commit


def main(arguments: list[str] | None = None) -> int:
    """Run the command line; return 1 if there is a finding."""
    names = [target.name for target in TARGETS]
    parser = argparse.ArgumentParser(prog="python -m tests.fuzz", description=__doc__)
    parser.add_argument(
        "--seconds",
        type=float,
        default=float(os.environ.get("SECONDS_EACH", "30")),
        help="time for each target",
    )
    parser.add_argument("--targets", default="all", help=f"a list of: {', '.join(names)}")
    parser.add_argument("--seed", type=int, default=int(time.time()))
    options = parser.parse_args(arguments)
    chosen = names if options.targets == "all" else options.targets.split(",")
    if unknown := set(chosen) - set(names):
        parser.error(f"no such targets: {', '.join(sorted(unknown))}; there are {', '.join(names)}")
    targets = [target for target in TARGETS if target.name in chosen]
    print(f"commit {git_commit()}, seed {options.seed}", flush=True)
    found = 0
    for make in targets:
        target = make()
        try:
            outcome = run(target, options.seed, options.seconds)
            print(outcome.line(), flush=True)
            for data, error in outcome.findings:
                found += 1
                print(f"--- kept as {keep(target.name, data)}: {data[:200]!r}")
                traceback.print_exception(error, limit=-4, file=sys.stdout)
        finally:
            target.close()
    print(f"{found} findings" if found else "no findings")
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
