"""Makes read leases safe when the members' settings differ.

A follower in lease mode that answers a heartbeat promises not to vote for one election timeout.
The core assumes that all members have the leader's settings. So here

* each member announces its promise, and a leader's lease ends with the shortest promise of the
  members that confirmed it. One that announces none gives no lease: it has another read mode, or
  an earlier release;
* a member stores its promise, and keeps it after a restart with other settings.
"""

import json
import math
from collections.abc import Callable
from typing import Final

from raft import ReadOnlyOption
from raft.read_only import ReadOnly, Round
from raftd.consensus.context import NodeContext
from raftd.storage.kvstore import UNREADABLE, CorruptionError, KeyValueStore
from raftwire.proto.peer_pb2 import LeasePromise

SIDE_PROMISE: Final = "read_lease"

_MICROSECONDS: Final = 1_000_000


class _PromisedLeases(ReadOnly):
    """The core's record of heartbeat rounds, with a limit for the lease that each one gives."""

    def __init__(self, limit: Callable[[int, int], int]) -> None:
        super().__init__(ReadOnlyOption.LeaseBased)
        self._limit = limit

    def renew_lease(self, one: Round, ticks: int) -> None:
        shortest = min((self._limit(peer_id, ticks) for peer_id in one.acks), default=ticks)
        if shortest > 0:
            super().renew_lease(one, shortest)


class ReadLease:
    """This node's promise, and those of the connected members."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._kv: KeyValueStore
        self._promises: dict[int, LeasePromise] = {}
        if node.config.read_mode == "lease":
            node.raft.read_only = _PromisedLeases(self._limit)
        # When the longer promise of an earlier process ends, in loop time; None if there is none.
        self._inherited_until: float | None = None

    def load(self, kv: KeyValueStore) -> None:
        """Take over the stored promise, or store a longer one, before the node starts. Blocks."""
        self._kv = kv
        stored_us = self._stored_us()
        if stored_us > self.own().timeout_us:
            self._inherited_until = self._node.clock() + stored_us / _MICROSECONDS
            self.tick()
        elif stored_us < self.own().timeout_us:
            self._save()

    def own(self) -> LeasePromise:
        """Return this node's promise; zeros if it makes none."""
        config = self._node.config
        if config.read_mode != "lease":
            return LeasePromise()
        tick_us = round(config.tick_interval * _MICROSECONDS)
        ticks = self._node.raft.config.election_tick
        return LeasePromise(timeout_us=ticks * tick_us, tick_us=tick_us)

    def heard(self, peer_id: int, promise: LeasePromise) -> None:
        """Record the promise of a connected node."""
        # A copy: the message keeps its whole frame in memory.
        self._promises[peer_id] = LeasePromise(
            timeout_us=promise.timeout_us, tick_us=promise.tick_us
        )

    def lost(self, peer_id: int) -> None:
        """Forget a node's promise, since it may reconnect with other settings."""
        self._promises.pop(peer_id, None)

    def _limit(self, peer_id: int, ticks: int) -> int:
        """Return for how many of ``ticks``, the core's lease, a member's answer is good."""
        if peer_id == self._node.id:
            return ticks
        theirs, own = self._promises.get(peer_id, LeasePromise()), self.own()
        # The core leaves a margin of some ticks, for their phase and for the drift of clocks.
        margin_us = (self._node.raft.config.election_tick - ticks) * max(
            theirs.tick_us, own.tick_us
        )
        return min(ticks, (theirs.timeout_us - margin_us) // own.tick_us)

    def tick(self) -> None:
        """Keep the promise of an earlier process until it ends."""
        if self._inherited_until is None:
            return
        raft, left = self._node.raft, self._inherited_until - self._node.clock()
        if left <= 0:
            self._inherited_until = None
            self._save()
            return
        # In every tick, because each message of a leader resets it to the present timeout.
        until = raft.ticks + math.ceil(left / self._node.config.tick_interval)
        raft.lease_granted_until = max(raft.lease_granted_until, until)

    def _stored_us(self) -> int:
        data = self._kv.side_read(SIDE_PROMISE)
        return 0 if data is None else parse_promise(data)

    def _save(self) -> None:
        if timeout_us := self.own().timeout_us:
            self._kv.side_write(SIDE_PROMISE, json.dumps({"timeout_us": timeout_us}).encode())
        else:
            self._kv.side_delete(SIDE_PROMISE)


def parse_promise(data: bytes) -> int:
    """Return the microseconds of a stored promise; CorruptionError if it is damaged."""
    try:
        return int(json.loads(data)["timeout_us"])
    except UNREADABLE as error:
        raise CorruptionError(
            f"{SIDE_PROMISE}.json cannot be read ({error})",
            "the other data is not affected; once the node has been down for its former"
            " election timeout, remove that file",
        ) from error
