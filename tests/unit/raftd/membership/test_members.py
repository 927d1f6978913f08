"""Membership changes on the leader: conditions and refusals."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, cast
from unittest.mock import AsyncMock

import pytest

from raft.eraftpb import AddLearnerNode, MsgAppendResponse, MsgHeartbeatResponse
from raftd.consensus.health import Facts, MemberStatus
from raftd.consensus.loop import RaftLoop
from raftd.membership.addresses import AddressBook
from raftd.membership.change import Membership
from raftd.membership.planned import PlannedChange
from raftd.storage.cluster_settings import ClusterSettings
from raftwire.errors import AdminError, Code
from raftwire.proto.admin_pb2 import MemberChangeReply, MemberChangeRequest
from tests.harness.builders import a_config, a_leader, a_storage, change_entry, v1
from tests.harness.network import Member

Kind = MemberChangeRequest


class Engine:
    """The engine of a leader whose peers are simulated."""

    election_timeout = 0.2

    def __init__(self, member: Member) -> None:
        self.member = member
        self.id = member.id
        self.woken = asyncio.Event()
        self.loop = asyncio.get_running_loop()

    @property
    def raft(self) -> Any:
        return self.member.raft

    @property
    def is_leader(self) -> bool:
        return self.member.leads

    @property
    def cluster(self) -> Engine:
        return self

    reported_config = log = None
    status = MemberStatus.MEMBER
    settings = ClusterSettings()
    missing = dict[int, str]

    def facts(self) -> Facts:
        return Facts(self.id, self.raft.term, self.status, self.raft.prs.to_conf_state())

    def reachable(self, node_id: int) -> bool:
        return True

    async def changed(self) -> None:
        await self.woken.wait()
        self.woken.clear()

    until = RaftLoop.until


def nothing() -> None:
    """Do nothing."""


async def probe(node_id: int, address: str) -> str:
    return ""


def tried(
    member: Member, request: MemberChangeRequest, meanwhile: Callable[[], object]
) -> MemberChangeReply:
    """Request a change, call ``meanwhile`` while it is checked, and return the answer."""

    async def main() -> MemberChangeReply:
        engine = Engine(member)
        changes = PlannedChange(cast(Any, engine), cast(Any, engine), b"", lag_max=20)
        membership = Membership(cast(Any, engine), changes, AddressBook(1, "h:1"), probe)
        changes.record = AsyncMock(return_value=0)  # type: ignore[method-assign]
        asked = asyncio.ensure_future(membership.record(request, 5.0))
        await asyncio.sleep(0)
        assert not asked.done() or meanwhile is nothing
        meanwhile()
        engine.woken.set()
        return await asked

    return asyncio.run(main())


def test_a_new_leader_first_applies_the_entries_in_its_log() -> None:
    # The former leader was killed before the addition of node 4 was committed. Whether node 4 is a
    # member is known when the new leader's own entry is committed.
    storage = a_storage(terms=[1])
    with storage.wl() as writer:
        writer.append([change_entry(v1(AddLearnerNode, 4), index=3, term=1)])
    member = Member(a_config(1, applied=1), storage).lead(acknowledged=False)
    request = Kind(kind=Kind.DEMOTE, id=3)

    def commit() -> None:
        member.receive(MsgAppendResponse, 2, index=member.last_index)

    reply = tried(member, request, commit)
    assert list(reply.before.learners) == [4]
    assert list(reply.after.learners) == [3, 4]


def lagging() -> Member:
    """Return a leader whose learner, node 4, is 50 entries behind."""
    leader = a_leader(voters=[1, 2], learners=[4])
    for _ in range(50):
        leader.propose(b"x")
    leader.receive(MsgAppendResponse, 2, index=leader.last_index)
    return leader


def refusal(leader: Member) -> AdminError:
    with pytest.raises(AdminError) as caught:
        tried(leader, Kind(kind=Kind.PROMOTE, id=4), nothing)
    assert caught.value.code == Code.LEARNER_LAGGING
    return caught.value


def test_a_learner_that_lags_is_not_promoted() -> None:
    error = refusal(lagging())
    assert error.details["lag"] == "50"
    assert "50 entries behind the leader (2 of 52" in error.message
    assert "member promote 4 --wait" in error.hint


def test_a_learner_that_does_not_answer_is_not_promoted() -> None:
    leader = lagging()
    leader.receive(MsgAppendResponse, 4, index=leader.last_index)
    leader.raft.prs.progress[4].recent_active = False
    assert "not been heard from" in refusal(leader).message


def test_a_learner_that_is_a_few_entries_behind_is_promoted() -> None:
    leader = lagging()
    leader.receive(MsgAppendResponse, 4, index=leader.last_index - 10)
    request = Kind(kind=Kind.PROMOTE, id=4)
    assert list(tried(leader, request, nothing).after.voters) == [1, 2, 4]


def test_a_learner_has_some_time_to_catch_up() -> None:
    leader = lagging()

    def answer() -> None:
        leader.receive(MsgHeartbeatResponse, 4)
        leader.receive(MsgAppendResponse, 4, index=leader.last_index)

    reply = tried(leader, Kind(kind=Kind.PROMOTE, id=4), answer)
    assert list(reply.after.voters) == [1, 2, 4]
