"""Reads the log for lagging followers from disk, one message in each turn.

The core fills a follower's whole window at once. From disk that takes half a second for each
follower, in which the leader sends no heartbeat.
"""

from raft import GetEntriesContext
from raftd.consensus.context import NodeContext


class CatchUp:
    """Lets the followers that need entries from disk take turns."""

    def __init__(self, context: NodeContext) -> None:
        self._context = context
        self.waiting: dict[int, GetEntriesContext] = {}
        """The postponed reads by follower; the first is the next."""
        self._may_read = False

    def may_fetch(self, wanted: GetEntriesContext) -> bool:
        """Return whether the store may read entries now; otherwise the core asks again later."""
        if self._may_read:
            self._may_read = False
            return True
        self.waiting[wanted.to] = wanted
        self._context.schedule()
        return False

    def turn(self) -> None:
        """Send one message to the follower that has waited longest."""
        wanted = self.waiting.pop(next(iter(self.waiting)))
        self._may_read = True
        self._context.raw.on_entries_fetched(wanted)
        self._may_read = False
        if self.waiting:
            self._context.schedule()
