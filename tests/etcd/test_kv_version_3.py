"""Deletes in steps, from cluster version 3 on; and that version 2 is that of release 0.2.0."""

import asyncio
import contextlib
import json
import random
from itertools import islice

import pytest

from raftd.etcd.call import EtcdCall
from raftd.etcd.keys import delete_range
from raftd.etcd.proto.etcd_pb2 import DeleteRangeRequest
from raftd.service.access import Role, User
from raftd.service.budget import Account
from raftd.service.handler import seconds_within
from raftd.state_machine.interface import CommandRefused
from raftd.state_machine.kv import KvMachine, txn, work
from raftwire import AdminError, Code, kv
from raftwire.proto import kv_pb2 as pb
from tests.etcd.in_process import node_in_this_loop
from tests.etcd.replay import MAKE_ROOM, limit_modules, replay
from tests.etcd.servers import b64, running_raftd
from tests.etcd.test_kv_version_1 import commands, key, keys, often
from tests.etcd.test_kv_version_2 import Store
from tests.harness.needs import needs
from tests.harness.processes import DEADLINE, wait_for

# python -m tests.etcd.test_kv_version_3 | OLD/bin/python -P tests/etcd/replay.py 2
HASH_OF_0_2_0 = "5224cce4529731335159478d2e0e242406bf583b5668af4946279ddc206d2247"

ALL = {"key": b64("k/"), "range_end": b64("k0")}


def commands_of_version_2():
    """Those of version 1, between transactions of many ranges at recent revisions."""
    rng, store = random.Random(2), Store()  # The store only tells which revisions are recent.

    def applied(command):
        if command == MAKE_ROOM:
            store.machine.make_room(store.context)
        with contextlib.suppress(CommandRefused):
            store.raw(command)
        return command

    for command in islice(commands(), 1200):
        yield applied(command)
        yield applied(kv.put(key(rng), bytes(rng.choice((1, 150)))))
        revisions = [max(1, store.machine.revision - rng.randrange(5)) for _ in range(2)]
        steps = [
            {
                "range": keys(rng)
                | {
                    "revision": often(rng, 0.3, rng.choice(revisions)),
                    "limit": often(rng, 0.4, 2),
                    "descending": often(rng, 0.4, True),
                    "count_only": often(rng, 0.2, True),
                    "sort_target": often(rng, 0.2, pb.KvRange.MOD),
                }
            }
            for _ in range(6)
        ]
        delete = keys(rng) | {"in_steps": often(rng, 0.3, True)}
        steps.insert(
            rng.randrange(7), rng.choice(({"delete_range": delete}, {"put": {"key": key(rng)}}))
        )
        yield applied(pb.KvCommand(txn={"success": steps}).SerializeToString())


@pytest.mark.long
def test_at_version_2_results_refusals_and_records_are_those_of_the_release(monkeypatch):
    for module, name, value in limit_modules():
        monkeypatch.setattr(module, name, value)
    monkeypatch.setattr(work, "COST_MAX", 1)
    assert replay(commands_of_version_2(), 2)[0] == HASH_OF_0_2_0


@pytest.fixture
def store():
    store = Store()
    store.context.settings.cluster_version = 3
    return store


@pytest.mark.parametrize("limit", [(txn, "DELETE_KEYS_MAX", 7), (work, "COST_MAX", 60_000)])
def test_a_delete_in_steps_keeps_the_keys_that_are_written_meanwhile(store, monkeypatch, limit):
    store.fill(40)
    monkeypatch.setattr(*limit)
    wanted = {"key": b"k/", "range_end": b"k0", "in_steps": True}
    results = [store.apply(delete_range=wanted)]
    written = [b"k/00000", b"k/00020", *(b"k/00020/%02d" % n for n in range(20)), b"k/99999"]
    for each in written:
        store.apply(kv.put(each, ""))
    while results[-1].more:
        rest = {"key": results[-1].next, "max_mod_revision": results[0].revision}
        results.append(store.apply(delete_range=wanted | rest))
    assert store.keys() == written
    assert sum(each.deleted for each in results) == 39
    assert max(each.deleted for each in results) <= 8


def test_steps_are_refused_where_they_cannot_be_continued(store):
    wanted = {"key": b"k/", "prefix": True, "in_steps": True}
    for command in (
        {"txn": {"success": [{"delete_range": wanted}]}},
        {"delete_range": wanted | {"prev_kv": True}},
        {"delete_range": wanted | {"in_steps": False, "max_mod_revision": 1}},
    ):
        assert store.refusal(**command) == "invalid"
        assert KvMachine().cluster_version_needed(pb.KvCommand(**command).SerializeToString()) == 3


