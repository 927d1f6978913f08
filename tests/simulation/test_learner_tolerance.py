"""A change that keeps the voters checks the tolerance that it reports."""

from dataclasses import replace

import pytest

from raftd.consensus.sync import Lag
from raftwire.proto.admin_pb2 import MemberChangeRequest as Change
from tests.simulation.engine.links import SimLink
from tests.simulation.operating.commands import ask
from tests.simulation.test_combined import OLD, apart, cluster, done

__all__ = ["cluster"]

BEGIN = {"kind": Change.BEGIN, "voters": OLD, "learners": [4], "addrs": {4: "host4"}}
ADD = {"kind": Change.ADD_LEARNER, "id": 4, "addr": "host4"}
COMMANDS = {
    "begin": [BEGIN],
    "add-learner": [ADD],
    "finalize": [BEGIN, {"kind": Change.FINALIZE}],
    "remove": [ADD, {"kind": Change.REMOVE, "id": 4}],
}


def prepare(run, name):
    """Run all commands of a case but the last, and return that."""
    *earlier, last = COMMANDS[name]
    for command in earlier:
        done(run, 1, **command)
    return last


@pytest.mark.sample(1)
@pytest.mark.parametrize("tolerance", [0, 1])
@pytest.mark.parametrize("name", COMMANDS)
def test_a_voter_that_has_just_frozen_does_not_count(cluster, name, tolerance):
    run = cluster()
    command = prepare(run, name)
    if not tolerance:
        run.freeze(2)
    assert done(run, 1, **command).quorum_after.tolerance == tolerance


@pytest.mark.sample(1)
@pytest.mark.parametrize("name", [*COMMANDS, "add"])
def test_a_frozen_voter_does_not_use_up_the_timeout(cluster, name):
    run = cluster(delay_ms=10.0)
    command = {**ADD, "kind": Change.ADD} if name == "add" else prepare(run, name)
    run.freeze(2)
    assert done(run, 1, seconds=0.8, **command).quorum_after.tolerance == 0


@pytest.mark.sample(1)
@pytest.mark.parametrize("name", COMMANDS)
def test_a_leader_that_fails_after_its_roll_call_does_not_count(cluster, name):
    run = cluster()
    command = prepare(run, name)
    with run.world.nodes[1].planned.holding():
        answer = ask(run.world, 3, 10.0, member_change=Change(**command))
        run.wait(500.0)
        run.kill(1)
    run.wait(5000.0)
    assert answer.error is None
    quorum = answer.response.member_change.quorum_after
    assert (quorum.reachable, quorum.tolerance) == (2, 0)


def test_a_new_learner_without_reports_trusts_the_roll_call(cluster, monkeypatch):
    run = cluster()
    done(run, 1, **ADD)
    run.wait(500.0)
    view = run.world.nodes[4].consensus.cluster
    facts, unknown = view.facts, dict.fromkeys(OLD, Lag("has not reported its position", False))
    monkeypatch.setattr(view, "facts", lambda: replace(facts(), lagging=unknown))
    reply = done(run, 4, kind=Change.ADD_LEARNER, id=5, addr="host5")
    assert (reply.quorum_after.tolerance, reply.warnings) == (1, [])


def test_an_add_that_waits_for_the_promotion_has_the_whole_roll_call(cluster):
    run = cluster()
    run.freeze(2)
    answer = ask(run.world, 1, 1.5, member_change=Change(**{**ADD, "kind": Change.ADD}, wait=True))
    run.wait(850.0)
    run.revive(2)
    assert run.wait(1000.0, answer.has_come)
    assert answer.response.member_change.quorum_after.in_sync == 4


