"""``raftctl bench``: throughput and latency of proposals and reads."""

from __future__ import annotations

import random
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import chain, groupby
from statistics import fmean, pstdev
from typing import Any, Final, NamedTuple

import click

from raftctl.command import command, option
from raftctl.errors import CtlError
from raftctl.options import DURATION, FROM_ONE, FROM_ZERO, Parsed
from raftctl.output import Output, format_bytes, format_ms, percentile
from raftctl.progress_bar import Bars
from raftctl.session import Session
from raftwire import admin
from raftwire.client import Client
from raftwire.errors import AdminError
from raftwire.values import parse_size


def _rate(text: str) -> float:
    rate = float(text)
    if not 0 <= rate <= 1e9:
        raise ValueError(f"{text!r} is not a number of requests a second")
    return rate


def _size(text: str) -> int:
    if (size := parse_size(text)) > 4 * 2**20:
        raise ValueError(f"{text!r} is above 4MiB, the largest proposal")
    return size


RATE: Final = Parsed("number", _rate)


class Profile(NamedTuple):
    clients: int
    size: int
    seconds: float
    reads: int


PROFILES: Final = {
    "s": Profile(clients=1, size=256, seconds=5.0, reads=0),
    "m": Profile(clients=16, size=256, seconds=10.0, reads=20),
    "l": Profile(clients=64, size=1024, seconds=30.0, reads=20),
}
PERCENTILES: Final = {
    "min": 0,
    "p50": 50,
    "p90": 90,
    "p95": 95,
    "p99": 99,
    "p999": 99.9,
    "max": 100,
}


@dataclass
class Tally:
    """Results of one client; times in seconds."""

    writes: list[float] = field(default_factory=list)
    reads: list[float] = field(default_factory=list)
    errors: Counter[str] = field(default_factory=Counter)
    done: int = 0


@dataclass
class Load:
    """Clients that each send one request after another, on their own connections.

    Attributes:
        sockets: The clients are spread over them.
        connect: Returns a client for a list of endpoints.
        rate: Requests per second of all clients together; 0: as fast as they are answered. With a
            rate, latency is measured from the time at which a request was due, so that requests
            delayed by a slow one count as slow.
    """

    sockets: Sequence[str]
    connect: Callable[..., Client]
    clients: int
    size: int
    reads: int
    rate: float
    total: int
    timeout: float

    def __post_init__(self) -> None:
        self._payload = random.Random(0).randbytes(self.size)  # noqa: S311 - filler
        self._stop = threading.Event()
        self._go = threading.Event()
        self._began = 0.0
        self.tallies = [Tally() for _ in range(self.clients)]
        self._threads = [
            threading.Thread(target=self._run, args=(n,), daemon=True) for n in range(self.clients)
        ]

    def start(self) -> None:
        """Start all clients together."""
        for thread in self._threads:
            thread.start()
        self._began = time.perf_counter()
        self._go.set()

    def stop(self) -> float:
        """Stop the clients and wait for their last answers; return the seconds since the start."""
        self._stop.set()
        for thread in self._threads:
            thread.join()
        return time.perf_counter() - self._began

    @property
    def running(self) -> bool:
        return any(thread.is_alive() for thread in self._threads)

    @property
    def done(self) -> int:
        return sum(tally.done for tally in self.tallies)

    def _run(self, number: int) -> None:
        tally = self.tallies[number]
        share = self.total // self.clients + (number < self.total % self.clients)
        choose = random.Random(number).randrange  # noqa: S311 - a share of reads
        own = self.sockets[number % len(self.sockets)]
        with self.connect([own], timeout=self.timeout, retries=False) as client:
            self._go.wait()
            done = 0
            while not self._stop.is_set() and (not self.total or done < share):
                started = self._due(number, done)
                done += 1
                reads = choose(100) < self.reads
                try:
                    if reads:
                        client.call(admin.read_index())
                    else:
                        client.call(admin.propose(self._payload, noop=True))
                except AdminError as error:
                    tally.errors[str(error.code)] += 1
                    # A node that is down refuses at once.
                    self._stop.wait(0.01)
                else:
                    took = time.perf_counter() - started
                    (tally.reads if reads else tally.writes).append(took)
                    tally.done += 1

    def _due(self, number: int, done: int) -> float:
        if not self.rate:
            return time.perf_counter()
        due = self._began + (done * self.clients + number) / self.rate
        self._stop.wait(max(0.0, due - time.perf_counter()))
        return due


