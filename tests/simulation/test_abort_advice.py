"""The advice for an abort works, also with incomplete logs and on a lagging member."""

import pytest

from raftd.storage.incomplete import SIDE_INCOMPLETE
from raftwire.proto.admin_pb2 import MemberChangeRequest as Change
from tests.harness.disk import KEEP_ALL
from tests.simulation.combined.hosts import cut_power
from tests.simulation.test_combined import MOVE, NEW, change, cluster, done, lose_sector
from tests.simulation.test_final_answers import led_by_a_new_voter

__all__ = ["cluster"]


def follow_advice(run, awaited, *incomplete):
    """Check that an abort names a dead node, and succeeds once the loss is accepted."""
    run.wait(5000.0)
    error = change(run, 1, 60.0, kind=Change.ABORT).error
    assert f"the only copy may be on node {awaited}" in error.message
    assert "remove incomplete.json" in error.hint
    for node_id in incomplete:
        run.kill(node_id)
        run.world.nodes[node_id].kv.side_delete(SIDE_INCOMPLETE)
        run.world.start(node_id)
    done(run, 1, seconds=60.0, kind=Change.ABORT)


@pytest.mark.sample(1)
@pytest.mark.parametrize("torn", [(1,), (2,), (1, 2)])
def test_an_abort_names_the_old_voter_that_a_torn_log_waits_for(cluster, torn):
    run = cluster()
    done(run, 1, kind=Change.BEGIN, **MOVE)
    run.wait(2000.0)
    for node in run.world.nodes.values():
        cut_power(run, node, KEEP_ALL, torn=node.id in torn)
    run.mend_all(but=[3, *NEW])
    follow_advice(run, 3, *torn)


def test_an_abort_names_the_voters_of_a_lost_finalize(cluster):
    run = cluster(1)
    done(run, 1, kind=Change.BEGIN, voters=[1, 2], addrs={2: "host2"})
    run.wait(2000.0)
    run.kill(2)
    node = run.world.nodes[1]
    node.note_end()
    node.engine.call(node.engine.raw.propose_finalize)
    run.wait(100.0)
    lose_sector(run, 1)
    run.mend_all(but=[2])
    follow_advice(run, 2, 1)


def test_an_abort_ends_a_dispute_with_one_of_two_new_voters_that_has_lost_entries(cluster):
    run = cluster()
    nodes = run.world.nodes
    done(run, 1, kind=Change.BEGIN, voters=[2, 3])
    nodes[2].note_end()
    nodes[2].mistakes = 1
    assert run.serves(1000.0)
    assert run.wait(5000.0, nodes[1].witnesses.differing)
    run.wait(2000.0)
    lose_sector(run, 2)
    for node_id in (1, 3):
        run.world.operate(node_id, "compact", 0)
    run.kill(1)  # Node 2 would stop, since this leader counts what it has lost.
    run.mend_all()
    assert not run.serves(10_000.0)  # A snapshot would hide the dispute.
    node_id, advice = run.advice()
    assert "raftctl member abort" in advice
    done(run, node_id, seconds=60.0, kind=Change.ABORT)
    assert run.wait(15_000.0, lambda: not any(nodes[k].health().reasons for k in (1, 2, 3)))
    assert run.serves(1000.0)
    assert not nodes[2].wrong_since()


def test_an_abort_advises_no_recovery_from_a_longer_log_that_is_gone(cluster):
    run = led_by_a_new_voter(cluster)
    cut_power(run, run.world.nodes[1], KEEP_ALL, torn=True)
    assert not run.serves(50.0)
    for node_id in NEW:
        run.kill(node_id)
    run.mend_all(but=[5, 6])
    assert run.wait(10_000.0, run.world.nodes[1].engine.lost_entries.longer_logs)
    run.kill(4)
    follow_advice(run, 4, 1)


