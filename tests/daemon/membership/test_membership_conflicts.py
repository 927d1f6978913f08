"""Membership commands that contradict each other, or meet entries in flight, get true answers."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from raftctl.commands import member
from raftwire import AdminError
from raftwire.admin import MemberKind
from raftwire.errors import Code, Outcome
from tests.daemon.membership.reshaping import (
    ctl,
    join,
    lead,
    member_status,
    phase,
    same_configuration,
)
from tests.daemon.membership.test_membership_overlap import Answer, Gated, cluster, refusal
from tests.harness.processes import wait_for

__all__ = ["cluster"]

pytestmark = pytest.mark.long


def outcome(answer: Answer) -> Outcome:
    try:
        answer.result()
    except AdminError as error:
        return error.outcome
    return Outcome.APPLIED


@contextmanager
def timed_out(cluster: Gated, kind: MemberKind, **what: Any) -> Iterator[None]:
    """Keep the entry of a command that has timed out in flight."""
    cluster.shut("commit")
    assert outcome(cluster.ask(kind, seconds=0.3, **what)) is Outcome.UNKNOWN
    yield
    cluster.open("commit")


def arrived(cluster: Gated, kind: MemberKind, **what: Any) -> Answer:
    cluster.forget("request")
    answer = cluster.ask(kind, **what)
    cluster.reach("request")
    cluster[1].status()
    return answer


def test_a_plan_in_flight_is_not_replaced(cluster: Gated) -> None:
    cluster.shut("stable")
    with timed_out(cluster, "demote", member=3):
        second = arrived(cluster, "demote", member=2, no_wait=True)
    assert refusal(second) == Code.CONF_PENDING


def test_no_step_follows_a_cancellation_in_flight(cluster: Gated) -> None:
    cluster.shut("stable")
    first = cluster.ask("remove", member=3, force=True)
    cluster.reach("stable")
    with timed_out(cluster, "abort"):
        cluster.open("stable")
        cluster.forget("poll")
        cluster.reach("poll")
        assert phase(cluster, 1) == "preparing"
    assert outcome(first) is Outcome.NOT_APPLIED


def test_a_command_after_a_cancellation_in_flight_is_checked_as_a_new_one(cluster: Gated) -> None:
    cluster.shut("stable")
    cluster.record("demote", member=3)
    with timed_out(cluster, "abort"):
        second = arrived(cluster, "demote", member=3, no_wait=True, expect_config=999)
    assert refusal(second) == Code.PRECONDITION


def test_a_waiting_begin_does_not_become_one_that_finalizes(cluster: Gated) -> None:
    cluster.shut("stable")
    cluster.record("begin", voters=[1, 2])
    second = cluster.ask("begin", voters=[1, 2], auto_finalize=True, no_wait=True)
    assert refusal(second) == Code.CONF_PENDING


def test_a_learner_that_awaits_promotion_is_not_called_demoted(cluster: Gated) -> None:
    cluster.await_promotion()
    assert outcome(cluster.ask("demote", member=4)) is Outcome.NOT_APPLIED


def test_a_begin_is_refused_once_its_finalize_is_recorded(cluster: Gated) -> None:
    cluster.ask("begin", voters=[1, 2]).result()
    cluster.shut("joint")
    cluster.record("finalize")
    assert refusal(cluster.ask("begin", voters=[1, 2])) == Code.CONF_PENDING


def test_a_satisfied_request_is_refused_if_the_plan_undoes_it(cluster: Gated) -> None:
    cluster.shut("stable")
    cluster.record("remove", member=3)
    assert refusal(cluster.ask("change", voters=[1, 2, 3])) == Code.CONF_PENDING
    assert refusal(cluster.ask("add", member=3, dry_run=True)) == Code.CONF_PENDING
    assert cluster.ask("add", member=2).result().unchanged


def test_a_queued_change_removes_no_node_that_another_has_promoted(cluster: Gated) -> None:
    join(cluster, 4)
    cluster.ask("add_learner", member=4).result()
    cluster.shut("stable")
    cluster.record("promote", member=4, wait=True)
    cluster.ask_slowly("promote", member=4, wait=True)
    queued = arrived(cluster, "change", voters=[1, 2])
    cluster.open("stable")
    same_configuration(cluster, (1,), voters=[1, 2, 3, 4])
    cluster.open("probe")
    assert refusal(queued) == Code.PRECONDITION


@pytest.mark.parametrize("command", ["change --voters 1,2", "finalize"])
def test_only_the_confirmed_members_leave(
    cluster: Gated, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    def hesitate(*_: object) -> None:
        if command == "finalize":
            cluster.ask("abort").result()
            cluster.ask("begin", voters=[1, 3]).result()
        else:
            join(cluster, 4)
            cluster.ask("add", member=4, wait=True).result()

    if command == "finalize":
        cluster.ask("begin", voters=[1, 2]).result()
    monkeypatch.setattr(member, "_confirm_leaving", hesitate)
    ran = ctl(cluster, 1, "member", *command.split(), "--json")
    assert not member_status(cluster, 1).config.removed
    assert ran.json["error"]["code"] == Code.PRECONDITION


def test_a_rollback_that_may_be_lost_denies_no_second_command(cluster: Gated) -> None:
    cluster.shut("stable", "joint")
    cluster.record("demote", member=3)
    second = cluster.ask_slowly("demote", member=3)
    cluster.open("stable")
    cluster.reach("joint")
    cluster[2].kill()
    cluster[3].kill()
    cluster.ask("abort")
    cluster.reach("abort")
    cluster.open("probe")
    assert outcome(second) is Outcome.UNKNOWN


def test_a_change_that_was_made_and_reversed_is_not_denied(cluster: Gated) -> None:
    lead(cluster, 2)
    cluster.shut("outcome")
    first = cluster.ask("demote", member=3)
    same_configuration(cluster, (1, 2), voters=[1, 2])
    cluster.ask("promote", at=2, member=3, wait=True).result()
    same_configuration(cluster, (1, 2), voters=[1, 2, 3])
    cluster.open("outcome")
    assert outcome(first) is not Outcome.NOT_APPLIED


def test_a_removal_by_another_change_is_no_success(cluster: Gated) -> None:
    cluster.shut("stable", "outcome")
    first = cluster.ask("change", voters=[2])
    cluster.reach("outcome")
    cluster.ask("abort", at=2).result()
    lead(cluster, 2)
    cluster.ask("remove", at=2, member=1).result()
    wait_for("the removal", lambda: cluster[1].status().role == "removed")
    cluster.open("outcome")
    assert outcome(first) is not Outcome.APPLIED


def test_a_lost_abort_does_not_report_the_end_of_an_earlier_change(cluster: Gated) -> None:
    join(cluster, 4)
    cluster.ask("add_learner", member=4).result()
    cluster.shut("stable")
    cluster.record("demote", member=3)
    cluster.shut("lost")
    abort = cluster.ask("abort")
    cluster.reach("lost")
    cluster.ask("abort", at=2).result()
    cluster.open("stable")
    cluster.ask("remove", member=4).result()
    cluster.open("lost")
    assert outcome(abort) is Outcome.UNKNOWN


def test_a_campaign_ends_with_the_abort_that_it_has_failed(cluster: Gated) -> None:
    cluster.ask("begin", voters=[1, 3]).result()
    cluster.catch_up()
    cluster[3].kill()
    wait_for("no leader", lambda: not (cluster[1].status().leader or cluster[2].status().leader))
    cluster[2].signal(signal.SIGSTOP)
    assert outcome(cluster.ask("abort", seconds=0.3, campaign=True)) is Outcome.NOT_APPLIED
    assert phase(cluster, 1) == "joint"


def test_the_status_says_that_a_promotion_waits_for_a_change(cluster: Gated) -> None:
    cluster.await_promotion()
    cluster.shut("stable")
    cluster.record("change", voters=[1, 2])
    assert "after the change" in member_status(cluster, 1).waits_for[4]


def test_the_plan_of_a_change_that_is_done_refuses_no_command(cluster: Gated) -> None:
    cluster.ask("begin", voters=[1, 2], learners=[3]).result()
    cluster.shut("stable")
    cluster.ask("change", voters=[1, 2], learners=[3]).result()
    assert not cluster.ask("remove", member=3, dry_run=True).result().after.learners
    following = arrived(cluster, "remove", member=3)
    cluster.open("stable")
    assert following.result().after.removed == [3]
