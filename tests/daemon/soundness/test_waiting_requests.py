"""A request that has passed the gate gets no data once its member is outvoted."""

import asyncio
import json
import os

import pytest

from raftwire import AdminError, Code
from raftwire.admin import Request
from raftwire.limits import KIB
from raftwire.proto.kv_pb2 import KvWatch
from tests.etcd.in_process import node_in_this_loop
from tests.etcd.servers import b64
from tests.etcd.test_renewals import caller_of, leases

STREAMS = {
    "snapshot_save": {},
    "log_read": {"types": ["normal"], "limit": 3},
    "watch": {"data": KvWatch(key=b"k", start_revision=1).SerializeToString()},
}


def after(target, name, action):
    """Call ``action`` after each call of a method."""
    method = getattr(target, name)

    def both(*arguments, **options):
        result = method(*arguments, **options)
        action()
        return result

    setattr(target, name, both)


async def refusal(caller):
    with pytest.raises(AdminError) as raised:
        await caller.answer()
    return raised.value


@pytest.mark.sample(2)
@pytest.mark.parametrize("repaired", [False, True])
@pytest.mark.parametrize(
    ("kind", "replies"),
    [("snapshot_save", 1), ("snapshot_save", -1), ("log_read", 1), ("log_read", -1), ("watch", 1)],
)
def test_a_stream_to_a_slow_client_ends(short_dir, kind, replies, repaired):
    """The verdict comes after the first reply, or before the last."""

    async def run():
        async with node_in_this_loop(short_dir, fsync="unsafe-never") as port:
            service, consensus = port.backend.service, port.backend.member.consensus
            for _ in range(3):
                await port.post("kv/put", {"key": b64("k"), "value": b64(os.urandom(300 * KIB))})
            request, count = Request(id=1, **{kind: STREAMS[kind]}), max(replies, 0)
            if not count:
                service.serve(caller := caller_of(service), request)
                while (await caller.answer()).more:
                    count += 1
            service.serve(caller := caller_of(service), request)
            for _ in range(count):
                await caller.answer()
            consensus.set_outvoted(1)
            if repaired:
                consensus.set_outvoted(0)
            error = await refusal(caller)
            assert error.code == Code.OUTVOTED
            assert ("has been repaired" in error.message) == repaired

    asyncio.run(run())


@pytest.mark.parametrize(
    "wanted",
    [Request(id=1, outcome={"key": "once"}), leases(), leases(renew=False)],
    ids=["outcome", "renewal", "time to live"],
)
def test_a_confirmed_read_that_waits_for_its_turn_is_refused(short_dir, wanted):
    async def run():
        async with node_in_this_loop(short_dir, fsync="unsafe-never") as port:
            service, consensus = port.backend.service, port.backend.member.consensus
            await port.post("kv/put", {"key": b64("k")})
            reads = consensus.counters.reads

            def outvote():
                if consensus.counters.reads > reads:
                    consensus.set_outvoted(1)

            after(consensus.reads, "answer", outvote)
            service.serve(caller := caller_of(service), wanted)
            assert (await refusal(caller)).code == Code.OUTVOTED

    asyncio.run(run())


@pytest.mark.long
def test_a_revocation_that_is_cut_short_says_so(short_dir):
    async def run():
        async with node_in_this_loop(short_dir, fsync="unsafe-never") as port:
            backend, consensus = port.backend, port.backend.member.consensus
            await backend.member.versions.require(3, "a revocation in steps")
            await port.post("lease/grant", {"ID": 7, "TTL": 600})
            for batch in range(22):
                keys = (b64(f"{batch}/{number}") for number in range(500))
                puts = [{"request_put": {"key": key, "lease": 7}} for key in keys]
                await port.post("kv/txn", {"success": puts})

            def outvote():
                if backend.machine.revoking:
                    consensus.set_outvoted(1)

            after(consensus, "propose", outvote)
            answer = await port.begin("lease/revoke", {"ID": 7})[1]
            assert json.loads(answer.body)["message"].startswith("partial delete")

    asyncio.run(run())
