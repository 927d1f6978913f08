"""A follower's Raft loop on a clock that the test controls, without storage or network."""

from __future__ import annotations

import random
from types import SimpleNamespace
from typing import Any
from unittest.mock import MagicMock

from raft import Config, MemStorage, RawNode, ReadOnlyOption
from raft.eraftpb import HardState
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