@pytest.mark.sample(1)
@pytest.mark.parametrize("at", [1, 2, 5])
def test_an_abort_spends_little_time_on_torn_logs_that_cannot_be_elected(cluster, at):
    run = cluster(5)
    done(run, 1, kind=Change.BEGIN, voters=[5, 6], addrs={6: "host6"})
    longest = run.world.nodes[5]
    run.world.nodes[1].engine.hand_over(5)
    run.wait(2000.0)
    assert longest.engine.is_leader
    seconds = 11 * longest.engine.election_timeout
    for node_id in 1, 2, 3, 4, 6:
        cut_power(run, run.world.nodes[node_id], KEEP_ALL, torn=True)
    assert not run.serves(50.0)
    cut_power(run, longest, KEEP_ALL, torn=True)
    run.mend_all(but=[6])
    run.wait(2000.0)
    assert done(run, at, seconds=seconds, kind=Change.ABORT).after.voters == [1, 2, 3, 4, 5]


@pytest.mark.sample(1)
@pytest.mark.parametrize("at", [1, 2])
def test_an_abort_begins_with_a_log_that_can_be_elected(cluster, at):
    run = cluster(5)
    done(run, 1, kind=Change.BEGIN, voters=[5, 6], addrs={6: "host6"})
    run.world.nodes[1].engine.hand_over(5)
    run.wait(2000.0)
    seconds = 7 * run.world.nodes[5].engine.election_timeout
    run.kill(1)
    run.kill(2)
    assert run.serves(5000.0)
    for node_id in 3, 4, 5, 6:
        run.kill(node_id)
    run.mend_all(but=[6])
    run.wait(2000.0)
    assert done(run, at, seconds=seconds, kind=Change.ABORT).after.voters == [1, 2, 3, 4, 5]


def stop_joint_cluster(cluster, voters, lagging, torn=()):
    """Cut the power of a cluster that needs node 6, after a write that ``lagging`` have missed."""
    run = cluster(voters)
    done(run, 1, kind=Change.BEGIN, voters=[3, 6], addrs={6: "host6"})
    run.world.nodes[1].engine.hand_over(3)
    run.wait(2000.0)
    timeout = run.world.nodes[3].engine.election_timeout
    for node_id in lagging:
        cut_power(run, run.world.nodes[node_id], KEEP_ALL, torn=node_id in torn)
    run.serves(50.0)
    for node_id in sorted({*range(1, voters + 1), 6} - {*lagging}):
        run.kill(node_id)
    return run, timeout


@pytest.mark.long
def test_an_abort_expects_no_vote_of_a_torn_log_for_a_shorter_one(cluster):
    run, timeout = stop_joint_cluster(cluster, 3, lagging=[1, 2], torn=[2])
    run.mend_all(but=[6])
    run.wait(2000.0)
    assert done(run, 1, seconds=7 * timeout, kind=Change.ABORT).after.voters == [1, 2, 3]


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("voters", "at", "running", "late", "elections"),
    [(3, 1, {1}, 3, 5), (5, 3, {1, 3}, 2, 11)],
    ids=["it has the longest log", "the longest log has lost without it"],
)
def test_an_abort_uses_a_voter_that_starts_meanwhile(cluster, voters, at, running, late, elections):
    run, timeout = stop_joint_cluster(cluster, voters, lagging=[1, 2])
    run.mend_all(but={*range(1, 7)} - running)
    run.wait(2000.0)
    loop = run.world.nodes[at].engine.loop
    loop.call_at(loop.time() + elections * timeout, lambda: run.world.start(late))
    assert len(done(run, at, seconds=30 * timeout, kind=Change.ABORT).after.voters) == voters


@pytest.mark.long
def test_an_abort_uses_a_voter_that_stops_and_returns(cluster):
    run, timeout = stop_joint_cluster(cluster, 5, lagging=[1, 2])
    run.mend_all(but=[4, 5, 6])
    run.wait(2000.0)
    node = run.world.nodes[3].engine

    def campaign_without_node_2():
        del node.campaign_for_rollback
        node.loop.call_soon(lambda: run.kill(2))
        node.loop.call_at(node.loop.time() + 8 * timeout, lambda: run.world.start(2))
        node.campaign_for_rollback()

    node.campaign_for_rollback = campaign_without_node_2
    assert len(done(run, 3, seconds=30 * timeout, kind=Change.ABORT).after.voters) == 5


