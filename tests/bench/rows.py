"""The rows of the table: what is measured on raftd and on etcd in turn."""

from __future__ import annotations

import math
import statistics
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from tests.bench.cluster import Cluster
from tests.bench.etcd import Etcd
from tests.bench.load import Load, python_load
from tests.bench.machine import BenchError, anonymous_mb, busy_seconds, cpu_seconds, rss_mb
from tests.bench.workloads import FILL_BATCH

KEYS: Final = 10_000
"""Different keys. All are written before, so that the state does not grow."""

MANY_KEYS: Final = 1_000_000
"""Keys of the rows whose data does not fit raftd's caches."""

GROWN: Final = 110_000
"""Puts before anything is measured. After them raftd drops as much of its log and history as is
added; a young cluster is faster."""

LARGE: Final = 1_000_000
"""Bytes of a large value."""

Sample = dict[str, float]
"""The result of a run: rate, latencies, CPU time of client and nodes for each request, the cores
that other programs used meanwhile, and the memory of a node afterwards."""

Say = Callable[[str], None]


@dataclass(frozen=True)
class Row:
    """So many requests in flight, each followed by the next.

    Attributes:
        name: On the command line.
        title: In the table.
        op, at_once, size: The workload, its clients, and the bytes of a value.
        client: ``c``, ``c-tcp``: the load generator in C on the admin socket or the client port,
            and the one in Go on etcd. ``socket``, ``tcp``: raftwire on the admin socket or the
            client port, and aetcd on etcd. ``aetcd``, ``http``, ``etcd3gw``: that driver on both.
        node: Which nodes the clients are connected to: ``all`` (the first client to the leader),
            ``leader`` or ``follower``. Over TCP raftwire finds the leader by itself for all but
            watches, so only ``leader`` gives etcd's clients the same advantage.
        keys: Keys, watchers or leases.
        connections: Of raftwire and aetcd.
        cluster: Which cluster it runs on: ``plain``, ``tls``, or ``large`` for many keys.
    """

    name: str
    title: str
    op: str
    at_once: int
    client: str = "c"
    node: str = "all"
    size: int = 256
    keys: int = KEYS
    connections: int = 1
    cluster: str = "plain"
    loop: str = "uvloop"

    def scaled(self, scale: float) -> Row:
        """Return the row with a part of its keys and clients, for a trial."""
        keys, at_once = math.ceil(self.keys * scale), math.ceil(self.at_once * scale)
        return replace(self, keys=keys, at_once=max(at_once, min(self.at_once, 2)))


_LARGE: Final = {"keys": MANY_KEYS, "cluster": "large"}

