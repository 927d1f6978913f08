"""Membership commands that overlap with the steps of a change get true answers."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

import pytest

from raftctl.commands import member
from raftwire import AdminError, Client
from raftwire.admin import MemberKind, member_change
from raftwire.errors import Code
from raftwire.proto.admin_pb2 import MemberChangeReply
from tests.daemon.membership.reshaping import (
    SECONDS,
    ctl,
    join,
    lead,
    member_status,
    phase,
    same_configuration,
)
from tests.harness.processes import Cluster, wait_for

pytestmark = pytest.mark.long

_GATES = """
import asyncio
from pathlib import Path
from raft.eraftpb import MsgAppendResponse
from raftd.consensus.loop import RaftLoop
from raftd.membership.abort import Abort
from raftd.membership.change import Membership
from raftd.membership.outcome import Outcomes
from raftd.membership.planned import PlannedChange
from raftd.membership.reach import Reachability
from raftd.service.handlers.membership import MembershipService
from raftwire import AdminError

def is_closed(gate):
    if closed := Path(gate).exists():
        Path(gate + ".reached").touch()
    return closed

def gated(gate, real):
    async def call(*arguments):
        while is_closed(gate):
            await asyncio.sleep(0.01)
        return await real(*arguments)
    return call

def noted(gate, real):
    def call(*arguments):
        Path(gate + ".reached").touch()
        return real(*arguments)
    return call

def receive(self, peer_id, messages, *rest, real=RaftLoop.receive):
    if is_closed("commit"):
        messages = [m for m in messages if m.msg_type != MsgAppendResponse]
    real(self, peer_id, messages, *rest)

async def abort(self, caller, request, end, real=MembershipService._abort):
    if not request.no_forward and is_closed("lost"):
        await gated("lost", asyncio.sleep)(0)
        raise AdminError("CONNECTION_LOST_UNKNOWN", "lost")
    return await real(self, caller, request, end)

def advance(self, real=PlannedChange._advance):
    if not is_closed("joint" if self._node.raft.is_in_membership_change() else "stable"):
        real(self)
        if not self.roll_call.running:
            Path("step.reached").touch()

