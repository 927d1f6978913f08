"""The case *keys* of `tests.bench.volume`: a node with millions of keys, and every command on them.

The keys are written to the store of a stopped node, which takes seconds instead of many minutes.
"""

from __future__ import annotations

import contextlib
import multiprocessing
import os
import pty
import random
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from raftwire import Client
from tests.bench.cluster import Cluster
from tests.bench.machine import BenchError, cpu_seconds, peak_rss_mb
from tests.bench.rows import Say
from tests.harness.processes import environment

MEMORY_MB: Final = 200
"""For the node, and for each command."""

CPU_RATIO_MAX: Final = 2.0
SMALL_SHARE: Final = 20
"""A get is compared with one among a twentieth of the keys."""

SILENT_SECONDS_MAX: Final = 5.0
"""A command that takes longer must show its progress on a terminal."""

PREFIX: Final = "user/"
_VALUE: Final = b"v" * 16
_BATCH_KEYS: Final = 10_000
_ROUNDS: Final = 3

_CLIENT_LISTS: Final = """
import sys, raftwire
with raftwire.Client(sys.argv[1], timeout=60) as client:
    assert sum(1 for _ in client.kv.range(sys.argv[2])) == int(sys.argv[3])
    assert client.kv.count(sys.argv[2]) == int(sys.argv[3])
"""
_CLIENT_DELETES: Final = """
import sys, raftwire
with raftwire.Client(sys.argv[1], timeout=60) as client:
    assert client.kv.delete(sys.argv[2], prefix=True).deleted == int(sys.argv[3])
"""


def key_of(number: int) -> bytes:
    """Return a key; consecutive numbers lie far apart, as hashed names do."""
    return f"{PREFIX}{number * 2654435761 % 2**32:010}".encode()


def _fill(data_dir: Path, count: int) -> None:
    # Imported in the child: the peak memory of each command includes that of this process.
    from raftd.state_machine.kv.records import KEY, pack_meta
    from raftd.storage.keys import epoch_prefix
    from raftd.storage.kvstore import ColumnFamily
    from raftd.storage.log_store import LogStore
    from raftd.storage.rocksdb import RocksStore

    store = LogStore.open(RocksStore.open(data_dir))
    prefix, record = epoch_prefix(store.load_epoch()) + KEY, pack_meta(1, 1, 1, 0) + _VALUE
    for low in range(0, count, _BATCH_KEYS):
        batch, numbers = store.new_batch(), range(low, min(count, low + _BATCH_KEYS))
        batch.put_all(ColumnFamily.STATE, ((prefix + key_of(n), record) for n in numbers))
        store.write(batch)
    store.kv.flush()
    store.close()


def _start_filled(cluster: Cluster, count: int) -> None:
    cluster.kill(1)
    filler = multiprocessing.get_context("spawn").Process(
        target=_fill, args=(cluster.folder / "1", count)
    )
    filler.start()
    filler.join()
    if filler.exitcode:
        raise BenchError("the store could not be filled")
    cluster.start(1)
    cluster.wait_settled()


def _get_cpu_us(cluster: Cluster, count: int, gets: int) -> float:
    """Return the node's CPU time for a get of a random key."""
    with Client(cluster.socket(1), timeout=60) as client:
        before = cpu_seconds(cluster.pid(1))
        for number in random.choices(range(count), k=gets):
            if client.kv.get(key_of(number), consistency="stale") is None:
                raise BenchError(f"key {number} is missing")
        return (cpu_seconds(cluster.pid(1)) - before) / gets * 1e6


class Commands:
    """Runs programs with a terminal as standard error, and notes their time and memory."""

    def __init__(self, say: Say) -> None:
        self.rows: dict[str, dict[str, Any]] = {}
        self.problems: list[str] = []
        self._say = say

    def raftctl(self, name: str, *arguments: object) -> None:
        """Run ``raftctl NAME ARGUMENTS``."""
        row = self.python(f"raftctl {name}", "-m", "raftctl", *name.split(), *arguments)
        if row["seconds"] > SILENT_SECONDS_MAX and not row["progress"]:
            self.problems.append(f"raftctl {name}: no progress in {row['seconds']} s")

    def python(self, name: str, *arguments: object) -> dict[str, Any]:
        """Run Python with these arguments."""
        began = time.perf_counter()
        shown, memory_mb = _run([sys.executable, *map(str, arguments)])
        seconds = round(time.perf_counter() - began, 1)
        row = self.rows[name] = {"seconds": seconds, "peak_mb": memory_mb, "progress": bool(shown)}
        self._say(f"keys: {name}: {row}")
        if memory_mb > MEMORY_MB:
            self.problems.append(f"{name}: {memory_mb} MB, the limit is {MEMORY_MB}")
        return row


