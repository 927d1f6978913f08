"""The remaining voters lack the end of a change, while the former ones still have it."""

import pytest

from raft.eraftpb import MsgAppend
from raftd.consensus.health import why_no_leader
from raftwire.proto.admin_pb2 import MemberChangeRequest as Change
from tests.simulation.operating.commands import ask
from tests.simulation.test_combined import (
    KEEP_ALL,
    apart,
    change,
    cluster,
    cut_power,
    done,
    heal,
    lose_sector,
)
from tests.simulation.test_final_answers import withhold_commits
from tests.simulation.test_interrupted_changes import limit_follower

__all__ = ["cluster"]


def await_refusal(run, removed):
    """Wait until these nodes know of their removal, but not of its commit."""
    assert run.wait(10_000.0, lambda: all(node.engine.cluster.turned_away for node in removed))
    for node in removed:
        assert node.engine.unapplied("FINALIZE")
        del node.raft.step


@pytest.mark.long
def test_an_abort_does_not_overrule_the_finalize_of_a_removed_voter(cluster):
    run = cluster()
    nodes = run.world.nodes
    done(run, 1, kind=Change.BEGIN, voters=[4], addrs={4: "host4"})
    assert run.request(1, 5.0, transfer_leader={"id": 4}).error is None
    run.wait(3000.0)
    run.kill(3)
    nodes[1].note_end()
    for node_id in 1, 2:
        withhold_commits(nodes[node_id].raft)
    done(run, 4, kind=Change.FINALIZE, unsafe=True)
    await_refusal(run, [nodes[2]])
    run.kill(4)
    lose_sector(run, 1)
    run.mend_all(but={4})
    assert "begun to finalize" in change(run, 1, 30.0, kind=Change.ABORT).error.message
    run.mend_all()
    assert run.serves(20_000.0)


@pytest.mark.sample(1)
@pytest.mark.parametrize("lost", ["finalize", "write", "commit"])
@pytest.mark.parametrize("voters", [2, 3])
def test_a_removed_voter_passes_on_the_only_copy_of_a_write(cluster, voters, lost):
    shrink_and_lose(cluster(voters), voters, lost)


@pytest.mark.long
def test_a_removed_voter_with_the_longest_log_reaches_the_other_removed_ones(cluster):
    shrink_and_lose(cluster(4), 4, "write", without_write=[3, 4])


