"""Finds, verifies and replicates the addresses in membership requests, on the leader."""

import asyncio
from collections.abc import Callable, Collection, Iterable

from raft.eraftpb import ConfState
from raftd.consensus.loop import RaftLoop
from raftd.membership.addresses import AddressBook
from raftd.membership.planned import PlannedChange
from raftd.membership.preconditions import (
    check_expected_config,
    require_member,
    require_term,
)
from raftd.membership.reach import Explanation, Reachability
from raftd.membership.sightings import RECENT_MS
from raftd.membership.target import (
    Kind,
    addresses_in,
)
from raftd.state_machine.applier import ApplyOutcome
from raftd.storage.entry_text import ids_in_words
from raftd.transport.dial import advice_for, error_in_words
from raftwire.errors import AdminError, Code
from raftwire.peer import ControlCommand
from raftwire.proto.admin_pb2 import MemberChangeReply, MemberChangeRequest


class GivenAddresses:
    """The addresses of the nodes that requests name."""

    def __init__(
        self,
        node: RaftLoop,
        planned: PlannedChange,
        book: AddressBook,
        reach: Reachability,
        explain: Callable[[int], Explanation | None],
    ) -> None:
        self._node = node
        self._planned = planned
        self._book = book
        self._reach = reach
        self._explain = explain
        self._correction: ControlCommand | None = None  # Of the change that is being checked.

    def is_started(self, node_id: int) -> bool:
        """Return whether a node is known to have run in the last few seconds."""
        node, found = self._node, self._explain(node_id)
        announced = self._book.announced_since(node_id, node.loop.time() - RECENT_MS / 1000)
        return announced or node.cluster.reachable(node_id) or (found is not None and found.started)

    def of_newcomers(self, request: MemberChangeRequest, new: Iterable[int]) -> dict[int, str]:
        """Return the address of every new member; AdminError if one is not known."""
        now = asyncio.get_running_loop().time()
        given = addresses_in(request)
        found = {one: given.get(one) or self._book.find(one, now) for one in sorted(new)}
        missing = [node_id for node_id, address in found.items() if not address]
        for node_id in missing:
            if seen := self._explain(node_id):
                raise AdminError(
                    Code.UNKNOWN_MEMBER,
                    f"the address of node {node_id} is not known, and {seen.problem.text}",
                    hint=f"for node {node_id}: {seen.problem.advice}; then repeat the command, "
                    "with the node's address if it has no --join",
                )
        if missing:
            raise AdminError(
                Code.UNKNOWN_MEMBER,
                f"the address of node {ids_in_words(missing)} is not known",
                hint=f"start it with `raftd --id {missing[0]} --join ...`, which announces its "
                f"address, or give it: `member add {missing[0]} HOST:PORT`, or --addr "
                f"{missing[0]}=HOST:PORT with `member change` and `member begin`",
            )
        return found

    async def verify(self, request: MemberChangeRequest, known: Collection[int]) -> dict[int, str]:
        """Verify a request's addresses; return the ones that are new for a ``known`` member."""
        moved = {}
        for node_id, address in addresses_in(request).items():
            if self._book.replicated.get(node_id) == address:
                continue
            try:
                await self._reach.check(node_id, address)
            except OSError as error:
                answers = node_id == self._node.id or self._node.cluster.reachable(node_id)
                if node_id in known and answers:
                    raise _no_answer_error(node_id, address, error) from None
            if node_id in known:
                moved[node_id] = address
        return moved

    async def move(
        self, request: MemberChangeRequest, now: ConfState, deadline: float, term: int
    ) -> MemberChangeReply:
        """Serve a `member set-addr` that this node took as the leader of ``term``."""
        check_expected_config(request, now)
        require_member(request.id, now)
        try:
            await self._reach.check(request.id, request.addr)
        except OSError as error:
            if not request.unsafe:
                raise _no_answer_error(request.id, request.addr, error) from None
        require_term(self._node, term)
        index = await self.replicate(request, request.id, request.addr, deadline)
        return MemberChangeReply(index=index)

    def require_none_later(self, request: MemberChangeRequest, addresses: dict[int, str]) -> None:
        """Refuse a repeated request if one of its ``addresses`` could replace a later one."""
        for node_id, address in addresses.items():
            if self._planned.may_undo_address(request, node_id, address):
                raise _maybe_changed_error(node_id)

    async def replicate(
        self, request: MemberChangeRequest, node_id: int, address: str, deadline: float
    ) -> int:
        """Set the address of a member on all members; return the index of the entry."""
        self.require_none_later(request, {node_id: address})
        command = ControlCommand()
        command.set_addr.id, command.set_addr.addr = node_id, address
        node, term = self._node, self._node.leading_term
        seconds = deadline - node.loop.time()
        self._correction = None if request.kind == Kind.SET_ADDR else command
        try:
            with self._planned.holding():  # Or a Begin could follow it with the former address.
                # The next leader must check it again: it may know an abort, or a later address.
                applied = await node.proposals.control(command, seconds, local=True)
        except AdminError as error:
            if error.code == Code.NOT_LEADER:
                require_term(node, term)
            raise
        finally:
            self._correction = None
        if applied.outcome != ApplyOutcome.APPLIED:
            raise AdminError(Code.UNKNOWN_MEMBER, f"node {node_id} is not a member any more")
        return applied.index

    def withdraw_correction(self, error: AdminError) -> None:
        """Fail the address in a change, if it is not appended yet. A `set-addr` goes on."""
        self._node.proposals.withdraw(lambda held: held == self._correction, error)


def _maybe_changed_error(node_id: int) -> AdminError:
    return AdminError(
        Code.CANCELLED,
        f"the leader's answer was lost, and the address of node {node_id} may have been "
        "changed since, so it was left as it is",
        hint="see `raftctl member list`, and repeat the command if you want this address",
    )


def _no_answer_error(node_id: int, address: str, error: OSError) -> AdminError:
    return AdminError(
        Code.MEMBER_UNREACHABLE,
        f"node {node_id} does not answer at {address} ({error_in_words(error)}); "
        "its address was not changed",
        hint=advice_for(error)
        or "check the address; if the node moves there later, stop it first, and then run "
        "`raftctl member set-addr --force`",
        retryable=False,
    )
