"""One operator's commands get true answers, whichever steps the cluster takes meanwhile."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from raftctl.commands import member
from raftwire.errors import Code
from tests.daemon.membership.reshaping import ctl, join, lead, phase, same_configuration
from tests.daemon.membership.test_membership_overlap import Gated, cluster, refusal
from tests.harness.processes import wait_for

__all__ = ["cluster"]

pytestmark = pytest.mark.long


def after_preview(monkeypatch: pytest.MonkeyPatch, steps: Callable[[], None]) -> None:
    progress = member._progress
    monkeypatch.setattr(member, "_progress", lambda session: steps() or progress(session))


def add_learner(cluster: Gated) -> None:
    join(cluster, 4)
    cluster.ask("add_learner", member=4).result()


@pytest.mark.parametrize(
    ("command", "succeeds"),
    [
        ("change --voters 1,2,4", True),
        ("begin --voters 1,2,4", True),
        ("change --voters 1,2", False),
        ("change --voters 1,2,4 --expect-config {index}", False),
    ],
)
def test_a_promotion_after_the_preview_matters_only_if_more_members_would_leave(
    cluster: Gated, monkeypatch: pytest.MonkeyPatch, command: str, succeeds: bool
) -> None:
    def promote() -> None:
        cluster.ask("promote", member=4, wait=True).result()
        same_configuration(cluster, (1,), voters=[1, 2, 3, 4])

    add_learner(cluster)
    after_preview(monkeypatch, promote)
    words = command.format(index=cluster[1].status().config.index).split()
    ran = ctl(cluster, 1, "member", *words, "--json")
    assert ran.json.get("error", {}).get("code") == (None if succeeds else Code.PRECONDITION)


def test_a_begin_is_repeated_just_before_its_step(
    cluster: Gated, monkeypatch: pytest.MonkeyPatch
) -> None:
    def begin() -> None:
        cluster.open("stable")
        wait_for("Begin", lambda: phase(cluster, 1) == "joint")

    add_learner(cluster)
    cluster.shut("stable")
    cluster.record("begin", voters=[1, 2])
    after_preview(monkeypatch, begin)
    assert ctl(cluster, 1, "member", "begin", "--voters", "1,2").code == 0


def test_a_removal_in_progress_is_no_replacement(cluster: Gated) -> None:
    add_learner(cluster)
    cluster.shut("joint")
    cluster.record("remove", member=3)
    cluster.reach("joint")
    answer = cluster.ask("replace", member=3, new_member=4, no_wait=True)
    assert refusal(answer) == Code.ALREADY_JOINT


def test_a_removal_after_an_abort_is_no_replacement(cluster: Gated) -> None:
    add_learner(cluster)
    cluster.shut("stable", "outcome")
    answer = cluster.ask("replace", member=3, new_member=4)
    cluster.reach("outcome")
    cluster.ask("abort", at=2).result()
    cluster.open("stable")
    cluster.ask("remove", at=2, member=3).result()
    cluster.open("outcome")
    assert refusal(answer) == Code.CANCELLED


def test_a_learner_has_not_replaced_a_voter_that_was_removed(cluster: Gated) -> None:
    add_learner(cluster)
    cluster.ask("remove", member=3).result()
    assert refusal(cluster.ask("replace", member=3, new_member=4)) == Code.UNKNOWN_MEMBER
    error = ctl(cluster, 2, "member", "replace", "3", "4", "--json").json["error"]
    assert "`raftctl member promote 4 --wait`" in error["hint"]
    assert ctl(cluster, 2, "member", "promote", "4", "--wait").code == 0
    assert cluster.ask("replace", member=3, new_member=4).result().unchanged


def test_the_replacement_of_a_learner_can_be_repeated(cluster: Gated) -> None:
    add_learner(cluster)
    join(cluster, 5)
    assert cluster.ask("replace", at=2, member=4, new_member=5).result().after.learners == [5]
    lead(cluster, 3)
    assert cluster.ask("replace", member=4, new_member=5).result().unchanged


def test_the_replacement_of_a_learner_can_be_repeated_after_a_restart(cluster: Gated) -> None:
    add_learner(cluster)
    join(cluster, 5)
    cluster.ask("replace", member=4, new_member=5).result()
    cluster[1].terminate()
    cluster.start()
    lead(cluster, 1)
    for dry_run in True, False:
        reply = cluster.ask("replace", member=4, new_member=5, dry_run=dry_run).result()
        assert reply.unchanged
        assert "`raftctl member promote 5 --wait`" in reply.warnings[0]