def answer_as_0_3_0(run, monkeypatch):
    """Make the leader's replies lack the fields that 0.3.0 does not have."""
    membership = run.world.nodes[1].membership
    record = membership.record

    async def without_new_fields(*args):
        reply = await record(*args)
        for field in reply.DESCRIPTOR.fields:
            if field.number >= reply.SILENT_LEARNERS_FIELD_NUMBER:
                reply.ClearField(field.name)
        return reply

    monkeypatch.setattr(membership, "record", without_new_fields)


def kill_after_roll_call(run, at, victim, command):
    """Return the reply to a command, between whose roll call and steps a node is killed."""
    with run.world.nodes[1].planned.holding():
        answer = ask(run.world, at, 1.8, member_change=Change(**command))
        run.wait(1200.0)
        run.kill(victim)
    assert run.wait(1000.0, answer.has_come)
    assert answer.error is None
    return answer.response.member_change


def warned_of(reply):
    return [int(text.split()[1]) for text in reply.warnings if text.startswith("node ")]


@pytest.mark.sample(1)
@pytest.mark.parametrize("is_old", [False, True])
@pytest.mark.parametrize("fault", ["freeze", "cut"])
def test_a_later_failure_adds_to_the_findings_of_the_leader(cluster, monkeypatch, fault, is_old):
    run = cluster(5)
    if is_old:
        answer_as_0_3_0(run, monkeypatch)
    run.kill(6)
    run.wait(100.0)
    if fault == "freeze":
        run.freeze(5)
    else:
        run.sever({(4, 5), (5, 4)})
    reply = kill_after_roll_call(run, 3, 2, {**ADD, "id": 6, "addr": "host6"})
    assert (reply.quorum_after.in_sync, warned_of(reply)) == (3, [2, 5, 6])


@pytest.mark.sample(1)
@pytest.mark.parametrize("is_old", [False, True])
@pytest.mark.parametrize("at", [4, 5])
def test_a_broken_link_costs_one_voter_at_either_end(cluster, monkeypatch, at, is_old):
    run = cluster(5)
    if is_old:
        answer_as_0_3_0(run, monkeypatch)
    run.sever({(4, 5), (5, 4)})
    run.wait(5000.0)
    assert done(run, at, **{**ADD, "id": 6, "addr": "host6"}).quorum_after.in_sync == 4


def leave(run):
    """Have node 4 remove itself, and return the pending answer once it has the Finalize."""
    answer = ask(run.world, 4, 20.0, member_change=Change(kind=Change.REMOVE, id=4))
    assert run.wait(3000.0, lambda: run.world.nodes[4].consensus.unapplied("FINALIZE"))
    run.wait(20.0)
    return answer


@pytest.mark.sample(1)
@pytest.mark.parametrize("voters", [3, 4], ids=["learner", "voter"])
@pytest.mark.parametrize("victim", [1, 2])
def test_a_node_that_leaves_notices_a_failure_during_finalize(cluster, voters, victim):
    run = cluster(voters, delay_ms=40.0)
    if voters == 3:
        done(run, 1, **ADD)
        run.wait(1500.0)
    answer = leave(run)
    run.kill(victim)
    assert run.wait(15_000.0, answer.has_come)
    reply = answer.response.member_change
    assert (reply.quorum_after.in_sync, warned_of(reply)) == (2, [victim])


@pytest.mark.long
def test_an_early_view_does_not_replace_the_roll_call_after_a_long_wait(cluster):
    run = cluster(delay_ms=40.0)
    done(run, 1, **ADD)
    run.wait(1500.0)
    run.freeze(2)
    answer = leave(run)
    run.world.perform(4, lambda node: node.consensus.wake())  # It takes its view now.
    run.wait(5.0)
    run.freeze(4)
    run.wait(5000.0)
    run.revive(4)
    assert run.wait(10_000.0, answer.has_come)
    assert answer.response.member_change.quorum_after.tolerance == 0


def reply_to(run, answer):
    assert run.wait(15_000.0, answer.has_come)
    assert answer.error is None
    return answer.response.member_change


