"""Rolls a joint configuration back when it has no leader: a campaign among the old voters alone."""

import asyncio
import random
from collections.abc import Collection
from typing import Final

from raft import ConfChangeError, ConfChangeReason, majority
from raftd.consensus.loop import RaftLoop
from raftd.storage.entry_text import ids_in_words
from raftwire.errors import AdminError, Code

_CAMPAIGN_ELECTIONS: Final = 6
"""How many election timeouts a node campaigns for a rollback."""


async def win_for_rollback(node: RaftLoop, old: Collection[int], deadline: float) -> None:
    """Campaign until a rollback is in this node's log; AdminError if it is not elected."""
    loop, prs = asyncio.get_running_loop(), node.raft.prs
    give_up = min(deadline, loop.time() + _CAMPAIGN_ELECTIONS * node.election_timeout)

    def decided() -> bool:
        in_log = any(change.kind.name == "ROLLBACK" for change in node.raft.membership_log)
        return in_log or not prs.is_in_membership_change()

    while not decided():
        try:
            if node.is_leader:
                node.call(node.raw.propose_rollback)
            else:
                node.call(node.raw.campaign_for_rollback)
        except ConfChangeError as error:
            if error.reason is not ConfChangeReason.UNAPPLIED:
                raise
        # Retry: others may have voted in this term already, or still follow a dead leader.
        patience = min(give_up, loop.time() + random.uniform(0.5, 1.0) * node.election_timeout)  # noqa: S311
        if not await node.until(decided, patience) and loop.time() >= give_up:
            raise _not_elected(node, old)


def _not_elected(node: RaftLoop, old: Collection[int]) -> AdminError:
    missing = {k: why for k, why in node.cluster.missing().items() if k in old}
    words = ", ".join(f"{k} ({why})" for k, why in missing.items()) or "none"
    others = ids_in_words({*old} - missing.keys() - {node.id})
    return AdminError(
        Code.CAMPAIGN_LOST,
        f"node {node.id} campaigned to take the change back and was not elected: "
        f"{majority(len(old))} votes of {ids_in_words(old)} are needed; unreachable: {words}",
        hint=f"campaign at a node whose log is longer: {others}"
        if others
        else "bring back a majority of the old voters",
    )
