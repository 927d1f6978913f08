"""A member repeats a request whose answer was lost, after another operator's later change.

The table has every kind of request against every kind of later change. Nodes 1 to 3 vote, 4 and 6
are learners, and 5 is new. Node 6 is asked, so that no change waits for it while it is away.
"""

import itertools

import pytest

from raftwire.errors import Outcome
from raftwire.proto.admin_pb2 import MemberChangeRequest as Change
from tests.simulation.operating.commands import ask
from tests.simulation.test_combined import apart, cluster, done

__all__ = ["cluster"]

ASKED = 6
GROW = {"voters": [1, 2, 3, 4]}
NEWCOMER = {"id": 5, "addr": "host5"}
REQUESTS = {
    "begin": {"kind": Change.BEGIN, **GROW},
    "begin and finalize": {"kind": Change.BEGIN, "auto_finalize": True, **GROW},
    "change": {"kind": Change.CHANGE, **GROW},
    "change with an address": {"kind": Change.CHANGE, "addrs": {4: "host4"}, **GROW},
    "change that finalizes": {"kind": Change.CHANGE, **GROW},
    "finalize": {"kind": Change.FINALIZE},
    "abort": {"kind": Change.ABORT},
    "add": {"kind": Change.ADD, "wait": True, **NEWCOMER},
    "add learner": {"kind": Change.ADD_LEARNER, **NEWCOMER},
    "add voter": {"kind": Change.ADD_VOTER, **NEWCOMER},
    "promote": {"kind": Change.PROMOTE, "id": 4},
    "demote": {"kind": Change.DEMOTE, "id": 3},
    "remove": {"kind": Change.REMOVE, "id": 3},
    "replace": {"kind": Change.REPLACE, "id": 3, "new_id": 5, "addr": "host5"},
    "set address": {"kind": Change.SET_ADDR, "id": 4, "addr": "first", "unsafe": True},
}
AFTER_A_BEGIN = {"change that finalizes", "finalize", "abort"}


def members(run):
    return run.world.nodes[1].raft.prs.to_conf_state()


def end_joint(run, kind=Change.FINALIZE):
    if members(run).voters_outgoing:
        done(run, 1, kind=kind)


def nothing(run):
    pass


def go_back(run):
    end_joint(run, Change.ABORT)
    voters = {1, 2, 3} - {*members(run).removed}
    done(run, 1, kind=Change.CHANGE, voters=voters, learners=others(run))


def others(run):
    now = members(run)
    return {*now.voters, *now.learners} - {1, 2, 3}


def demote_another(run):
    end_joint(run)
    done(run, 1, kind=Change.DEMOTE, id=2)


def finalize_and_go_back(run):
    end_joint(run)
    go_back(run)


def remove_the_subject(run):
    end_joint(run)
    done(run, 1, kind=Change.REMOVE, id=max(others(run) - {ASKED}))


def begin_another(run):
    end_joint(run)
    done(run, 1, kind=Change.BEGIN, voters={*members(run).voters} - {2})


def begin_the_same(run):
    go_back(run)
    done(run, 1, kind=Change.BEGIN, voters={*members(run).voters, 4}, unsafe=True)


def leave_a_change_waiting(run):
    end_joint(run)
    run.fill(2)
    run.wait(1500.0)
    done(run, 1, kind=Change.CHANGE, voters=[2], no_wait=True, learners=[1, *others(run)])


def move_a_stopped_member(run):
    subject = max(others(run) - {ASKED})
    run.kill(subject)
    done(run, 1, kind=Change.SET_ADDR, id=subject, addr="later", unsafe=True)


LATER = [
    nothing,
    go_back,
    finalize_and_go_back,
    demote_another,
    remove_the_subject,
    begin_another,
    begin_the_same,
    leave_a_change_waiting,
    move_a_stopped_member,
]