def shrink_and_lose(run, voters, lost, without_write=()):
    """Leave node 1 as the only voter. A bare majority commits a write along with the Finalize."""
    nodes, majority = run.world.nodes, max([voters // 2 + 1, *without_write])
    first, removed = nodes[1], [nodes[k] for k in range(2, majority + 1)]
    done(run, 1, kind=Change.BEGIN, voters=[1])
    run.wait(3000.0)
    for node_id in range(majority + 1, voters + 1):
        run.kill(node_id)
    for node in removed:
        withhold_commits(node.raft)
    commit = first.raft.maybe_commit
    # It commits nothing as the only voter either: no other disk would have that.
    first.raft.maybe_commit = lambda: (
        first.raft.is_in_membership_change() and not first.raft.membership_log and commit()
    )
    finalize = Change(kind=Change.FINALIZE, unsafe=True)
    steps = {
        "finalize": lambda: ask(run.world, 1, 5.0, member_change=finalize),
        "write": lambda: first.engine.call(lambda: first.engine.raw.propose(b"", b"")),
        "commit": lambda: first.engine.call(commit),
    }
    for record, step in steps.items():
        if record == lost:
            first.note_end()
        if record == "write":
            run.sever(apart([1], without_write))
        step()
        run.wait(200.0)
    heal(run)
    await_refusal(run, removed)
    run.sever(apart([2], without_write))
    assert run.wait(60_000.0, lambda: not any(map(nodes[2].outbound.link, without_write)))
    assert run.wait(60_000.0, lambda: not any(nodes[k].outbound.link(2) for k in without_write))
    heal(run)
    lose_sector(run, 1)
    run.mend_all()
    assert run.serves(20_000.0)
    assert run.wait(5000.0, lambda: run.world.leader() is first)


@pytest.mark.long
def test_removed_voters_with_longer_logs_replace_a_failed_leader(cluster):
    run = cluster()
    nodes = run.world.nodes
    done(run, 1, kind=Change.BEGIN, voters=[1, 4, 5], addrs={4: "host4", 5: "host5"})
    run.wait(3000.0)
    for node_id in 2, 3, 4, 5:
        withhold_commits(nodes[node_id].raft)
    leader, commit = nodes[1].engine, nodes[1].raft.maybe_commit
    leader.raft.maybe_commit = lambda: not leader.raft.membership_log and commit()
    ask(run.world, 1, 5.0, member_change=Change(kind=Change.FINALIZE, unsafe=True))
    run.wait(200.0)
    run.sever(apart([1], [4, 5]))
    leader.call(lambda: leader.raw.propose(b"", b""))
    run.wait(50.0)
    leader.call(commit)
    await_refusal(run, [nodes[2], nodes[3]])
    run.kill(1)
    del nodes[4].raft.step, nodes[5].raft.step
    assert run.wait(10_000.0, lambda: run.world.leader() in (nodes[4], nodes[5]))


@pytest.mark.long
def test_removed_voters_do_not_campaign_among_themselves(cluster):
    run = cluster(5)
    nodes = run.world.nodes
    done(run, 1, kind=Change.BEGIN, voters=[1, 2, 3])
    run.wait(3000.0)
    nodes[4].note_end()
    assert run.serves(5000.0)
    run.wait(200.0)
    lose_sector(run, 4)
    run.sever(apart([4], [1, 2, 3]))
    run.world.start(4)
    run.wait(1000.0)
    withhold_commits(nodes[5].raft)
    done(run, 1, kind=Change.FINALIZE, unsafe=True)
    await_refusal(run, [nodes[5]])
    assert 4 in nodes[5].engine.cluster.incomplete
    campaigns = []
    nodes[5].raft.campaign = campaigns.append
    assert not run.wait(5000.0, lambda: bool(campaigns))


@pytest.mark.sample(1)
@pytest.mark.parametrize("down", [set(), {3}])
@pytest.mark.parametrize("learners", [[], [2]])
def test_health_names_the_former_voter_with_the_only_copy(cluster, learners, down):
    run = cluster()
    nodes = run.world.nodes
    done(run, 1, kind=Change.BEGIN, voters=[1], learners=learners)
    run.wait(3000.0)
    run.kill(3)
    nodes[1].note_end()
    done(run, 1, kind=Change.FINALIZE, unsafe=True)
    run.wait(1000.0)
    lose_sector(run, 1)
    run.mend_all(but=down)
    assert not run.serves(5000.0)
    for node_id in 1, *learners:
        problem = why_no_leader(nodes[node_id].engine.cluster.facts())
        assert "the only copy may be on node 2" in problem.text
        assert "including removed nodes" in problem.advice


def test_health_names_the_only_copy_although_later_voters_have_complete_logs(cluster):
    run = cluster(4)
    nodes = run.world.nodes
    done(run, 1, kind=Change.CHANGE, voters=[1, 2], learners=[3, 4], unsafe=True)
    done(run, 1, kind=Change.BEGIN, voters=[1], learners=[2, 3, 4])
    run.wait(3000.0)
    nodes[1].note_end()
    for node_id in 3, 4:
        nodes[node_id].raft.step = lambda _: None
    done(run, 1, kind=Change.FINALIZE, unsafe=True)
    change(run, 1, 2.0, kind=Change.BEGIN, voters=[1, 3, 4], learners=[2], unsafe=True)
    assert run.wait(1000.0, lambda: 3 in nodes[2].raft.prs.voter_ids())
    lose_sector(run, 1)
    for node_id in 3, 4:
        del nodes[node_id].raft.step
    run.mend_all()
    assert not run.serves(5000.0)
    for node_id in 1, 2, 3:
        problem = why_no_leader(nodes[node_id].engine.cluster.facts())
        assert "the only copy may be on node 2" in problem.text


def finalize_and_write(run, voters, informed, learners=()):
    """Node 1 commits a Finalize, but tells only ``informed``. Only node 2 gets the next write."""
    nodes = run.world.nodes
    old = nodes[1].raft.prs.voter_ids()
    addrs = {k: f"host{k}" for k in voters if k not in old}
    done(run, 1, kind=Change.BEGIN, voters=voters, learners=learners, addrs=addrs)
    run.wait(3000.0)
    leader, commit = nodes[1].engine, nodes[1].raft.maybe_commit
    raft, others = leader.raft, {*old, *voters} - {1}
    raft.maybe_commit = lambda: (
        raft.is_in_membership_change() and not raft.membership_log and commit()
    )
    ask(run.world, 1, 5.0, member_change=Change(kind=Change.FINALIZE, unsafe=True))
    run.wait(200.0)
    for node_id in others - {2}:
        withhold_entries(nodes[node_id].raft)
    for node_id in others - informed:
        withhold_commits(nodes[node_id].raft)
    nodes[1].note_end()
    leader.call(lambda: leader.raw.propose(b"", b""))
    run.wait(50.0)
    leader.call(commit)
    if learners:  # The leader now commits the write alone, and the learners hear of that.
        del raft.maybe_commit
        leader.call(commit)
        run.wait(1000.0)
        assert raft.raft_log.committed == raft.raft_log.last_index()
    else:
        assert run.wait(10_000.0, lambda: nodes[2].engine.cluster.turned_away)
    assert all(k not in nodes[k].raft.prs.voter_ids() for k in informed)
    return [nodes[k].raft for k in others]


def withhold_entries(raft):
    step, last = raft.step, raft.raft_log.last_index()

    def without_entries(message):
        if message.msg_type == MsgAppend:
            del message.entries[:]
            message.index = min(message.index, last)
        step(message)

    raft.step = without_entries


@pytest.mark.sample(1)
@pytest.mark.parametrize("down", [[1], [1, 2]])
def test_the_voters_learn_of_the_commit_from_a_removed_node(cluster, down):
    run = cluster()
    for raft in finalize_and_write(run, [1, 4, 5], informed={3}):
        del raft.step
    for node_id in down:
        run.kill(node_id)
    assert run.serves(10_000.0)


@pytest.mark.sample(1)
@pytest.mark.parametrize("informed", [{3}, {3, 4}])
def test_an_incomplete_voter_waits_only_for_a_removed_one_that_can_be_elected(cluster, informed):
    run = cluster(max(informed))
    for raft in finalize_and_write(run, [1], informed):
        del raft.step
    first = run.world.nodes[1]
    committed = first.raft.raft_log.commit_info()
    lose_sector(run, 1)
    run.mend_all()
    assert run.serves(20_000.0)
    assert first.raft.raft_log.match_term(*committed)


@pytest.mark.sample(1)
@pytest.mark.parametrize("is_late", [False, True])
@pytest.mark.parametrize("informed", [{3, 4}, {2, 3, 4}])
def test_an_incomplete_voter_waits_for_a_demoted_one(cluster, informed, is_late):
    run = cluster(4)
    for raft in finalize_and_write(run, [1], informed, learners=[2, 3, 4]):
        vars(raft).pop("step", None)
    nodes = run.world.nodes
    written = nodes[1].raft.raft_log.commit_info()
    if is_late:
        run.kill(2)
    lose_sector(run, 1)
    if is_late:
        run.mend_all(but=[2])
        assert not run.serves(10_000.0)
    run.mend_all()
    if 2 in informed:
        assert not run.serves(10_000.0)
        assert "only copy may be on node 2" in why_no_leader(nodes[1].engine.cluster.facts()).text
    else:
        assert run.serves(20_000.0)
        assert nodes[1].raft.raft_log.match_term(*written)


def lose_the_commit(run, voters, learners, writes, without_finalize=()):
    """The new voters lose the commit of a Finalize, and the writes after it.

    ``writes`` says how many of those each old voter has. The others have applied the Finalize.
    """
    nodes, old = run.world.nodes, run.world.nodes[1].raft.prs.voter_ids()
    addrs = {k: f"host{k}" for k in voters}
    done(run, 1, kind=Change.BEGIN, voters=voters, learners=learners, addrs=addrs)
    leader = nodes[voters[0]]
    run.request(1, 5.0, transfer_leader={"id": leader.id})
    run.wait(3000.0)
    raft, commit = leader.raft, leader.raft.maybe_commit
    raft.maybe_commit = lambda: not raft.membership_log and commit()
    for node_id in without_finalize:
        nodes[node_id].note_end()
    ask(run.world, leader.id, 5.0, member_change=Change(kind=Change.FINALIZE, unsafe=True))
    run.wait(200.0)
    last = raft.raft_log.last_index()
    for node_id in old:
        limit_follower(
            nodes[node_id].raft, last + writes.get(node_id, 0), last - (node_id in writes)
        )
    for node_id in {*voters} - {*without_finalize}:
        nodes[node_id].note_end()
    for _ in range(max(writes.values())):
        leader.engine.call(lambda: leader.engine.raw.propose(b"", b""))
        run.wait(50.0)
    raft.raft_log.commit_to(last)  # The writes stay unacknowledged.
    raft.maybe_commit = lambda: False
    leader.engine.call(raft.bcast_append)
    run.wait(200.0)
    assert all((k in nodes[k].raft.prs.voter_ids()) == (k in writes) for k in old)
    for node_id in voters:
        cut_power(run, nodes[node_id], KEEP_ALL, torn=True)
        assert nodes[node_id].lose_sector(run.rng)
    for node_id in old:
        del nodes[node_id].raft.step


@pytest.mark.sample(1)
@pytest.mark.parametrize("writes", [{1: 1, 2: 2}, {1: 2, 2: 1}, {1: 1, 2: 1}])
@pytest.mark.parametrize("lost", [[], [6]])
def test_incomplete_voters_wait_for_no_demoted_one_that_they_would_not_elect(cluster, writes, lost):
    run = cluster(4)
    lose_the_commit(run, [5, 6], [1], writes, without_finalize=lost)
    nodes = run.world.nodes
    log = nodes[1].raft.raft_log
    written = log.last_index(), log.last_term()
    run.mend_all()
    assert run.serves(20_000.0)
    assert writes[2] > writes[1] or nodes[5].raft.raft_log.match_term(*written)


@pytest.mark.sample(1)
@pytest.mark.parametrize("writes", [{1: 1, 2: 2}, {1: 2, 2: 1}])
@pytest.mark.parametrize("torn", [[1], [3], [1, 2], [3, 4], [1, 2, 3, 4]])
def test_leaving_voters_with_incomplete_logs_do_not_stop_a_demotion(cluster, writes, torn):
    run = cluster(4)
    lose_the_commit(run, [5], [1], writes)
    for node_id in torn:
        cut_power(run, run.world.nodes[node_id], KEEP_ALL, torn=True)
    run.mend_all()
    assert run.serves(20_000.0)


@pytest.mark.sample(1)
@pytest.mark.parametrize("learners", [[], [3]])
def test_incomplete_voters_wait_for_a_dead_one_only_if_it_is_demoted(cluster, learners):
    run = cluster()
    lose_the_commit(run, [4, 5, 6], learners, {3: 1})
    run.kill(3)
    run.mend_all(but=[3])
    assert run.serves(20_000.0) == (not learners)
    if learners:
        problem = why_no_leader(run.world.nodes[4].engine.cluster.facts())
        assert "the only copy may be on node 3" in problem.text
        run.mend_all()
        assert run.serves(20_000.0)


@pytest.mark.sample(1)
@pytest.mark.parametrize("incomplete", [{3}, {2, 3}])
def test_old_reports_do_not_show_a_loss(cluster, incomplete):
    run = cluster(4)
    done(run, 1, kind=Change.CHANGE, voters=[1, 2, 3], learners=[4])
    run.wait(2000.0)
    learner = run.world.nodes[4]
    view = learner.engine.cluster
    view.sync.heard_log = lambda *_: None
    assert run.serves(5000.0)
    run.wait(500.0)
    view.incomplete.update(incomplete)
    learner.raft.leader_id = 0
    assert "only copy" not in why_no_leader(view.facts()).text
