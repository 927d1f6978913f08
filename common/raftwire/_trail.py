"""Notices that a watch is resumed at a cluster that was made anew. Sans-I/O.

Such a cluster usually has the id of the old one, and it gives out the same revisions again.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, TypeVar

from raftwire.errors import AdminError, Code
from raftwire.proto.admin_pb2 import QueryReply, WatchReply

T = TypeVar("T")

_NOT_BEGUN: Final = 1
"""The ``birth_ms`` of a cluster whose clock has not begun; 0 is that of a node that cannot tell."""


class Trail:
    """The history that the replies of a stream have come from. A restore continues it."""

    def __init__(self) -> None:
        self._index = 0
        self._birth_ms = 0

    def noting(self, convert: Callable[[Any], T]) -> Callable[[Any], T]:
        """Return a function that converts a reply after `note` has accepted it."""
        return lambda reply: convert(self.note(reply))

    def note(self, reply: QueryReply | WatchReply) -> QueryReply | WatchReply:
        """Return a reply; raise CLUSTER_MISMATCH if it is of another history."""
        if self._birth_ms <= _NOT_BEGUN:
            self._birth_ms = reply.birth_ms
        elif reply.birth_ms not in (0, self._birth_ms):
            raise _made_anew("its data has another origin")
        if isinstance(reply, QueryReply):  # It is linearizable, so its member does not lag.
            self.check_end(reply.index)
        self._index = max(self._index, reply.index)
        return reply

    def is_ahead_of(self, reply: WatchReply) -> bool:
        """Return whether a member lags or has other data; `check_end` tells which."""
        return reply.index < self._index

    def check_end(self, index: int) -> None:
        """Raise CLUSTER_MISMATCH unless the cluster's read index covers all earlier replies."""
        if index < self._index:
            raise _made_anew(f"its log ends at index {index}, and had reached {self._index}")


def _made_anew(evidence: str) -> AdminError:
    return AdminError(
        Code.CLUSTER_MISMATCH,
        f"the cluster was made anew after this watch began: {evidence}",
        hint="discard what was read from the old cluster, read the present state, and watch again",
    )
