"""The benchmark: its clients on real nodes, and its table."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.bench import core, report
from tests.bench.cluster import Cluster
from tests.bench.drivers import DRIVERS
from tests.bench.load import ROOT, Load, python_load
from tests.bench.machine import BenchError, scratch
from tests.bench.rows import ROWS, System, compare, median_interval


@pytest.fixture(scope="module")
def nodes() -> Iterator[Cluster]:
    with scratch() as folder, Cluster(folder / "raftd") as running:
        yield running


@pytest.mark.long
def test_the_compiled_client_counts_answers_and_errors(nodes: Cluster) -> None:
    large = Load().run(nodes.sockets, clients=2, total=4, size=300_000, random=1)
    assert (large["ok"], large["failed"], large["errors"]) == (4, 0, {})
    refused = Load().run(nodes.sockets, clients=2, total=4, size=2_200_000)
    assert (refused["ok"], refused["errors"]) == (0, {"TOO_LARGE": 4})


@pytest.mark.parametrize("driver", ["c", *DRIVERS])
@pytest.mark.long
def test_each_client_puts_and_gets(nodes: Cluster, driver: str) -> None:
    load = Load() if driver == "c" else python_load(driver)
    for op in ("put", "get"):
        addresses = nodes.addresses(http=True)
        found = load.run(addresses, op=op, clients=5, total=60, size=300, keys=20)
        assert (found["ok"], found["failed"]) == (60, 0)
        assert 0 < found["p50_ms"] <= found["p99_ms"]


def test_a_wrong_answer_fails_the_run(nodes: Cluster) -> None:
    with pytest.raises(BenchError, match="not found"):
        python_load("raftwire").run(nodes.sockets, op="get", total=50, keys=10**7, scattered=1)
    assert Load().run(nodes.sockets, op="get", total=5, offset=10**7)["errors"] == {"NO_VALUE": 5}


@pytest.mark.long
def test_a_trial_measures_every_row_and_scenario(tmp_path: Path) -> None:
    small = ["--scale", "0.002", "--rounds", "1", "--seconds", "0.2"]
    everything = ["table", "lease-expiry", "objects", "failover", "overload"]
    command = [sys.executable, "-m", "tests.bench", *everything, *small]
    command += ["--json", str(tmp_path / "results")]
    subprocess.run(command, cwd=ROOT, check=True)
    results = json.loads((tmp_path / "results").read_text())
    assert list(results["rows"]) == [row.name for row in ROWS]
    assert results["lease-expiry"]["another lock was kept"]
    assert results["objects"]


class Measured(System):
    """A system with given rates."""

    def __init__(self, *rates: float) -> None:
        self._rates = iter(rates)

    def measure(self, row: object, seconds: float) -> dict[str, float]:
        rate = next(self._rates)
        return {"rate": rate, "p50_ms": 1000 / rate, "p99_ms": 2000 / rate, "memory_mb": 70}


def run_of(*ours: float) -> dict[str, Any]:
    """Return the results of a run with 64 clients, these rates, and a rate of 500 for etcd."""
    row = next(row for row in ROWS if row.name == "put-64")
    systems: dict[str, System] = {"raftd": Measured(*ours), "etcd": Measured(*[500] * len(ours))}
    found = compare(systems, row, len(ours), 1.0, lambda _: None)
    return {"machine": report.machine(), "rows": {row.name: found}}


@pytest.mark.parametrize(
    ("rates", "rate", "tail"),
    [
        ((1000, 990, 1100), "2.00 x (2.0-2.2)", "0.50 x"),
        ((450, 400, 480), "0.90 x (0.8-1.0)", "1.11 x"),
    ],
)
def test_the_table_shows_the_ratios_to_etcd(rates: tuple[float, ...], rate: str, tail: str) -> None:
    row = next(row for row in ROWS if row.name == "put-64")
    rows = run_of(*rates)["rows"]
    cells = report.cells(row, rows["put-64"])
    assert cells[-2:] == [rate, tail]
    for markdown in (False, True):
        heading = report.heading(markdown).splitlines()
        assert report.line(cells, markdown).count("|") == heading[-1].count("|")
    assert report.memory(rows)[-2:] == ["1.00 x", ""]


@pytest.mark.parametrize(
    ("rates", "verdict"),
    [
        ((1080, 1150, 1250), "agree"),
        ((300, *range(1000, 1070, 10), 3000), "agree"),  # Enough rounds outweigh an outlier.
        ((1450, 1500, 1600), "DIFFERENT"),
        ((500, 1000, 1500), "too noisy"),
    ],
)
def test_two_runs_agree_within_their_noise(rates: tuple[float, ...], verdict: str) -> None:
    assert report.against(run_of(*rates), run_of(950, 1000, 1100)).endswith(verdict)


@pytest.mark.parametrize(
    ("count", "ranks"), [(1, (1, 1)), (8, (1, 8)), (9, (2, 8)), (12, (3, 10)), (100, (40, 61))]
)
def test_the_interval_of_a_median_narrows_with_more_rounds(count, ranks) -> None:
    low, middle, high = median_interval(range(count, 0, -1))
    assert ((low, high), middle) == (ranks, (count + 1) / 2)


def test_the_log_of_the_core_benchmark_is_compacted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(core, "KEPT", 640)
    group = core.Group(3)
    group.grow(6_400)
    group.propose(640)
    for node in group.nodes.values():
        assert node.raft.raft_log.last_index() >= 7_040
        assert node.raft.raft_log.first_index() > 5_000
