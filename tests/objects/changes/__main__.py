"""Changes declared classes in running clusters; a wrong case prints the command that repeats it."""

import argparse
import gc
import logging
import multiprocessing
import os
import random
import secrets
import shlex
import sys
import traceback
from concurrent.futures import ProcessPoolExecutor
from functools import partial

from tests.objects.changes import (
    attribute_hooks,
    caches,
    callbacks,
    canaries,
    constructors,
    descriptors,
    equal_values,
    exports,
    factories,
    hashed_defaults,
    hidden_defaults,
    histories,
    inner_caches,
    late_values,
    listings,
    lookups,
    memos,
    merged_keys,
    missing,
    newcomers,
    non_fields,
    odd_hooks,
    older_defaults,
    omitted,
    operators,
    outages,
    pickles,
    pydantic_defaults,
    reach,
    reads,
    renames,
    returns,
    subclasses,
    unnamed_bits,
)
from tests.objects.changes.cluster import CLUSTER_VERSION, Wrong
from tests.objects.changes.run import Run, combinations


def _options():
    parser = argparse.ArgumentParser(prog="python -m tests.objects.changes", description=__doc__)
    add = parser.add_argument
    add("--seeds", type=int, default=2000, help="random combinations, after the whole matrix")
    add("--first", type=int, default=secrets.randbelow(10**9), help="by default a random seed")
    add("--only", nargs="+", default=[], metavar="TEXT", help="cases with all these in their name")
    add("--no-matrix", action="store_true", help="only the seeds")
    add("--jobs", type=int, default=len(os.sched_getaffinity(0)), help="processes")
    return parser.parse_args()


def _trials(options):
    """Yield the name and seed of each trial, a function and its arguments."""
    named = [(f"{case.name}, in {place}.", case, place) for case, place in combinations()]
    if CLUSTER_VERSION < 4:  # These declarations are new.
        named = [each for each in named if not _needs_version_4(each[1])]
    named = [each for each in named if all(text in each[0] for text in options.only)]
    if not options.no_matrix:
        for name, function, arguments in (
            *reach.trials(),
            *attribute_hooks.trials(),
            *caches.trials(),
            *constructors.trials(),
            *descriptors.trials(),
            *outages.trials(),
            *hashed_defaults.trials(),
            *odd_hooks.trials(),
            *canaries.trials(),
            *(older_defaults.trials() if CLUSTER_VERSION >= 4 else ()),
            *equal_values.trials(),
            *exports.trials(),
            *pickles.trials(),
            *factories.trials(),
            *hidden_defaults.trials(),
            *inner_caches.trials(),
            *late_values.trials(),
            *listings.trials(),
            *lookups.trials(),
            *memos.trials(),
            *merged_keys.trials(),
            *newcomers.trials(),
            *non_fields.trials(),
            *omitted.trials(),
            *operators.trials(),
            *pydantic_defaults.trials(),
            *renames.trials(),
            *(returns.trials() if CLUSTER_VERSION >= 4 else ()),
            *subclasses.trials(),
            *unnamed_bits.trials(),
        ):
            if all(text in name for text in options.only):
                yield name, options.first, function, arguments
        for name, case, place in named:
            yield name, options.first, _run, (case, place, options.first)
    for seed in range(options.first, options.first + options.seeds) if named else ():
        name, case, place = random.Random(seed).choice(named)
        yield name, seed, _run, (case, place, seed)
    for module in (missing, callbacks, histories, reads) if CLUSTER_VERSION >= 4 else ():
        if all(text in module.NAME for text in options.only):
            for seed in range(options.first, options.first + max(options.seeds, 1)):
                yield module.NAME, seed, module.run, (seed,)


def _needs_version_4(case):
    return any(word in case.releases[-1] for word in ("renamed=", "version="))


def _run(case, place, seed):
    Run(case, place, seed).run()


def _run_share(options, job):
    """Return how many trials one process has run, and how many were wrong."""
    logging.disable()
    gc.set_threshold(20_000)
    count = wrong = 0
    dealer = random.Random(0)  # In turn, one process would get all the long trials of caches.
    for name, seed, function, arguments in _trials(options):
        if dealer.randrange(options.jobs) != job:
            continue
        count += 1
        try:
            function(*arguments)
        except Exception as error:
            wrong += 1
            text = error if isinstance(error, Wrong) else traceback.format_exc(limit=-4)
            repeat = f"--seeds 0 --first {seed} --only {shlex.quote(name)}"
            print(f"{name} {text}\n  repeat: python -m tests.objects.changes {repeat}", flush=True)
    return count, wrong


def main():
    options = _options()
    with ProcessPoolExecutor(options.jobs, multiprocessing.get_context("fork")) as pool:
        shares = pool.map(partial(_run_share, options), range(options.jobs))
        count, wrong = map(sum, zip(*shares, strict=True))
    print(f"{count} trials from seed {options.first}: {wrong} wrong")
    return bool(wrong)


if __name__ == "__main__":
    sys.exit(main())