@command("bench")
def bench(
    session: Session,
    profile: str = option(
        "--profile",
        "s: 1 client; m: 16 clients, 20% reads; l: 64 clients, larger values, longer.",
        click.Choice(list(PROFILES)),
        default="s",
    ),
    clients: int | None = option("--clients N", "Number of clients.", click.IntRange(1, 1024)),
    size: int | None = option("--size BYTES", "Size of a proposal.", Parsed("size", _size)),
    rate: float = option(
        "--rate N",
        "Requests per second of all clients together.  [default: as fast as possible]",
        RATE,
        default=0.0,
    ),
    duration: float | None = option("--duration TIME", "How long to run.", DURATION),
    total: int | None = option("--total N", "Stop after N requests instead.", FROM_ONE),
    reads: int | None = option(
        "--reads PERCENT", "Share of linearizable reads.", click.IntRange(0, 100)
    ),
    histogram: bool = option(
        "--histogram", "Print the latency distribution in HdrHistogram format."
    ),
    max_p99: float | None = option(
        "--max-p99 TIME", "Exit with 7 if p99 latency is above this.", DURATION
    ),
    min_rate: float | None = option(
        "--min-rate N", "Exit with 7 if fewer requests per second are answered.", RATE
    ),
    max_errors: int | None = option(
        "--max-errors N", "Exit with 7 if more than N requests fail.", FROM_ZERO
    ),
) -> None:
    """Measure the throughput and latency of proposals and reads.

    The proposals are replicated and made durable, but do not change the state. Clients are spread
    over all --socket or --endpoint given. raftctl is one Python process, so above a few thousand
    requests per second it may be the bottleneck itself.
    """
    base, out = PROFILES[profile], session.out
    if total and duration is not None:
        out.warn("--duration is not used together with --total")
    # Fail early, with one error, if the node does not answer.
    session.call(admin.status())
    load = Load(
        session.sockets(),
        session.new_client,
        clients=clients or base.clients,
        size=base.size if size is None else size,
        reads=base.reads if reads is None else reads,
        rate=rate,
        total=total or 0,
        timeout=session.settings.deadline(),
    )
    seconds = _drive(out, load, base.seconds if duration is None else duration)
    write_times = sorted(chain.from_iterable(tally.writes for tally in load.tallies))
    read_times = sorted(chain.from_iterable(tally.reads for tally in load.tallies))
    errors = Counter(chain.from_iterable(tally.errors.elements() for tally in load.tallies))
    data: dict[str, Any] = {
        "profile": profile,
        "clients": load.clients,
        "size": load.size,
        "reads_percent": load.reads,
        "rate_wanted": rate,
        "seconds": round(seconds, 3),
        "rate": round(load.done / seconds, 1),
        "writes": _summary(write_times, seconds),
        "reads": _summary(read_times, seconds),
        "errors": dict(sorted(errors.items())),
    }
    data["thresholds"] = checks = list(_thresholds(data, max_p99, min_rate, max_errors))
    if histogram:
        data["histogram"] = hgrm(write_times)
    failed = [check for check in checks if not check["ok"]]
    if failed:
        words = ", ".join(f"{c['name']} is {c['value']:g}, not {c['limit']:g}" for c in failed)
        error = CtlError("CHECK_FAILED", f"thresholds are not met: {words}.")
        error.data = data
        if not out.machine:
            _print(out, data)
        raise error
    out.result(data, lambda: _print(out, data))


