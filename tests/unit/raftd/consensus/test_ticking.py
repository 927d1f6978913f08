"""The engine's timer, and the ticks of a late one."""

from __future__ import annotations

import pytest

from raft.eraftpb import Message, MsgHeartbeat
from tests.unit.raftd.consensus.follower import ELECTION_TICK, INTERVAL, Clock, an_engine


@pytest.mark.parametrize("lateness", [0.0, 0.3, 0.9, 1.7, 2.5, 3.9, 5.0])
def test_a_lease_is_not_shortened_by_a_late_timer(
    lateness: float,
) -> None:
    clock = Clock()
    # Only the first timer after the heartbeat is late.
    engine = an_engine("lease", clock)
    clock.now += INTERVAL * (1 + lateness)
    engine.raw.step(Message(msg_type=MsgHeartbeat, to=1, from_=2, term=2))
    heard = clock.now
    ticks = 0
    while engine.raft.in_lease():
        before = engine.raft.ticks
        engine._tick()
        ticks += engine.raft.ticks - before
        if engine.raft.in_lease():
            clock.now = max(clock.now, engine._next_tick)
    assert ticks == ELECTION_TICK
    # Only the first tick may come at once: the leader's lease allows for that one.
    assert clock.now - heard >= INTERVAL * (ELECTION_TICK - 1) * 0.9999


def test_without_leases_a_late_timer_makes_all_missed_ticks() -> None:
    clock = Clock()
    engine = an_engine("readindex", clock)
    clock.now += INTERVAL * 3.5
    engine._tick()
    assert engine.raft.ticks == 3
