"""Measures the scenario `objects` beside an earlier release, in alternating pairs of runs."""

import argparse
from contextlib import ExitStack

from tests.bench.machine import scratch
from tests.bench.objects import FEW, IN_FLIGHT, MANY, Members
from tests.bench.rows import median_interval
from tests.releases.build import build


def _ratios(today, earlier, pairs, *workload):
    for number in range(pairs):
        rates = {}
        for members in (today, earlier) if number % 2 else (earlier, today):
            rates[members] = members.measure(*workload)["sets/s"]
            members.settle()
        yield rates[today] / rates[earlier]


def main():
    parser = argparse.ArgumentParser("python -m tests.bench.objects_release", description=__doc__)
    parser.add_argument("commit", help="the release, which is built from git")
    parser.add_argument("--pairs", type=int, default=15)
    parser.add_argument("--seconds", type=float, default=2.0, help="of each run")
    options = parser.parse_args()
    release = build(options.commit)
    with scratch() as folder, ExitStack() as stack:
        both = (
            Members(stack, "raftd", folder / "today"),
            Members(stack, "raftd", folder / "earlier", release.program("python"), release.source),
        )
        for items in FEW, MANY:
            for members in both:
                members.ask_leader("fill", items=items)
                members.settle()
            for clients in 1, IN_FLIGHT:
                ratios = list(_ratios(*both, options.pairs, items, clients, options.seconds))
                low, median, high = median_interval(ratios)
                found = f"{median:.2f} x ({low:.2f}-{high:.2f})"
                print(f"{items:,} items, {clients} in flight: {found}", flush=True)


if __name__ == "__main__":
    main()
