"""Watches for the changes of a replicated object."""

import time
from collections import deque
from collections.abc import AsyncIterator, Iterator
from typing import Any, Final, Literal, NamedTuple, Self

from raftd.objects.calling.local import place_of
from raftd.objects.format.calls import ObjectCall
from raftd.objects.state.base import Stateful
from raftd.objects.state.link import IDLE_SECONDS, Pause, Procedure, Read
from raftd.objects.state.runner import CHANGES
from raftwire.errors import AdminError, Code

_PAUSE_SECONDS: Final = 1.0


class Change(NamedTuple):
    """One change of a replicated object.

    Attributes:
        revision: Identifies the call that made the change. It is the same on every member, and
            greater for later calls.
        kind: ``set``, ``delete``, or ``clear`` for all items of a collection.
        attribute: The path from the watched object, such as ``balance`` or ``stock.items``.
        key: The item's key in a dict, its JSON text in a set, or its sequence number in a queue.
            None for a plain attribute.
        value: The new value, or the item that was deleted.
    """

    revision: int
    kind: Literal["set", "delete", "clear"]
    attribute: str
    key: str | None
    value: Any


class ChangesLost(Exception):
    """Changes that a `Watch` has not delivered are no longer kept.

    Read the object again. The watch can be used further: it continues after ``revision``.
    """

    __module__ = "raftd.objects.watch"  # Part of results and digests, so it never changes.

    def __init__(self, revision: int) -> None:
        super().__init__(revision)
        self.revision = revision

    def __str__(self) -> str:
        return (
            f"changes up to revision {self.revision} are no longer kept; read the object again, and"
            " continue from there"
        )


class Watch(Iterator[Change], AsyncIterator[Change]):
    """The changes of an object, each once and in order; for ``for`` and ``async for``.

    ::

        for change in raftd.Watch(settings):
            print(change.kind, change.key, change.value)

    The iteration ends when the watch, or the object's node or client, is closed. It raises
    `ChangesLost` if the watcher is too slow, or if the member's state was replaced by a snapshot.

    Args:
        target: A replicated object, or one of its attributes that is one.
        since: Begin after this revision of a `Change` or a watch; by default with the next call.
    """

    def __init__(self, target: Stateful, *, since: int | None = None) -> None:
        self._target = target
        self._closed = False
        self._pending: deque[Change] = deque()
        state, path = place_of(target)
        self._link = state.link
        self._times_outvoted = state.link.times_outvoted
        if since is None and state.link.remote:
            since, _ = state.link.read(ObjectCall(CHANGES, path, (None,), {}), fresh=True)
        self._read_up_to: int = state.history.revision if since is None else since
        self._delivered = self._read_up_to

    @property
    def revision(self) -> int:
        """All changes up to this revision have been delivered."""
        return self._delivered if self._pending else self._read_up_to

    def close(self) -> None:
        """End the iteration; any thread may call this."""
        self._closed = True
        place_of(self._target).state.wake()

    def __next__(self) -> Change:
        change = place_of(self._target).state.link.run(self._next())
        if change is None:
            raise StopIteration
        return change

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Change:
        change = await place_of(self._target).state.link.run_async(self._next())
        if change is None:
            raise StopAsyncIteration
        return change

    def _next(self) -> Procedure[Change | None]:
        state, path = place_of(self._target)
        link = state.link
        if link is not self._link and self._link.local:
            self._read_up_to = 0  # The object was given to a node, whose revisions start over.
        self._link = link
        checked = time.monotonic()
        while not self._pending and not self._has_ended():
            self._check_not_repaired()
            since = self._delivered = self._read_up_to
            if fresh := time.monotonic() - checked > IDLE_SECONDS:
                checked = time.monotonic()
            try:
                poll = ObjectCall(CHANGES, path, (since,), {}, timeout=_PAUSE_SECONDS)
                self._read_up_to, changes = yield Read(poll, fresh)
            except AdminError as error:
                if link.closed:
                    return None
                if not error.retryable or (error.code == Code.SHUTTING_DOWN and not link.remote):
                    raise
                changes = []
            if changes is None:
                raise ChangesLost(self._read_up_to)
            self._pending.extend(Change(*fields) for fields in changes)
            if self._read_up_to == since:
                yield Pause(since, _PAUSE_SECONDS)
        if not self._pending or self._has_ended():
            return None
        link.require_sound()
        self._check_not_repaired()
        change = self._pending.popleft()
        if self._pending and self._pending[0].revision != change.revision:
            self._delivered = change.revision
        return change

    def _has_ended(self) -> bool:
        """Return whether it is closed, or its node is and the fetched changes may be wrong."""
        link = self._link
        return self._closed or (link.closed and link.times_outvoted > self._times_outvoted)

    def _check_not_repaired(self) -> None:
        """Raise if the node was outvoted meanwhile: a repair can end at the same revision."""
        times = self._link.times_outvoted
        if times > self._times_outvoted:
            self._link.require_sound()
            self._pending.clear()
            self._times_outvoted = times
            self._read_up_to = place_of(self._target).state.history.revision
            raise ChangesLost(self._read_up_to)
