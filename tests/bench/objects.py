"""``ReplicatedDict.set`` in three embedded nodes, beside PySyncObj's ``ReplDict`` where installed.

Each member is a process of `tests.bench.object_member`; the calls are made inside the leader's.
"""

import importlib.util
import json
import math
import statistics
import subprocess
import sys
from contextlib import ExitStack

from raftctl.ports import free_port
from tests.bench.load import ROOT
from tests.bench.machine import BenchError, rss_mb, wait_for

FEW, MANY = 100, 1_000_000
IN_FLIGHT = 256
COST_AIM = 2
"""A set among many items may take this many times the CPU of one among few."""


class _Members:
    """Three processes that hold one dict; they end when their standard input does."""

    def __init__(self, stack, system, folder):
        folder.mkdir(parents=True)
        self._system = system
        addresses = [f"127.0.0.1:{free_port()}" for _ in range(3)]
        self._processes = []
        for number in range(3):
            program = [sys.executable, "-m", "tests.bench.object_member", system, str(number)]
            process = subprocess.Popen(
                [*program, folder, *addresses],
                cwd=ROOT,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
            )
            self._processes.append(stack.enter_context(process))
            stack.callback(process.kill)
        self.pids = [process.pid for process in self._processes]

    def _ask(self, process, verb, **arguments):
        print(json.dumps([verb, arguments]), file=process.stdin, flush=True)
        answer = process.stdout.readline()
        if not answer:
            raise BenchError(f"a member of {self._system} has ended at {verb}")
        return json.loads(answer)

    def ask_leader(self, verb, **arguments):
        leaders = []

        def elected():
            leaders[:] = [each for each in self._processes if self._ask(each, "leads")]
            return len(leaders) == 1

        wait_for(elected, f"for a leader of {self._system}", 120)
        return self._ask(leaders[0], verb, **arguments)

    def measure(self, items, clients, seconds):
        found = self.ask_leader(
            "run", items=items, clients=clients, seconds=seconds, pids=self.pids
        )
        return {
            "sets/s": found["rate"],
            "p99 ms": found["p99_ms"],
            "CPU us of all members": found["nodes_seconds"] / found["ok"] * 1e6,
            "MB of a member": statistics.mean(map(rss_mb, self.pids)),
        }


def compare(folder, scale, rounds, seconds, say):
    """Return the medians for few and many items, with one call and with many in flight."""
    names = ["raftd", "pysyncobj"]
    if importlib.util.find_spec("pysyncobj") is None:
        print("PySyncObj is left out: pip install pysyncobj", file=sys.stderr)
        names.pop()
    sizes, found = (FEW, max(math.ceil(MANY * scale), FEW + 1)), {}
    with ExitStack() as stack:
        systems = {name: _Members(stack, name, folder / name) for name in names}
        for items in sizes:
            for name, members in systems.items():
                say(f"{name}: filling the dict to {items:,} items")
                members.ask_leader("fill", items=items)
            for clients in (1, IN_FLIGHT):
                samples = {name: [] for name in names}
                for number in range(rounds):
                    for name, members in systems.items():
                        say(f"{name}: {items:,} items, {clients} in flight, run {number + 1}")
                        samples[name].append(members.measure(items, clients, seconds))
                for name, runs in samples.items():
                    found[name, items, clients] = {
                        key: round(statistics.median(run[key] for run in runs), 1)
                        for key in runs[0]
                    }
    results = {
        f"{name}, {items:,} items, {clients} in flight": figures
        for (name, items, clients), figures in found.items()
    }
    few, many = (found["raftd", items, 1]["CPU us of all members"] for items in sizes)
    results[f"CPU of a set, many to few items (aim: at most {COST_AIM})"] = round(many / few, 2)
    for items in sizes if "pysyncobj" in names else ():
        ours, theirs = (found[name, items, IN_FLIGHT]["sets/s"] for name in names)
        what = f"of PySyncObj's rate, {items:,} items, {IN_FLIGHT} in flight (aim: at least 1)"
        results[what] = round(ours / theirs, 2)
    return results
