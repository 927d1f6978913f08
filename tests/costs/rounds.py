"""Whole nodes in this event loop, and the most that one round of it has cost."""

import asyncio
import os
import time
import uuid
from functools import partial

from raftctl.ports import free_port
from raftd.bootstrap import open_member
from raftd.config.daemon_config import load
from raftd.consensus.pending import FutureClient
from raftd.state_machine.applier import ApplyOutcome
from raftd.storage.cluster_settings import CLUSTER_VERSION_MAX
from raftd.telemetry.logger import new_log
from raftd.transport.tls import PLAINTEXT
from raftwire import AdminError, kv
from raftwire.limits import MIB
from raftwire.proto import kv_pb2 as pb
from tests.harness import processes

PATIENCE = 300.0
until = partial(processes.until, deadline=PATIENCE)


class Rounds:
    """While entered, notes the largest increase of ``gauge`` in one round of the event loop."""

    def __init__(self, gauge=time.thread_time):
        self._gauge, self.most = gauge, 0

    def __enter__(self):
        self._last = self._gauge()
        self._note()
        return self

    def __exit__(self, *_):
        self._note(again=False)

    def _note(self, again=True):
        now = self._gauge()
        self.most, self._last = max(self.most, now - self._last), now
        if again:
            self._next = asyncio.get_running_loop().call_soon(self._note)
        else:
            self._next.cancel()


class Nodes:
    """A cluster with the state machine ``kv``, whose members can be restarted."""

    def __init__(self, folder, size=1, **options):
        self._folder, self._size, self.options, self.members = folder, size, options, {}
        self._peers = ",".join(f"{n}=127.0.0.1:{free_port()}" for n in range(1, size + 1))

    async def __aenter__(self):
        await asyncio.gather(*map(self.start, range(1, self._size + 1)))
        leader = await self.leader()
        await until(lambda: leader.applier.settings.cluster_version == CLUSTER_VERSION_MAX)
        return self

    async def __aexit__(self, *_):
        for node_id in list(self.members):
            await self.stop(node_id)

    async def start(self, node_id):
        folder = str(self._folder / str(node_id))
        settings = {"node_id": str(node_id), "peers": self._peers, "data_dir": folder}
        config = load(settings | {"state_machine": "kv"} | self.options, {})
        member, _ = await open_member(config, PLAINTEXT, new_log(), print)
        self.members[node_id] = member
        member.start()
        await member.peers.connect()
        return member

    async def stop(self, node_id):
        member = self.members.pop(node_id)
        member.stop()
        await member.close(clean=True)

    async def restart(self):
        """Restart the only member, and return it once it leads."""
        await self.stop(1)
        await self.start(1)
        return await self.leader()

    async def leader(self):
        def leaders():
            members = self.members.values()
            return [one for one in members if 0 < one.consensus.leading_term == one.applier.term]

        await until(leaders)
        return leaders()[0]

    async def propose(self, command, key=""):
        """Return the applied entry of a command; it is repeated under overload."""
        key = key or (uuid.uuid4().hex if self._size > 1 else "")  # The leader may change.
        while True:
            client, node = FutureClient(), (await self.leader()).consensus
            try:
                return await client.result(node.propose(client, 0, command, key, PATIENCE))
            except AdminError as error:
                if not error.retryable:
                    raise
                await asyncio.sleep(0.01)

    async def apply(self, commands, at_once=1):
        commands = list(commands)
        for at in range(0, len(commands), at_once):
            for each in await asyncio.gather(*map(self.propose, commands[at : at + at_once])):
                assert each.outcome is ApplyOutcome.APPLIED, each.result


def _key(number):
    return b"jobs/%07d" % number


def _puts(keys, lease=lambda number: 0):
    for first in range(0, keys, 900):
        numbers = range(first, min(keys, first + 900))
        yield kv.txn(success=[kv.put(_key(n), b"", lease=lease(n)) for n in numbers])


