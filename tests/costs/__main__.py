"""Search for the costliest legal request: ``python -m tests.costs``.

The cost is the processor time of a request's longest step, on RocksDB. Then whole nodes get
bursts of commands and a large snapshot; there it is that of the longest round of the event loop.
"""

from __future__ import annotations

import argparse
import asyncio
import logging
import math
import random
import sys
import tempfile
from contextlib import closing
from functools import partial
from pathlib import Path

from raftd.process import memory
from raftd.storage.cluster_settings import CLUSTER_VERSION_MAX
from tests.costs.moves import sweep
from tests.costs.pace import Pace
from tests.costs.rounds import CASES
from tests.costs.search import Search, Trial, processor_time
from tests.costs.states import State


def costliest(seed: int, options: argparse.Namespace) -> tuple[list[Trial], State]:
    rng = random.Random(seed)
    with tempfile.TemporaryDirectory() as folder:
        state = State.draw(rng, Path(folder, "data"), options.cluster_version, options.scale)
        with closing(state):
            search = Search(state, processor_time(3 * options.aim), options.scale)
            search.start_from(sweep(len(state.regions)))
            found = search.run(rng, options.trials, enough=2 * options.aim)[: options.shown]
            # Other programs disturb a measurement, and only ever lengthen it.
            found = [
                each if each.cost == math.inf else min(each, search.trial(each.request))
                for each in found
            ]
            if applied := [each for each in found if each.outcome == "applied"]:
                written = search.trial(max(applied).request, write=True)
                found[found.index(max(applied))] = written
            return sorted(found, reverse=True), state


def longest_round(name: str, scale: float) -> float:
    with tempfile.TemporaryDirectory() as folder:
        return asyncio.run(CASES[name](Path(folder), scale))


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.costs", description=__doc__)
    parser.add_argument("--first", type=int, default=1, help="the first seed")
    parser.add_argument("--seeds", type=int, default=20, help="how many states to draw")
    parser.add_argument("--trials", type=int, default=150, help="random requests for each state")
    parser.add_argument("--shown", type=int, default=3, help="requests to print for each state")
    parser.add_argument("--aim", type=float, default=0.4, help="seconds for a step")
    parser.add_argument("--scale", type=float, default=1.0, help="factor for the size of states")
    parser.add_argument("--cluster-version", type=int, default=CLUSTER_VERSION_MAX)
    options = parser.parse_args()
    memory.set_up()  # The daemon's garbage collector.
    logging.disable(logging.WARNING)
    costs, pace = [], Pace()
    for seed in range(options.first, options.first + options.seeds):
        found, state = costliest(seed, options)
        pace.is_disturbed()  # It learns the full speed of this processor.
        costs.append(found[0].cost)
        print(f"seed {seed}", *state.regions, sep="\n  ")
        for each in found:
            what = f"{each.step} {each.request.family}: {each.outcome}"
            print(f"  {each.cost * 1000:4.0f} ms  {what}", flush=True)
            if each.cost > options.aim:
                print(f"           {each.request}")
    for name in CASES:
        costs.append(pace.on_idle_core(partial(longest_round, name, options.scale), options.aim))
        print(f"{costs[-1] * 1000:6.0f} ms  {name}", flush=True)
    above = sum(cost > options.aim for cost in costs)
    print(f"the costliest step took {max(costs) * 1000:.0f} ms; {above} cases are above the aim")
    return bool(above)


if __name__ == "__main__":
    sys.exit(main())