@pytest.mark.sample(1)
@pytest.mark.parametrize("dead", [[], [2]])
@pytest.mark.parametrize("step", ["BEGIN", "FINALIZE"])
@pytest.mark.parametrize("deaf_ms", [200.0, 5000.0], ids=["applies", "refused"])
def test_a_node_that_leaves_late_tells_a_failure_from_its_removal(
    cluster, monkeypatch, deaf_ms, step, dead
):
    run = cluster(6, delay_ms=10.0)
    node, held = run.world.nodes[6], []
    answer = ask(run.world, 6, 20.0, member_change=Change(kind=Change.REMOVE, id=6))
    assert run.wait(3000.0, lambda: node.consensus.unapplied(step))
    with monkeypatch.context() as lagging:
        lagging.setattr(node.raft, "step", held.append)
        for victim in dead:
            run.kill(victim)
        with monkeypatch.context() as dialing:  # A real hello takes time.
            dialing.setattr(SimLink, "_greet", lambda *_: None)
            run.wait(deaf_ms, lambda: not node.consensus.cluster.quorum_linked)
            run.wait(50.0)
        run.wait(deaf_ms, answer.has_come)
    run.world.perform(6, lambda _: node.consensus.call(lambda: [*map(node.raft.step, held)]))
    reply = reply_to(run, answer)
    assert (reply.quorum_after.in_sync, warned_of(reply)) == (5 - len(dead), dead)


def test_a_node_that_pauses_while_it_leaves_counts_the_voters(cluster):
    run = cluster(4, delay_ms=40.0)
    answer = leave(run)
    run.freeze(4)
    run.wait(2000.0)
    run.revive(4)
    assert reply_to(run, answer).quorum_after.in_sync == 3


def test_a_node_that_leaves_notices_a_failure_while_finalize_waits(cluster):
    run = cluster(4)
    done(run, 1, kind=Change.BEGIN, voters=OLD)
    with run.world.nodes[1].planned.holding():
        answer = ask(run.world, 4, 20.0, member_change=Change(kind=Change.FINALIZE))
        run.wait(2500.0)
        run.kill(2)
        run.wait(700.0)
    assert warned_of(reply_to(run, answer)) == [2]


def test_a_voter_that_fails_while_the_commit_spreads_does_not_count(cluster):
    run = cluster(4, delay_ms=40.0)
    answer = ask(run.world, 1, 20.0, member_change=Change(kind=Change.REMOVE, id=4))
    assert run.wait(3000.0, lambda: 4 in run.world.nodes[1].raft.prs.removed)
    run.freeze(3)
    run.wait(10.0)
    run.kill(2)
    run.wait(500.0)
    run.revive(3)
    assert warned_of(reply_to(run, answer)) == [2]


@pytest.mark.sample(1)
@pytest.mark.parametrize("at", [3, 4], ids=["voter", "learner"])
def test_a_disk_that_fills_after_the_roll_call_does_not_count(cluster, at):
    run = cluster()
    done(run, 1, **ADD)
    run.wait(500.0)
    with run.world.nodes[1].planned.holding():
        answer = ask(run.world, at, 10.0, member_change=Change(**{**ADD, "id": 5, "addr": "host5"}))
        run.wait(500.0)
        run.fill(2)
        run.wait(2500.0)
    assert warned_of(reply_to(run, answer)) == [2]


@pytest.mark.parametrize("is_old", [False, True])
def test_a_voter_with_two_broken_links_does_not_count_when_one_peer_dies(
    cluster, monkeypatch, is_old
):
    run = cluster(5)
    if is_old:
        answer_as_0_3_0(run, monkeypatch)
    run.cut |= apart([5], [2, 4])  # Silently, so that only the roll call finds it.
    reply = kill_after_roll_call(run, 3, 2, {**ADD, "id": 6, "addr": "host6"})
    assert (reply.quorum_after.in_sync, warned_of(reply)) == (3, [2, 5])


