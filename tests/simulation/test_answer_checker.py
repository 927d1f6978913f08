"""The checker of answers does not take the daemon's word for what it cannot know."""

import pytest

from raftwire.proto.admin_pb2 import MemberChangeRequest as Change
from tests.harness.checkers import Violation
from tests.simulation.engine.node import SimCrash
from tests.simulation.operating.commands import ask
from tests.simulation.test_combined import REPLACE, cluster, done

__all__ = ["cluster"]


@pytest.fixture
def run(cluster):
    """Return a cluster with learner 4, which voter 3 has left."""
    run = cluster()
    done(run, 1, kind=Change.ADD_LEARNER, id=4, addr="host4")
    done(run, 1, kind=Change.REMOVE, id=3)
    assert run.serves(3000.0)
    return run


def test_a_warning_does_not_excuse_a_leader_that_has_applied_the_removal(run):
    run.world.nodes[1].applier.left_as_learner.clear()
    ask(run.world, 1, 10.0, member_change=Change(**REPLACE))
    with pytest.raises(Violation, match="nothing to do"):
        run.wait(3000.0)


def test_a_restarted_leader_may_warn_that_it_does_not_know_the_role(run):
    run.kill(1)
    run.kill(2)
    run.mend_all()
    assert run.serves(15_000.0)
    assert done(run, 1, **REPLACE).warnings


@pytest.mark.sample(1)
@pytest.mark.parametrize("crashes", [False, True])
def test_a_wrong_answer_is_a_violation_in_its_own_turn(run, crashes):
    """The test or the node may not live to see the next one."""
    node = run.world.nodes[1]
    node.applier.left_as_learner.clear()

    def then(_):
        if crashes:
            node.engine.fail(SimCrash())

    answer = ask(run.world, 1, 10.0, then, member_change=Change(**REPLACE))
    with pytest.raises(Violation, match="nothing to do"):
        run.wait(3000.0, answer.has_come)


def test_an_abort_must_not_roll_back_an_unexpected_configuration(run, monkeypatch):
    monkeypatch.setattr("raftd.membership.preconditions.check_expected_config", lambda *_: None)
    begin = done(run, 1, kind=Change.BEGIN, voters=[1, 2, 4]).index
    with pytest.raises(Violation, match="expects another configuration"):
        done(run, 1, kind=Change.ABORT, expect_config=begin - 1)
