"""Requests that reach a node, or wait at it, when it hears that it is no longer a member."""

import pytest

from raft.eraftpb import ConfState
from raftd.service.handlers.status import leader_progress
from raftd.web.overview import _summary
from raftwire.errors import Code, Outcome
from raftwire.proto import admin_pb2 as pb
from raftwire.proto.admin_pb2 import MemberChangeRequest as Change
from tests.simulation.operating.commands import ask
from tests.simulation.test_combined import apart, change, cluster, done

__all__ = ["cluster"]


def _tell_of_removal(run, node_id):
    later = ConfState(voters=sorted({1, 2, 3} - {node_id}), config_index=100)
    run.world.perform(node_id, lambda node: node.engine.turned_away(later))


def test_a_change_that_reaches_a_removed_leader_goes_on_with_the_next(cluster):
    run = cluster()
    _tell_of_removal(run, 1)
    add = Change(kind=Change.ADD_LEARNER, id=4, addr="host4")
    answer = ask(run.world, 2, 30.0, member_change=add)
    assert not run.wait(200.0, answer.has_come)
    run.world.perform(1, lambda node: node.engine.transfer_leader(3))
    assert run.wait(30_000.0, answer.has_come)
    assert answer.error is None


def test_only_its_own_clients_get_not_member_from_a_removed_leader(cluster):
    run = cluster()
    _tell_of_removal(run, 1)
    codes = [change(run, k, kind=Change.DEMOTE, id=3, dry_run=True).error.code for k in (1, 2)]
    assert codes == [Code.NOT_MEMBER, Code.NOT_LEADER]


def test_a_member_is_not_given_the_advice_for_its_removed_leader(cluster):
    run = cluster()
    _tell_of_removal(run, 1)
    statuses = [run.request(k, 5.0, member_status={}).response.member_status for k in (1, 2)]
    assert ["stop this node" in str(status) for status in statuses] == [True, False]


@pytest.mark.sample(1)
@pytest.mark.parametrize("campaign", [False, True])
def test_an_abort_ends_when_its_node_hears_of_its_removal(cluster, campaign):
    run = cluster()
    done(run, 3, kind=Change.BEGIN, voters=[1, 2])
    run.sever(apart([3], [1, 2]))
    done(run, 1, kind=Change.FINALIZE)
    raft = run.world.nodes[3].raft
    assert run.wait(20_000.0, lambda: not raft.leader_id)
    answer = ask(run.world, 3, 60.0, member_change=Change(kind=Change.ABORT, campaign=campaign))
    assert not run.wait(10.0, answer.has_come)
    _tell_of_removal(run, 3)
    assert run.wait(60_000.0, answer.has_come)
    outcome = Outcome.UNKNOWN if campaign else Outcome.NOT_APPLIED
    assert (answer.error.code, answer.error.outcome) == (Code.NOT_MEMBER, outcome)


def test_a_removed_old_voter_does_not_hide_the_missing_majority_from_an_abort(cluster):
    run = cluster(voters=5)
    for node_id in 1, 4, 5:
        run.kill(node_id)
    _tell_of_removal(run, 3)
    assert run.wait(20_000.0, lambda: not run.world.nodes[2].raft.leader_id)
    assert change(run, 2, kind=Change.ABORT).error.code == Code.NO_QUORUM


def test_a_finalize_ends_at_a_newcomer_that_missed_the_abort(cluster):
    run = cluster()
    done(run, 1, kind=Change.BEGIN, voters=[1, 2, 4], addrs={4: "host4"}, unsafe=True)
    assert run.wait(5000.0, run.world.nodes[4].raft.prs.is_in_membership_change)
    with run.world.nodes[1].planned.holding():
        answer = ask(run.world, 4, 30.0, member_change=Change(kind=Change.FINALIZE))
        assert not run.wait(2000.0, answer.has_come)
        run.sever(apart([4], [1, 2, 3]))
        done(run, 1, kind=Change.ABORT)
    run.wait(run.election_ms)  # Until the connections have timed out.
    run.reconnect(4)
    assert run.wait(30_000.0, answer.has_come)
    assert answer.error.code == Code.CANCELLED


@pytest.mark.sample(2)
@pytest.mark.parametrize("body", ["leases", "progress", "verify"])
def test_a_request_that_is_relayed_to_a_removed_leader_may_be_retried(cluster, body):
    run = cluster()
    _tell_of_removal(run, 1)
    error = run.request(2, 5.0, **{body: {}}).error
    assert (error.code, error.retryable) == (Code.NOT_LEADER, True)


def test_the_live_page_does_not_take_a_refusal_for_the_progress(cluster):
    run = cluster()
    _tell_of_removal(run, 1)
    replies = []

    async def fetch(member):
        replies.append(await leader_progress(member, 1.0))

    run.world.perform(2, lambda node: node.run_task(fetch(node.service.member)))
    assert run.wait(2000.0, lambda: replies)
    assert [row.id for row in replies[0].rows] == [2]
    status = pb.StatusReply(members=[{"id": 2, "status": {}}])
    summary = _summary(status, replies[0], pb.MemberListReply(members=[{"id": 2}]), "stable")
    assert "progress" not in summary["members"][0]


@pytest.mark.sample(1)
@pytest.mark.parametrize(("target", "code"), [(4, Code.NOT_PROMOTABLE), (5, Code.UNKNOWN_MEMBER)])
def test_a_removed_leader_does_not_refuse_a_transfer_by_its_old_members(cluster, target, code):
    run = cluster()
    done(run, 1, kind=Change.ADD_LEARNER, id=4, addr="host4")

    def codes():
        return [run.request(k, 5.0, transfer_leader={"id": target}).error.code for k in (1, 2)]

    assert codes() == [code, code]
    _tell_of_removal(run, 1)
    assert codes() == [Code.NOT_MEMBER, Code.NOT_LEADER]