async def _burst(command, count, deleted, folder, scale):
    keys = int(200_000 * scale)
    async with Nodes(folder) as nodes:
        await nodes.apply(_puts(keys))
        longest = 0.0
        # How many deleted keys RocksDB still has depends on its last flush, so try several times.
        for part in range(4):
            low, high = keys * part // 4, keys * (part + 1) // 4
            ends = range(low, high, 9000) if deleted else ()
            await nodes.apply(kv.delete(_key(n), _key(min(high, n + 9000))) for n in ends)
            with Rounds() as rounds:
                await nodes.apply([command] * count, at_once=count)
            longest = max(longest, rounds.most)
        return longest


REVOCATION = kv.lease_revoke(1)
SINGLE_PUTS = kv.txn(success=[kv.put(_key(n), b"") for n in range(990)])


async def among_large_values(command, folder, scale, gauge=time.thread_time, size=MIB):
    """Return the costliest round of a command on keys that share their blocks with megabytes."""
    async with Nodes(folder, max_entry_bytes="4MiB") as nodes:
        await nodes.apply([kv.lease_grant(1, 100_000)])
        for first in range(0, int(10_000 * scale), 50):
            small = [kv.put(_key(n), b"", lease=1) for n in range(first, first + 50)]
            large = kv.put(_key(first + 49) + b"+", os.urandom(size))
            await nodes.apply([kv.txn(success=[*small, large])])
        await nodes.restart()
        with Rounds(gauge) as rounds:
            await nodes.apply([command])
        return rounds.most


async def install_snapshot(folder, keys, leases, gauge=time.thread_time):
    """Return the costliest round while a member takes a snapshot of leased keys."""
    options = {"compact_entries": "1", "compact_trailing": "1", "history_entries": "10"}
    async with Nodes(folder, 3, **options, election_timeout="1s") as nodes:
        grants = [kv.lease_grant(n, 100_000) for n in range(1, leases + 1)]
        away = next(n for n, one in nodes.members.items() if not one.consensus.is_leader)
        await nodes.stop(away)
        await nodes.apply(grants, at_once=500)
        await nodes.apply(_puts(keys, lambda number: 1 + number % leases))
        leader = await nodes.leader()
        leader.compaction.drop_before(index := leader.applier.index)
        member = await nodes.start(away)
        with Rounds(gauge) as rounds:
            await until(lambda: member.applier.index >= index)
        machine = member.applier.machine
        assert len(machine.leases) == leases
        assert list(machine.leased_keys.of(member.applier.reader, 1)) == [
            _key(n) for n in range(0, keys, leases)
        ]
        return rounds.most


_BACKWARDS = pb.KvCommand(range={"key": b"z", "prefix": True, "descending": True})
_TWO_RANGES = kv.txn(success=[kv.delete("a/", prefix=True), kv.delete("cache/", prefix=True)])

CASES = {
    "500 deletes before deleted keys": partial(_burst, kv.delete("cache/", prefix=True), 500, True),
    "500 transactions before deleted keys": partial(_burst, _TWO_RANGES, 500, True),
    "500 reverse ranges after deleted keys": partial(
        _burst, kv.txn(success=[_BACKWARDS.SerializeToString()]), 500, True
    ),
    "300 deletes of deleted keys": partial(_burst, kv.delete("jobs/", _key(49_000)), 300, True),
    "20 ranges of 20,000 keys": partial(
        _burst, kv.txn(success=[kv.look("jobs/", _key(20_000))]), 20, False
    ),
    "a revocation of 10,000 keys among 200 large values": partial(among_large_values, REVOCATION),
    "a transaction of 990 keys among large values": partial(among_large_values, SINGLE_PUTS),
    "a snapshot of 1,000,000 keys with 100,000 leases": lambda folder, scale: install_snapshot(
        folder, int(1_000_000 * scale), int(100_000 * scale)
    ),
}
"""By name: a function of a folder and a scale that returns the seconds of the longest round."""