@pytest.mark.sample(1)
@pytest.mark.parametrize("leader", [1, 4])
def test_an_abort_says_whether_the_leader_leaves(cluster, leader):
    run = cluster()
    done(run, 1, kind=Change.BEGIN, voters=[1, 2, 4], addrs={4: "host4"})
    run.world.perform(1, lambda node: node.consensus.transfer_leader(leader))
    run.wait(500.0)
    preview = done(run, 4, kind=Change.ABORT, campaign=True, dry_run=True)
    reply = done(run, 1, kind=Change.ABORT)
    assert preview.leader_leaves == reply.leader_leaves == (leader == 4)
    assert not any("first" in warning for warning in reply.warnings)  # It rolls back by itself.


@pytest.mark.sample(1)
@pytest.mark.parametrize("fault", [None, "kill", "freeze"])
def test_a_node_that_leaves_asks_the_voter_that_has_disconnected_it(cluster, monkeypatch, fault):
    run = cluster(4, delay_ms=40.0)
    node, held, answer = run.world.nodes[4], [], leave(run)
    monkeypatch.setattr(SimLink, "_greet", lambda *_: None)  # A real hello takes time.
    with monkeypatch.context() as lagging:
        lagging.setattr(node.raft, "step", held.append)
        assert run.wait(3000.0, node.consensus.cluster.missing)
    assert [*node.consensus.cluster.missing()] == [1]
    if fault:
        getattr(run, fault)(1)
    run.world.perform(4, lambda _: node.consensus.call(lambda: [*map(node.raft.step, held)]))
    assert warned_of(reply_to(run, answer)) == ([1] if fault else [])


@pytest.mark.sample(1)
@pytest.mark.parametrize("dead", [[], [2], [6]])
def test_a_node_that_misses_its_replacement_judges_the_voters(cluster, monkeypatch, dead):
    run = cluster(5, delay_ms=10.0)
    change = Change(kind=Change.CHANGE, voters=[1, 2, 3, 4, 6], addrs={6: "host6"})
    answer, leader = ask(run.world, 5, 20.0, member_change=change), run.world.nodes[1].consensus
    assert run.wait(3000.0, lambda: leader.unapplied("BEGIN"))
    monkeypatch.setattr(run.world.nodes[5].raft, "step", lambda _: None)
    assert run.wait(10_000.0, lambda: 6 in leader.raft.prs.voter_ids())
    for victim in dead:
        run.kill(victim)
    reply = reply_to(run, answer)
    assert (reply.quorum_after.in_sync, warned_of(reply)) == (5 - len(dead), dead)


@pytest.mark.long
def test_a_node_that_leaves_notices_a_failure_during_its_pause(cluster):
    run = cluster(6, delay_ms=40.0)
    answer = ask(run.world, 6, 20.0, member_change=Change(kind=Change.REMOVE, id=6))
    assert run.wait(3000.0, lambda: run.world.nodes[6].consensus.unapplied("BEGIN"))
    run.wait(20.0)
    run.freeze(6)
    run.kill(2)
    run.wait(2500.0)
    run.revive(6)
    assert warned_of(reply_to(run, answer)) == [2]


def test_a_waiting_command_does_not_judge_the_voters_at_each_entry(cluster, monkeypatch):
    run = cluster(4)
    node, calls = run.world.nodes[4].consensus, []
    with run.world.nodes[1].planned.holding():
        ask(run.world, 4, 20.0, member_change=Change(kind=Change.REMOVE, id=4))
        run.wait(500.0)
        facts = node.cluster.facts
        monkeypatch.setattr(node.cluster, "facts", lambda: calls.append(1) or facts())
        for _ in range(20):
            run.world.perform(4, lambda _: node.wake())
            run.wait(1.0)
    assert len(calls) < 5


