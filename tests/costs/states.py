"""Random states of ``kv`` on RocksDB: regions of keys, each with its own shape and past."""

from __future__ import annotations

import random
from dataclasses import dataclass

from raftd.state_machine.applier import Applier, ApplyOutcome
from raftd.state_machine.kv import KvMachine
from raftd.storage.cluster_settings import ClusterSettings
from raftd.storage.rocksdb import RocksStore
from raftwire import kv
from raftwire.limits import KIB, MIB
from tests.unit.raftd.builders import bootstrap, no_conf, proposal

ENTRY_BYTES_MAX = 2 * MIB
_REGION_BYTES_MAX = 200 * MIB


@dataclass(frozen=True)
class Region:
    """Keys with one prefix.

    Attributes:
        batch: Keys that one revision writes.
        scattered: Neighbouring keys are written by different revisions.
        fate: What happens to the keys after all regions were written.
    """

    prefix: bytes
    count: int
    key_bytes: int
    value_bytes: int
    batch: int
    scattered: bool
    leased: bool
    fate: str

    @classmethod
    def draw(cls, rng: random.Random, prefix: bytes, scale: float) -> Region:
        key_bytes = rng.choice((8, 8, 8, 100, 900, 16 * KIB))
        value_bytes = rng.choice((0, 0, 100, 400, 10 * KIB, MIB))
        size = key_bytes + value_bytes + 32
        count = rng.choice((10, 1000, 9000, 10_000, 19_000, 45_000))
        count = max(1, int(min(count, _REGION_BYTES_MAX // size) * scale))
        batch = min(rng.choice((1, 100, 999, 999)), ENTRY_BYTES_MAX // size)
        fate = rng.choice(("kept", "kept", "overwritten", "deleted"))
        if fate == "deleted" and size < 200:
            count *= 5  # No limit counts the deleted keys that a scan steps over.
        scattered, leased = rng.random() < 0.5, rng.random() < 0.25
        return cls(prefix, count, key_bytes, value_bytes, batch, scattered, leased, fate)

    @property
    def lease(self) -> int:
        return self.prefix[0] if self.leased else 0

    def key(self, number: int) -> bytes:
        return self.prefix + b"%0*d" % (self.key_bytes - len(self.prefix), number)

    def puts(self) -> list[bytes]:
        value, batches = bytes(self.value_bytes), -(-self.count // self.batch)
        numbers = range(self.count)
        return [
            kv.txn(success=[kv.put(self.key(number), value, lease=self.lease) for number in some])
            for at in range(batches)
            for some in [
                numbers[at::batches] if self.scattered else numbers[at * self.batch :][: self.batch]
            ]
        ]

    def deletes(self) -> list[bytes]:
        step = max(1, min(10_000, 8 * MIB // (self.key_bytes + self.value_bytes)))
        starts = range(0, self.count, step)
        return [kv.delete(self.key(start), self.key(start + step)) for start in starts]


class State:
    """A node's store with some regions.

    Attributes:
        revisions: Those at which a region was about to be written or changed, and the newest.
    """

    def __init__(self, folder, regions: list[Region], cluster_version: int) -> None:
        self.regions = regions
        settings = ClusterSettings(cluster_version=cluster_version, history_bytes=0)
        self._rocks = RocksStore.create(folder)
        self.store = bootstrap(self._rocks, "kv", settings)
        self.machine = KvMachine()
        self.applier = Applier(self.store, self.machine, no_conf)
        self.revisions: list[int] = []
        self.fill([kv.lease_grant(each.lease, 600) for each in regions if each.leased])
        for region in regions:
            self.fill(region.puts())
        for region in regions:
            if region.fate != "kept":
                self.fill(region.deletes() if region.fate == "deleted" else region.puts())
        self.fill([])

    @classmethod
    def draw(cls, rng: random.Random, folder, cluster_version: int, scale: float) -> State:
        prefixes = [bytes((letter,)) for letter in b"bdf"[: rng.randint(1, 3)]]
        return cls(folder, [Region.draw(rng, each, scale) for each in prefixes], cluster_version)

    def close(self) -> None:
        self._rocks.close()

    def fill(self, commands: list[bytes]) -> None:
        self.revisions.append(self.machine.revision)
        for at, command in enumerate(commands, 1):
            assert self.stage(command) == "applied"
            if self.applier.due or at == len(commands):
                self.save(write=True)

    def stage(self, command: bytes) -> str:
        """Apply a command in memory; return "applied" or its refusal."""
        entry = proposal(self.applier.index + 1, command)
        (applied,) = self.applier.stage(self.store.new_batch(), [entry])
        if applied.outcome is ApplyOutcome.APPLIED:
            return "applied"
        return applied.result.rpartition(b"\xff")[2].decode()[:60]

    def save(self, *, write: bool) -> None:
        batch = self.store.new_batch()
        self.applier.save(batch)
        if write:
            self.store.write(batch)

    def roll_back(self) -> None:
        """Drop what was not written, and all caches."""
        self.applier.reload()
        self._rocks.tune()
