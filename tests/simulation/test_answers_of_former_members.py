"""Answers of a node that has left the cluster, and has missed the steps of its request."""

import pytest

from raftd.consensus.health import judge
from raftwire.errors import Code, Outcome
from raftwire.proto.admin_pb2 import MemberChangeRequest as Change
from tests.simulation.operating.commands import ask
from tests.simulation.test_combined import MOVE, NEW, OLD, REPLACE, apart, cluster, done, heal

__all__ = ["cluster"]


def _ask_and_cut_off(run, asked, **command):
    """Cut a node off when it has the leader's answer, before any step."""
    with run.world.nodes[1].planned.holding():
        answer = ask(run.world, asked, 30.0, member_change=Change(**command))
        _cut_off_when_answered(run, asked)
    return answer


def _cut_off_when_answered(run, asked):
    relayed = run.world.nodes[asked].relays._waiting
    assert run.wait(1000.0, lambda: relayed)
    assert run.wait(5000.0, lambda: not relayed)
    run.sever(apart([asked], run.world.nodes.keys() - {asked}))


def _until_voters(run, at, voters):
    """Return the configuration of node ``at`` as soon as it is stable with these voters."""
    state = run.world.nodes[at].raft.prs.to_conf_state
    assert run.wait(15_000.0, lambda: state().voters == [*voters] and not state().voters_outgoing)
    return state()


def _hide_commit(run, leader, voters):
    """Let only the leader learn that the Finalize is committed; return its configuration."""
    nodes = run.world.nodes

    def has_finalize(node):
        return node.raft.prs.to_conf_state().voters == [*voters] and node.engine.unapplied(
            "FINALIZE"
        )

    assert run.wait(15_000.0, lambda: all(has_finalize(nodes[k]) for k in voters))
    run.cut |= {(one, other) for one in nodes for other in voters if other != leader}
    return _until_voters(run, leader, voters)


def _refuse(run, node_id, config):
    if config is not None:
        del config.removed[:]  # As in the answer to a hello.
    run.world.perform(node_id, lambda node: node.engine.turned_away(config))


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("command", "voters"),
    [
        ({"kind": Change.REMOVE, "id": 3}, (1, 2)),
        (REPLACE, (1, 2, 4)),
        ({"kind": Change.CHANGE, **MOVE}, NEW),
    ],
    ids=["remove", "replace", "move"],
)
def test_a_removed_node_answers_with_the_new_members(cluster, command, voters):
    run = cluster()
    answer = _ask_and_cut_off(run, 3, **command)
    config = _until_voters(run, voters[0], voters)
    _refuse(run, 3, config)
    heal(run)
    assert run.wait(5000.0, answer.has_come)
    reply = answer.response.member_change
    assert (reply.after.voters, reply.index) == (config.voters, config.config_index)


@pytest.mark.long
def test_done_is_final_at_a_node_that_has_missed_the_begin(cluster):
    run = cluster()
    answer = _ask_and_cut_off(run, 3, kind=Change.CHANGE, successor=4, **MOVE)
    _refuse(run, 3, _hide_commit(run, 4, NEW))
    if not run.wait(500.0, answer.has_come):
        heal(run)
    assert run.wait(10_000.0, answer.has_come)
    assert answer.error is None
    for node_id in (*OLD, 4):
        run.kill(node_id)
    heal(run)
    assert run.serves(15_000.0)


def test_a_refusal_without_the_members_leaves_the_outcome_unknown(cluster):
    run = cluster()
    answer = _ask_and_cut_off(run, 3, kind=Change.REMOVE, id=3)
    _until_voters(run, 1, (1, 2))
    _refuse(run, 3, None)
    _assert_cannot_tell(run, answer)


def test_an_earlier_removal_does_not_show_that_the_voters_know_a_change(cluster):
    run = cluster()
    done(run, 1, kind=Change.ADD_LEARNER, id=4, addr="host4")
    _until_voters(run, 4, OLD)
    with run.world.nodes[1].planned.holding():
        answer = _ask_and_cut_off(run, 4, kind=Change.DEMOTE, id=3)
        done(run, 1, kind=Change.ABORT)
    done(run, 1, kind=Change.REMOVE, id=4)
    ask(run.world, 1, 30.0, member_change=Change(kind=Change.DEMOTE, id=3))
    _refuse(run, 4, _hide_commit(run, 1, (1, 2)))
    run.reconnect(4)
    assert run.wait(500.0, answer.has_come)
    assert (answer.error.code, answer.error.outcome) == (Code.NOT_MEMBER, Outcome.UNKNOWN)


