"""Soak three nodes in a mixed load: ``make soak MINUTES=60``, or ``python -m tests.soak``.

Clients of all protocols work over TLS and the admin socket. Meanwhile the leadership moves,
snapshots are made and saved, and learners join by a snapshot and leave. The run fails unless the
memory, descriptors and disk of each node are flat in its second half, and all limits of retention
were reached in the first. Those limits and the size of large values follow from duration and rate.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import sys
import time
from pathlib import Path

from raftwire import AdminError
from tests.harness.ctl import raftctl
from tests.harness.processes import DEADLINE, Threads
from tests.harness.remote import TlsCluster, node_arguments
from tests.soak.load import SHARES, Load
from tests.soak.samples import TOLERANCES, is_flat, quarters, sample

SAMPLES = 720
ROUNDS = 24
"""How often the leadership moves. Every second time, a learner joins."""
FIRST_HALF_BYTES = 500e6
"""Of large values. RocksDB's compactions and its WAL have cycles of 64 MiB, and need several."""
LARGE_BYTES_MAX = 1_000_000
FAILURES_MAX = 0.02
"""The part of the operations of each kind that may fail."""


def retention(seconds, rate):
    """Return options with which every table that is pruned is full after a tenth of the run."""
    entries = max(50, int(seconds * rate / 50))
    return [
        *("--state-machine", "kv", "--election-timeout", "2s", "--heartbeat", "200ms"),
        *("--compact-entries", str(entries // 4), "--compact-trailing", str(entries)),
        *("--compact-trailing-bytes", "32MiB", "--snapshot-entries", str(entries)),
        *("--history-entries", str(entries), "--history-bytes", "16MiB"),
        *("--dedup-ttl", f"{max(1, int(seconds / 10))}s"),
    ]


class Operator(Threads):
    """Moves the leadership, saves a snapshot, and adds and removes a learner, again and again."""

    def __init__(self, cluster, seconds):
        self._cluster, self._pause = cluster, max(10.0, seconds / ROUNDS)
        self.rounds, self.errors = 0, []
        super().__init__([self._run])

    def _run(self):
        voters = list(self._cluster.ports)
        with self._cluster.client(*voters, timeout=DEADLINE) as client:
            while not self._stop.wait(self._pause):
                self.rounds += 1
                try:
                    client.transfer_leader(voters[self.rounds % len(voters)])
                    client.snapshot_save(len)
                    if self.rounds % 2:
                        self._visit(client, len(voters) + self.rounds, voters)
                except (AdminError, AssertionError) as error:
                    self.errors.append(f"round {self.rounds}: {error}")

    def _visit(self, client, node_id, voters):
        cluster = self._cluster
        raftctl("tls", "issue", str(node_id), "--host", "127.0.0.1", "--dir", cluster.tls)
        options = cluster.options
        cluster.options = [*options, *node_arguments(cluster.tls, node_id)]
        try:
            node = cluster.join(node_id, *voters)
            client.member_add_learner(node_id, node.address)
            applied = client.status().applied
            with node.client(DEADLINE) as learner:
                learner.wait("applied", index=applied, timeout=4 * DEADLINE)
            client.member_remove(node_id)
        finally:
            cluster.options = options
            node = cluster.nodes.pop(node_id)
            node.kill()
            shutil.rmtree(node.data_dir, ignore_errors=True)


def unreached_limits(node):
    """Return the limits of retention that a node has not reached."""
    with node.client(DEADLINE) as client:
        found = [] if client.log_stat().first_index > 10 else ["Raft's log"]
        found += [] if client.snapshot_list().snapshots else ["snapshots"]
        try:
            client.kv.get("small/000", rev=1)
        except AdminError as error:
            if error.details.get("reason") == "compacted":
                return found
    return [*found, "the history"]


def soak(cluster, seconds, rate, large_bytes):
    """Run the load; return the samples of each node, and what went wrong."""
    nodes = list(cluster.nodes.values())
    series = {node.id: [] for node in nodes}
    problems = []
    with Load(cluster, rate, large_bytes) as load, Operator(cluster, seconds) as operator:
        began, count = time.monotonic(), min(SAMPLES, max(8, int(seconds)))
        for number in range(1, count + 1):
            time.sleep(max(0.0, began + seconds * number / count - time.monotonic()))
            if dead := [node for node in nodes if not node.running]:
                raise SystemExit(f"node {dead[0].id} has ended:\n{dead[0].last_lines()}")
            for node in nodes:
                series[node.id].append(sample(node))
            if number == count // 2:
                names = {name for node in nodes for name in unreached_limits(node)}
                if load.done["large_put"] * large_bytes < FIRST_HALF_BYTES / 2:
                    names.add("RocksDB's files")
                problems += [f"too short or too slow to reach the limit of {n}" for n in names]
            if number % (count // 8) == 0:
                last = "; ".join(str(samples[-1]) for samples in series.values())
                print(f"{seconds * number / count / 60:5.1f} min: {last}", flush=True)
    problems += load.crashes
    if len(operator.errors) > operator.rounds // 8:
        problems += operator.errors
    for kind in (*SHARES, "long watch"):
        if load.failed[kind] >= FAILURES_MAX * load.done[kind]:
            counts = f"{load.done[kind]} done, {load.failed[kind]} failed"
            problems.append(f"{kind}: {counts}; {load.errors.get(kind)}")
    print(f"{operator.rounds} moves of the leadership; done: {dict(load.done)}")
    print(f"failed: {dict(load.failed)}", *operator.errors, sep="\n")
    return series, problems


def cpu_seconds(nodes):
    """Return the processor time of this process and of these nodes."""
    stats = (Path(f"/proc/{node.pid}/stat").read_text().rpartition(")")[2] for node in nodes)
    ticks = sum(int(field) for stat in stats for field in stat.split()[11:13])
    return time.process_time() + ticks / os.sysconf("SC_CLK_TCK")


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.soak", description=__doc__)
    parser.add_argument("--minutes", type=float, default=60.0)
    parser.add_argument("--rate", type=float, default=20.0, help="operations per second")
    parser.add_argument("--samples", type=Path, help="write all samples to this file, as JSON")
    options = parser.parse_args()
    if not (options.minutes > 0 and options.rate > 0):
        parser.error("--minutes and --rate must be above 0")
    seconds, rate = options.minutes * 60, options.rate
    large_puts = seconds / 2 * rate * SHARES["large_put"]
    large_bytes = min(LARGE_BYTES_MAX, int(FIRST_HALF_BYTES / large_puts))
    with TlsCluster(3, *retention(seconds, rate)) as cluster:
        cluster.start()
        print(
            f"{options.minutes:g} min at {rate:g} operations a second, large: {large_bytes} bytes"
        )
        before = cpu_seconds(cluster.nodes.values())
        series, problems = soak(cluster, seconds, rate, large_bytes)
        print(f"cores used: {(cpu_seconds(cluster.nodes.values()) - before) / seconds:.2f}")
    if options.samples:
        options.samples.write_text(json.dumps(series))
    print("median (peak) of each quarter:")
    for node_id, samples in series.items():
        for measure in TOLERANCES:
            values = [each[measure] for each in samples]
            shown = "".join(f"{middle:8.1f} ({peak:6.1f})" for middle, peak in quarters(values))
            print(f"node {node_id} {measure:<12}{shown}")
            if not is_flat(measure, values):
                problems.append(f"{measure} of node {node_id} grows in the second half")
    print(*(f"FAILED: {problem}" for problem in problems), sep="\n", end="\n" if problems else "")
    if not problems:
        print("memory, descriptors and disk are flat")
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
