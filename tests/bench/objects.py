"""``ReplicatedDict.set`` in three embedded nodes, beside PySyncObj's ``ReplDict`` where installed.

Each member is a process of `tests.bench.object_member`; the calls are made inside the leader's.
The systems run one after the other, so that the background work of one does not slow another.
"""

import importlib.util
import json
import math
import os
import signal
import statistics
import subprocess
import sys
import time
from contextlib import ExitStack

from raftctl.ports import free_port
from tests.bench.load import ROOT
from tests.bench.machine import BenchError, cpu_seconds, rss_mb, wait_for
from tests.bench.object_member import SYSTEMS

FEW, MANY = 100, 1_000_000
IN_FLIGHT = 256
COST_AIM = 2
"""A set among many items may take this many times the CPU of one among few."""

_ROUNDS_MAX = 3
_SETTLE_SECONDS_MAX = 10
_CPU = "CPU us of all members"


class Members:
    """Three processes that hold one dict; they end when their standard input does."""

    def __init__(self, stack, system, folder, python=sys.executable, source=ROOT):
        folder.mkdir(parents=True)
        self._system = system
        addresses = [f"127.0.0.1:{free_port()}" for _ in range(3)]
        self._processes = []
        for number in range(3):
            program = [python, "-m", "tests.bench.object_member", system, str(number)]
            process = subprocess.Popen(
                [*program, folder, *addresses],
                cwd=source,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
                start_new_session=True,
            )
            self._processes.append(stack.enter_context(process))
            # The whole group: PySyncObj forks to write its dump file.
            stack.callback(os.killpg, process.pid, signal.SIGKILL)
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

    def settle(self):
        """Wait for the background work that filling has caused, which is no cost of a set."""
        for _ in range(2 * _SETTLE_SECONDS_MAX):
            before = sum(map(cpu_seconds, self.pids))
            time.sleep(0.5)
            if sum(map(cpu_seconds, self.pids)) - before < 0.15:
                return

    def measure(self, items, clients, seconds):
        found = self.ask_leader(
            "run", items=items, clients=clients, seconds=seconds, pids=self.pids
        )
        return {
            "sets/s": found["rate"],
            "p99 ms": found["p99_ms"],
            _CPU: found["nodes_seconds"] / found["ok"] * 1e6,
            "MB of a member": statistics.mean(map(rss_mb, self.pids)),
        }


def _measure_system(name, folder, sizes, rounds, seconds, say):
    """Yield the number of items, that of calls in flight, and the medians."""
    with ExitStack() as stack:
        members = Members(stack, name, folder)
        for items in sizes:
            say(f"{name}: filling the dict to {items:,} items")
            members.ask_leader("fill", items=items)
            members.settle()
            for clients in (1, IN_FLIGHT):
                say(f"{name}: {items:,} items, {clients} in flight")
                runs = [members.measure(items, clients, seconds) for _ in range(rounds)]
                medians = {key: statistics.median(run[key] for run in runs) for key in runs[0]}
                yield items, clients, {key: round(value, 1) for key, value in medians.items()}


def compare(folder, scale, rounds, seconds, say):
    """Return the medians for few and many items, with one call and with many in flight."""
    names = list(SYSTEMS)
    if importlib.util.find_spec("pysyncobj") is None:
        print("PySyncObj is left out: pip install pysyncobj", file=sys.stderr)
        names = ["raftd"]
    sizes, rounds = (FEW, max(math.ceil(MANY * scale), FEW + 1)), min(rounds, _ROUNDS_MAX)
    found = {}
    for name in names:
        try:
            for items, clients, figures in _measure_system(
                name, folder / name, sizes, rounds, seconds, say
            ):
                found[name, items, clients] = figures
        except BenchError as error:
            if name == "raftd":
                raise
            print(f"{name} is incomplete: {error}", file=sys.stderr)
    results = {
        f"{name}, {items:,} items, {clients} in flight": figures
        for (name, items, clients), figures in found.items()
    }
    for clients in (1, IN_FLIGHT):
        few, many = (found["raftd", items, clients][_CPU] for items in sizes)
        what = f"CPU of a set, many to few items, {clients} in flight (aim: at most {COST_AIM})"
        results[what] = round(many / few, 2)
    for items in sizes:
        keys = [(name, items, IN_FLIGHT) for name in names]
        ours, *theirs = (found[key]["sets/s"] for key in keys if key in found)
        what = f"of PySyncObj's best rate, {items:,} items, {IN_FLIGHT} in flight (aim: at least 1)"
        if theirs:
            results[what] = round(ours / max(theirs), 2)
    return results