ROWS: Final = (
    Row("tcp-put", "Python: 256 puts", "put", 256, "tcp", "leader"),
    Row("tcp-get", "Python: 256 gets", "get", 256, "tcp", "leader"),
    Row("tcp-put-1", "Python: 1 put", "put", 1, "tcp", "leader"),
    Row("cas", "64 compare-and-swaps", "cas", 64, "tcp", "leader"),
    Row("lock-1", "lock, 1 waiter", "lock", 2, "tcp", "leader", connections=2),
    Row("lock-100", "lock, 100 waiters", "lock", 101, "tcp", "leader", connections=12),
    Row("watch", "put to 1,000 watchers", "watch", 1, "tcp", keys=1000, connections=12),
    Row("keepalive", "renewals of 10,000 leases", "keepalive", 256, "tcp", "leader"),
    Row("asyncio-put", "socket, asyncio: 256 puts", "put", 256, "socket", "leader", loop="asyncio"),
    Row("uvloop-put", "socket: 256 puts", "put", 256, "socket", "leader"),
    Row("uvloop-get", "socket: 256 gets", "get", 256, "socket", "leader"),
    Row("grpc-put", "aetcd on both: 256 puts", "put", 256, "aetcd", "leader"),
    Row("grpc-get", "aetcd on both: 256 gets", "get", 256, "aetcd", "leader"),
    Row("etcd3gw-put", "etcd3gw: 256 puts", "put", 256, client="etcd3gw"),
    Row("etcd3gw-get", "etcd3gw: 256 gets", "get", 256, client="etcd3gw"),
    Row("http-put", "JSON: 64 puts", "put", 64, "http"),
    Row("http-get", "JSON: 64 gets", "get", 64, "http"),
    Row("put-1-leader", "1 put, at the leader", "put", 1, node="leader"),
    Row("put-1-follower", "1 put, at a follower", "put", 1, node="follower"),
    Row("put-64", "64 puts", "put", 64),
    Row("put-256", "256 puts", "put", 256),
    Row("put-256-tcp", "256 puts, TCP on both", "put", 256, "c-tcp"),
    Row("get-1", "1 get, at a follower", "get", 1, node="follower"),
    Row("get-64", "64 gets", "get", 64),
    Row("put-1mb", "8 puts of 1 MB", "put", 8, size=LARGE, keys=100),
    Row("tls-put", "TLS: 256 puts", "put", 256, "tcp", "leader", cluster="tls"),
    Row("tls-get", "TLS: 256 gets", "get", 256, "tcp", "leader", cluster="tls"),
    Row("million-get", "1,000,000 keys: 256 gets", "get", 256, "tcp", "leader", **_LARGE),
    Row("million-put", "1,000,000 keys: 256 puts", "put", 256, "tcp", "leader", **_LARGE),
)


class System:
    """Three nodes of raftd or etcd, and the programs that put load on them.

    Args:
        nodes: The nodes, which run.
        load: The load generator in C or Go; None: it is not installed.
        driver: The system's own Python client.
    """

    def __init__(self, nodes: Cluster | Etcd, load: Load | None, driver: str) -> None:
        self._nodes = nodes
        self._load = load
        self._driver = driver

    def grow(self, puts: int, keys: int = KEYS) -> None:
        """Write all keys, some of them many times."""
        self._prepare(self._load, clients=256, keys=keys, total=max(puts, keys))

    def fill(self, keys: int) -> None:
        """Write many keys once, in transactions."""
        # Only the generator in Go makes transactions. raftwire is fast enough for them.
        load = self._load if isinstance(self._nodes, Etcd) else None
        self._prepare(load, op="fill", clients=16, keys=keys, total=math.ceil(keys / FILL_BATCH))

    def _prepare(self, load: Load | None, **options: object) -> None:
        """Write through the leader; with the Python client if `load` is None."""
        leader = self._addresses(self._nodes.leader(), "leader", http=True)
        found = (load or self._python(self._driver)).run(leader, random=1, **options)
        if found["failed"]:
            raise BenchError(f"writes failed before the measurement: {found}")

    def _addresses(self, leader: int, which: str, *, http: bool) -> list[str]:
        """Return the addresses of ``all`` nodes, of the ``leader`` or of a ``follower``."""
        addresses = self._nodes.addresses(http=http)
        addresses = [*addresses[leader - 1 :], *addresses[: leader - 1]]
        return {"all": addresses, "leader": addresses[:1], "follower": addresses[1:2]}[which]

    def _python(self, driver: str, *more: object) -> Load:
        tls = () if self._nodes.certificates is None else ("--tls", self._nodes.certificates)
        # An earlier release brings its own client; those that others wrote are the same for all.
        if driver != "raftwire":
            return python_load(driver, *tls, *more)
        return python_load(driver, *tls, *more, python=self._nodes.python)

    def _generator(self, row: Row) -> Load | None:
        if row.client in ("c", "c-tcp"):
            return self._load
        return self._python(
            self._driver if row.client in ("socket", "tcp") else row.client,
            *("--loop", row.loop, "--connections", row.connections),
            *("--scattered", int(row.cluster == "large"), "--pids", self._nodes.pids),
        )

    def measure(self, row: Row, seconds: float) -> Sample | None:
        """Return the result of one run of a row; None if its client is not installed."""
        generator = self._generator(row)
        if generator is None:
            return None
        for _ in range(3):
            leader = self._nodes.leader()
            found = self._run(generator, row, leader, seconds)
            if leader and self._nodes.leader() == leader:
                return found
        raise BenchError(f"{row.name}: the leader changed in three runs")

    def _run(self, generator: Load, row: Row, leader: int, seconds: float) -> Sample:
        addresses = self._addresses(leader, row.node, http=row.client not in ("c", "socket"))
        options = {"op": row.op, "clients": row.at_once, "size": row.size, "keys": row.keys}
        used, busy = self._cpu_seconds(), busy_seconds()
        found = generator.run(addresses, seconds=seconds, random=1, **options)
        used = found.get("nodes_seconds", self._cpu_seconds() - used)
        busy = found.get("busy_seconds", busy_seconds() - busy)
        if not found["ok"] or found["failed"]:
            raise BenchError(f"{row.name}: requests failed under ordinary load: {found}")
        return _sample(found, used, busy, self._nodes.pids)

    def _cpu_seconds(self) -> float:
        return sum(map(cpu_seconds, self._nodes.pids))