PlannedChange._advance, RaftLoop.receive, MembershipService._abort = advance, receive, abort
Reachability.unreachable = gated("probe", Reachability.unreachable)
Outcomes.complete = gated("outcome", Outcomes.complete)
PlannedChange.record = gated("record", PlannedChange.record)
Abort.as_leader = noted("abort", Abort.as_leader)
Membership.record = noted("request", Membership.record)
PlannedChange._poll = noted("poll", PlannedChange._poll)
"""

Answer = Future[MemberChangeReply]


class Gated(Cluster):
    """Three voters, of which node 1 waits at closed gates.

    ``probe`` prolongs the check of a request, as a silent host does. ``stable`` and ``joint`` delay
    the next step in such a configuration, as a lagging member does. ``commit`` drops the followers'
    acknowledgements. ``outcome`` lets a command miss the steps of its change, as on a member that
    lags. ``lost`` delays an abort on its way to the leader, and then loses it. ``record`` delays
    the entry that sets or cancels a plan.
    """

    def __init__(self, pool: ThreadPoolExecutor) -> None:
        super().__init__(3, "--election-timeout", "1s")
        self._pool = pool
        self[1].customize(_GATES)

    def shut(self, *gates: str) -> None:
        for gate in gates:
            (self.folder / gate).touch()

    def open(self, *gates: str) -> None:
        for gate in gates:
            (self.folder / gate).unlink()

    def reach(self, gate: str) -> None:
        wait_for(f"node 1 to reach {gate}", (self.folder / f"{gate}.reached").exists)

    def forget(self, gate: str) -> None:
        (self.folder / f"{gate}.reached").unlink(missing_ok=True)

    def ask(
        self, kind: MemberKind, *, at: int = 1, seconds: float = SECONDS, **what: Any
    ) -> Answer:
        def call() -> MemberChangeReply:
            with Client(str(self[at].socket), timeout=seconds, retries=False) as client:
                return client.call(member_change(kind, **what))

        return self._pool.submit(call)

    def ask_slowly(self, kind: MemberKind, **what: Any) -> Answer:
        """Return the answer to a request that is checked until ``probe`` is opened."""
        self.shut("probe")
        answer = self.ask(kind, **what)
        self.reach("probe")
        return answer

    def record(self, kind: MemberKind, **what: Any) -> None:
        self.ask(kind, no_wait=True, **what).result()

    @contextmanager
    def finalize_in_flight(self) -> Iterator[None]:
        for node_id in 2, 3:
            self[node_id].signal(signal.SIGSTOP)
        self.open("joint")
        wait_for("Finalize", lambda: phase(self, 1) == "leaving")
        yield
        for node_id in 2, 3:
            self[node_id].signal(signal.SIGCONT)

    def await_promotion(self) -> None:
        """Add node 4, which is promoted once it is started again."""
        join(self, 4)
        self[4].kill()
        self.ask("add", member=4, addr=self[4].address).result()


@pytest.fixture
def cluster() -> Iterator[Gated]:
    with ThreadPoolExecutor() as pool, Gated(pool) as started:
        started.start()
        lead(started, 1)
        yield started


def refusal(answer: Answer) -> str:
    with pytest.raises(AdminError) as raised:
        answer.result()
    return raised.value.code


def test_a_command_that_is_repeated_while_joint_continues_the_change(cluster: Gated) -> None:
    cluster.shut("joint")
    cluster.record("remove", member=3)
    cluster.reach("joint")
    assert cluster.ask("remove", member=3, dry_run=True).result().after.voters == [1, 2]
    cluster.record("remove", member=3)
    assert refusal(cluster.ask("remove", member=3, force=True)) == Code.ALREADY_JOINT


def test_a_begin_is_refused_if_the_joint_configuration_ends_by_itself(cluster: Gated) -> None:
    cluster.shut("joint")
    cluster.record("change", voters=[1, 2])
    cluster.reach("joint")
    assert refusal(cluster.ask("begin", voters=[1, 2])) == Code.ALREADY_JOINT


def test_a_second_command_does_not_let_a_late_abort_succeed(cluster: Gated) -> None:
    cluster.shut("stable", "joint")
    cluster.record("demote", member=3, force=True)  # No roll call precedes its Finalize.
    second = cluster.ask_slowly("demote", member=3, no_wait=True)
    cluster.open("stable")
    cluster.reach("joint")
    cluster.open("probe")
    second.result()
    with cluster.finalize_in_flight():
        abort = cluster.ask("abort")
        cluster.reach("abort")
    same_configuration(cluster, (1, 2), voters=[1, 2])
    assert refusal(abort) in (Code.CONF_PENDING, Code.NOT_JOINT)


def test_a_second_begin_ends_when_the_first_is_joint(cluster: Gated) -> None:
    cluster.shut("stable")
    cluster.record("begin", voters=[1, 2])
    second = cluster.ask_slowly("begin", voters=[1, 2])
    cluster.open("stable")
    wait_for("Begin", lambda: phase(cluster, 1) == "joint")
    cluster.open("probe")
    assert second.result().after.joint


def test_a_second_finalize_leaves_nothing_to_abort(cluster: Gated) -> None:
    cluster.ask("begin", voters=[1, 2]).result()
    cluster.shut("stable", "joint")
    cluster.record("finalize")
    second = cluster.ask_slowly("finalize", no_wait=True)
    cluster.open("joint")
    same_configuration(cluster, (1, 2), voters=[1, 2])
    cluster.open("probe")
    second.result()
    assert refusal(cluster.ask("abort")) == Code.NOT_JOINT


def test_the_expected_configuration_holds_at_the_end_of_the_check(cluster: Gated) -> None:
    cluster.await_promotion()
    index = member_status(cluster, 1).config.index
    answer = cluster.ask_slowly("remove", member=3, expect_config=index)
    cluster[4].start()
    same_configuration(cluster, (1,), voters=[1, 2, 3, 4])
    cluster.open("probe")
    assert refusal(answer) == Code.PRECONDITION


def test_a_command_that_is_repeated_at_the_next_leader_sees_its_change_end(cluster: Gated) -> None:
    cluster.shut("stable")
    cluster.record("demote", member=3)
    second = cluster.ask_slowly("demote", member=3, repeats_after=1)
    cluster.open("stable")
    same_configuration(cluster, (1, 2), voters=[1, 2])
    cluster.open("probe")
    assert second.result().after.voters == [1, 2]


@pytest.mark.parametrize("hands_over", [False, True])
@pytest.mark.parametrize("kind", ["demote", "finalize"])
def test_a_late_abort_cancels_no_second_command(
    cluster: Gated, kind: MemberKind, hands_over: bool
) -> None:
    what = {"member": 3} if kind == "demote" else {}
    if kind == "finalize":
        cluster.ask("begin", voters=[1, 2], learners=[3]).result()
    cluster.shut("stable", "joint")
    cluster.record(kind, **what)
    second = cluster.ask_slowly(kind, **what)
    cluster.open("stable", "joint")
    same_configuration(cluster, (1, 2), voters=[1, 2])
    assert refusal(cluster.ask("abort")) == Code.NOT_JOINT
    if hands_over:
        lead(cluster, 2)
    cluster.open("probe")
    assert second.result().after.voters == [1, 2]


def test_a_finalize_does_not_replace_a_change_that_adds_its_learners(cluster: Gated) -> None:
    join(cluster, 4)
    cluster.shut("joint")
    first = cluster.ask("begin", voters=[1, 2, 4])
    cluster.reach("joint")
    assert refusal(cluster.ask("finalize", no_wait=True)) == Code.CONF_PENDING
    assert refusal(cluster.ask("finalize", dry_run=True)) == Code.CONF_PENDING
    cluster.open("joint")
    assert first.result().after.voters == [1, 2, 4]


def test_a_change_that_waits_keeps_a_learner_that_catches_up(cluster: Gated) -> None:
    join(cluster, 5)
    cluster.ask("add_learner", member=5).result()
    cluster.await_promotion()
    cluster.shut("stable")
    cluster.record("change", voters=[1, 2, 3, 5])
    cluster[5].kill()
    cluster[4].start()
    cluster.catch_up()
    wait_for("node 4 to be in sync", lambda: "promoted" in member_status(cluster, 1).waits_for[4])
    cluster.open("stable")
    cluster.forget("step")
    cluster.reach("step")
    cluster.catch_up()
    cluster[5].start()
    wait_for("the change", lambda: 5 in member_status(cluster, 1).config.voters)
    same_configuration(cluster, (1,))
    assert not member_status(cluster, 1).config.removed
    same_configuration(cluster, (1,), voters=[1, 2, 3, 4, 5])


def test_a_change_removes_no_learner_that_is_promoted_during_its_check(cluster: Gated) -> None:
    cluster.await_promotion()
    answer = cluster.ask_slowly("change", voters=[1, 2])
    cluster[4].start()
    same_configuration(cluster, (1,), voters=[1, 2, 3, 4])
    cluster.open("probe")
    assert refusal(answer) == Code.PRECONDITION


def test_a_change_removes_no_learner_that_is_promoted_after_its_preview(
    cluster: Gated, monkeypatch: pytest.MonkeyPatch
) -> None:
    def hesitate(*_: object) -> None:
        cluster[4].start()
        same_configuration(cluster, (1,), voters=[1, 2, 3, 4])

    cluster.await_promotion()
    monkeypatch.setattr(member, "_confirm_leaving", hesitate)
    ran = ctl(cluster, 1, "member", "change", "--voters", "1,2", "--json")
    assert ran.json["error"]["code"] == Code.PRECONDITION
