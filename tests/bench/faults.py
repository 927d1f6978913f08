"""What users notice when a leader dies, and when more is asked of a cluster than it can do."""

from __future__ import annotations

import json
import statistics
import time
from pathlib import Path
from typing import Any, Final

from raftwire import AdminError, Client
from tests.bench.cluster import ELECTION_TIMEOUT_S, Cluster
from tests.bench.load import Load, Result
from tests.bench.machine import BenchError, rss_mb, wait_for
from tests.bench.rows import GROWN, KEYS, Say

CLIENTS: Final = 256

_DEPTH: Final = 256
"""Requests that a client may have in flight during overload; enough never to limit the load."""

_FAILOVER_AIM: Final = 2
"""Election timeouts."""

_RECOVERED: Final = 0.8
"""The part of the earlier rate that counts as recovered."""


def failover(folder: Path, count: int, say: Say) -> dict[str, Any]:
    """Kill the leader `count` times; election timeouts until a proposal is accepted again.

    A client asks a survivor from the moment of the kill on; the first proposal that is answered
    as applied ends the measurement.
    """
    took: list[float] = []
    with Cluster(folder) as ours:
        for number in range(count):
            wait_for(lambda: ours.leader() != 0, "for a leader that all know")
            leader = ours.leader()
            survivor = next(id_ for id_ in ours.ids if id_ != leader)
            with Client(ours.socket(survivor), timeout=20, retries=False) as client:
                client.kv.put("probe", "before")
                ours.kill(leader)
                began = time.perf_counter()
                while True:
                    try:
                        client.kv.put("probe", f"{number}", timeout=20)
                        break
                    except AdminError as error:
                        if time.perf_counter() - began > 20:
                            raise BenchError(f"no leader for 20 s: {error}") from None
                took.append((time.perf_counter() - began) / ELECTION_TIMEOUT_S)
            say(f"failover {number + 1} of {count}: {took[-1]:.2f} election timeouts")
            ours.start(leader)
            ours.wait_settled()
    return {
        "leaders killed": count,
        "election timeouts until the next put, median": round(statistics.median(took), 2),
        "the longest": round(max(took), 2),
        f"aim ({_FAILOVER_AIM} election timeouts)": _met(max(took) <= _FAILOVER_AIM),
    }


def _met(is_met: bool) -> str:
    return "met" if is_met else "not met"


def overload(folder: Path, seconds: float, say: Say, grown: int = GROWN) -> dict[str, Any]:
    """Offer twice the rate that the nodes sustain, and see whether they recover.

    Args:
        folder: For the data.
        seconds: Of the overload, and of the measurement before it and after it.
        say: Reports progress.
        grown: Puts before anything counts.
    """
    load = Load()
    with Cluster(folder) as nodes:
        say(f"overload: {grown:,} puts first")
        load.run(nodes.sockets, clients=CLIENTS, keys=KEYS, total=grown)
        say("overload: the rate before it")
        before = load.run(nodes.sockets, clients=CLIENTS, keys=KEYS, seconds=seconds)
        terms = {status.term for status in nodes.statuses()}
        memory = max(map(rss_mb, nodes.pids))
        offered = 2 * before["rate"]
        say(f"overload: {offered:,.0f}/s are offered for {seconds:g} s")
        during, highest = _overloaded(nodes, load, offered, seconds)
        elections = terms != {status.term for status in nodes.statuses()}
        say("overload: the rate after it")
        after = load.run(nodes.sockets, clients=CLIENTS, keys=KEYS, seconds=seconds)
    found: dict[str, Any] = {
        f"{what} before, during, after": [round(one[key]) for one in (before, during, after)]
        for what, key in (("puts/s", "rate"), ("p50 ms", "p50_ms"), ("p99 ms", "p99_ms"))
    }
    answered = not (during["unanswered"] or during["lost_connections"])
    refused_only = during["errors"].keys() <= {"OVERLOADED"}
    recovered = not after["failed"] and after["rate"] >= _RECOVERED * before["rate"]
    return found | {
        "refused during, after": [during["failed"], after["failed"]],
        "p99 ms of a refusal": round(during["refused_p99_ms"]),
        "memory of a node before, highest, MB": [round(memory), round(highest)],
        "elections": elections,
        f"aim (only refusals, no election, {_RECOVERED:.0%} of the rate afterwards)": _met(
            answered and refused_only and recovered and not elections
        ),
    }


def _overloaded(nodes: Cluster, load: Load, rate: float, seconds: float) -> tuple[Result, float]:
    """Offer `rate`; return what came of it, and the most memory that a node had."""
    highest = 0.0
    process = load.start(
        nodes.sockets, clients=CLIENTS, depth=_DEPTH, keys=KEYS, rate=rate, seconds=seconds
    )
    while process.poll() is None:
        highest = max(highest, *map(rss_mb, nodes.pids))
        time.sleep(0.1)
    assert process.stdout is not None
    result: Result = json.loads(process.stdout.read())
    return result, highest
