"""Membership commands on simulated clusters: seeds, and each state with each handicap."""

from __future__ import annotations

from itertools import count, permutations, product

import pytest

from raft.eraftpb import ConfState
from raftwire.errors import Code
from raftwire.peer import HelloReply
from raftwire.proto.admin_pb2 import MemberChangeRequest as Change, MemberStatusRequest
from tests.harness.checkers import Violation
from tests.simulation.campaign import SUITE_START, run_some
from tests.simulation.engine.swarm import draw
from tests.simulation.operating.commands import ask
from tests.simulation.operating.scenario import OperatorRun

OLD, NEW = (1, 2, 3), (4, 5, 6)
ADDRS = {node_id: f"host{node_id}" for node_id in NEW}


def test_the_seeds_violate_nothing():
    assert not run_some(SUITE_START, 4, 0, {"profile": "operator"}).failures


@pytest.mark.long
def test_the_generator_begins_changes():
    # Fixed seeds: those of some days begin none.
    total = run_some(0, 4, 0, {"profile": "operator"})
    assert not total.failures
    assert total.counters["conf_begin"]


@pytest.fixture
def cluster():
    """Return a function that starts voters 1 to 3, led by node 1, and nodes 4 to 6 beside them."""
    runs = []

    def start(**settings):
        fixed = {"voters": 3, "learners": 0, "holds_version": 0, "delay_ms": (2.0, 2.0)}
        run = OperatorRun(0, draw(0, profile="operator", **(fixed | settings)))
        runs.append(run)
        run.elect(1)
        for node_id in NEW:
            run.world.ensure_node(node_id)
        run.wait(100.0)
        return run

    yield start
    for run in runs:
        for node in run.world.nodes.values():
            node.loop.close()


def change(run, seconds=3.0, at=2, **request):
    return run.request(at, seconds, member_change=Change(**request))


def done(run, **request):
    answer = change(run, **request)
    assert answer.error is None
    return answer.response.member_change


def status(run, at=2):
    return run.request(at, 2.0, member_status=MemberStatusRequest()).response.member_status


def test_a_slow_host_does_not_delay_a_simulated_request(cluster, monkeypatch):
    fast, slow = cluster(), cluster()
    done(fast, kind=Change.DEMOTE, id=3)
    monkeypatch.setattr("raftd.service.budget.clock", count().__next__)
    done(slow, kind=Change.DEMOTE, id=3)
    assert slow.now == fast.now


# -- Each state with each handicap -----------------------------------------------------------------

MOVE = {"voters": NEW, "addrs": ADDRS}
STATES = {
    # The commands that lead there, and the leader's phase then.
    "promoting": ([{"kind": Change.ADD, "id": 4, "addr": "host4"}], "stable"),
    "preparing": ([{"kind": Change.CHANGE, **MOVE}], "preparing"),
    "entering": ([{"kind": Change.CHANGE, **MOVE}], "entering"),
    "joint": ([{"kind": Change.CHANGE, **MOVE}], "joint"),
    "held": ([{"kind": Change.BEGIN, **MOVE}], "joint"),
    "leaving": ([{"kind": Change.CHANGE, "voters": (1, 4, 5), "addrs": ADDRS}], "leaving"),
    "aborting": ([{"kind": Change.BEGIN, **MOVE}, {"kind": Change.ABORT}], "aborting"),
}


def reach(run, state):
    (*earlier, last), phase = STATES[state]
    leader = run.world.nodes[1]
    for request in earlier:
        done(run, **request)
    ask(run.world, 1, 3.0, member_change=Change(**last))

    def reached():
        prs = leader.raft.prs
        # The step that adds the new nodes as learners passes through the same phases.
        return 4 in prs.ids() and leader.membership.phase == phase and is_last_step(prs)

    def is_last_step(prs):
        joint = prs.is_in_membership_change()
        return 4 in prs.voter_ids() if phase in ("joint", "leaving", "aborting") else not joint

    assert run.wait(3000.0, reached)


def each(action, ids):
    return lambda run: [getattr(run, action)(node_id) for node_id in ids]


def cut(links):
    links = frozenset(links)
    return lambda run: run.sever(links)


def backlog(run):
    each("slow_down", (4, 5))(run)
    run.write_much()


HANDICAPS = {
    "new_down": each("kill", (4, 5)),
    "new_frozen": each("freeze", (4, 5)),
    "new_full": each("fill", (4, 5)),
    "new_behind": backlog,
    "new_apart": cut(permutations(NEW, 2)),
    "new_unheard": cut(product(NEW, OLD)),
    "old_down": each("kill", (1, 2)),
    "old_frozen": each("freeze", (2, 3)),
    "old_apart": cut(permutations(OLD, 2)),
    "both_down": each("kill", (1, 2, 4, 5)),
}