@pytest.mark.long
def test_an_abort_without_an_old_majority_advises_no_other_campaign(cluster):
    run, timeout = stop_joint_cluster(cluster, 5, lagging=[])
    run.mend_all(but=[3, 4, 5, 6])
    run.wait(2000.0)
    error = change(run, 1, 30 * timeout, kind=Change.ABORT).error
    assert error.hint == "bring back a majority of the old voters"


def miss_the_end(cluster, end, next_voters):
    """Return nodes 2 and 3 without a quorum. Node 3 has missed the ``end`` of a growth to five."""
    run = cluster()
    done(run, 1, kind=Change.BEGIN, voters=[1, 2, 3, 4, 5], addrs={4: "host4", 5: "host5"})
    run.wait(2000.0)
    run.kill(3)
    done(run, 1, kind=end)
    if next_voters:
        done(run, 1, kind=Change.BEGIN, voters=next_voters)
    run.wait(2000.0)
    for node_id in 1, 4, 5:
        run.kill(node_id)
    run.mend_all(but=[1, 4, 5])
    run.wait(3000.0)
    return run


def advice_of(run, node_id):
    return run.world.nodes[node_id].health().reasons[0].advice


@pytest.mark.sample(1)
@pytest.mark.parametrize("next_voters", [[], [1, 2, 3]])
def test_a_member_that_has_missed_finalize_advises_no_abort(cluster, next_voters):
    run = miss_the_end(cluster, Change.FINALIZE, next_voters)
    assert advice_of(run, 3) == advice_of(run, 2)
    assert "campaign" not in change(run, 3, 30.0, kind=Change.ABORT).error.hint


@pytest.mark.long
def test_a_member_that_has_missed_a_rollback_advises_the_abort_of_the_next_change(cluster):
    run = miss_the_end(cluster, Change.ABORT, [1, 4])
    assert "raftctl member abort" in advice_of(run, 3)
    assert done(run, 3, seconds=30.0, kind=Change.ABORT).after.voters == [1, 2, 3]


@pytest.mark.long
def test_a_lagging_member_does_not_hide_why_the_abort_of_a_later_change_fails(cluster):
    run = miss_the_end(cluster, Change.FINALIZE, [1, 4])
    error = change(run, 2, 30.0, kind=Change.ABORT).error
    assert error.hint == "bring back a majority of the old voters"


@pytest.mark.long
def test_a_lagging_member_passes_an_abort_to_the_old_voters_of_a_later_change(cluster):
    run = cluster()
    done(run, 1, kind=Change.BEGIN, voters=[1, 3, 4, 5], addrs={4: "host4", 5: "host5"})
    run.wait(2000.0)
    run.kill(3)
    done(run, 1, kind=Change.FINALIZE)
    done(run, 1, kind=Change.BEGIN, voters=[1, 4])
    run.wait(2000.0)
    run.kill(1)
    run.kill(2)
    run.mend_all(but=[1, 2])
    run.wait(3000.0)
    assert advice_of(run, 3) == advice_of(run, 4)
    assert "raftctl member abort" in advice_of(run, 3)
    assert done(run, 3, seconds=30.0, kind=Change.ABORT).after.voters == [1, 3, 4, 5]


def test_a_member_that_has_missed_begin_names_only_the_new_voters_that_are_down(cluster):
    run = cluster()
    run.kill(3)
    done(run, 1, kind=Change.BEGIN, voters=[1, 4, 5], addrs={4: "host4", 5: "host5"})
    run.wait(2000.0)
    run.kill(1)
    run.kill(4)
    run.mend_all(but=[1, 4])
    run.wait(2000.0)
    assert "`raftctl member abort`, or start nodes 1, 4 if" in advice_of(run, 3)
    assert done(run, 3, seconds=30.0, kind=Change.ABORT).after.voters == [1, 2, 3]


