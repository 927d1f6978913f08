"""Retries of the clients: which errors, when, and the outcome of all attempts."""

from __future__ import annotations

from typing import Any

import pytest

from raftwire import admin
from raftwire._transport._attempts import (
    Attempts,
    StreamAttempts,
    connection_lost,
    not_greeted,
    timed_out,
)
from raftwire._transport._socket import cannot_connect
from raftwire.admin import Call
from raftwire.errors import AdminError, Code, Outcome
from raftwire.lock import Lease

WRITE = admin.propose(b"x")
KEYED = admin.propose(b"x", "key")
READ = admin.read_index()


def attempts(call: Call[Any], *, sockets: int = 1, **options: bool) -> Attempts:
    return Attempts(call, 10.0, sockets=sockets, **options)


def unreachable(path: str = "/s") -> AdminError:
    return cannot_connect(path, OSError(2, "No such file or directory"))


def test_each_socket_is_tried_once_more() -> None:
    tries = attempts(WRITE, sockets=2, waits_for_start=False)
    assert tries.after(unreachable("/a"), 0.0) == 0.0
    assert tries.after(unreachable("/b"), 0.0) == 0.0
    with pytest.raises(AdminError, match=r"/a: no such socket.*; /b: no such socket") as final:
        tries.after(unreachable("/a"), 0.0)
    assert final.value.code is Code.CONNECT
    assert final.value.outcome is Outcome.NOT_APPLIED


def test_a_keyed_write_is_repeated_with_growing_pauses() -> None:
    tries = attempts(KEYED)
    lost = connection_lost(KEYED, "/s")
    delays = [tries.after(lost, 0.0) for _ in range(9)]
    assert delays == sorted(delays)
    assert delays[0] == 0.01
    assert delays[-1] == 0.5


@pytest.mark.parametrize("call", [WRITE, KEYED, READ, admin.campaign()], ids=lambda call: call.body)
def test_a_refused_request_is_sent_again_after_the_time_that_the_node_gives(
    call: Call[Any],
) -> None:
    refusal = AdminError(Code.OVERLOADED, "x", retry_after_ms=700)
    assert attempts(call).after(refusal, 0.0) == 0.7
    with pytest.raises(AdminError):
        attempts(call).after(refusal, 9.4)
    with pytest.raises(AdminError):
        attempts(call, retries=False).after(refusal, 0.0)
    with pytest.raises(AdminError):
        attempts(call).after(AdminError(Code.TOO_LARGE, "x"), 0.0)


@pytest.mark.parametrize(
    "error",
    [
        connection_lost(WRITE, "/s"),
        AdminError(Code.LEADERSHIP_LOST_UNKNOWN, "x"),
        # A lost election and a pending membership change are results, not refusals.
        AdminError(Code.CAMPAIGN_LOST, "x"),
        AdminError(Code.CONF_PENDING, "x"),
    ],
    ids=lambda error: error.code,
)
def test_a_write_without_a_key_is_not_sent_again_after(error: AdminError) -> None:
    with pytest.raises(AdminError) as final:
        attempts(WRITE).after(error, 0.0)
    assert final.value is error


def test_the_outcome_covers_all_attempts() -> None:
    tries = attempts(KEYED)
    tries.after(connection_lost(KEYED, "/s"), 0.0)
    with pytest.raises(AdminError, match=r"earlier attempt is unknown.*no leader") as final:
        tries.after(AdminError(Code.NO_LEADER, "no leader"), 9.99)
    assert final.value.outcome is Outcome.UNKNOWN
    assert final.value.exit_code == 6
    assert final.value.details["last_code"] == "NO_LEADER"


def test_a_lease_that_was_not_renewed_is_tried_again_before_it_ends() -> None:
    lease = Lease(9)
    assert 2.9 < lease.pause <= 3.0
    lease.good_until -= 6  # One renewal was due, and got no answer.
    assert lease.pause < 0.5
    assert lease.patience > 2.5


@pytest.mark.parametrize("call", [WRITE, KEYED, READ], ids=["write", "keyed", "read"])
def test_a_call_waits_for_a_daemon_to_restart_until_its_last_moments(call: Call[Any]) -> None:
    tries, now = attempts(call), 0.0
    with pytest.raises(AdminError) as final:  # noqa: PT012
        while True:
            now += tries.after(unreachable(), now)
    assert 9.85 < now < 10
    assert (final.value.code, final.value.outcome) == (Code.CONNECT, Outcome.NOT_APPLIED)


def test_a_write_waits_while_the_cluster_version_is_raised() -> None:
    assert attempts(WRITE).after(AdminError(Code.UNSUPPORTED, "x", retryable=True), 0.0) > 0
    with pytest.raises(AdminError):
        attempts(WRITE).after(AdminError(Code.UNSUPPORTED, "x"), 0.0)


def test_only_a_keyed_write_waits_if_the_client_does_not() -> None:
    for call in (READ, WRITE, KEYED):
        tries = attempts(call, waits_for_start=False)
        assert tries.after(unreachable(), 0.0) == 0.0
        if call is KEYED:
            assert tries.after(unreachable(), 0.0) > 0
        else:
            with pytest.raises(AdminError):
                tries.after(unreachable(), 0.0)


@pytest.mark.parametrize(
    ("number", "code", "message"),
    [
        (2, Code.CONNECT, "raftd does not run here"),
        (111, Code.CONNECT, "no process listens"),
        (13, Code.PERMISSION, "no permission"),
        (24, Code.CONNECT, "cannot connect"),
    ],
)
def test_the_error_of_a_failed_connect(number: int, code: Code, message: str) -> None:
    error = cannot_connect("/s", OSError(number, "why"))
    assert error.code is code
    assert message in error.message
    assert error.details["socket"] == "/s"