def table():
    """Yield all cases. By default two of each state run, which have each handicap between them."""
    for (row, state), (column, handicap), way in product(
        enumerate(STATES), enumerate(HANDICAPS), ("command", "repair")
    ):
        usual = column == (2 * row + (way == "repair")) % len(HANDICAPS)
        yield pytest.param(state, handicap, way, marks=() if usual else pytest.mark.long)


@pytest.mark.sample(1)
@pytest.mark.parametrize(("state", "handicap", "way"), list(table()))
def test_following_the_advice_ends_with_a_serving_cluster(cluster, state, handicap, way):
    run = cluster()
    reach(run, state)
    HANDICAPS[handicap](run)
    run.settle(lambda: way == "command")
    assert not run.world.checker.conf.joint
    assert run.serves(2 * run.election_ms)


# -- What a change waits for -----------------------------------------------------------------------


@pytest.mark.sample(1)
@pytest.mark.parametrize("holds_version", [0, 1], ids=["roll_call", "older_members"])
def test_new_voters_that_do_not_reach_each_other_are_waited_for(cluster, holds_version):
    run = cluster(holds_version=holds_version)
    run.wait(5000.0)
    HANDICAPS["new_apart"](run)
    run.wait(1000.0)
    error = change(run, kind=Change.CHANGE, **MOVE).error
    words = "node 6 has no link with node 4"
    assert error.code == Code.TIMEOUT_UNKNOWN
    assert words in error.message
    assert "check the firewall between nodes 4 and 6" in error.hint
    seen = status(run)
    assert words in seen.advice
    assert (seen.phase, seen.since_ms < 3500) == ("preparing", True)
    assert words in [reason.text for reason in run.world.nodes[3].health().reasons]
    assert run.serves(100.0)
    each("reconnect", NEW)(run)
    assert run.wait(5000.0, lambda: run.world.checker.conf.members() == {*NEW})


@pytest.mark.parametrize("holds_version", [0, 1], ids=["shared", "older_members"])
def test_refusals_are_passed_on_from_cluster_version_3_until_they_end(cluster, holds_version):
    run = cluster(holds_version=holds_version)
    one, two = (run.world.nodes[node_id].peers for node_id in (1, 2))
    refusal = HelloReply(code=Code.STATE_MACHINE_MISMATCH.value, message="it runs kv")
    two.inbound.refusals.hello_answered(9, refusal, two.loop.time())
    run.wait(2500.0)
    assert two.explain(9).problem.text == "node 2 has refused it: it runs kv"
    assert one.explain(9) == (None if holds_version else two.explain(9))
    one.inbound.refusals.hello_answered(9, HelloReply(ok=True), one.loop.time())
    assert one.explain(9) is None


def test_force_overrides_the_wait_up_to_the_end(cluster):
    run = cluster()
    HANDICAPS["new_apart"](run)
    request = {"kind": Change.CHANGE, "voters": (1, 4, 5), "addrs": ADDRS}
    assert change(run, 1.5, at=1, **request).error.code == Code.TIMEOUT_UNKNOWN
    preview = done(run, **request, dry_run=True)
    assert "the change would wait: node 5 has no link with node 4" in preview.warnings
    reply = done(run, at=1, **request, unsafe=True)
    assert (list(reply.after.voters), reply.quorum_after.tolerance) == ([1, 4, 5], 0)


def test_a_forced_change_can_be_undone_until_the_new_majority_has_it(cluster):
    run = cluster()
    run.freeze(3)
    assert change(run, 0.5, at=1, kind=Change.REMOVE, id=2, unsafe=True).error is not None
    assert list(done(run, seconds=10.0, at=1, kind=Change.ABORT).after.voters) == [1, 2, 3]
    assert run.serves(2 * run.election_ms)


def test_the_reply_does_not_count_a_voter_that_has_just_frozen(cluster):
    run = cluster(voters=5)
    run.freeze(5)
    reply = done(run, kind=Change.REMOVE, id=3)
    assert (reply.quorum_after.in_sync, reply.quorum_after.tolerance) == (3, 0)
    assert any("node 5 has not acknowledged" in warning for warning in reply.warnings)


@pytest.mark.sample(1)
@pytest.mark.parametrize("asked", [1, 2])
@pytest.mark.parametrize("dies", [True, False])
def test_a_node_that_leaves_does_not_count_a_voter_that_died_during_the_wait(cluster, asked, dies):
    run = cluster()
    run.fill(4)
    request = Change(kind=Change.REPLACE, id=asked, new_id=4, addr="host4")
    answer = ask(run.world, asked, 30.0, member_change=request)
    run.wait(2000.0)
    if dies:
        run.kill(3)
    run.wait(4000.0)
    run.free_space(4)
    assert run.wait(20_000.0, answer.has_come)
    assert answer.response.member_change.quorum_after.tolerance == (0 if dies else 1)


