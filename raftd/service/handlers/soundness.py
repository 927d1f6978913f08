"""Serves the requests that compare the members' data, and repair a member."""

import asyncio
import os
from collections.abc import Collection, Set
from functools import partial
from typing import Final

from google.protobuf.message import Message

from raftd.consensus.majority import Sources, independent, is_majority
from raftd.consensus.sync import REPORT_SECONDS
from raftd.membership.peer_requests import answers_of
from raftd.service.handler import Caller, Handler, seconds_of
from raftd.service.service import HandlerGroup
from raftwire.admin import Request, Response, error_from_message
from raftwire.errors import AdminError, Code
from raftwire.limits import REQUEST_TIMEOUT_MS_MAX
from raftwire.peer import ControlCommand
from raftwire.proto import admin_pb2 as pb
from raftwire.proto.peer_pb2 import VerifyAt

_ASK_AGAIN_SECONDS: Final = 2 * REPORT_SECONDS
"""The first wait of a repair for a transfer or an answer. The source compares for half of it."""


class SoundnessService(HandlerGroup):
    def handlers(self) -> dict[str, Handler]:
        return {"verify": self._verify, "repair": self._repair}

    async def _verify(self, caller: Caller, request: Request) -> Message:
        node = self._node
        if request.verify.index:
            row = await self._own_row(request.verify.index, seconds_of(request))
            return pb.VerifyReply(index=row.index, rows=[row])
        deadline = node.loop.time() + seconds_of(request)
        if self._view.outvoted_at:  # It can append nothing, and is handing over.
            await node.until(lambda: not node.is_leader, node.loop.time() + seconds_of(request) / 2)
        if not node.is_leader:
            response = await self._service.relay(caller, request)
            rows, witnesses = response.verify.rows[:], self._member.witnesses
            # The first is the leader's. One of an earlier release does not say who is outvoted.
            if rows and witnesses.is_older(rows[0].id):
                for row in rows:
                    row.outvoted = witnesses.is_contained(row.id)
                return await self._judge(response.verify.index, rows, deadline)
            return response
        # Every member records its hash at the same entry.
        command = ControlCommand(verify_at=VerifyAt(nonce=os.urandom(8)))
        applied = await node.proposals.control(command, seconds_of(request))
        return await self._compare(caller, applied.entry_index, deadline)

    async def _compare(self, caller: Caller, index: int, deadline: float) -> pb.VerifyReply:
        seconds = max(0.1, deadline - self._node.loop.time())
        query = Request(id=1, deadline_ms=int(seconds * 900), verify=pb.VerifyRequest(index=index))
        peers = self._member.peer_ids()
        answers = await answers_of(
            {peer: self._service.ask(caller, peer, query, seconds) for peer in peers}
        )
        rows = [await self._own_row(index, seconds)]
        for peer_id, answer in answers.items():
            if answer.HasField("error"):
                rows.append(pb.VerifyRow(id=peer_id, index=index, error=answer.error))
            else:
                row = answer.verify.rows[0]
                rows.append(
                    pb.VerifyRow(id=peer_id, index=index, hash=row.hash, outvoted=row.outvoted)
                )
        return await self._judge(index, rows, deadline)

    async def _judge(self, index: int, rows: list[pb.VerifyRow], deadline: float) -> pb.VerifyReply:
        facts, witnesses = self._view.facts(), self._member.witnesses
        sources = {row.id: witnesses.sources_of(row.id) for row in rows}
        # A member's answer is newer than its last report, which may be from before its repair.
        serving = (row.id for row in rows if row.hash and not row.outvoted)
        outvoted = facts.outvoted.keys() - filter(witnesses.is_contained, serving)
        reply = compare_hashes(index, rows, facts.voter_sets, sources, outvoted)
        await self._await_containment([row for row in reply.rows if row.outvoted], deadline)
        return reply

    async def _await_containment(self, rows: list[pb.VerifyRow], deadline: float) -> None:
        """Wait a moment until these outvoted members serve nothing, and mark those that may."""
        node, witnesses = self._node, self._member.witnesses

        def are_contained() -> bool:
            for row in rows:
                row.may_serve = not witnesses.is_contained(row.id)
            if waits := any(row.may_serve and row.hash for row in rows):
                witnesses.ask()
            return not waits

        now = node.loop.time()
        await node.until(are_contained, now + min(REPORT_SECONDS, (deadline - now) / 2))

    async def _own_row(self, index: int, seconds: float) -> pb.VerifyRow:
        """Return this node's hash as of the entry at ``index``, once it is applied."""
        applier, node = self._member.applier, self._node
        if not await node.until(lambda: applier.index >= index, node.loop.time() + seconds):
            raise AdminError(
                Code.TIMEOUT, f"node {node.id} has applied {applier.index} only, not {index}"
            )
        # The entry records the digest before it, but only until the next comparison.
        digest = applier.digests.at(index - 1)
        if digest is None and applier.verified is not None and applier.verified[1] == index:
            digest = applier.verified[2]
        if digest is None:
            raise AdminError(
                Code.PRECONDITION,
                f"node {node.id} went past entry {index} without applying it: it took a snapshot,"
                " was started again, or another comparison came in between; compare again",
            )
        outvoted = bool(self._view.outvoted_at)
        return pb.VerifyRow(id=node.id, index=index, hash=digest.hex(), outvoted=outvoted)

    async def _repair(self, caller: Caller, request: Request) -> Message:
        wanted, snapshots, started = request.repair, self._member.snapshots, self._node.loop.time()
        if caller.via:
            await snapshots.send_for_repair(caller.via, wanted.send_from)
            return pb.RepairReply()
        if wanted.dry_run:
            plan = await snapshots.repair.plan()
        else:
            plan = await snapshots.repair.run(partial(self._ask_for_state, caller))
        reply = pb.RepairReply(unchanged=plan is None, dry_run=wanted.dry_run, node=self._node.id)
        reply.others_outvoted.extend(sorted(self._view.outvoted().keys() - {self._node.id}))
        if plan is not None:
            reply.outvoted_at, reply.source = plan.outvoted_at, plan.source
            reply.majority.extend(plan.majority)
            reply.backup = str(plan.backup or "")
        reply.took_ms = int((self._node.loop.time() - started) * 1000)
        return reply

    async def _ask_for_state(self, caller: Caller, source: int, at_least: int) -> None:
        """Have a member send its state; see `raftd.snapshot.repair.AskForState`."""
        request = Request(id=1, deadline_ms=REQUEST_TIMEOUT_MS_MAX, repair={"send_from": at_least})
        patience = _ASK_AGAIN_SECONDS
        while (response := await self._ask_source(caller, source, request, patience)) is None:
            facts = self._view.facts()
            if source in facts.refusals and source in facts.lagging:  # It stores nothing.
                refusal = facts.refusals[source]
                raise AdminError(
                    Code.QUOTA,
                    f"node {source} has sent no snapshot: {refusal.text}",
                    hint=f"on node {source}: {refusal.advice}",
                )
            patience *= 2  # It may be writing a large snapshot.
        if response.HasField("error"):
            raise error_from_message(response.error)

    async def _ask_source(
        self, caller: Caller, source: int, request: Request, patience: float
    ) -> Response | None:
        """Return the source's answer; None after ``patience`` seconds without a transfer.

        The deadline is too long to reveal a lost answer. The source drops it if its queue is full,
        or if its connection breaks, even while this node's own stays up.
        """
        contacts, now = self._member.peers.contacts, self._node.loop.time
        connection, active_at = contacts.connection(source), now()
        asked = asyncio.create_task(self._service.ask(caller, source, request, seconds_of(request)))
        try:
            while not asked.done():
                if contacts.connection(source) is not connection:
                    raise AdminError(
                        Code.MEMBER_UNREACHABLE,
                        f"the connection from node {source} broke before it answered",
                    )
                if self._member.snapshots.is_receiving:
                    active_at = now()
                elif now() > active_at + patience:
                    return None
                await asyncio.wait([asked], timeout=self._node.config.heartbeat)
        finally:
            asked.cancel()
        return asked.result()


def compare_hashes(
    index: int,
    rows: list[pb.VerifyRow],
    voter_sets: Collection[Set[int]],
    sources: Sources,
    outvoted: Collection[int] = (),
) -> pb.VerifyReply:
    """Compare the members' hashes, by the rule that outvotes a member.

    Without a majority, the hash with the most witnesses counts as agreed; on a tie the first.

    Args:
        sources: For each member, those that its state was copied from.
        outvoted: The members that are known to be outvoted.
    """
    groups: dict[str, dict[int, Collection[int]]] = {}
    for row in rows:
        if row.hash and row.id not in outvoted:
            groups.setdefault(row.hash, {})[row.id] = sources[row.id]

    def weight(found: str) -> tuple[bool, int, int]:
        group = groups[found]
        return is_majority(group, voter_sets), independent(group, group), len(group)

    right = max(groups, key=weight, default="")
    decided = bool(right) and is_majority(groups[right], voter_sets)
    for row in rows:
        row.agrees = bool(right) and row.hash == right
        row.outvoted = row.id in outvoted or (decided and bool(row.hash) and not row.agrees)
    ok = all(row.agrees and not row.outvoted for row in rows)
    return pb.VerifyReply(ok=ok, index=index, rows=rows)
