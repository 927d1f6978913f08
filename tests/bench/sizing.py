"""Measures what a node needs, for man/sizing.md: ``python -m tests.bench.sizing [PART...]``.

It prints Markdown tables. The figures are absolute, so the machine must be idle; the column
"others" has the cores that other programs used meanwhile.
"""

from __future__ import annotations

import asyncio
import statistics
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Final, NamedTuple

import click

from raftwire import Client
from tests.bench import etcd, report
from tests.bench.cluster import Cluster
from tests.bench.drivers import Aetcd, Raftwire
from tests.bench.load import Load
from tests.bench.machine import BenchError, anonymous_mb, busy_seconds, cpu_seconds, rss_mb, scratch
from tests.bench.rows import GROWN, KEYS
from tests.harness.proxied import ProxiedCluster
from tests.torture.proxy import SLOW, all_links

RATES: Final = (0, 15, 150, 1500)
STATES: Final = (10_000, 100_000, 1_000_000)
ROUND_TRIPS_MS: Final = (2, 20, 80, 200)
VALUE_BYTES: Final = 256

Row = Sequence[object]


class Run(NamedTuple):
    """The options of a run."""

    folder: Path
    seconds: float
    rounds: int
    scale: float


class Usage(NamedTuple):
    """Cores that were used at some rate of puts."""

    leader: float
    follower: float
    total: float
    others: float


async def _put_steadily(client: Raftwire | Aetcd, rate: float, seconds: float) -> None:
    """Put on a fixed schedule, whether or not earlier puts have been answered."""
    began = time.monotonic()
    async with asyncio.TaskGroup() as puts:
        for number in range(int(rate * seconds)):
            await asyncio.sleep(began + number / rate - time.monotonic())
            puts.create_task(client.put(b"%d" % (number % KEYS), b"x" * VALUE_BYTES))
    await asyncio.sleep(began + seconds - time.monotonic())


async def _usage(nodes: Cluster | etcd.Etcd, rate: float, seconds: float) -> Usage | None:
    """Return the usage at a rate; None if the rate was not sustained."""
    leader = nodes.leader() - 1
    if leader < 0:
        raise BenchError("the nodes do not agree on a leader")
    driver = Raftwire if isinstance(nodes, Cluster) else Aetcd
    client = driver(nodes.addresses(http=True)[leader], None)
    await client.put(b"connect", b"")

    def clocks() -> list[float]:
        others = busy_seconds() - time.process_time()
        return [time.monotonic(), others, *map(cpu_seconds, nodes.pids)]

    before = clocks()
    await _put_steadily(client, rate, seconds)
    took, busy, *used = (after - first for first, after in zip(before, clocks(), strict=True))
    if took > 1.05 * seconds + 0.5:
        return None
    followers = statistics.mean(used[:leader] + used[leader + 1 :])
    return Usage(*(one / took for one in (used[leader], followers, sum(used), busy - sum(used))))


def cpu(run: Run) -> Iterator[Row]:
    """Yield the percent of a core at steady rates, for three and five voters and for etcd."""
    yield "voters", "puts/s", "leader, %", "follower, %", "all nodes, of etcd's", "others"
    for voters in (3, 5):
        with ExitStack() as stack:
            nodes = stack.enter_context(Cluster(run.folder / f"cpu-{voters}", voters))
            systems: list[Cluster | etcd.Etcd] = [nodes]
            if voters == 3 and etcd.is_installed():
                systems.append(stack.enter_context(etcd.Etcd(run.folder / "etcd")))
            Load().run(nodes.sockets, clients=64, keys=KEYS, total=max(1, int(GROWN * run.scale)))
            for rate in RATES:
                rounds = [
                    [asyncio.run(_usage(system, rate, run.seconds)) for system in systems]
                    for _ in range(run.rounds)
                ]
                if any(None in one for one in rounds):
                    yield voters, rate, "not sustained", "", "", ""
                    continue
                own = Usage(*map(statistics.median, zip(*(one[0] for one in rounds), strict=True)))
                ratios = [one[0].total / one[1].total for one in rounds if one[1:] and one[1].total]
                ratio = f"{statistics.median(ratios):.2f} x" if ratios else ""
                percents = f"{100 * own.leader:.1f}", f"{100 * own.follower:.1f}"
                yield voters, rate, *percents, ratio, f"{max(0.0, own.others):.2f}"


