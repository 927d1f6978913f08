"""Waits until a majority of the new voters knows that a change is committed.

A voter that has stored the last entry of a change, but not its commit, still needs the votes of the
old voters. So those may be switched off only when every majority of the new ones contains a member
that knows. A member applies a configuration only after it has flushed that commit.
"""

import asyncio
import contextlib
from collections.abc import Collection, Mapping

from raft import majority
from raftd.consensus.loop import RaftLoop
from raftd.membership.addresses import AddressBook
from raftd.membership.reach import Probe
from raftd.membership.roll_call import POLL_SECONDS
from raftd.storage.entry_text import ids_in_words
from raftwire.errors import AdminError, Code, Outcome, RemoteError
from raftwire.peer import RefusedByPeer


class Spread:
    """Finds out which members have applied a configuration."""

    def __init__(self, node: RaftLoop, book: AddressBook, probe: Probe) -> None:
        self._node = node
        self._book = book
        self._probe = probe

    async def until_known(
        self, index: int, voters: Collection[int], addresses: Mapping[int, str], deadline: float
    ) -> None:
        """Wait until a majority of ``voters`` has applied entry ``index``; or raise AdminError.

        ``addresses`` are those of the reply: a removed node may have missed a voter's addition.
        """
        node, known = self._node, set[int]()
        asking: dict[int, asyncio.Task[None]] = {}

        def is_known() -> bool:
            applied = node.cluster.reported_applied() | {node.id: node.cluster.applied}
            # A removed node gets no reports.
            if not node.cluster.outside:
                known.update(voter for voter in voters if applied.get(voter, 0) >= index)
            elif not asking:
                where = {**self._book.of(voters), **addresses}
                for voter in sorted(where.keys() & voters):
                    asking[voter] = asyncio.create_task(
                        self._ask(voter, where[voter], index, known)
                    )
            return len(known) >= majority(len(voters))

        try:
            if not await node.until(is_known, deadline):
                raise _not_known(voters, known)
        finally:
            for task in asking.values():
                task.cancel()

    async def confirming(
        self, index: int, voters: Collection[int], addresses: Mapping[int, str], deadline: float
    ) -> set[int]:
        """Return the ``voters`` that confirm to this removed node that they have applied ``index``.

        It does not wait for a voter whose connection fails.
        """
        known, where = set[int](), {**self._book.of(voters), **addresses}
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout_at(deadline), asyncio.TaskGroup() as group:
                for voter in sorted(where.keys() & voters):
                    group.create_task(self._ask(voter, where[voter], index, known, redials=False))
        return known

    async def _ask(
        self, voter: int, address: str, index: int, known: set[int], *, redials: bool = True
    ) -> None:
        """Connect to a voter until it refuses this node as removed, and has applied ``index``."""
        pause = POLL_SECONDS
        while voter not in known:
            try:
                await self._probe(voter, address)
            except RefusedByPeer as refusal:
                # An earlier change may have removed this node. A voter that has left since, or
                # one of 0.3.0, names no configuration.
                lags = refusal.config is not None and refusal.config.config_index < index
                if refusal.code == Code.REMOVED_MEMBER and not lags:
                    known.add(voter)
                    self._node.wake()
                    return
            except OSError, RemoteError:
                if not redials:
                    return
            await asyncio.sleep(pause)
            pause = min(2 * pause, self._node.election_timeout)


def _not_known(voters: Collection[int], known: Collection[int]) -> AdminError:
    return AdminError(
        Code.TIMEOUT_UNKNOWN,
        f"the change is committed, but node {ids_in_words({*voters} - {*known})} of the new voters "
        "may not know that yet, and may still need the old ones",
        hint="keep the old voters running until `raftctl member list` shows the new voters on a "
        "majority of them",
        outcome=Outcome.UNKNOWN,
    )
