"""Checks whether the expected nodes answer at their addresses, and whether they are a majority."""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import Final, NamedTuple

from raft import majority
from raftd.consensus.causes import Problem
from raftd.consensus.loop import RaftLoop
from raftd.membership.addresses import AddressBook
from raftd.transport.dial import advice_for, error_in_words
from raftwire.errors import AdminError, Code, HelloRefused, RemoteError, in_lines

Probe = Callable[[int, str], Awaitable[object]]
"""Connects to (id, address). Raises OSError if nothing answers, RemoteError if another node does.
"""

_OTHER_NODE: Final = (Code.WRONG_NODE, Code.SAME_ID)
"""Refusals of a probe by a node with another id."""


class Explanation(NamedTuple):
    """What the members have seen of a node that does not answer; see `sightings`."""

    problem: Problem
    started: bool  # Whether it is known to have run in the last few seconds.


class Unreachable(NamedTuple):
    """The nodes that did not answer a probe."""

    reasons: dict[int, str]
    remedies: dict[int, str]  # For those whose failure has a known cause.


class Reachability:
    """Finds out which nodes can be reached from here."""

    def __init__(self, node: RaftLoop, book: AddressBook, probe: Probe) -> None:
        self._node = node
        self._book = book
        self._probe = probe

    async def check(self, node_id: int, address: str) -> None:
        """Probe a node; raise OSError if nothing answers, AdminError if another node does."""
        try:
            await self._probe(node_id, address)
        except OSError:
            for member, known in self._book.replicated.items():
                if known == address and member != node_id:
                    failure_of = f"it is the address of node {member}, and nobody answers there"
                    raise _wrong_node(node_id, address, failure_of) from None
            raise
        except HelloRefused as error:
            if error.code not in _OTHER_NODE:
                # It runs there, but with another release, state machine or cluster.
                text = f"the node at {address} cannot be node {node_id} of this cluster"
                raise AdminError(
                    Code.WRONG_NODE,
                    f"{text}: {error.message}; nothing was changed",
                    hint=advice_for(error) or None,
                ) from None
            # A node refuses a handshake from itself, which confirms its own address.
            if node_id != self._node.id or error.code != Code.SAME_ID:
                raise _wrong_node(node_id, address, error.message) from None
        except RemoteError as error:
            raise _wrong_node(node_id, address, str(error)) from None

    async def unreachable(self, ids: Collection[int], addresses: Mapping[int, str]) -> Unreachable:
        """Return the nodes among ``ids`` that do not answer, each with the reason."""
        node, now = self._node, asyncio.get_running_loop().time()
        remedies: dict[int, str] = {}

        async def failure_of(node_id: int) -> str:
            address = addresses.get(node_id) or self._book.find(node_id, now)
            if not address:
                return "its address is not known"
            try:
                await self._probe(node_id, address)
            except (OSError, RemoteError) as error:
                if advice := advice_for(error):
                    remedies[node_id] = f"for node {node_id}: {advice}"
                    return f"at {address}: {error_in_words(error)}"
                return f"{error_in_words(error)} at {address}"
            return ""

        unconnected = [i for i in sorted(ids) if i != node.id and not node.cluster.reachable(i)]
        answers = await asyncio.gather(*(failure_of(node_id) for node_id in unconnected))
        reasons = {k: reason for k, reason in zip(unconnected, answers, strict=True) if reason}
        return Unreachable(reasons, remedies)


def unreachable_lines(reasons: Mapping[int, str]) -> list[str]:
    """Return a line for each node that does not answer."""
    return [f"node {node_id} does not answer: {why}" for node_id, why in sorted(reasons.items())]


def require_majority(voters: Collection[int], unreachable: Mapping[int, str], hint: str) -> None:
    """Raise UNSAFE_RECONFIG if no majority of ``voters`` is reachable."""
    missing = {node_id: why for node_id, why in unreachable.items() if node_id in voters}
    reachable, needed = len(voters) - len(missing), majority(len(voters))
    if reachable >= needed:
        return
    raise AdminError(
        Code.UNSAFE_RECONFIG,
        in_lines(
            f"the new majority is not reachable: {reachable} of {len(voters)} new voters answer, "
            f"{needed} are needed",
            *unreachable_lines(missing),
        ),
        hint=hint,
        details={f"unreachable_{node_id}": failure_of for node_id, failure_of in missing.items()},
    )


def _wrong_node(node_id: int, address: str, failure_of: str) -> AdminError:
    return AdminError(
        Code.WRONG_NODE,
        f"{address} is not where node {node_id} listens: {failure_of}; nothing was changed",
        hint=f"repeat the command with the address of node {node_id}, as in its --listen or "
        "--advertise",
    )
