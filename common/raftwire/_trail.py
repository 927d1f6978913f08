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
        self.index = 0  # The highest of all replies.
        self._birth_ms = 0

    def noting(self, convert: Callable[[Any], T]) -> Callable[[Any], T]:
        """Return a ``convert`` that raises CLUSTER_MISMATCH for a reply of another history."""

        def note(reply: QueryReply | WatchReply) -> T:
            if reply.birth_ms != self._birth_ms:
                self._note_birth(reply.birth_ms)
            if (index := reply.index) >= self.index:
                self.index = index
            elif isinstance(reply, QueryReply):  # It is linearizable, so its member does not lag.
                self.check_end(index)
            return convert(reply)

        return note

    def _note_birth(self, birth_ms: int) -> None:
        if self._birth_ms <= _NOT_BEGUN:
            self._birth_ms = birth_ms
        elif birth_ms:
            raise _made_anew("its data has another origin")

    def check_end(self, index: int) -> None:
        """Raise CLUSTER_MISMATCH unless the cluster's read index covers all earlier replies."""
        if index < self.index:
            raise _made_anew(f"its log ends at index {index}, and had reached {self.index}")


def _made_anew(evidence: str) -> AdminError:
    return AdminError(
        Code.CLUSTER_MISMATCH,
        f"the cluster was made anew after this watch began: {evidence}",
        hint="discard what was read from the old cluster, read the present state, and watch again",
    )