def test_a_deny_is_limited_in_its_names(store):
    assert store.refusal(kv.deny(["n"] * 10_001, allow=True)) == "too_many_denied"
    assert store.refusal(kv.deny(["n" * 1025])) == "invalid"


def in_node(folder, monkeypatch, test, **options):
    """Run a test on 1,000 keys, of which one command deletes 300."""
    monkeypatch.setattr(txn, "DELETE_KEYS_MAX", 300)

    async def run():
        async with node_in_this_loop(folder, **options) as port:
            await port.fill(1000)
            await test(port, port.backend.member.consensus, port.backend.machine)

    asyncio.run(run())


async def left(port):
    return int((await port.post("kv/range", ALL | {"count_only": True})).get("count", 0))


def test_a_large_range_is_deleted_also_if_its_client_leaves(short_dir, monkeypatch):
    async def test(port, consensus, machine):
        first = machine.revision
        pending, _ = port.begin("kv/deleterange", ALL)
        while machine.revision < first + 2:
            await consensus.changed()
        pending.cancel()
        await port.post("kv/put", {"key": b64("k/99999")})
        while machine.revision < first + 5:  # Four commands, and the put.
            await consensus.changed()
        assert await left(port) == 1

    in_node(short_dir, monkeypatch, test)


@pytest.mark.parametrize("deadline_ms", [0, 1])
def test_a_delete_outlasts_a_client_that_leaves_in_its_first_step(
    short_dir, monkeypatch, deadline_ms
):
    async def test(port, consensus, machine):
        propose, first, waits = consensus.propose, machine.revision, []
        call = EtcdCall(port.backend, User(0, 0, Role.WRITER, "test"), Account(limited=False))
        call.deadline_ms = deadline_ms

        def propose_and_leave(client, request_id, data, key, seconds, *more):
            waits.append(seconds)
            call.cancel()
            return propose(client, request_id, data, key, seconds, *more)

        consensus.propose = propose_and_leave
        call.start(delete_range, call, DeleteRangeRequest(key=b"k/", range_end=b"k0"))
        async with asyncio.timeout(DEADLINE):
            while machine.revision < first + 4:
                await consensus.changed()
        assert await left(port) == 0
        assert waits == [seconds_within(0)] * 4

    in_node(short_dir, monkeypatch, test)


def test_a_failure_of_the_first_step_keeps_its_own_error(short_dir, monkeypatch):
    async def test(port, consensus, machine):
        consensus.propose = lambda *_: AdminError(Code.NO_LEADER, "gone")
        error = json.loads((await port.begin("kv/deleterange", ALL)[1]).body)
        assert (error["code"], error["message"]) == (14, "etcdserver: no leader")

    in_node(short_dir, monkeypatch, test)


def test_a_failure_between_the_steps_is_reported_as_partial(short_dir, monkeypatch):
    async def test(port, consensus, machine):
        propose, first = consensus.propose, machine.revision
        refusal = AdminError(Code.NO_LEADER, "gone")
        consensus.propose = lambda *given: refusal if machine.revision > first else propose(*given)
        error = json.loads((await port.begin("kv/deleterange", ALL)[1]).body)
        assert error["code"] == 2
        assert error["message"].startswith("partial delete: at least 300 keys were deleted")
        consensus.propose = propose
        assert (await port.post("kv/deleterange", ALL))["deleted"] == "700"

    in_node(short_dir, monkeypatch, test)


def test_below_version_3_a_large_range_is_refused_whole(short_dir, monkeypatch):
    async def test(port, consensus, machine):
        assert (await port.begin("kv/deleterange", ALL)[1]).status == 400
        assert await left(port) == 1000

    in_node(short_dir, monkeypatch, test, max_cluster_version="2")


@needs("etcdctl")
@pytest.mark.parametrize("count", [10_500, pytest.param(105_000, marks=pytest.mark.long)])
def test_etcdctl_deletes_a_prefix_of_any_size(count):
    with running_raftd() as cluster, cluster.client(timeout=DEADLINE) as client:
        wait_for("cluster version 4", lambda: client.hello().cluster_version == 4)
        for first in range(0, count, 500):
            client.kv.txn(success=[kv.put(f"old/{n}", "x") for n in range(first, first + 500)])
        client.kv.put("older", "")
        assert cluster.ports[1].etcdctl("del", "old/", "--prefix") == f"{count}\n"
        assert [pair.key for pair in client.kv.range()] == [b"older"]


if __name__ == "__main__":
    for module, name, value in limit_modules():
        setattr(module, name, value)
    print("\n".join(command.hex() for command in commands_of_version_2()))