def state_of(run):
    leader = run.world.leader()
    addresses = dict(leader.book.replicated)
    return leader.raft.prs.to_conf_state(), leader.planned.request, addresses


def start(cluster, name):
    run = cluster(delay_ms=10.0)
    addresses = {4: "host4", ASKED: f"host{ASKED}"}
    done(run, 1, kind=Change.CHANGE, voters=[1, 2, 3], learners=[4, ASKED], addrs=addresses)
    if name in AFTER_A_BEGIN:
        done(run, 1, kind=Change.BEGIN, **GROW)
    if name == "set address":
        run.kill(4)  # Or the leader would correct the address.
    run.wait(500.0)
    return run


def ask_and_go_away(run, name, *, arrives):
    """Return the pending answer of a member that is frozen and cut off just after it has asked."""
    answer = ask(run.world, ASKED, 60.0, member_change=Change(**REQUESTS[name]))
    if not arrives:
        run.cut.add((ASKED, 1))
    run.wait(15.0)
    run.freeze(ASKED)
    run.sever(apart([ASKED], range(1, 6)))
    run.wait(1000.0)
    return answer


def come_back(run, answer):
    run.mend(ASKED)
    assert run.wait(65_000.0, answer.has_come)
    run.wait(1000.0)


def cases():
    short = {("change", demote_another), ("set address", move_a_stopped_member)}
    for name, later in itertools.product(REQUESTS, LATER):
        marks = () if (name, later) in short else pytest.mark.long
        yield pytest.param(name, later, id=f"{name}-{later.__name__}", marks=marks)


def test_the_table_has_every_kind_of_request():
    assert {request["kind"] for request in REQUESTS.values()} == {*Change.Kind.values()} - {0}


@pytest.mark.sample(1)
@pytest.mark.parametrize(("name", "later"), list(cases()))
def test_a_request_takes_effect_once_and_is_not_denied(cluster, name, later):
    run = start(cluster, name)
    before = state_of(run)
    answer = ask_and_go_away(run, name, arrives=True)
    assert state_of(run) != before
    later(run)
    run.wait(500.0)
    expected = state_of(run)
    come_back(run, answer)
    assert state_of(run) == expected
    if answer.error is not None:
        assert later is not nothing
        assert answer.error.outcome is Outcome.UNKNOWN


@pytest.mark.long
@pytest.mark.parametrize("later", LATER)
def test_the_repeated_abort_of_a_plan_at_most_gives_up_an_unfinished_change(cluster, later):
    run = start(cluster, "abort a plan")
    run.fill(4)
    run.wait(1500.0)
    done(run, 1, kind=Change.CHANGE, no_wait=True, **GROW)
    assert run.wait(1000.0, lambda: run.world.nodes[ASKED].planned.request)
    answer = ask_and_go_away(run, "abort", arrives=True)
    assert state_of(run)[1] is None
    run.free_space(4)
    later(run)
    run.wait(500.0)
    expected, _, addresses = state_of(run)
    come_back(run, answer)
    assert members(run).voters == (expected.voters_outgoing or expected.voters)
    assert state_of(run)[1:] == (None, addresses)
    assert answer.error is None or answer.error.outcome is Outcome.UNKNOWN


@pytest.mark.parametrize("name", ["change", pytest.param("finalize", marks=pytest.mark.long)])
def test_a_member_that_sees_two_changes_at_once_does_not_deny_the_first(cluster, name):
    run = start(cluster, name)
    node = run.world.nodes[ASKED]
    outcomes, waiting = node.membership.outcomes, []
    complete = outcomes.complete

    async def after_a_pause(request, reply, deadline):
        waiting.append(reply)
        await node.engine.until(lambda: 2 in node.raft.prs.configuration.learners, deadline)
        await complete(request, reply, deadline)

    outcomes.complete = after_a_pause
    answer = ask(run.world, ASKED, 60.0, member_change=Change(**REQUESTS[name]))
    assert run.wait(10_000.0, lambda: waiting and 4 in members(run).voters)
    run.wait(500.0)
    demote_another(run)
    assert run.wait(65_000.0, answer.has_come)
    assert answer.error.outcome is Outcome.UNKNOWN


