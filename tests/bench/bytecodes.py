"""Bytecodes and calls of three nodes for each request: a cost that no other load on the host moves.

`python -m tests.bench.bytecodes` runs the nodes of `tests.bench.engines` under a tracer. With one
client, a put is one replication round. Only frames of the product count, not those of the event
loop or of this benchmark. The counts depend on the version of Python.
"""

import argparse
import asyncio
import sys
from collections import Counter
from pathlib import Path
from typing import NamedTuple

import raft
import raftd
import raftwire
from tests.bench.engines import Bench
from tests.bench.machine import scratch

_PRODUCT = tuple(f"{Path(module.__file__).parent}/" for module in (raft, raftd, raftwire))
_SAMPLES = 11
_ROUNDS_OF_A_SAMPLE = 4


class Cost(NamedTuple):
    """What one request takes on all three nodes; ``functions`` has the bytecodes of each."""

    bytecodes: float
    calls: float
    functions: dict[str, float]


class _Tracer:
    def __init__(self):
        self.bytecodes = Counter()
        self.calls = 0

    def __enter__(self):
        self._before = sys.gettrace()
        sys.settrace(self._call)
        return self

    def __exit__(self, *_):
        sys.settrace(self._before)

    def _call(self, frame, event, argument):
        if not frame.f_code.co_filename.startswith(_PRODUCT):
            return None
        self.calls += 1
        frame.f_trace = self._opcode
        frame.f_trace_lines = False
        frame.f_trace_opcodes = True
        return self._opcode

    def _opcode(self, frame, event, argument):
        if event == "opcode":
            self.bytecodes[frame.f_code] += 1
        return self._opcode


async def _sample(bench, clients):
    count = clients * _ROUNDS_OF_A_SAMPLE
    for member, _ in bench.members:
        # One pause of a busy machine would move the flushes to a thread, for all later samples.
        member.consensus.flush_times.mean = 0.0
    with _Tracer() as tracer:
        await bench.run(clients, count)
        await bench.idle()
    functions = Counter()
    for code, bytecodes in tracer.bytecodes.items():
        functions[f"{Path(code.co_filename).name}:{code.co_qualname}"] += bytecodes / count
    return Cost(tracer.bytecodes.total() / count, tracer.calls / count, functions)


async def _measure(folder, op, clients):
    # Ticks and heartbeats follow the wall clock, so they must not fall into the samples.
    bench = Bench(folder, keys=100, settings={"heartbeat": "6s", "election_timeout": "60s"})
    try:
        await bench.lead()
        await bench.run(10, 200)
        await bench.idle()
        bench.ask(op)
        samples = [await _sample(bench, clients) for _ in range(_SAMPLES)]
    finally:
        bench.close()
    # The least leaves out what happens now and then: saving the state, and timers of one second,
    # of which more fall into a sample on a busy machine.
    return min(samples, key=lambda sample: sample.bytecodes)


def measure(op="put", clients=1):
    """Return the cost of a request while so many clients ask; a single one asks a follower."""
    with scratch() as folder:
        return asyncio.run(_measure(folder, op, clients))


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.bench.bytecodes", description=__doc__)
    parser.add_argument("--op", choices=("put", "get"), default="put")
    parser.add_argument("--clients", type=int, nargs="*", default=[1, 64])
    parser.add_argument("--top", type=int, default=0, metavar="N", help="list N functions too")
    arguments = parser.parse_args()
    for clients in arguments.clients:
        cost = measure(arguments.op, clients)
        print(
            f"{clients:4} clients: {cost.bytecodes:,.0f} bytecodes in {cost.calls:,.0f} calls"
            f" for each {arguments.op}"
        )
        for name, bytecodes in Counter(cost.functions).most_common(arguments.top):
            print(f"{bytecodes:12,.0f}  {name}")


if __name__ == "__main__":
    main()
