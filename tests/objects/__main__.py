"""Runs the generator of replicated classes; a failing seed prints the command that repeats it."""

import argparse
import gc
import logging
import multiprocessing
import os
import secrets
import sys
import traceback
from concurrent.futures import ProcessPoolExecutor
from functools import partial

from tests.objects import paths, programs, replay
from tests.objects.run import Calls, Run
from tests.releases.build import build

RELEASE = "1d5127a"
_SEEDS_OF_A_JOB = 50


def _options():
    parser = argparse.ArgumentParser(prog="python -m tests.objects", description=__doc__)
    add = parser.add_argument
    add("--seeds", type=int, default=2000, help="how many")
    add("--first", type=int, default=secrets.randbelow(10**9), help="by default a random one")
    add("--jobs", type=int, default=os.cpu_count(), help="processes")
    add("--without", nargs="+", default=[], choices=programs.FEATURES, metavar="FEATURE")
    add("--paths", action="store_true", help="use real nodes, in each of the ways to an object")
    add("--python", default=sys.executable, help="apply the logs with this interpreter too")
    add("--release", action="store_true", help="compare cluster version 2 with release 0.2.0")
    add("--source", action="store_true", help="print the classes of the first seed, and end")
    return parser.parse_args()


def _run(options, without, cluster_version, seeds):
    """Return a report for each of these seeds that fails."""
    logging.disable()
    gc.set_threshold(100_000)
    flags = [f"--{name}" for name in ("paths", "release") if getattr(options, name)]
    flags += ["--without", *options.without] if options.without else []
    reports, recordings = [], []
    for seed in seeds:
        try:
            if options.paths:
                paths.run(seed, without)
            else:
                recordings.append(Run(seed, without, cluster_version).run())
        except Exception as error:
            reports.append(
                f"seed {seed}: {''.join(traceback.format_exception(error, limit=-3))}"
                f"repeat: python -m tests.objects --seeds 1 --first {seed} {' '.join(flags)}\n"
            )
    # The other process runs one version of the classes.
    if recordings := [each for each in recordings if "upgrade" not in each.features]:
        reports += replay.differences(recordings, options.python, seeds[0] % 1000 + 1)
    return reports


def main():
    options, failed = _options(), 0
    without, version = set(options.without), None
    if options.paths:
        without, version = without | set(paths.WITHOUT), 4
    if options.release:
        options.python = build(RELEASE).program("python")
        without, version = without | programs.DIFFER_IN_0_2_0, 2
    if options.source:
        print(Calls(options.first, without, version).source)
        return 0
    seeds = range(options.first, options.first + options.seeds)
    jobs = [seeds[at : at + _SEEDS_OF_A_JOB] for at in range(0, len(seeds), _SEEDS_OF_A_JOB)]
    with ProcessPoolExecutor(options.jobs, multiprocessing.get_context("fork")) as pool:
        found = pool.map(partial(_run, options, without, version), jobs)
        for job, reports in zip(jobs, found, strict=True):
            failed += len(reports)
            done = f"{job[-1] - seeds[0] + 1} seeds from {seeds[0]}: {failed} failed"
            print(*reports, done, sep="\n", flush=True)
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main())
