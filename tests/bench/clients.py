"""Load from one Python process: `python -m tests.bench.clients DRIVER --seconds 2 ADDRESS...`.

It takes the options of load.c and prints the same object, with the CPU seconds that ``--pids`` and
the whole machine used during the measured part, which excludes preparing and cleaning up.
"""

import argparse
import asyncio
import itertools
import json
import math
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.bench.drivers import DRIVERS, MULTIPLEXING
from tests.bench.machine import busy_seconds, cpu_seconds
from tests.bench.workloads import WORKLOADS


def _clocks(pids):
    return time.perf_counter(), time.process_time(), sum(map(cpu_seconds, pids)), busy_seconds()


async def measure(steps, seconds=math.inf, total=math.inf, pids=()):
    """Have each step repeated, for a time or a number of steps in all; return the figures."""
    await asyncio.gather(*(step() for step in steps))  # Connections are made here.
    latencies, numbers = [], itertools.count()
    before = _clocks(pids)

    async def repeat(step):
        for number in numbers:
            began = time.perf_counter()
            if number >= total or began >= before[0] + seconds:
                return
            await step()
            latencies.append((time.perf_counter() - began) * 1000)

    await asyncio.gather(*map(repeat, steps))
    elapsed, own, nodes, busy = (
        now - then for now, then in zip(_clocks(pids), before, strict=True)
    )
    latencies.sort()
    count = len(latencies)
    return {
        "seconds": elapsed,
        "ok": count,
        "failed": 0,
        "rate": count / elapsed,
        "p50_ms": latencies[count // 2],
        "p99_ms": latencies[count * 99 // 100],
        "cpu_share": own / elapsed,
        "nodes_seconds": nodes,
        "busy_seconds": busy,
    }


async def _load(options):
    count = options.connections if options.driver in MULTIPLEXING else options.clients
    addresses = itertools.islice(itertools.cycle(options.addresses), count)
    drivers = [DRIVERS[options.driver](address, options.tls) for address in addresses]
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(options.clients))
    async with WORKLOADS[options.op](itertools.cycle(drivers), options) as steps:
        return await measure(steps, options.seconds, options.total, options.pids)


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.bench.clients", description=__doc__)
    parser.add_argument("driver", choices=DRIVERS)
    parser.add_argument("--loop", choices=("asyncio", "uvloop"), default="uvloop")
    parser.add_argument("--op", choices=WORKLOADS, default="put")
    parser.add_argument("--clients", type=int, default=1, help="requests in flight")
    parser.add_argument("--connections", type=int, default=1, help="of raftwire and aetcd")
    parser.add_argument("--size", type=int, default=256, help="bytes of a value")
    parser.add_argument("--keys", type=int, default=10_000, help="keys, watchers or leases")
    parser.add_argument("--scattered", type=int, default=0, help="1: keys in random order")
    parser.add_argument("--random", help="ignored: the values are always random")
    parser.add_argument("--total", type=float, default=math.inf, help="requests")
    parser.add_argument("--seconds", type=float, default=math.inf)
    parser.add_argument("--tls", type=Path, metavar="FOLDER", help="with these certificates")
    parser.add_argument("--pids", type=json.loads, default=[], help="of the nodes, as JSON")
    parser.add_argument("addresses", nargs="+")
    options = parser.parse_args()
    factory = asyncio.new_event_loop
    if options.loop == "uvloop":
        import uvloop

        factory = uvloop.new_event_loop
    with asyncio.Runner(loop_factory=factory) as runner:
        print(json.dumps(runner.run(_load(options))))


if __name__ == "__main__":
    main()