@pytest.mark.long
def test_an_abort_reaches_the_present_voters_if_the_only_reporter_has_missed_begin(cluster):
    run = cluster()
    run.kill(3)
    voters = [2, 3, 4, 5, 6]
    done(run, 1, kind=Change.CHANGE, voters=voters, addrs={k: f"host{k}" for k in voters})
    run.wait(2000.0)
    run.kill(1)
    run.kill(2)
    assert run.serves(10_000.0)
    done(run, 4, kind=Change.BEGIN, voters=[4, 6], unsafe=True)
    run.wait(2000.0)
    run.kill(6)
    run.wait(3000.0)
    run.mend_all(but=[1, 6])
    run.wait(3000.0)
    assert "start node 6 if" in advice_of(run, 3)  # Node 1 was removed.
    assert done(run, 3, seconds=30.0, kind=Change.ABORT).after.voters == voters


def stop_with_end(cluster, holders, *, misses_begin=False, end="propose_finalize"):
    """Stop a joint cluster when only the old voters ``holders`` have the ``end`` of its change."""
    run = cluster()
    if misses_begin:
        run.kill(3)
    done(run, 1, kind=Change.BEGIN, voters=[1, 4, 5], addrs={4: "host4", 5: "host5"})
    run.wait(2000.0)
    for node_id in sorted({1, 2, 3, 4, 5} - {*holders}):
        run.kill(node_id)
    leader = run.world.nodes[1].engine
    leader.call(getattr(leader.raw, end))
    run.wait(100.0)
    for node_id in holders:
        run.kill(node_id)
    return run


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("holders", "misses_begin"), [([1], False), ([1, 2], False), ([1, 2], True)]
)
def test_all_members_advise_an_abort_if_an_old_majority_lacks_finalize(
    cluster, holders, misses_begin
):
    run = stop_with_end(cluster, holders, misses_begin=misses_begin)
    run.mend_all(but=[4, 5])
    run.wait(3000.0)
    advised = ["member abort" in advice_of(run, k) for k in (1, 2, 3)]
    works = change(run, 1, 30.0, kind=Change.ABORT).response is not None
    assert works == (holders == [1])
    assert advised == [works] * 3


@pytest.mark.sample(1)
@pytest.mark.parametrize("end", ["propose_finalize", "propose_rollback"])
def test_the_end_of_an_earlier_change_in_the_log_does_not_rule_out_an_abort(cluster, end):
    run = stop_with_end(cluster, [1], end=end)
    run.mend_all(but=[1, 4, 5])
    done(run, 2, seconds=30.0, kind=Change.ABORT)
    run.mend_all(but=[1])
    run.wait(3000.0)
    done(run, 2, seconds=30.0, kind=Change.BEGIN, voters=[2, 4])
    run.wait(2000.0)
    for node_id in 2, 3, 4, 5:
        run.kill(node_id)
    run.mend_all(but=[3, 4, 5])
    run.wait(3000.0)
    assert "member abort" in advice_of(run, 1)
    assert done(run, 1, seconds=30.0, kind=Change.ABORT).after.voters == [1, 2, 3]


@pytest.mark.long
def test_a_finalize_that_a_later_leader_has_overruled_does_not_rule_out_an_abort(cluster):
    run = stop_with_end(cluster, [1])
    run.mend_all(but=[1])
    assert run.serves(10_000.0)
    for node_id in 2, 3, 4, 5:
        run.kill(node_id)
    run.mend_all(but=[3, 4, 5])
    run.wait(3000.0)
    assert all("member abort" in advice_of(run, k) for k in (1, 2))
    assert done(run, 1, seconds=30.0, kind=Change.ABORT).after.voters == [1, 2, 3]
