"""Runs one script of faults against raftd and etcd, and counts what their clients notice.

The exit status is 1 if raftd is worse in a count. tests/bench/README.md describes the method.
"""

import argparse
import contextlib
import json
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from tests.bench import etcd
from tests.failover.counts import WATCHERS, WORKERS, Counts, worse
from tests.failover.faults import FAULTS
from tests.failover.systems import PATIENCE, Etcd, Raftd
from tests.harness.processes import wait_for

_OPTIONS = ("--timeout=5s", "--pause=0.1s", "--ttl=10", "--holders=3", f"--workers={WORKERS}")
_CALM_SECONDS = 2
"""The clients run for so long before and after a fault."""

_COLUMNS = ("calls", "failed", "wrong or empty", "ended watches", "lost locks", "longest gap, s")


def go_client():
    """Return the client program in Go; exit if it or etcd cannot be had."""
    program = etcd.go_program(Path(__file__).with_name("go_client"))
    if not (program and shutil.which("etcd") and shutil.which("etcdctl")):
        sys.exit("install etcd-server, etcd-client, golang-go and golang-etcd-server-dev")
    return program


class Program:
    """A running client program; a context manager that kills it."""

    def __init__(self, name, command, addresses, folder):
        self._events, self._errors = folder / f"{name}.events", folder / f"{name}.errors"
        options = [*_OPTIONS, f"--watchers={WATCHERS[name]}", f"--addresses={','.join(addresses)}"]
        with self._events.open("wb") as out, self._errors.open("wb") as errors:
            self._process = subprocess.Popen(
                [*command, *options], stdin=subprocess.PIPE, stdout=out, stderr=errors
            )

    def __enter__(self):
        return self

    def __exit__(self, *_):
        with self._process:
            self._process.kill()

    def is_ready(self):
        assert self._process.poll() is None, self._errors.read_text()[-2000:]
        return '["ready"' in self._events.read_text()

    def stop(self):
        self._process.stdin.close()

    def counts(self):
        assert self._process.wait(PATIENCE) == 0, self._errors.read_text()[-2000:]
        events, counts = map(json.loads, self._events.read_text().splitlines()), Counts()
        while next(events)[0] != "ready":
            pass
        for event in events:
            counts.add(*event)
        return counts


def measure(kind, fault, commands):
    """Return what each client has noticed of a fault on a new cluster."""
    with contextlib.ExitStack() as stack:
        system = stack.enter_context(kind())
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        system.put("constant", "1")
        steps = fault(system)
        addresses = [system.ports[member].address for member in next(steps)]
        programs = {
            name: stack.enter_context(Program(name, command, addresses, folder))
            for name, command in commands.items()
            if name != "raftwire" or kind is Raftd
        }
        for name, program in programs.items():
            wait_for(f"the client {name} to begin", program.is_ready, PATIENCE)
        time.sleep(_CALM_SECONDS)
        next(steps, None)
        time.sleep(_CALM_SECONDS)
        for program in programs.values():
            program.stop()
        return {name: program.counts() for name, program in programs.items()}


def _cells(counts):
    numbers = [counts.done + counts.of("failed")]
    numbers += map(counts.of, ("failed", "wrong", "ended", "lost"))
    return [*map(str, numbers), f"{counts.gap:.1f}"]


def main():
    parser = argparse.ArgumentParser(prog="make failover", description=__doc__)
    parser.add_argument("faults", nargs="*", help=f"of {', '.join(FAULTS)}; default: all")
    parser.add_argument("--reasons", action="store_true", help="also print each kind of failure")
    options = parser.parse_args()
    if unknown := set(options.faults) - FAULTS.keys():
        parser.error(f"no such fault: {', '.join(sorted(unknown))}")
    python = [sys.executable, "-m", "tests.failover.clients"]
    commands = {"go": [go_client()], **{name: [*python, name] for name in ("aetcd", "raftwire")}}
    print(f"Each cell: raftd / etcd {etcd.version()}; raftwire is compared with Go's client.\n")
    print(f"| fault | client | {' | '.join(_COLUMNS)} |\n|---|---|{'---:|' * len(_COLUMNS)}")
    problems = []
    for fault in options.faults or FAULTS:
        ours, theirs = (measure(kind, FAULTS[fault], commands) for kind in (Raftd, Etcd))
        for client, counts in ours.items():
            other = theirs.get(client, theirs["go"])
            cells = map(" / ".join, zip(_cells(counts), _cells(other), strict=True))
            print(f"| {fault} | {client} | {' | '.join(cells)} |", flush=True)
            problems += [f"{fault}, {client}: {name}" for name in worse(counts, other)]
        reasons = [
            f"{fault}, {system}, {client}: {count} {kind}: {why}"
            for system, found in (("raftd", ours), ("etcd", theirs))
            for client, counts in found.items()
            for (kind, why), count in counts.troubles.items()
        ]
        if options.reasons and reasons:
            print(*reasons, sep="\n", file=sys.stderr)
    print(
        "\nraftd is worse in:" if problems else "\nraftd is worse in no count.", *problems, sep="\n"
    )
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
