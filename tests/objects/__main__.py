"""Runs the generator of replicated classes; a failing seed prints the command that repeats it."""

import argparse
import logging
import secrets
import sys
import time
import traceback

from tests.objects import paths, programs, replay
from tests.objects.run import Calls, Run

RELEASE = "1d5127a"
_REPLAYED_AT_ONCE = 200


def _options():
    parser = argparse.ArgumentParser(prog="python -m tests.objects", description=__doc__)
    add = parser.add_argument
    add("--seeds", type=int, default=2000, help="how many")
    add("--first", type=int, default=secrets.randbelow(10**9), help="by default a random one")
    add("--without", nargs="+", default=[], choices=programs.FEATURES, metavar="FEATURE")
    add("--paths", action="store_true", help="use real nodes, in each of the ways to an object")
    add("--python", default=sys.executable, help="apply the logs with this interpreter too")
    add("--release", action="store_true", help="compare cluster version 2 with release 0.2.0")
    add("--source", action="store_true", help="print the classes of the first seed, and end")
    return parser.parse_args()


def main():
    options, failed, recordings = _options(), 0, []
    repeat = "".join(f" --{name}" for name in ("paths", "release") if getattr(options, name))
    repeat += " --without " + " ".join(options.without) if options.without else ""
    without, version = set(options.without), None
    if options.paths:
        without, version = without | set(paths.WITHOUT), 3
    if options.release:
        from tests.releases.build import build

        options.python = build(RELEASE).program("python")
        without, version = without | programs.DIFFER_IN_0_2_0, 2
    if options.source:
        print(Calls(options.first, without, version).source)
        return 0
    logging.disable()
    seeds = range(options.first, options.first + options.seeds)
    for seed in seeds:
        try:
            if options.paths:
                paths.run(seed, without)
            else:
                recording = Run(seed, without, version).run()
                # The other process runs one version of the classes.
                recordings += [recording] * ("upgrade" not in recording.features)
        except Exception as error:
            failed += 1
            print(f"seed {seed}:", "".join(traceback.format_exception(error, limit=-3)), end="")
            print(f"repeat: python -m tests.objects --seeds 1 --first {seed}{repeat}\n", flush=True)
        if len(recordings) >= _REPLAYED_AT_ONCE or (recordings and seed == seeds[-1]):
            for line in replay.differences(recordings, options.python, seed % 1000 + 1):
                failed += 1
                print(line, flush=True)
            recordings = []
    print(
        f"{len(seeds)} seeds from {seeds[0]}: {failed} failed; {time.process_time():.0f} s of CPU"
    )
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main())
