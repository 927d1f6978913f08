"""Whether nodes answer at the addresses that are given for them, and whether it is them."""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping

from raft import majority
from raftd.consensus.loop import RaftLoop
from raftd.membership.addresses import AddressBook
from raftwire.errors import AdminError, Code, HelloRefused, RemoteError
from raftwire.proto.admin_pb2 import Quorum

Probe = Callable[[int, str], Awaitable[object]]
"""Connects to (id, address); raises OSError if none answers, RemoteError if it is another one."""


class Reach:
    """Finds out which nodes can be reached from here."""

    def __init__(self, node: RaftLoop, book: AddressBook, probe: Probe) -> None:
        self._node = node
        self._book = book
        self._probe = probe

    async def check(self, node_id: int, address: str) -> None:
        """Connect to a node; OSError if none answers at the address, AdminError if another does."""
        try:
            await self._probe(node_id, address)
        except OSError:
            for member, known in self._book.replicated.items():
                if known == address and member != node_id:
                    why = f"it is the address of node {member}, and nobody answers there"
                    raise _not_the_node(node_id, address, why) from None
            raise
        except HelloRefused as error:
            # This node refuses to talk to itself: so it is where it is said to be.
            if node_id != self._node.id or error.code != Code.SAME_ID:
                raise _not_the_node(node_id, address, error.message) from None
        except RemoteError as error:
            raise _not_the_node(node_id, address, str(error)) from None

    async def unreachable(
        self, ids: Collection[int], addresses: Mapping[int, str]
    ) -> dict[int, str]:
        """Return the nodes among ``ids`` that do not answer, each with the reason."""
        node, now = self._node, asyncio.get_running_loop().time()

        async def why(node_id: int) -> str:
            address = addresses.get(node_id) or self._book.find(node_id, now)
            if not address:
                return "its address is not known"
            try:
                await self._probe(node_id, address)
            except (OSError, RemoteError) as error:
                return f"{error} at {address}"
            return ""

        unsure = [i for i in sorted(ids) if i != node.id and not node.cluster.reachable(i)]
        answers = await asyncio.gather(*(why(node_id) for node_id in unsure))
        return {node_id: reason for node_id, reason in zip(unsure, answers, strict=True) if reason}


def quorum_of(
    voters: Collection[int], unreachable: Collection[int], out_of_sync: Collection[int] = ()
) -> Quorum:
    """Return a majority, and how many voters beyond it are reachable and in sync."""
    count = len(voters)
    needed, reachable = majority(count), len({*voters} - {*unreachable})
    in_sync = len({*voters} - {*unreachable} - {*out_of_sync})
    return Quorum(
        voters=count,
        needed=needed,
        reachable=reachable,
        in_sync=in_sync,
        tolerance=max(0, in_sync - needed),
    )


def require_majority(
    voters: Collection[int], unreachable: Mapping[int, str], hint: str | None = None
) -> None:
    """Refuse (UNSAFE_RECONFIG) a change after which nothing could be decided."""
    quorum = quorum_of(voters, unreachable)
    if quorum.reachable >= quorum.needed:
        return
    missing = {node_id: why for node_id, why in unreachable.items() if node_id in voters}
    words = ", ".join(f"{node_id} ({why})" for node_id, why in missing.items())
    raise AdminError(
        Code.UNSAFE_RECONFIG,
        f"the new majority is not reachable: {quorum.reachable} of {quorum.voters} new voters "
        f"answer, {quorum.needed} are needed; unreachable: {words}",
        hint=hint,
        details={f"unreachable_{node_id}": why for node_id, why in missing.items()},
    )


def _not_the_node(node_id: int, address: str, why: str) -> AdminError:
    return AdminError(
        Code.WRONG_NODE,
        f"{address} is not where node {node_id} listens: {why}; nothing was changed",
        hint=f"start node {node_id} there, or repeat the command with its address",
    )