def test_a_cluster_with_full_disks_can_move_to_other_hosts(cluster):
    run = cluster()
    each("fill", OLD)(run)
    run.wait(2000.0)
    assert not run.serves(100.0)
    assert done(run, kind=Change.CHANGE, **MOVE).quorum_after.tolerance == 1
    assert run.serves(2 * run.election_ms)


def test_a_finalize_that_keeps_the_voters_need_not_restore_the_service(cluster):
    run = cluster(voters=2)
    done(run, kind=Change.BEGIN, voters=(1, 2), learners=(4,), addrs={4: "host4"})
    run.fill(2)
    run.wait(2000.0)
    before = run.world.checker.conf
    assert before.joint
    assert not run.serves(100.0)
    answer = change(run, kind=Change.FINALIZE)
    assert any("node 2 takes no writes" in line for line in answer.response.member_change.warnings)
    run.check_outcome(Change(kind=Change.FINALIZE), answer, before, served=False)
    answer.response.member_change.quorum_after.tolerance = 1
    with pytest.raises(Violation, match="change_done"):
        run.check_outcome(Change(kind=Change.FINALIZE), answer, before, served=False)


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("handicap", "words"),
    [
        ("new_frozen", "node 4 has not acknowledged entry"),
        ("new_full", "node 4 takes no writes: its disk has 0 bytes free"),
        ("new_behind", "node 4 has not acknowledged entry"),
    ],
)
def test_a_learner_that_is_not_ready_is_promoted_only_by_force(cluster, handicap, words):
    run = cluster(learners=2)
    run.wait(1100.0)
    HANDICAPS[handicap](run)
    error = change(run, kind=Change.PROMOTE, id=4).error
    assert (error.code, error.message.startswith(words)) == (Code.LEARNER_LAGGING, True)
    assert "member promote 4 --wait" in error.hint
    assert 4 in done(run, kind=Change.PROMOTE, id=4, unsafe=True).after.voters


def test_a_learner_has_some_time_to_catch_up(cluster):
    run = cluster()
    done(run, kind=Change.ADD_LEARNER, id=4, addr="host4")
    assert list(done(run, kind=Change.PROMOTE, id=4).after.voters) == [1, 2, 3, 4]


def test_a_new_leader_first_applies_the_entries_in_its_log(cluster):
    """Whether node 4 is a member is known only when the new leader's own entry is committed."""
    run = cluster()
    nodes = run.world.nodes
    ask(run.world, 1, 3.0, member_change=Change(kind=Change.ADD_LEARNER, id=4, addr="host4"))
    assert run.wait(1000.0, lambda: nodes[2].raft.membership_log and nodes[3].raft.membership_log)
    run.kill(1)
    assert run.wait(9000.0, lambda: run.world.leader() is not None)
    leader = run.world.leader()
    assert 4 not in leader.raft.prs.ids()
    reply = done(run, at=leader.id, kind=Change.DEMOTE, id=1)
    assert (list(reply.before.learners), list(reply.after.learners)) == ([4], [1, 4])


@pytest.mark.long
def test_a_member_that_was_heard_over_a_one_way_link_is_not_said_to_run_for_ever(cluster):
    run = cluster()

    def is_said_to_run():
        return "node 3 runs" in run.world.nodes[1].engine.cluster.facts().remedies.get(3, "")

    run.sever({(1, 3), (2, 3)})
    assert run.wait(10_000.0, is_said_to_run)
    assert not run.wait(10_000.0, lambda: not is_said_to_run())
    run.freeze(3)
    assert run.wait(10_000.0, lambda: not is_said_to_run())


@pytest.mark.sample(1)
@pytest.mark.parametrize("unsafe", [False, True])
def test_a_leader_that_hears_of_later_members_takes_no_further_step(cluster, unsafe):
    run = cluster()
    leader = run.world.nodes[1]
    ask(run.world, 1, 60.0, member_change=Change(kind=Change.REMOVE, id=3, unsafe=unsafe))
    assert run.wait(5000.0, lambda: leader.engine.unapplied("BEGIN"))
    with leader.planned.holding():
        assert run.wait(5000.0, leader.raft.prs.is_in_membership_change)
        leader.engine.left_out(ConfState(voters=[2, 9], config_index=100))
    last = leader.raft.raft_log.last_index()
    assert not run.wait(1000.0, lambda: leader.raft.raft_log.last_index() > last)
