"""Addresses that a request corrects while a change is in progress."""

import pytest

from raftwire.errors import Code
from raftwire.proto.admin_pb2 import MemberChangeRequest as Change
from raftwire.proto.peer_pb2 import Announce
from tests.simulation.operating.commands import ask
from tests.simulation.test_aborts_between_leaders import _elect
from tests.simulation.test_combined import apart, change, cluster, done, heal

__all__ = ["cluster"]

MEMBERS = {"voters": [1, 2, 3], "learners": [4, 5]}
BEGIN = Change(kind=Change.BEGIN, addrs={4: "new", 5: "host5"}, **MEMBERS)
SET_ADDR = Change(kind=Change.SET_ADDR, id=4, addr="new", unsafe=True)


@pytest.fixture
def run(cluster):
    """A joint configuration that adds learner 5 to learner 4. Both are stopped."""
    run = cluster()
    run.kill(4)
    run.kill(5)
    done(run, 1, kind=Change.ADD_LEARNER, id=4, addr="host4")
    done(run, 1, kind=Change.BEGIN, addrs={5: "host5"}, **MEMBERS)
    return run


def _result(run, answer):
    """Return the error code of a request, and the address of node 4 after it."""
    heal(run)
    assert run.wait(30_000.0, answer.has_come)
    return answer.error and answer.error.code, run.world.leader().book.replicated[4]


def _ask_a_leader_that_is_replaced(run, command):
    log = run.world.nodes[1].raft.raft_log
    last = log.last_index()
    assert run.wait(1000.0, lambda: run.world.nodes[2].raft.raft_log.applied == last)
    run.cut |= apart([1], [2, 3])
    answer = ask(run.world, 1, 30.0, member_change=command)
    assert run.wait(1000.0, lambda: log.last_index() > last)
    _elect(run, 2)
    return answer


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("command", "expected"),
    [(BEGIN, (Code.CANCELLED, "host4")), (SET_ADDR, (None, "new"))],
    ids=["begin", "set-addr"],
)
def test_an_abort_withdraws_only_the_address_of_a_change(run, command, expected):
    run.cut.add((1, 2))
    run.world.perform(1, lambda node: node.engine.transfer_leader(2))
    answer = ask(run.world, 1, 30.0, member_change=command)
    assert run.wait(500.0, lambda: run.world.nodes[1].engine.proposals.held)
    done(run, 1, kind=Change.ABORT)
    assert _result(run, answer) == expected


@pytest.mark.sample(1)
@pytest.mark.parametrize("moved", [4, 5], ids=["of a learner", "of a dropped newcomer"])
def test_a_lost_address_does_not_follow_an_abort_at_the_next_leader(run, moved):
    command = Change(kind=Change.BEGIN, addrs={5: "host5", moved: "new"}, **MEMBERS)
    answer = _ask_a_leader_that_is_replaced(run, command)
    done(run, 2, kind=Change.ABORT)
    assert _result(run, answer) == (Code.CANCELLED, "host4")
    assert not run.world.checker.conf.joint


@pytest.mark.sample(1)
@pytest.mark.parametrize("command", [BEGIN, SET_ADDR], ids=["begin", "set-addr"])
@pytest.mark.parametrize("later", [False, True])
def test_the_next_leader_sets_a_lost_address_unless_it_has_a_later_one(run, command, later):
    answer = _ask_a_leader_that_is_replaced(run, command)
    if later:
        done(run, 2, kind=Change.SET_ADDR, id=4, addr="later", unsafe=True)
    assert _result(run, answer) == ((Code.CANCELLED, "later") if later else (None, "new"))


def test_a_change_that_finalizes_corrects_an_address_unless_it_is_refused(run):
    command = {"kind": Change.CHANGE, "addrs": {4: "new"}, **MEMBERS}
    assert _result(run, change(run, 1, expect_config=1, **command)) == (Code.PRECONDITION, "host4")
    assert _result(run, change(run, 1, **command)) == (None, "new")
    assert not run.world.checker.conf.joint


@pytest.mark.sample(1)
@pytest.mark.parametrize("aborted", [False, True])
def test_a_lost_plan_that_corrects_a_newcomer_does_not_follow_an_abort(cluster, aborted):
    run = cluster()
    run.fill(4)
    run.kill(5)
    plan = {"kind": Change.CHANGE, "voters": [1, 2, 4], "learners": [5], "no_wait": True}
    done(run, 1, addrs={4: "host4", 5: "host5"}, **plan)
    prs = run.world.nodes[1].raft.prs
    assert run.wait(3000.0, lambda: 4 in prs.ids() and not prs.auto_leave)
    answer = _ask_a_leader_that_is_replaced(run, Change(addrs={5: "new"}, **plan))
    if aborted:
        done(run, 2, kind=Change.ABORT)
    assert _result(run, answer)[0] == (Code.CANCELLED if aborted else None)
    recorded = run.world.leader().planned.request
    assert recorded is None if aborted else recorded.addrs[5] == "new"


@pytest.mark.sample(1)
@pytest.mark.parametrize("probe_seconds", [0.0, 0.1])
def test_a_change_that_finds_a_rollback_in_the_log_sets_no_address(run, probe_seconds):
    run.world.probe_seconds = probe_seconds
    ask(run.world, 1, 30.0, member_change=Change(kind=Change.ABORT))
    assert run.wait(100.0, lambda: run.world.nodes[1].engine.unapplied("ROLLBACK"))
    answer = change(run, 1, kind=Change.CHANGE, addrs={4: "new"}, **MEMBERS)
    assert _result(run, answer) == (Code.CANCELLED, "host4")


