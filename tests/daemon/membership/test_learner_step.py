"""The joint step that adds new voters as learners is a part of its plan, for every command."""

from __future__ import annotations

import pytest

from raftwire.errors import Code
from tests.daemon.membership.reshaping import (
    SECONDS,
    ctl,
    join,
    same_configuration,
    start_ctl,
)
from tests.daemon.membership.test_membership_overlap import Gated, cluster, refusal
from tests.harness.processes import wait_for

__all__ = ["cluster"]

pytestmark = pytest.mark.long


@pytest.fixture(autouse=True)
def _newcomer(cluster: Gated) -> None:
    join(cluster, 4)
    cluster.shut("joint")


@pytest.mark.parametrize(
    ("command", "option"),
    [("replace 3 4", ""), ("change --voters 1,2,4", "--force"), ("begin --voters 1,2,4", "")],
)
def test_a_repeated_command_joins_its_change(cluster: Gated, command: str, option: str) -> None:
    words = ["member", *command.split()]
    first = start_ctl(cluster, 1, *words)
    cluster.reach("joint")
    assert ctl(cluster, 2, *words, "--dry-run").code == 0
    cluster.shut("record")
    second = start_ctl(cluster, 2, *words, *option.split())
    cluster.reach("record")
    applied = cluster.catch_up()
    cluster.open("record")
    wait_for("the second record", lambda: cluster.catch_up() > applied)
    cluster.open("joint")
    for process in first, second:
        output = process.communicate(timeout=SECONDS)
        assert process.returncode == 0, output
    assert cluster[1].status().config.voters == [1, 2, 4]


@pytest.mark.parametrize("command", ["demote 2", "add 3", "add-learner 4"])
def test_another_command_is_told_of_the_plan(cluster: Gated, command: str) -> None:
    cluster.record("replace", member=3, new_member=4)
    cluster.reach("joint")
    ran = ctl(cluster, 2, "member", *command.split(), "--dry-run", "--json")
    assert ran.json.get("error", {}).get("code") == Code.CONF_PENDING


def test_a_change_stays_aborted_if_the_leader_dies_after_the_rollback(cluster: Gated) -> None:
    change = cluster.ask("replace", at=2, member=3, new_member=4)
    cluster.reach("joint")
    wait_for("Begin", lambda: cluster[2].status().config.joint)
    cluster.shut("record")
    cluster.ask("abort")
    same_configuration(cluster, (1, 2, 3), voters=[1, 2, 3])
    cluster[1].kill()
    cluster.open("joint", "record")
    cluster[1].start()
    assert refusal(change) == Code.CANCELLED