def _drive(out: Output, load: Load, limit: float) -> float:
    """Run the load to its end with a progress bar; return the seconds it took."""
    load.start()
    started = time.perf_counter()
    try:
        with Bars(out, "bench") as bars:
            while load.running and (load.total or time.perf_counter() - started < limit):
                time.sleep(0.1)
                took, done = time.perf_counter() - started, load.done
                part = (done, load.total) if load.total else (int(took), int(limit) or 1)
                bars.update(0, *part, f"{done / took:.0f}/s")
    finally:
        seconds = load.stop()
    return seconds


def _thresholds(
    data: dict[str, Any], max_p99: float | None, min_rate: float | None, max_errors: int | None
) -> Iterator[dict[str, Any]]:
    def check(name: str, value: float, limit: float, ok: bool) -> dict[str, Any]:
        return {"name": name, "value": value, "limit": limit, "ok": ok}

    if max_p99 is not None:
        kinds = [data[kind] for kind in ("writes", "reads") if data[kind]["count"]]
        worst = max((kind["p99_ms"] for kind in kinds), default=0.0)
        # No answers at all must not count as fast.
        yield check("p99_ms", worst, max_p99 * 1e3, bool(kinds) and worst <= max_p99 * 1e3)
    if min_rate is not None:
        yield check("rate", data["rate"], min_rate, data["rate"] >= min_rate)
    if max_errors is not None:
        errors = sum(data["errors"].values())
        yield check("errors", errors, max_errors, errors <= max_errors)


def _print(out: Output, data: dict[str, Any]) -> None:
    out.line(
        f"{data['clients']} clients, {format_bytes(data['size'])} proposals, "
        f"{data['reads_percent']}% reads, {data['seconds']:.1f}s: {data['rate']:.0f} a second",
        "bold",
    )
    rows = []
    for kind in ("writes", "reads"):
        times = data[kind]
        if times["count"]:
            shown = [*list(PERCENTILES)[1:], "mean"]
            cells = [format_ms(times[f"{name}_ms"]) for name in shown]
            rows.append([kind, times["count"], f"{times['rate']:.0f}/s", *cells])
    if rows:
        headers = ["", "COUNT", "RATE", "P50", "P90", "P95", "P99", "P99.9", "MAX", "MEAN"]
        out.table(headers, rows)
    for code, number in data["errors"].items():
        out.line(f"{number} failed with {code}", "red")
    for check in data["thresholds"]:
        word, style = ("met", "green") if check["ok"] else ("not met", "red")
        out.line(f"{check['name']} {check['value']:g}, limit {check['limit']:g}: {word}", style)
    if "histogram" in data:
        out.line()
        out.binary(data["histogram"].encode())


# --- latency statistics -------------------------------------------------------------------------


def _summary(times: Sequence[float], seconds: float) -> dict[str, Any]:
    figures = {
        "min": percentile(times, 0),
        "mean": fmean(times or [0]),
        "max": percentile(times, 100),
    }
    figures |= {name: percentile(times, percent) for name, percent in PERCENTILES.items()}
    return {
        "count": len(times),
        "rate": round(len(times) / seconds, 1),
        **{f"{name}_ms": round(value * 1e3, 3) for name, value in figures.items()},
    }


def hgrm(times: Sequence[float]) -> str:
    """Return durations as text that HdrHistogram's plotters read, in milliseconds."""
    head = f"{'Value':>12} {'Percentile':>14} {'TotalCount':>10} {'1/(1-Percentile)':>14}"
    lines, seen, total = [head, ""], 0, len(times)
    for value, same in groupby(f"{seconds * 1e3:12.3f}" for seconds in times):
        seen += len(list(same))
        inverse = f"{total / (total - seen):14.2f}" if seen < total else f"{'inf':>14}"
        lines.append(f"{value} {seen / total:14.12f} {seen:10d} {inverse}")
    mean, deviation = fmean(times or [0]) * 1e3, pstdev(times or [0]) * 1e3
    lines += [
        f"#[Mean    = {mean:12.3f}, StdDeviation   = {deviation:12.3f}]",
        f"#[Max     = {percentile(times, 100) * 1e3:12.3f}, Total count    = {total:12d}]",
        f"#[Buckets = {1:12d}, SubBuckets     = {len(lines) - 2:12d}]",
    ]
    return "\n".join(lines) + "\n"
