"""A change that keeps the voters checks the tolerance that it reports."""

from dataclasses import replace

import pytest

from raftd.consensus.sync import Lag
from raftwire.proto.admin_pb2 import MemberChangeRequest as Change
from tests.simulation.operating.commands import ask
from tests.simulation.test_combined import OLD, cluster, done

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


@pytest.mark.parametrize("tolerance", [0, 1])
@pytest.mark.parametrize("name", COMMANDS)
def test_a_voter_that_has_just_frozen_does_not_count(cluster, name, tolerance):
    run = cluster()
    command = prepare(run, name)
    if not tolerance:
        run.freeze(2)
    assert done(run, 1, **command).quorum_after.tolerance == tolerance


@pytest.mark.parametrize("name", [*COMMANDS, "add"])
def test_a_frozen_voter_does_not_use_up_the_timeout(cluster, name):
    run = cluster(delay_ms=10.0)
    command = {**ADD, "kind": Change.ADD} if name == "add" else prepare(run, name)
    run.freeze(2)
    assert done(run, 1, seconds=0.8, **command).quorum_after.tolerance == 0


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
