"""Requests with several responses: the log, events, changes and snapshots. Sans-I/O."""

from __future__ import annotations

from collections.abc import (
    AsyncGenerator,
    AsyncIterator,
    Awaitable,
    Callable,
    Generator,
    Iterable,
    Iterator,
)
from contextlib import suppress
from itertools import chain
from typing import Any, Self, TypeVar
from zlib import crc32

from raftwire._transport._waits import Waits
from raftwire.admin import Aggregate, Call, Stream
from raftwire.errors import AdminError, Code
from raftwire.proto import admin_pb2 as pb

T = TypeVar("T")


def _check_not_interrupted(stream: Stream[Any], waits: Waits) -> None:
    """Raise CANCELLED if an exhausted iteration was cut short: it would look complete."""
    if stream.is_being_read and not waits.ended:
        revision = stream.revision if stream.endless else 0
        where = f"; a watch continues with start_revision={revision + 1}" if revision else ""
        raise AdminError(
            Code.CANCELLED,
            "an earlier read of this iteration was cancelled or interrupted, which has ended it",
            hint=f"make the call again{where}",
            details={"revision": revision} if revision else None,
        )


class _End(Iterator[Any]):
    """Has no items, and raises if the generator before it was interrupted."""

    def __init__(self, stream: Stream[Any], items: Generator[Any], waits: Waits) -> None:
        self._stream, self._items, self._waits = stream, items, waits

    def __next__(self) -> Any:
        _check_not_interrupted(self._stream, self._waits)
        raise StopIteration

    def close(self) -> None:
        self._items.close()
        self._stream.is_being_read = False  # A generator that has not begun cannot record it.


class _Checked(chain[T]):
    """A generator and then a check, with no Python call per item. ``yield from`` uses ``close``."""

    close: Callable[[], object]


class Items(Iterator[T]):
    """An iterator over the items of a stream. To end it early, call ``close()`` or drop it.

    A ``with`` statement calls ``start()`` and ``close()``.
    """

    def __init__(
        self,
        stream: Stream[T],
        items: Generator[T],
        waits: Waits | None = None,
        call: Callable[[Aggregate[None]], None] | None = None,
    ) -> None:
        self._call = call
        self._waits = waits or Waits()
        self._stream = stream
        self._items = items
        end = _End(stream, items, self._waits)
        self._checked: _Checked[T] = _Checked(items, end)
        # This also keeps both alive: a chain drops an iterator even while another thread is in it.
        self._checked.close = end.close

    def __iter__(self) -> Iterator[T]:
        return self._checked

    def __next__(self) -> T:
        return next(self._checked)

    @property
    def revision(self) -> int:
        """The revision that ``kv.range`` and ``kv.watch`` describe; 0 until it is known."""
        return self._stream.revision

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, *_: object) -> None:
        self.close()

    def start(self) -> Self:
        """Make sure that a ``kv.watch`` has started, and so delivers every later change.

        Raises:
            AdminError: No member has answered in time, or the watch was refused.
        """
        if self._call is not None and (starter := self._stream.starter()) is not None:
            self._call(starter)
        return self

    def close(self) -> None:
        """End the stream and its connection; an iteration in another thread ends, too."""
        self._waits.end()
        with suppress(ValueError):  # The generator runs in another thread, and now ends there.
            self._items.close()


class AsyncItems(AsyncIterator[T]):
    """An asynchronous iterator over the items of a stream. To end it early, await ``aclose()``.

    An ``async with`` statement awaits ``start()`` and ``aclose()``.
    """

    def __init__(
        self,
        stream: Stream[T],
        items: AsyncGenerator[T],
        waits: Waits | None = None,
        call: Callable[[Aggregate[None]], Awaitable[None]] | None = None,
    ) -> None:
        self._call = call
        self._waits = waits or Waits()
        self._stream = stream
        self._items = items

    def __aiter__(self) -> AsyncIterator[T]:
        return self

    async def __anext__(self) -> T:
        try:
            return await anext(self._items)
        except StopAsyncIteration:
            _check_not_interrupted(self._stream, self._waits)
            raise

    @property
    def revision(self) -> int:
        """The revision that ``kv.range`` and ``kv.watch`` describe; 0 until it is known."""
        return self._stream.revision

    async def __aenter__(self) -> Self:
        return await self.start()

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    async def start(self) -> Self:
        """Start a ``kv.watch`` now instead of with the iteration; see ``Items.start``."""
        if self._call is not None and (starter := self._stream.starter()) is not None:
            await self._call(starter)
        return self

    async def aclose(self) -> None:
        """End the stream and its connection; an iteration in another task ends, too."""
        self._waits.end()
        if not getattr(self._items, "ag_running", False):
            await self._items.aclose()


