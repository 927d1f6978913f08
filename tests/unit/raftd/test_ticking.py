"""The engine's timer, and the ticks of a late one."""

from __future__ import annotations

import random
from types import SimpleNamespace
from typing import Any
from unittest.mock import MagicMock

import pytest

from raft import Config, MemStorage, RawNode, ReadOnlyOption
from raft.eraftpb import HardState, Message, MsgHeartbeat
from raftd.consensus.loop import RaftLoop

INTERVAL = 0.025
ELECTION_TICK = 40


class Clock:
    """An event loop that only has a clock."""

    def __init__(self) -> None:
        self.now = 100.0

    def time(self) -> float:
        """Seconds."""
        return self.now

    def call_at(self, when: float, callback: Any) -> SimpleNamespace:
        """Do not call: the test does."""
        return SimpleNamespace(when=when, callback=callback, cancel=lambda: None)

    def call_soon(self, callback: Any) -> None:
        """Do nothing."""


def _nothing(*_: Any, **__: Any) -> None: ...


def an_engine(read_mode: str, clock: Clock) -> RaftLoop:
    """Return the engine of a follower."""
    storage = MemStorage.new_with_conf_state(([1, 2, 3], []))
    with storage.wl() as core:
        core.set_hardstate(HardState(term=1, commit=1))
    lease = read_mode == "lease"
    config = Config(
        id=1,
        applied=1,
        election_tick=ELECTION_TICK,
        heartbeat_tick=4,
        check_quorum=True,
        read_only_option=ReadOnlyOption.LeaseBased if lease else ReadOnlyOption.Safe,
    )
    raw = RawNode(config, storage, rng=random.Random(1))
    settings = SimpleNamespace(
        read_mode=read_mode,
        fsync="always",
        tick_interval=INTERVAL,
        election_timeout=INTERVAL * ELECTION_TICK,
    )
    network = SimpleNamespace(
        send=_nothing, send_frame=_nothing, misbehaved=_nothing, reachable=lambda peer: True
    )
    log = SimpleNamespace(bind=_nothing, debug=_nothing, info=_nothing, warning=_nothing)
    driver = SimpleNamespace()
    engine = RaftLoop(
        settings,  # type: ignore[arg-type]  # the settings of the timer
        raw,
        driver,  # type: ignore[arg-type]  # nothing is driven
        sync=_nothing,
        network=network,
        owner=MagicMock(),
        incarnation=1,
        log=log,  # type: ignore[arg-type]  # silent
        loop=clock,
        clock=clock.time,
        flusher=MagicMock(),
    )
    engine.start()
    return engine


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