NO_MAJORITY = AdminError(Code.NO_QUORUM, "no majority")


@pytest.mark.parametrize(
    ("earlier", "last", "last_seconds", "cause"),
    [
        ([NO_MAJORITY], timed_out(READ, 9), 2, "no majority"),
        ([NO_MAJORITY, unreachable(), unreachable()], not_greeted("/s"), 0, "no majority"),
        ([NO_MAJORITY, *[unreachable()] * 4], unreachable(), 0, "no such socket"),
        ([unreachable()] * 4, not_greeted("/s"), 0, "no such socket"),
        ([unreachable()] * 4, not_greeted("/s"), 2, "does not answer"),
        ([unreachable()] * 4, timed_out(READ, 9), 2, "no answer"),
    ],
    ids=["held", "two are down", "all have gone", "no time to connect", "not greeted", "silent"],
)
def test_the_cause_of_a_streams_timeout(
    earlier: list[AdminError], last: AdminError, last_seconds: float, cause: str
) -> None:
    reading = stream_attempts(has_begun=False)
    for error in earlier:
        reading.after(error, 0.0)
    reading.tried_at = reading.deadline - last_seconds
    with pytest.raises(AdminError, match=cause):
        reading.after(last, reading.deadline)


def test_a_watch_does_not_call_a_node_that_has_ended_suspended() -> None:
    reading = stream_attempts(has_begun=True)
    reading.after(unreachable(), 0.0)
    reading.tried_at = reading.deadline
    with pytest.raises(AdminError, match="no such socket"):
        reading.after(not_greeted("/s"), reading.deadline)


@pytest.mark.parametrize(("down", "cause"), [(2, "no majority"), (3, "no such socket")])
def test_a_watch_times_out_between_two_members(down: int, cause: str) -> None:
    reading = stream_attempts(has_begun=True)
    for error in [NO_MAJORITY, *[unreachable()] * down] * 2:
        reading.after(error, 0.0)
    reading.tried_at = reading.deadline
    with pytest.raises(AdminError, match=cause):
        reading.after(not_greeted("/s"), reading.deadline)


def test_an_idle_watch_times_out_after_it_has_changed_its_member() -> None:
    reading = stream_attempts(has_begun=True)
    reading.after(NO_MAJORITY, 0.0)
    with pytest.raises(AdminError, match="no answer"):
        reading.after(timed_out(READ, 9), reading.deadline)


def stream_attempts(*, has_begun: bool) -> StreamAttempts:
    return StreamAttempts(
        lambda: attempts(READ, sockets=3),
        resumable=True,
        has_choice=True,
        resume_timeout=10,
        persistent=True,
        timeout=9,
        has_begun=has_begun,
    )


def fail(tries: Attempts, error: AdminError, now: float = 0.0) -> float:
    tries.blame(error.details.get("socket", "/answers"), error)
    return tries.after(error, now)


@pytest.mark.parametrize("code", [Code.OUTVOTED, Code.NOT_MEMBER])
@pytest.mark.parametrize("outage", [unreachable(), NO_MAJORITY])
@pytest.mark.parametrize("call", [READ, WRITE])
def test_a_member_that_may_not_serve_does_not_end_the_wait_for_another(
    call: Call[Any], outage: AdminError, code: Code
) -> None:
    tries, refusal = attempts(call, sockets=2), AdminError(code, "ask another")
    for _ in range(5):
        fail(tries, outage)
        assert fail(tries, refusal) > 0
    with pytest.raises(AdminError, match=code):  # Now both refuse.
        fail(tries, refusal)


OUTVOTED = AdminError(Code.OUTVOTED, "node 3 is outvoted")


def test_a_client_that_awaits_no_restart_gets_the_refusal_at_once() -> None:
    tries = attempts(READ, sockets=2, waits_for_start=False)
    fail(tries, unreachable())
    with pytest.raises(AdminError, match="OUTVOTED"):
        fail(tries, OUTVOTED)


def test_an_endpoint_that_stays_unreachable_does_not_hide_the_refusal() -> None:
    tries = attempts(READ, sockets=2)
    fail(tries, OUTVOTED)
    with pytest.raises(AdminError, match="OUTVOTED"):
        fail(tries, unreachable(), tries.deadline)


def test_a_watch_outlasts_an_outage_unless_all_members_are_outvoted() -> None:
    reading = stream_attempts(has_begun=True)
    reading.deadline, late = float("inf"), reading.attempts.deadline + 1
    for error in (unreachable(), OUTVOTED, OUTVOTED) * 3:
        assert reading.after(error, late) > 0
    with pytest.raises(AdminError, match="OUTVOTED"):
        reading.after(OUTVOTED, late)


@pytest.mark.parametrize(
    ("codes", "retryable"),
    [
        ((Code.OUTVOTED, Code.CONNECT), True),
        ((Code.CONNECT, Code.OUTVOTED), True),
        ((Code.NO_QUORUM, Code.OUTVOTED), True),
        ((Code.OUTVOTED, Code.OUTVOTED), False),
        ((Code.CONNECT, Code.OUTVOTED, Code.OUTVOTED), False),
    ],
)
def test_the_refusal_is_retryable_while_another_member_may_return(codes, retryable) -> None:
    tries = attempts(READ, sockets=2)
    *earlier, last = (AdminError(code, "") for code in codes)
    for error in earlier:
        fail(tries, error)
    with pytest.raises(AdminError, match="OUTVOTED") as caught:
        fail(tries, last, tries.deadline)
    assert caught.value.retryable is retryable
