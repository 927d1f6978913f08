"""A change that keeps the voters checks the tolerance that it reports."""

import pytest

from raftwire.proto.admin_pb2 import MemberChangeRequest as Change
from tests.simulation.test_combined import OLD, cluster, done

__all__ = ["cluster"]

BEGIN = {"kind": Change.BEGIN, "voters": OLD, "learners": [4], "addrs": {4: "host4"}}
ADD = {"kind": Change.ADD_LEARNER, "id": 4, "addr": "host4"}


@pytest.mark.parametrize("tolerance", [0, 1])
@pytest.mark.parametrize(
    "commands",
    [[BEGIN], [ADD], [BEGIN, {"kind": Change.FINALIZE}], [ADD, {"kind": Change.REMOVE, "id": 4}]],
    ids=["begin", "add-learner", "finalize", "remove"],
)
def test_a_voter_that_has_just_frozen_does_not_count(cluster, commands, tolerance):
    run = cluster()
    for command in commands[:-1]:
        done(run, 1, **command)
    if not tolerance:
        run.freeze(2)
    assert done(run, 1, **commands[-1]).quorum_after.tolerance == tolerance