def test_a_change_that_only_corrects_an_address_says_so(run):
    done(run, 1, kind=Change.FINALIZE)
    for warnings in (["the address of node 4 was changed to new"], []):
        answer = change(run, 1, kind=Change.CHANGE, addrs={4: "new"}, **MEMBERS)
        assert _result(run, answer) == (None, "new")
        assert answer.response.member_change.warnings == warnings


@pytest.mark.sample(1)
@pytest.mark.parametrize("is_overtaken", [False, True])
@pytest.mark.parametrize("moved", [3, 4], ids=["of a demoted voter", "of a learner"])
def test_a_change_that_finalizes_a_demotion_corrects_an_address(run, moved, is_overtaken):
    members, leader = {"voters": [1, 2], "learners": [3, 4]}, run.world.nodes[1]
    done(run, 1, kind=Change.ABORT)
    done(run, 1, kind=Change.BEGIN, **members)
    run.kill(3)  # Or the cluster would go back to the address at which it answers.
    assert run.wait(5000.0, lambda: not leader.engine.cluster.reachable(3))
    if is_overtaken:  # The change ends during the probe.
        done(run, 1, kind=Change.FINALIZE, no_wait=True)
        run.world.probe_seconds = 1.0
    assert leader.raft.prs.is_in_membership_change()
    done(run, 1, kind=Change.CHANGE, addrs={moved: "new"}, **members)
    assert leader.book.replicated[moved] == "new"


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    "command",
    [
        Change(kind=Change.BEGIN, addrs={5: "new"}, **MEMBERS),
        Change(kind=Change.SET_ADDR, id=5, addr="new", unsafe=True),
    ],
    ids=["begin", "set-addr"],
)
def test_a_lost_address_does_not_replace_that_of_a_later_change(run, command):
    answer = _ask_a_leader_that_is_replaced(run, command)
    done(run, 2, kind=Change.ABORT)
    done(run, 2, kind=Change.BEGIN, addrs={5: "later"}, **MEMBERS)
    assert _result(run, answer)[0] == Code.CANCELLED
    assert run.world.leader().book.replicated[5] == "later"


@pytest.mark.sample(1)
@pytest.mark.parametrize("later", [False, True])
@pytest.mark.parametrize("is_begun", [False, True])
def test_a_lost_plan_corrects_a_newcomer_unless_a_later_one_has(cluster, later, is_begun):
    run = cluster()
    run.fill(4)
    run.kill(5)
    plan = {"kind": Change.BEGIN, "voters": [2, 3, 4], "learners": [5], "no_wait": True}
    done(run, 1, kind=Change.ADD_LEARNER, id=4, addr="host4")
    done(run, 1, addrs={5: "host5"}, **plan)
    answer = _ask_a_leader_that_is_replaced(run, Change(addrs={5: "new"}, **plan))
    leader = run.world.nodes[2]
    if later:
        done(run, 2, addrs={5: "later"}, **plan)
    if is_begun:
        run.mend(4)
        assert run.wait(15_000.0, leader.raft.prs.is_in_membership_change)
    code = _result(run, answer)[0]
    address = (leader.book.replicated if is_begun else leader.planned.request.addrs)[5]
    assert (code, address) == ((Code.CANCELLED, "later") if later else (None, "new"))


@pytest.mark.sample(1)
@pytest.mark.parametrize("kind", [Change.BEGIN, Change.CHANGE])
def test_a_dry_run_shows_the_corrected_address(run, kind):
    reply = done(run, 2, kind=kind, addrs={4: "new", 5: "host5"}, dry_run=True, **MEMBERS)
    assert reply.addrs[4] == "new"  # raftctl prints it in the command that starts the node.
    assert reply.warnings == ["the address of node 4 would be changed to new"]
    assert run.world.leader().book.replicated[4] == "host4"


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("earlier", "kind"),
    [(None, Change.BEGIN), (Change.BEGIN, Change.BEGIN), (Change.BEGIN, Change.CHANGE)],
)
def test_a_dry_run_foresees_the_address_of_a_member_that_leaves(cluster, earlier, kind):
    run = cluster()
    if earlier:
        done(run, 1, kind=earlier, voters=[1, 2])
    command = {"kind": kind, "voters": [1, 2], "addrs": {3: "new"}}
    warnings = done(run, 1, dry_run=True, **command).warnings
    is_set = done(run, 1, **command).addrs.get(3) == "new"
    assert ("the address of node 3 would be changed to new" in warnings) == is_set


@pytest.mark.parametrize("given", ["new", ""], ids=["given", "announced"])
def test_a_dry_run_shows_the_corrected_address_of_a_planned_newcomer(cluster, given):
    run, command = cluster(), {"kind": Change.ADD_LEARNER, "id": 4}
    with run.world.nodes[1].planned.holding():
        done(run, 1, addr="host4", no_wait=True, **command)
        if not given:
            run.world.nodes[1].peers.announced(Announce(id=4, addr="new"), direct=True)
        reply = done(run, 1, addr=given, dry_run=True, **command)
    assert "the address of node 4 would be changed to new" in reply.warnings


def test_a_dry_run_of_set_addr_shows_the_address(run):
    assert done(run, 1, kind=Change.SET_ADDR, id=4, addr="new", dry_run=True).addrs[4] == "new"


def test_a_dry_run_during_the_joint_step_has_the_addresses_for_the_start_command(cluster):
    run, command = cluster(), {"kind": Change.ADD_LEARNER, "id": 4, "addr": "host4"}
    leader = run.world.nodes[1]
    done(run, 1, no_wait=True, **command)
    assert run.wait(1000.0, leader.raft.prs.is_in_membership_change)
    with leader.planned.holding():
        assert done(run, 1, dry_run=True, **command).addrs == leader.book.replicated
