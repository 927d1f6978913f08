"""A lease id that is revoked and granted again just when its first lease expires."""

import asyncio

import pytest

from raftd.consensus.pending import FutureClient
from raftwire import kv
from tests.etcd.in_process import node_in_this_loop

TTL = 600


def propose(member, command):
    client = FutureClient()
    return client.result(member.consensus.propose(client, 0, command, "", 60.0, "kv"))


def let_all_leases_be_due(member):
    member.leases._end_due(member.loop.time() + 2 * TTL)


@pytest.mark.parametrize("default_machine", ["kv", "log"])
def test_an_expiry_does_not_end_a_later_lease_with_the_same_id(tmp_path, default_machine):
    async def run():
        async with node_in_this_loop(tmp_path, state_machine=default_machine) as port:
            member, leases = port.backend.member, port.backend.machine.leases
            while member.versions.current < 2:
                await member.consensus.changed()
            for lease in (1, 2):
                await propose(member, kv.lease_grant(lease, TTL))
            commands = kv.lease_revoke(1), kv.lease_grant(1, TTL), kv.lease_grant(2, TTL)
            waiting = [propose(member, command) for command in commands]
            member.consensus.proposals.turn()
            let_all_leases_be_due(member)
            await asyncio.gather(*waiting, propose(member, kv.put("after", "")))
            assert 1 in leases
            assert 2 not in leases, "a grant that is refused does not delay the end"

            # An expiry that cannot be appended now must not wait: forwarded entries could pass it.
            member.consensus.cluster.quorum_linked = False
            let_all_leases_be_due(member)
            assert not member.consensus.proposals.held
            member.consensus.links_changed()

    asyncio.run(run())


@pytest.mark.parametrize("earlier", [0, 3, 4, 9])
def test_an_expiry_overtakes_the_proposals_that_wait_for_the_append_window(tmp_path, earlier):
    async def run():
        async with node_in_this_loop(tmp_path) as port:
            member, leases = port.backend.member, port.backend.machine.leases
            while member.versions.current < 2:
                await member.consensus.changed()
            for lease in (1, 2):
                await propose(member, kv.lease_grant(lease, TTL))
            window = member.consensus.append_window
            window.size, window.adapt = 4, lambda *_: None
            commands = [kv.put("k", "")] * earlier + [kv.lease_revoke(1), kv.lease_grant(1, TTL)]
            waiting = [propose(member, command) for command in commands]
            member.consensus.proposals.turn()
            let_all_leases_be_due(member)
            await asyncio.gather(*waiting, propose(member, kv.put("after", "")))
            assert sorted(leases) == [1]

    asyncio.run(run())
