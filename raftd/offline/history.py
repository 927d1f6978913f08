"""Tells which history a data directory belongs to.

The cluster id is not enough. A cluster that starts again empty has the same id, but its clock began
at another time. Two restores of one file have the same id, but different timelines.
"""

import time
from typing import Final, NamedTuple

from raftd.state_machine.clock import first_reading
from raftd.storage import keys
from raftd.storage.kvstore import ColumnFamily
from raftd.storage.log_store import BOOTSTRAP_INDEX, LogStore
from raftd.storage.timeline import load_timeline

_UNIX_MS_MIN: Final = 10**12
"""A clock that began below this counts from zero, as at cluster version 1, and gives no date."""


class History(NamedTuple):
    """The history of a store."""

    timeline: str  # Its id; "pending" and the origin before it has begun; "none" without one.
    birth: str  # The first reading of the cluster's clock; empty if the store has none yet.
    text: str  # For an operator who compares nodes.


def history_of(store: LogStore) -> History:
    """Return the history of a store."""
    clock = keys.epoch_prefix(store.load_epoch()) + keys.CLOCK
    reading = first_reading(store.kv.get(ColumnFamily.SESSIONS, clock) or b"")
    birth = "" if reading is None else f"{reading[0]}@{reading[1]}"
    cluster = "a cluster"
    if reading is not None and reading[0] >= _UNIX_MS_MIN:
        cluster = f"the cluster created at {_date(reading[0])}"
    state, last = load_timeline(store.kv), store.last_index()
    if state is None:
        text = f"the entries up to {last} of {cluster}, never restored"
        return History("none", birth, text if last > BOOTSTRAP_INDEX else "no data")
    if not state.begun or state.timeline is None:
        text = f"the entries up to {last} of {cluster}, restored or recovered, and none since"
        return History(f"pending {state.origin}", birth, text)
    timeline = state.timeline
    return History(
        timeline.id,
        birth,
        f"data of {cluster}, restored or recovered at {_date(timeline.begun_ms)}, and"
        f" {max(0, last - timeline.index)} entries since",
    )


def _date(unix_ms: int) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%SZ", time.gmtime(unix_ms // 1000))