ENDS = pytest.mark.parametrize(
    "command",
    [{"kind": Change.FINALIZE}, {"kind": Change.CHANGE, "voters": NEW}],
    ids=["finalize", "change"],
)


def _ask_while_joint(run, asked, command, *, aborted, learners=()):
    """Have a node ask for the end of a move, and miss that end."""
    done(run, asked, kind=Change.BEGIN, learners=learners, **MOVE)
    with run.world.nodes[1].planned.holding():
        answer = _ask_and_cut_off(run, asked, **command)
        if aborted:
            done(run, 1, kind=Change.ABORT)
    return answer


def _meet(run, node_id, others):
    """Let a removed node reach only these nodes, until one has refused it."""
    assert run.wait(5000.0, lambda: run._closed == run.cut)
    run.cut -= apart([node_id], others)
    run._closed &= run.cut
    run.links_change()
    assert run.wait(5000.0, lambda: run.world.nodes[node_id].engine.cluster.turned_away)


def _assert_cannot_tell(run, answer):
    assert run.wait(5000.0, answer.has_come)
    assert answer.response is None
    assert (answer.error.code, answer.error.outcome) == (Code.NOT_MEMBER, Outcome.UNKNOWN)


@pytest.mark.sample(1)
@ENDS
def test_a_removal_does_not_show_that_a_joint_change_was_finalized(cluster, command):
    run = cluster()
    answer = _ask_while_joint(run, 3, command, aborted=True)
    done(run, 1, kind=Change.CHANGE, voters=[1, 2], no_learners=True)
    _meet(run, 3, NEW)
    _assert_cannot_tell(run, answer)


def test_a_change_that_was_begun_again_is_not_reported_as_finalized(cluster):
    run = cluster()
    answer = _ask_while_joint(run, 3, {"kind": Change.FINALIZE}, aborted=True)
    done(run, 1, kind=Change.REMOVE, id=3)
    done(run, 1, kind=Change.BEGIN, **MOVE)
    _meet(run, 3, [1])
    _assert_cannot_tell(run, answer)


@pytest.mark.sample(1)
@ENDS
def test_a_node_that_a_removed_one_refuses_learns_the_members_from_another(cluster, command):
    run = cluster()
    answer = _ask_while_joint(run, 3, {**command, "learners": [2]}, aborted=False, learners=[2])
    config = _until_voters(run, 1, NEW)
    _meet(run, 3, [1])
    heal(run)
    assert run.wait(5000.0, answer.has_come)
    reply = answer.response.member_change
    assert (reply.after.learners, reply.index) == ([2], config.config_index)


@pytest.mark.sample(1)
@ENDS
def test_done_is_final_at_a_node_that_was_removed_before_the_change(cluster, command):
    run = cluster()
    answer = _ask_while_joint(run, 3, command, aborted=True)
    done(run, 1, kind=Change.REMOVE, id=3)
    ask(run.world, 1, 30.0, member_change=Change(kind=Change.CHANGE, successor=4, **MOVE))
    _refuse(run, 3, _hide_commit(run, 4, NEW))
    run.reconnect(3)
    assert not run.wait(500.0, answer.has_come)
    heal(run)
    assert run.wait(10_000.0, answer.has_come)
    assert answer.error is None


@pytest.mark.sample(1)
@pytest.mark.parametrize("is_left_out", [False, True], ids=["waiting", "left out"])
def test_a_new_voter_that_has_not_applied_its_addition_does_not_count(cluster, is_left_out):
    run = cluster(max_size_per_msg=1, max_inflight_msgs=1)
    nodes, forced = run.world.nodes, {"kind": Change.BEGIN, "unsafe": True, **MOVE}
    done(run, 3, **forced)
    assert run.wait(5000.0, nodes[6].raft.prs.is_in_membership_change)
    with nodes[1].planned.holding():
        answer = _ask_and_cut_off(run, 3, kind=Change.FINALIZE)
        done(run, 1, kind=Change.ABORT)
    done(run, 1, kind=Change.REMOVE, id=3)
    if is_left_out:
        done(run, 1, **forced)
        assert run.wait(
            5000.0, lambda: nodes[6].raft.prs.config_index == nodes[1].raft.prs.config_index
        )
        run.sever(apart([6], [1, 2, 4, 5]))
        done(run, 1, kind=Change.ABORT)
        config = _until_voters(run, 1, (1, 2))
        run.world.perform(6, lambda node: node.engine.left_out(config))
    ask(run.world, 1, 30.0, member_change=Change(auto_finalize=True, successor=4, **forced))
    assert run.wait(5000.0, lambda: 3 in nodes[6].raft.prs.removed)
    run.sever(apart([6], [1, 2, 4, 5]))
    assert run.wait(
        15_000.0, lambda: nodes[4].raft.is_leader() and nodes[5].engine.unapplied("FINALIZE")
    )
    run.cut |= {(one, 5) for one in nodes}
    _refuse(run, 3, _until_voters(run, 4, NEW))
    run.reconnect(3)
    assert nodes[6].engine.cluster.role == "joining"
    assert not run.wait(500.0, answer.has_come)
    heal(run)
    assert run.wait(10_000.0, answer.has_come)
    assert answer.error is None