@pytest.mark.long
@pytest.mark.parametrize("name", REQUESTS)
def test_a_request_that_never_arrived_is_carried_out_when_it_is_repeated(cluster, name):
    run = start(cluster, name)
    before = state_of(run)
    answer = ask_and_go_away(run, name, arrives=False)
    assert state_of(run) == before
    come_back(run, answer)
    assert answer.error is None
    assert state_of(run) != before


def test_a_repeated_request_sets_all_its_addresses(cluster, monkeypatch):
    run = start(cluster, "set address")
    run.kill(3)
    run.wait(4000.0)
    addresses = {3: "third", 4: "fourth"}
    request = {"kind": Change.CHANGE, "voters": [1, 2, 3], "addrs": addresses}
    monkeypatch.setitem(REQUESTS, "move two", request)
    answer = ask_and_go_away(run, "move two", arrives=False)
    come_back(run, answer)
    assert answer.error is None
    assert state_of(run)[2].items() >= addresses.items()


@pytest.mark.long
def test_the_move_of_another_member_does_not_cancel_a_repeated_address(cluster):
    run = start(cluster, "set address")
    answer = ask_and_go_away(run, "set address", arrives=False)
    run.kill(3)
    done(run, 1, kind=Change.SET_ADDR, id=3, addr="third", unsafe=True)
    come_back(run, answer)
    assert answer.error is None
    assert state_of(run)[2][4] == "first"


@pytest.mark.long
def test_a_change_that_has_waited_does_not_bring_back_an_old_address(cluster):
    run = start(cluster, "change")
    run.fill(4)
    run.wait(1500.0)
    done(run, 1, kind=Change.CHANGE, addrs={ASKED: f"host{ASKED}"}, no_wait=True, **GROW)
    run.kill(ASKED)
    done(run, 1, kind=Change.SET_ADDR, id=ASKED, addr="later", unsafe=True)
    run.free_space(4)
    assert run.wait(30_000.0, lambda: 4 in members(run).voters)
    assert state_of(run)[2][ASKED] == "later"


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ({"voters": [1, 2, 3], "learners": [ASKED]}, {"kind": Change.ADD_LEARNER, **NEWCOMER}),
        pytest.param(
            {"voters": [1, 2, 3], "learners": [4, 5, ASKED], "addrs": {5: "host5"}},
            {"kind": Change.REMOVE, "id": 4},
            marks=pytest.mark.long,
        ),
    ],
)
def test_a_change_of_learners_is_not_denied_after_another_one(cluster, first, second):
    run = start(cluster, "change")
    node = run.world.nodes[ASKED]
    outcomes, waiting = node.membership.outcomes, []
    complete = outcomes.complete

    async def after_a_pause(request, reply, deadline):
        waiting.append(reply)
        await node.engine.until(lambda: len(waiting) > 1, deadline)
        await complete(request, reply, deadline)

    outcomes.complete = after_a_pause
    answer = ask(run.world, ASKED, 60.0, member_change=Change(kind=Change.CHANGE, **first))
    assert run.wait(10_000.0, lambda: waiting and members(run).learners == first["learners"])
    run.wait(500.0)
    done(run, 1, **second)
    run.wait(500.0)
    waiting.append(None)
    assert run.wait(65_000.0, answer.has_come)
    assert answer.error.outcome is Outcome.UNKNOWN


def repeat_and_abort_in_vain(run, request):
    """Return the answer to a request that an abort overtakes while node 2 is frozen."""
    answer = ask(run.world, 1, 60.0, member_change=request)
    run.wait(10.0)
    abort = ask(run.world, 1, 0.1, member_change=Change(kind=Change.ABORT))
    assert run.wait(10_000.0, lambda: abort.has_come() and not run.world.nodes[1].engine.is_leader)
    run.revive(2)
    assert run.wait(60_000.0, lambda: answer.has_come() and 4 in run.world.checker.conf.voters)
    return answer


