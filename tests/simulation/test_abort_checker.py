"""The check of aborts tells a change that goes on from a command that arrives late."""

import pytest

from raftwire.proto.admin_pb2 import MemberChangeRequest as Change
from tests.harness.checkers import Violation
from tests.mutation.planted.all_mutants import MUTANTS
from tests.simulation.test_combined import apart, cluster, done

__all__ = ["cluster"]


@pytest.fixture
def run(cluster, monkeypatch):
    """Return a cluster whose learner 4 is cut off, and knows no leader."""
    monkeypatch.setattr("tests.simulation.combined.operator._COMMAND_SECONDS", (20.0,))
    run = cluster(4, delay_ms=10.0, mechanisms=("operator",))
    done(run, 1, kind=Change.DEMOTE, id=4)
    run.sever(apart([4], [1, 2, 3, 5, 6]))
    assert run.wait(10_000.0, lambda: not run.world.nodes[4].raft.leader_id)
    return run


def add_and_abort(run, late):
    """Abort the addition of node 5, while a command to add ``late``, if any, waits at node 4."""
    send, leader = run.mechanisms["operator"]._send, run.world.nodes[1]
    send(2, Change(kind=Change.ADD_VOTER, id=5, addr="host5"))
    assert run.wait(3000.0, lambda: not leader.planned.is_current())
    if late:
        run.kill(2)
        send(4, Change(kind=Change.ADD_VOTER, id=late, addr=f"host{late}"))
    assert run.wait(5000.0, lambda: leader.engine.unapplied("BEGIN"))
    send(1, Change(kind=Change.ABORT))
    run.wait(300.0)


@pytest.mark.sample(1)
@pytest.mark.parametrize("late", [5, 6])
def test_a_command_may_follow_the_abort_of_an_earlier_plan(run, late):
    add_and_abort(run, late)
    run.mend_all()
    assert run.wait(10_000.0, lambda: late in run.world.checker.conf.voters)


@pytest.mark.sample(1)
@pytest.mark.parametrize("late", [None, 5, 6])
def test_an_abort_that_keeps_the_plan_is_detected(run, late):
    with MUTANTS["combined-abort-keeps-the-plan"](), pytest.raises(Violation) as caught:
        add_and_abort(run, late)
    assert caught.value.check == ("answer_done" if late else "abort_final")


def test_a_finalize_without_a_command_is_a_violation(cluster):
    run = cluster()
    done(run, 1, kind=Change.BEGIN, voters=[1, 2])
    run.world.perform(1, lambda node: node.engine.call(node.raw.propose_finalize))
    with pytest.raises(Violation, match="without a command"):
        run.wait(1000.0)
