"""The log is held for the receiver of a snapshot until it has caught up, and no longer."""

import asyncio

from raftwire.limits import KIB
from tests.costs.rounds import Nodes, until
from tests.daemon.limits.test_restarts import cluster_test, log_bytes, puts


@cluster_test(compact_trailing_bytes="256KiB")
async def test_a_released_log_is_compacted_without_a_write(nodes):
    member = nodes.members[1]
    with nodes.patch.context() as patch:
        patch.setattr(member.snapshots._hold, "needed_from", lambda first, _: first)
        for put in puts(50):
            await nodes.propose(put)
            # The node itself notes the size once per tick, in which a fast machine writes many.
            member.compaction.reconsider()
        assert log_bytes(member) > 500 * KIB
    async with asyncio.timeout(30):
        await until(lambda: log_bytes(member) < 400 * KIB)


def test_a_member_that_lacks_a_few_large_entries_has_not_caught_up(short_dir):
    async def main():
        async with Nodes(
            short_dir, 3, compact_trailing_bytes="256KiB", election_timeout="2s"
        ) as nodes:
            leader = await nodes.leader()
            receiver = leader.consensus.id % 3 + 1
            await nodes.stop(receiver)
            index = leader.snapshots._sender.delivered[receiver] = leader.applier.index
            await nodes.apply(puts(50))
            leader.compaction.reconsider()
            assert leader.store.first_index() <= index + 1

    asyncio.run(main())