def _sample(found: dict[str, Any], used: float, busy: float, pids: list[int]) -> Sample:
    """Return the sample of a run in which nodes and machine used so many CPU seconds."""
    client = found["cpu_share"] * found["seconds"]
    return {
        "rate": found["rate"],
        "p50_ms": found["p50_ms"],
        "p99_ms": found["p99_ms"],
        "client_us": client / found["ok"] * 1e6,
        "nodes_us": used / found["ok"] * 1e6,
        "others_cores": max(0.0, busy - used - client) / found["seconds"],
        "memory_mb": statistics.mean(map(rss_mb, pids)),
        "anonymous_mb": statistics.mean(map(anonymous_mb, pids)),
    }


def compare(
    systems: dict[str, System], row: Row, rounds: int, seconds: float, say: Say
) -> dict[str, Any]:
    """Measure a row on all systems in turn, so that other load on the machine meets them all.

    Returns the medians of each system, and `median_interval` of the ratios of raftd's figures to
    etcd's.
    """
    samples: dict[str, list[Sample]] = {name: [] for name in systems}
    for number in range(rounds):
        # The order alternates, because a run leaves background work that slows down the next.
        for name, system in list(systems.items())[:: -1 if number % 2 else 1]:
            say(f"{row.title}: {name}, run {number + 1} of {rounds}")
            if one := system.measure(row, seconds):
                samples[name].append(one)
    found: dict[str, Any] = {
        name: {key: round(statistics.median(one[key] for one in runs), 3) for key in runs[0]}
        for name, runs in samples.items()
        if runs
    }
    if "etcd" in found:
        for key in ("rate", "p99_ms"):
            pairs = zip(samples["raftd"], samples["etcd"], strict=True)
            ratios = [round(ours[key] / theirs[key], 3) for ours, theirs in pairs]
            found[f"{key}_ratio"] = median_interval(ratios)
            found[f"{key}_ratios"] = ratios
    return found


def median_interval(values: Sequence[float]) -> tuple[float, float, float]:
    """Return the median between the ends of its 95 % confidence interval.

    Each value is below the true median with a chance of one half, whatever the noise looks like,
    so the binomial distribution says how many may be left out at each end. Fewer than nine values
    give their whole range, and fewer than six do not reach 95 %.
    """
    ordered, count = sorted(values), len(values)
    left_out = 0
    while 2 * sum(math.comb(count, below) for below in range(left_out + 2)) / 2**count <= 0.05:
        left_out += 1
    return ordered[left_out], statistics.median(ordered), ordered[-1 - left_out]