def test_the_configuration_of_an_earlier_abort_is_not_that_of_the_removal(cluster, monkeypatch):
    run = cluster()
    done(run, 1, kind=Change.BEGIN, unsafe=True, **MOVE)
    newcomer = run.world.nodes[4]
    assert run.wait(5000.0, newcomer.raft.prs.is_in_membership_change)
    monkeypatch.setattr(newcomer.raft, "step", lambda _: None)  # It gets no more entries.
    done(run, 1, kind=Change.ABORT)
    aborted = _until_voters(run, 1, OLD)
    done(run, 1, kind=Change.ADD_LEARNER, id=4, addr="host4")
    answer = _ask_and_cut_off(run, 4, kind=Change.REMOVE, id=4)
    assert run.wait(5000.0, lambda: 4 in run.world.nodes[1].raft.prs.removed)

    def hear_a_lagging_and_a_removed_node(node):
        node.engine.left_out(aborted)
        node.engine.turned_away(None)

    run.world.perform(4, hear_a_lagging_and_a_removed_node)
    assert not run.wait(100.0, answer.has_come)
    config = _until_voters(run, 1, OLD)
    heal(run)
    assert run.wait(5000.0, answer.has_come)
    assert answer.response.member_change.index == config.config_index


def _ask_during_its_abort(run, **command):
    """Have newcomer 4 relay a request, and miss the Rollback that drops it."""
    run.kill(5)
    run.kill(6)
    done(run, 1, kind=Change.CHANGE, unsafe=True, no_wait=True, **MOVE)
    assert run.wait(1000.0, run.world.nodes[4].raft.prs.is_in_membership_change)
    run.cut.add((1, 4))
    leader = run.world.nodes[1]
    ask(run.world, 1, 30.0, member_change=Change(kind=Change.ABORT))
    answer = ask(run.world, 4, 30.0, member_change=Change(**command))
    assert run.wait(1000.0, lambda: not leader.raft.prs.is_in_membership_change())
    run.cut.clear()
    _cut_off_when_answered(run, 4)
    return answer


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("command", "voters"),
    [({"kind": Change.DEMOTE}, (1, 2)), ({"kind": Change.SET_ADDR, "addr": "host3"}, OLD)],
    ids=["demote", "set-addr"],
)
def test_a_node_that_is_left_out_answers_at_once_that_it_cannot_tell(cluster, command, voters):
    run = cluster(delay_ms=10.0)
    answer = _ask_during_its_abort(run, id=3, **command)
    config = _until_voters(run, 1, voters)
    run.world.perform(4, lambda node: node.engine.left_out(config))
    assert run.wait(1000.0, answer.has_come)
    assert answer.response is None
    assert answer.error.outcome is Outcome.UNKNOWN


def test_a_removed_node_is_not_left_out_by_a_lagging_member(cluster):
    run = cluster()
    done(run, 1, kind=Change.BEGIN, unsafe=True, **MOVE)
    newcomer = run.world.nodes[4]
    assert run.wait(5000.0, newcomer.raft.prs.is_in_membership_change)
    run.sever(apart([4], run.world.nodes.keys() - {4}))
    done(run, 1, kind=Change.ABORT)
    aborted = _until_voters(run, 1, OLD)
    done(run, 1, kind=Change.ADD_LEARNER, id=4, addr="host4")
    done(run, 1, kind=Change.REMOVE, id=4)
    _refuse(run, 4, None)
    assert not newcomer.engine.cluster.left_out_by_peer(aborted)  # It would advise adding it again.


def test_a_removed_node_does_not_name_itself_as_a_voter(cluster):
    run = cluster()
    run.sever(apart([3], run.world.nodes.keys() - {3}))
    done(run, 1, kind=Change.CHANGE, voters=[1])
    _refuse(run, 3, None)  # As node 2 does.
    view = run.world.nodes[3].engine.cluster
    error = view.not_member_error()
    assert "1, 2, 3" not in error.message + error.hint + judge(view.facts()).reasons[0].text
