"""A `kv` state machine with its applier, on a store in memory."""

from __future__ import annotations

from raftd.state_machine.applier import Applied, Applier, ApplyOutcome
from raftd.state_machine.kv.machine import KvMachine
from raftd.storage.cluster_settings import ClusterSettings
from raftd.storage.log_store import LogStore
from raftwire import kv as wire
from raftwire.proto.kv_pb2 import (
    KeyValue,
    KvLeases,
    KvQuery,
    KvQueryResult,
    KvRange,
    KvResult,
    KvWatch,
    KvWatchEvent,
    KvWatchEvents,
)
from tests.unit.raftd.builders import bootstrap, no_conf, proposal


class Bench:
    """A `kv` state machine and its applier."""

    def __init__(self, limits: ClusterSettings | None = None) -> None:
        self.store = bootstrap(machine="kv", settings=limits)
        self.restart()

    def restart(self) -> None:
        self.store = LogStore.open(self.store.kv)
        self.machine = KvMachine()
        self.by = Applier(self.store, self.machine, no_conf)

    def run(self, *commands: bytes) -> list[Applied]:
        """Apply all commands together."""
        low = self.by.index + 1
        new = [proposal(low + number, each) for number, each in enumerate(commands)]
        batch = self.store.new_batch()
        self.store.append(batch, new)
        found = self.by.apply(batch, new)
        self.store.write(batch)
        return found

    def result(self, command: bytes) -> KvResult:
        (found,) = self.run(command)
        assert found.outcome is ApplyOutcome.APPLIED, found.result
        assert found.result is not None
        return KvResult.FromString(found.result)

    def refusal(self, command: bytes) -> str:
        (found,) = self.run(command)
        assert found.outcome is ApplyOutcome.REFUSED
        assert found.result is not None
        return found.result.decode()

    def get(self, key: bytes) -> KeyValue | None:
        found = KvQueryResult.FromString(self.by.query(wire.get(key)))
        return found.kvs[0] if found.kvs else None

    def range(self, **fields: object) -> KvQueryResult:
        query = KvQuery(range=KvRange(**fields))  # type: ignore[arg-type]
        return KvQueryResult.FromString(self.by.query(query.SerializeToString()))

    def leases(self, lease: int = 0) -> KvQueryResult:
        query = KvQuery(leases=KvLeases(id=lease))
        return KvQueryResult.FromString(self.by.query(query.SerializeToString()))

    def watch(self, watch: KvWatch, start: int = -1) -> tuple[list[KvWatchEvent], int, bool]:
        page = self.machine.changes(self.by.reader, watch.SerializeToString(), start)
        return list(KvWatchEvents.FromString(page.data).events), page.next, page.more