@pytest.mark.sample(1)
@pytest.mark.parametrize("step", ["FINALIZE", "SIMPLE"])
@pytest.mark.parametrize("wait", [False, True])
def test_a_repeated_add_is_not_denied_after_an_abort_that_came_too_late(cluster, wait, step):
    run = cluster(2, delay_ms=10.0)
    leader, add = run.world.nodes[1].engine, Change(kind=Change.ADD, id=4, addr="host4", wait=wait)
    ask(run.world, 1, 60.0, member_change=add)
    assert run.wait(1000.0, lambda: leader.unapplied(step))
    run.freeze(2)
    second = repeat_and_abort_in_vain(run, add)
    assert second.error is None or second.error.outcome is Outcome.UNKNOWN


@pytest.mark.sample(1)
@pytest.mark.parametrize("seconds", [0.1, 60.0])
def test_a_repeated_request_is_not_denied_while_its_plan_is_in_flight(cluster, seconds):
    run = cluster(2, delay_ms=10.0)
    request = Change(kind=Change.ADD_VOTER, id=4, addr="host4")
    ask(run.world, 1, seconds, member_change=request)
    assert run.wait(1000.0, lambda: not run.world.nodes[1].planned.is_current())
    run.freeze(2)
    second = repeat_and_abort_in_vain(run, request)
    assert second.error is None or second.error.outcome is Outcome.UNKNOWN


ADD_VOTER = Change(kind=Change.ADD_VOTER, id=4, addr="host4")


def send_plan(run, seconds):
    ask(run.world, 1, seconds, member_change=ADD_VOTER)
    assert run.wait(1000.0, lambda: not run.world.nodes[1].planned.is_current())


def repeat_at_a_deaf_leader(run, leader, seconds, *, aborts):
    """Return the answer to a request for the change that the other voters then complete."""
    run.sever({(other, leader) for other in run.world.nodes if other != leader})
    answer = ask(run.world, leader, seconds, member_change=ADD_VOTER)
    run.wait(2.0)
    if aborts:
        ask(run.world, leader, 0.1, member_change=Change(kind=Change.ABORT))
    run.wait(4000.0)
    run.mend_all()
    assert run.wait(60_000.0, lambda: answer.has_come() and 4 in run.world.checker.conf.voters)
    return answer


def test_a_repeated_request_is_not_denied_after_a_successor_has_completed_its_change(cluster):
    run = cluster(delay_ms=10.0)
    send_plan(run, 30.0)
    assert repeat_at_a_deaf_leader(run, 1, 30.0, aborts=True).error.outcome is Outcome.UNKNOWN


@pytest.mark.sample(1)
@pytest.mark.parametrize(("seconds", "aborts"), [(30.0, True), (0.3, False)])
def test_a_repeated_request_is_not_denied_by_a_leader_that_has_inherited_its_plan(
    cluster, seconds, aborts
):
    run = cluster(delay_ms=10.0)
    send_plan(run, 30.0)
    run.wait(15.0)  # The entry arrives, but is not committed.
    run.kill(1)
    assert run.wait(20_000.0, run.world.leader)
    answer = repeat_at_a_deaf_leader(run, run.world.leader().id, seconds, aborts=aborts)
    assert answer.error.outcome is Outcome.UNKNOWN


def test_a_repeated_request_that_times_out_while_its_plan_is_in_flight_is_not_denied(cluster):
    run = cluster(delay_ms=10.0)
    send_plan(run, 0.3)
    assert repeat_at_a_deaf_leader(run, 1, 0.5, aborts=False).error.outcome is Outcome.UNKNOWN