def test_an_abort_counts_the_voter_that_it_has_elected(cluster):
    run = cluster()
    done(run, 1, kind=Change.BEGIN, voters=[4], addrs={4: "host4"})
    run.world.perform(1, lambda node: node.consensus.transfer_leader(4))
    run.wait(500.0)
    run.kill(4)
    run.wait(50.0)
    reply = done(run, 1, kind=Change.ABORT, campaign=True)
    assert (reply.quorum_after.in_sync, warned_of(reply)) == (3, [])


def test_a_refusal_does_not_replace_the_reports_of_a_voter(cluster):
    run = cluster(4, delay_ms=40.0)
    answer = leave(run)
    run.sever(apart([4], OLD))
    run.wait(5000.0)
    run.reconnect(4)
    reply = reply_to(run, answer)
    assert warned_of(reply) == [*OLD]
    assert all("no recent report" in warning for warning in reply.warnings)


def in_last_wait(run, monkeypatch):
    """Return the pending answer of node 3, which has removed node 6 but hears no reports."""
    node = run.world.nodes[3]
    answer = ask(run.world, 3, 20.0, member_change=Change(kind=Change.REMOVE, id=6))
    assert run.wait(3000.0, lambda: node.consensus.unapplied("FINALIZE"))
    monkeypatch.setattr(node.consensus.cluster.reports, "heard", lambda *_: None)
    assert run.wait(3000.0, lambda: 6 in node.raft.prs.removed)
    run.wait(20.0)
    return answer


@pytest.mark.sample(1)
@pytest.mark.parametrize(("removed", "uncounted"), [(3, [3, 5]), (4, [4, 5]), (5, [5])])
def test_the_next_change_does_not_hide_a_failure(cluster, monkeypatch, removed, uncounted):
    run = cluster(6, delay_ms=10.0)
    with monkeypatch.context() as deaf:
        answer = in_last_wait(run, deaf)
        run.kill(5)
        done(run, 1, kind=Change.REMOVE, id=removed, unsafe=True)
    assert warned_of(reply_to(run, answer)) == uncounted


def test_the_follower_of_a_dead_leader_counts_itself(cluster, monkeypatch):
    run = cluster(6, delay_ms=10.0)
    with monkeypatch.context() as deaf:
        answer = in_last_wait(run, deaf)
        run.kill(1)
        run.wait(50.0)
    assert warned_of(reply_to(run, answer)) == [1]


def replace_3_by_4(run, at):
    change = Change(kind=Change.CHANGE, voters=[1, 2, 4], addrs={4: "host4"})
    return ask(run.world, at, 20.0, member_change=change)


@pytest.mark.sample(1)
@pytest.mark.parametrize(("at", "is_cut_off"), [(1, False), (3, False), (3, True)])
def test_a_new_voter_that_loses_a_link_after_begin_does_not_count(cluster, at, is_cut_off):
    run = cluster(delay_ms=40.0)
    answer = replace_3_by_4(run, at)
    assert run.wait(5000.0, lambda: 4 in run.world.nodes[1].raft.prs.voter_ids())
    run.sever(apart([2], [4]))
    if is_cut_off:
        run.sever(apart([3], [1, 2, 4]))
        run.wait(5000.0)
        run.reconnect(3)
    reply = reply_to(run, answer)
    assert (reply.quorum_after.tolerance, warned_of(reply)) == (0, [1, 2, 4] if is_cut_off else [4])


def test_reports_from_before_begin_do_not_count_against_a_new_voter(cluster, monkeypatch):
    run = cluster(delay_ms=10.0)
    reports = run.world.nodes[3].consensus.cluster.reports
    heard = reports.heard

    def late(peer, condition):
        if peer == 1 or not {2, 4} <= {peer, *condition.reaches}:
            heard(peer, condition)

    monkeypatch.setattr(reports, "heard", late)
    reply = reply_to(run, replace_3_by_4(run, 3))
    assert (reply.quorum_after.in_sync, warned_of(reply)) == (3, [])
