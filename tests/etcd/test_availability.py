"""The client port follows the judgement "may this member serve?" without flickering."""

from dataclasses import replace
from types import SimpleNamespace

from raft.eraftpb import ConfState
from raftd.consensus.facts import Facts, MemberStatus
from raftd.consensus.sync import Lag
from raftd.service.availability import LAG_SECONDS, START_SECONDS, Availability
from raftd.telemetry.logger import new_log

IN_SYNC = Facts(3, 1, MemberStatus.MEMBER, ConfState(voters=[1, 2, 3]), leader=1)
LEADERLESS = replace(IN_SYNC, leader=0)
POSITION_UNKNOWN = replace(IN_SYNC, lagging={3: Lag("does not know the position", False)})
LAGGING = replace(IN_SYNC, lagging={3: Lag("is 9 entries behind")})
NEEDED = replace(LAGGING, missing={2: "down"})


def states(*moments):
    """Return the state of the port after each of some (time, facts)."""
    now, facts = 0.0, LEADERLESS
    timers = []
    loop = SimpleNamespace(
        time=lambda: now, call_at=lambda _, call: timers.append(call), call_soon=lambda call: call()
    )
    view = SimpleNamespace(facts=lambda: facts, outside=False, outvoted_at=0)
    member = SimpleNamespace(loop=loop, consensus=SimpleNamespace(cluster=view, election_timeout=1))
    port, found = Availability(member, new_log()), []
    port.start()
    for now, facts in moments:  # noqa: B007  (the loop and the view read them)
        timers.pop()()
        found.append("open" if port.is_open() else "starting" if port.starting else "closed")
    return found


def test_a_node_that_starts_waits_until_it_knows_its_lag():
    begin = (0, LEADERLESS), (0.1, POSITION_UNKNOWN)
    assert states(*begin, (0.2, IN_SYNC)) == ["starting", "starting", "open"]
    assert states(*begin, (0.2, LAGGING)) == ["starting", "starting", "closed"]
    assert states(*begin, (START_SECONDS, LEADERLESS)) == ["starting", "starting", "open"]


def test_a_short_lag_sends_nobody_away():
    moments = (0, IN_SYNC), (5, LAGGING), (5.5, IN_SYNC), (6, LAGGING), (6.5, LAGGING)
    assert states(*moments, (6 + LAG_SECONDS, LAGGING)) == [*["open"] * 5, "closed"]


def test_an_election_does_not_open_a_lagging_member_but_the_loss_of_the_quorum_does():
    moments = (0, LAGGING), (9, LAGGING), (10, LEADERLESS), (11, POSITION_UNKNOWN)
    assert states(*moments, (11.5, IN_SYNC)) == [*["closed"] * 4, "open"]
    assert states(*moments, (13, LEADERLESS)) == [*["closed"] * 4, "open"]
    assert states(*moments, (13, NEEDED)) == [*["closed"] * 4, "open"]