def state(run: Run) -> Iterator[Row]:
    """Yield the memory and the disk space of a node, as keys with random values are added."""
    yield "keys", "values, MB", "memory, MB", "without mapped files", "database, MB", "snapshot, MB"
    with Cluster(run.folder / "state") as nodes:
        stored = 0
        for keys in (max(len(STATES), int(each * run.scale)) for each in STATES):
            more = {"offset": stored, "keys": keys - stored, "total": keys - stored}
            done = Load().run(nodes.sockets, clients=64, size=VALUE_BYTES, random=1, **more)
            stored += done["ok"]
            nodes.wait_settled()
            with Client(nodes.sockets[0], timeout=600) as client:
                memory = max(map(rss_mb, nodes.pids)), max(map(anonymous_mb, nodes.pids))
                disk = client.status().storage.bytes
                client.snapshot_create()
                sizes = stored * VALUE_BYTES, disk, client.status().snapshot.bytes
            values, disk, snapshot = (round(size / 1e6) for size in sizes)
            yield f"{stored:,}", values, *map(round, memory), disk, snapshot


def _median_ms(call: Callable[[], object], seconds: float) -> int:
    times, end = [], time.monotonic() + seconds
    while (began := time.monotonic()) < end:
        call()
        times.append(time.monotonic() - began)
    return round(1000 * statistics.median(times))


def distance(run: Run) -> Iterator[Row]:
    """Yield latencies with delayed links, and with the timeouts that the manual recommends."""
    yield "round trip, ms", "election timeout, ms", "put, ms", "follower", "get", "failover"
    for round_trip in ROUND_TRIPS_MS:
        timeout = max(1000, 10 * (round_trip + 20))
        options = f"--election-timeout={timeout}ms", f"--heartbeat={timeout // 10}ms"
        with ProxiedCluster(3, *options) as nodes:
            nodes.links.rule(all_links(nodes.nodes), SLOW, round_trip / 2000)
            nodes.start()
            leader, follower = nodes[nodes.leader()], nodes[nodes.follower()]
            with leader.client(60) as near, follower.client(60) as far:
                calls = (
                    lambda: near.kv.put("key", "value"),
                    lambda: far.kv.put("key", "value"),
                    lambda: near.kv.get("key"),
                )
                latencies = [_median_ms(call, run.seconds) for call in calls]
            failovers = []
            for _ in range(run.rounds):
                leader, follower = nodes[nodes.leader()], nodes[nodes.follower()]
                with follower.client(60) as client:
                    client.wait("healthy", timeout=60)
                    began = time.monotonic()
                    leader.kill()
                    client.kv.put("key", "value")
                    failovers.append(time.monotonic() - began)
                nodes.start()
            yield round_trip, timeout, *latencies, round(1000 * statistics.median(failovers))


PARTS: Final = {"cpu": cpu, "state": state, "distance": distance}


@click.command(context_settings={"help_option_names": ["-h", "--help"], "show_default": True})
@click.argument("parts", nargs=-1, type=click.Choice(list(PARTS)))
@click.option("--seconds", type=click.FloatRange(0.1), default=5.0, help="Of one measurement.")
@click.option("--rounds", type=click.IntRange(1), default=5, help="Medians are of so many.")
@click.option("--scale", type=click.FloatRange(0.001, 10), default=1.0, help="Part of the keys.")
def main(parts: tuple[str, ...], seconds: float, rounds: int, scale: float) -> None:
    """Measure CPU at moderate rates, memory and disk by keys, and latency by distance."""
    click.echo(", ".join(f"{name} {value}" for name, value in report.machine().items()))
    with scratch() as folder:
        for name in parts or PARTS:
            click.echo()
            try:
                for number, row in enumerate(PARTS[name](Run(folder, seconds, rounds, scale))):
                    click.echo(f"| {' | '.join(map(str, row))} |")
                    if not number:
                        click.echo("|" + "---:|" * len(row))
            except BenchError as error:
                raise click.ClickException(str(error)) from None


if __name__ == "__main__":
    main()