class LogPages(Stream[pb.LogReadReply]):
    """The log in pages, each with the log's bounds."""

    def __init__(self, call: Call[pb.LogReadReply]) -> None:
        super().__init__(call)
        self._request = call.request.log_read
        self.endless = self._request.follow
        self.resumable = not self._request.uncommitted
        # The reader is owed the entries before this index, which the first node had applied.
        self._end = 0

    def take(self, reply: pb.LogReadReply) -> Iterable[pb.LogReadReply]:
        """Return the page."""
        request = self._request
        self._end = self._end or min(reply.applied + 1, request.to_index or reply.applied + 1)
        if not request.follow and not 0 < request.limit <= len(reply.entries):
            self._check_not_lagging(reply)
        if reply.next:
            request.from_index, request.last = reply.next, 0
        if reply.entries and request.limit:
            request.limit = max(0, request.limit - len(reply.entries))
            self.done = not request.limit
        return (reply,)

    def _check_not_lagging(self, reply: pb.LogReadReply) -> None:
        """Refuse the last page of a node that has fewer entries than the first one had."""
        if reply.applied < reply.next < self._end:
            raise AdminError(
                Code.STALE,
                f"the read was resumed at a node that has applied the log up to {reply.applied}, "
                f"but it reaches at least {self._end - 1}",
                hint=f"read again from index {self._request.from_index}",
                details={"next": self._request.from_index},
            )


class LogEntries(Stream[pb.LogEntry]):
    """The entries of the log."""

    def __init__(self, call: Call[pb.LogReadReply]) -> None:
        super().__init__(call)
        self._pages = LogPages(call)
        self.endless, self.resumable = self._pages.endless, self._pages.resumable

    def take(self, reply: pb.LogReadReply) -> Iterable[pb.LogEntry]:
        """Return the entries of a page."""
        self._pages.take(reply)
        self.done = self._pages.done
        return reply.entries


class Events(Stream[pb.Event]):
    """The events of one node. They cannot be resumed at another."""

    resumable = False

    def __init__(self, call: Call[pb.EventsReply]) -> None:
        super().__init__(call)
        self.endless = call.request.events.follow

    def take(self, reply: pb.EventsReply) -> Iterable[pb.Event]:
        """Return the events in a reply."""
        return reply.events


class Answers(Stream[T]):
    """The replies to any request, unchanged."""

    resumable = False
    endless = True

    def take(self, reply: T) -> Iterable[T]:
        """Return the reply."""
        return (reply,)


class Snapshot(Aggregate[pb.SnapshotInfo]):
    """A snapshot that is verified and passed to ``write`` chunk by chunk."""

    resumable = False

    def __init__(
        self,
        call: Call[pb.SnapshotSaveReply],
        write: Callable[[bytes], object],
        least_index: int = 0,
    ) -> None:
        from hashlib import sha256

        super().__init__(call)
        self._write = write
        self._least_index = least_index
        self._digest = sha256()
        self._offset = 0
        self._info = pb.SnapshotInfo()

    def take(self, reply: pb.SnapshotSaveReply) -> Iterable[Any]:
        """Verify a chunk and write it."""
        if reply.HasField("snapshot"):
            self._info = reply.snapshot
            if self._info.index < self._least_index:
                raise AdminError(
                    Code.PRECONDITION,
                    f"the snapshot is at index {self._info.index}, but the cluster has "
                    f"acknowledged writes up to {self._least_index}",
                    hint="take it from a member that has caught up",
                )
        data = reply.data
        if data:
            if reply.offset != self._offset or crc32(data) != reply.crc32:
                raise AdminError(
                    Code.CORRUPT, f"the snapshot is damaged at byte {self._offset}", hint=""
                )
            self._digest.update(data)
            self._offset += len(data)
            self._write(data)
        return ()

    def result(self) -> pb.SnapshotInfo:
        """Verify the complete snapshot, and return its description."""
        info = self._info
        if (info.bytes and info.bytes != self._offset) or info.sha256 != self._digest.hexdigest():
            raise AdminError(
                Code.CORRUPT,
                f"the snapshot arrived incomplete or damaged: {self._offset} of {info.bytes} bytes",
                hint="try again; if it recurs, check the node with `raftctl verify`",
            )
        return info
