"""Built-in state machines: their in-memory state, and what a failure in one of them does."""

import pytest

from raft import InvariantViolation
from raftd.state_machine.applier import Applier
from raftd.state_machine.interface import CommandRefused, MachineError
from raftd.state_machine.kv.records import keys_of
from raftd.state_machine.log import LogMachine
from raftwire import kv
from raftwire.proto.kv_pb2 import KvWatch
from tests.unit.raftd.builders import bootstrap, no_conf, proposal
from tests.unit.raftd.state_machine.kv_bench import Bench


@pytest.mark.parametrize("error", [RecursionError(), KeyError(), CommandRefused("too late")])
def test_a_failure_after_a_write_stops_the_node(error):
    """To reopen the machine and try again would lose the history that is not saved yet."""
    errors = [error]

    class FailsOnce(LogMachine):
        def apply(self, context, command):
            context.put(b"written", b"")
            if errors:
                raise errors.pop()
            return b""

    store = bootstrap()
    applier = Applier(store, FailsOnce(), no_conf)
    with pytest.raises(MachineError, match="failed at entry 2"):
        applier.stage(store.new_batch(), [proposal(2, b"")])
    # A snapshot or a compaction may still try this before the process ends.
    with pytest.raises(InvariantViolation, match="cannot be saved"):
        applier.save(store.new_batch())


def test_changes_can_be_watched_before_and_after_they_are_saved():
    bench = Bench()
    for index in range(2, 40):
        batch, entries = bench.store.new_batch(), [proposal(index, kv.put("k", bytes(9000)))]
        bench.store.append(batch, entries)
        bench.by.stage(batch, entries)
        if index % 10 == 0:
            bench.by.save(batch)
        bench.store.write(batch)
        for start in range(2, index + 1):
            events, _, _ = bench.watch(KvWatch(key=b"k"), start)
            expected = list(range(start, index + 1))[:14]  # One page.
            assert [event.kv.mod_revision for event in events[:14]] == expected


def test_the_keys_of_a_lease_in_memory_are_those_in_the_store(rng):
    bench = Bench()
    keys = [b"%d" % number for number in range(8)] + [b"long" * 100]
    for _ in range(400):
        lease, key = rng.randrange(3), rng.choice(keys)
        commands = [kv.put(key, b"", lease=lease), kv.delete(key), kv.lease_grant(lease, 9)]
        bench.run(*rng.choices([*commands, kv.lease_revoke(lease)], [12, 2, 3, 1]))
        if not rng.randrange(40):
            bench.restart()
        for each in (1, 2):
            stored = list(keys_of(bench.by.reader, each))
            assert list(bench.machine.leased_keys.of(bench.by.reader, each)) == stored
            assert bench.machine.count_keys(bench.by.reader, each, 2) == min(2, len(stored))


def test_a_program_may_name_its_own_machine_kv():
    store = bootstrap(machine="kv")
    applier = Applier(store, LogMachine(), no_conf)
    (applied,) = applier.stage(store.new_batch(), [proposal(2, kv.lease_grant(1, 9))])
    assert applied.result == b""
    assert not applier.lease_holder.leases
