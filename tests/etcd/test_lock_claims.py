"""The Lock service when the key of a claim exists already."""

import asyncio
import json

from raftd.state_machine.kv.claims import claim_key
from tests.etcd.in_process import node_in_this_loop
from tests.etcd.servers import b64

NAME = b"job"


async def grant(port, *leases):
    for lease in leases:
        await port.post("lease/grant", {"ID": lease, "TTL": 600})


async def until(port, condition):
    while not condition():
        await port.backend.member.consensus.changed()


async def begin_lock(port, lease):
    """Begin a call, and return once its put was applied and the call has seen that."""
    machine = port.backend.machine
    before = machine.revision
    begun = port.begin("lock/lock", {"name": b64(NAME), "lease": lease})
    await until(port, lambda: machine.revision > before)
    await port.post("kv/put", {"key": b64("other")})
    return begun


def unlock(port, lease):
    return port.begin("lock/unlock", {"key": b64(claim_key(NAME, lease))})[1]


def queue(port):
    return [int(key.rpartition(b"/")[2], 16) for key in port.backend.machine.claims.of(NAME)]


def test_a_cancelled_call_keeps_a_shared_claim_that_has_just_got_the_lock(tmp_path):
    async def run():
        async with node_in_this_loop(tmp_path) as port:
            await grant(port, 1, 2)
            await begin_lock(port, 1)
            _, first = await begin_lock(port, 2)
            second, _ = await begin_lock(port, 2)
            # The node has not applied the unlock when it withdraws, like a lagging follower.
            unlocked = unlock(port, 1)
            second.cancel()
            await unlocked
            answer = await first
            assert answer.status == 200, answer.body
            await port.post("kv/put", {"key": b64("other")})
            assert queue(port) == [2]

    asyncio.run(run())


def test_a_shared_claim_is_withdrawn_although_the_holder_has_just_ended(tmp_path):
    async def run():
        async with node_in_this_loop(tmp_path) as port:
            await grant(port, 1, 2, 3)
            calls = [(await begin_lock(port, lease))[0] for lease in (1, 2, 3, 3)]
            unlocked = unlock(port, 1)
            calls[2].cancel()
            calls[3].cancel()
            await unlocked
            await until(port, lambda: queue(port) == [2])

    asyncio.run(run())


def test_an_old_key_without_the_lease_does_not_pass_the_holder(tmp_path):
    async def run():
        async with node_in_this_loop(tmp_path) as port:
            await grant(port, 1, 2)
            # As `etcdctl make-mirror` leaves it: keys are copied without their leases.
            await port.post("kv/put", {"key": b64(claim_key(NAME, 2))})
            await port.post("lock/lock", {"name": b64(NAME), "lease": 1})
            _, waiter = await begin_lock(port, 2)
            await until(port, lambda: waiter.done() or queue(port) == [1, 2])
            assert not waiter.done()
            await unlock(port, 1)
            assert json.loads((await waiter).body)["key"] == b64(claim_key(NAME, 2))

    asyncio.run(run())


def test_an_old_key_is_never_a_claim_even_for_one_revision(tmp_path):
    async def run():
        async with node_in_this_loop(tmp_path) as port:
            await grant(port, 1, 2)
            key = b64(claim_key(NAME, 2))
            await port.post("kv/put", {"key": key})
            await port.post("lock/lock", {"name": b64(NAME), "lease": 1})
            held = port.backend.machine.revision
            await begin_lock(port, 2)
            await until(port, lambda: queue(port) == [1, 2])
            # The node could have crashed after any of these revisions.
            for revision in range(held, port.backend.machine.revision + 1):
                found = await port.post("kv/range", {"key": key, "revision": revision})
                for pair in found.get("kvs", ()):
                    assert "lease" not in pair or int(pair["create_revision"]) > held

    asyncio.run(run())


def test_a_call_with_an_unknown_lease_leaves_an_old_key(tmp_path):
    async def run():
        async with node_in_this_loop(tmp_path) as port:
            key = b64(claim_key(NAME, 2))
            await port.post("kv/put", {"key": key})
            answer = await port.begin("lock/lock", {"name": b64(NAME), "lease": 2})[1]
            assert b"requested lease not found" in answer.body
            assert (await port.post("kv/range", {"key": key}))["count"] == "1"

    asyncio.run(run())


def test_a_refused_claim_whose_client_has_gone_is_no_error_of_the_node(short_dir):
    async def run():
        errors = []
        asyncio.get_running_loop().set_exception_handler(lambda _, found: errors.append(found))
        async with node_in_this_loop(short_dir) as port:
            for turns in range(8):  # At some of them the claim is proposed, but not applied.
                pending, _ = port.begin("lock/lock", {"name": b64("name"), "lease": 404})
                for _ in range(turns):
                    await asyncio.sleep(0)
                pending.cancel()
                await port.post("kv/put", {"key": b64("later")})
        assert errors == []

    asyncio.run(run())