def _run(command: Sequence[str]) -> tuple[bytes, int]:
    """Return the end of a program's standard error, and the peak memory of it or a child."""
    terminal, its_end = pty.openpty()
    environ = environment() | {"TERM": "xterm"}
    process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=its_end, env=environ)
    os.close(its_end)
    shown = b""
    with open(terminal, "rb", buffering=0) as stream, contextlib.suppress(OSError):
        while data := stream.read(4096):  # EIO: the program has closed it.
            shown = (shown + data)[-2000:]
    _, status, usage = os.wait4(process.pid, 0)
    process.returncode = os.waitstatus_to_exitcode(status)
    if process.returncode:
        raise BenchError(f"{' '.join(command)} failed: {shown.decode(errors='replace')}")
    return shown, round(usage.ru_maxrss * 1024 / 1e6)


def many_keys(folder: Path, count: int, say: Say) -> dict[str, Any]:
    """Compare gets at two sizes; then list, save, check, restore, recover and delete all keys."""
    few, gets = count // SMALL_SHARE, min(5000, count // 10)
    commands = Commands(say)
    own = ("--state-machine", "kv")  # `_fill` writes the records of the default state machine.
    with Cluster(folder / "small", 1, own) as small, Cluster(folder / "large", 1, own) as large:
        say(f"keys: writing {few:,} and {count:,} keys")
        _start_filled(small, few)
        _start_filled(large, count)
        # In turns, and the best of each: other work on the machine only adds time.
        rounds = [
            (_get_cpu_us(small, few, gets), _get_cpu_us(large, count, gets)) for _ in range(_ROUNDS)
        ]
        small_us, large_us = map(min, zip(*rounds, strict=True))
        say(f"keys: a get takes {small_us:.0f} and {large_us:.0f} us of CPU")
        peak = max(_read_and_delete(large, count, commands), _offline(large, count, commands))
    problems = commands.problems
    if large_us > CPU_RATIO_MAX * small_us:
        problems.append(f"a get takes {large_us:.0f} us of CPU instead of {small_us:.0f}")
    if peak > MEMORY_MB:
        problems.append(f"memory of the node: {peak:.0f} MB, the limit is {MEMORY_MB}")
    return {
        "get_cpu_us": {few: round(small_us), count: round(large_us)},
        "node_peak_mb": round(peak),
        "commands": commands.rows,
        "problems": problems,
    }


def _read_and_delete(cluster: Cluster, count: int, commands: Commands) -> float:
    """Run the commands for a running node; return its peak memory."""
    socket = cluster.socket(1)
    commands.raftctl("snapshot save", "-s", socket, cluster.folder / "backup")
    commands.raftctl("verify", "-s", socket)
    commands.raftctl("kv range", "-s", socket, PREFIX)
    commands.raftctl("kv range --json", "-s", socket, PREFIX)
    commands.raftctl("kv range -o ndjson", "-s", socket, PREFIX)
    commands.python("client range and count", "-c", _CLIENT_LISTS, socket, PREFIX, count)
    commands.raftctl("kv del --prefix", "-s", socket, "--yes", PREFIX)
    with Client(socket, timeout=60) as client:
        if client.kv.count(PREFIX):
            raise BenchError("raftctl kv del --prefix has left keys")
        if stalls := client.status().counters["stalls"]:
            commands.problems.append(f"the node's event loop stalled {stalls} times")
    return peak_rss_mb(cluster.pid(1))


def _offline(cluster: Cluster, count: int, commands: Commands) -> float:
    """Restore the backup, salvage and recover the result, and start it; return its peak memory."""
    folder, backup = cluster.folder, cluster.folder / "backup"
    cluster.kill(1)
    (folder / "1").rename(folder / "emptied")
    restored, data = ("--data-dir", folder / "restored"), ("--data-dir", folder / "1")
    peers = ("--id", 1, "--peers", f"1={cluster.address(1)}")
    commands.raftctl("snapshot inspect", backup)
    commands.raftctl("snapshot restore", backup, *restored, *peers)
    commands.raftctl("offline info", *restored)
    commands.raftctl("offline check", *restored)
    commands.raftctl("offline salvage", *restored, "--to", folder / "1")
    commands.raftctl("offline log dump", "--json", "--data-dir", folder / "emptied")
    commands.raftctl("recover collect", *data, "--out", folder / "report")
    commands.raftctl("recover plan", folder / "report", "--force", "--out", folder / "plan")
    commands.raftctl("recover apply", folder / "plan", *data, "--yes")
    commands.raftctl("recover verify", *data)
    cluster.start(1)
    cluster.wait_settled()
    commands.python("client delete", "-c", _CLIENT_DELETES, cluster.socket(1), PREFIX, count)
    return peak_rss_mb(cluster.pid(1))
