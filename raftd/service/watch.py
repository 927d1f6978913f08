"""Watches: clients that follow the changes of a state machine."""

import asyncio
import contextlib
import math
from bisect import bisect_left
from collections.abc import AsyncIterator, Iterable, Sequence
from typing import Final

from google.protobuf.message import Message

from raftd.member import Member
from raftd.service.answers import refused_query
from raftd.service.handler import Caller, Handler
from raftd.service.service import HandlerGroup, Service
from raftd.state_machine.hosted import HostedMachine
from raftd.state_machine.interface import ChangePage, CommandRefused, HistoryAhead, HistoryCompacted
from raftd.state_machine.kv.machine import KvMachine
from raftd.state_machine.kv.ranges import watched
from raftd.state_machine.registry import BUILT_IN
from raftwire.admin import Request
from raftwire.errors import AdminError, Code
from raftwire.proto import admin_pb2 as pb

Span = tuple[bytes, bytes]
"""The stored keys ``[start, end)``."""

_UNREPORTED_MAX: Final = 500
_UNREPORTED_SECONDS: Final = 1.0
"""How far, and for how long, a reader may advance without a progress report."""

_SHARED_PAGE_BYTES: Final = 16 * 1024
_SHARED_PAGES_MAX: Final = 64

_PROGRESS_SECONDS: Final = 10.0
"""After this time, watches whose keys have not changed send a progress report."""


class SharedPages:
    """Lets the many clients that watch the same keys share one read of the history."""

    def __init__(self, member: Member) -> None:
        self._member = member
        # Small pages that were read at the applied index, by machine, watch and position.
        self._pages: dict[tuple[str, bytes, int], ChangePage] = {}
        self._index = 0

    def read(self, hosted: HostedMachine, watch: bytes, position: int) -> ChangePage:
        """Return a watch's next changes, as `StateMachine.changes` does."""
        index, key = self._member.applier.index, (hosted.name, watch, position)
        if index != self._index:
            self._pages, self._index = {}, index
        page = self._pages.get(key)
        if page is None:
            page = hosted.machine.changes(hosted.reader, watch, position)
            small = len(watch) + len(page.data) <= _SHARED_PAGE_BYTES
            # A plug-in may answer from more than the applied state.
            if small and len(self._pages) < _SHARED_PAGES_MAX and hosted.name in BUILT_IN:
                self._pages[key] = page
        return page


class WatchService(HandlerGroup):
    def __init__(self, service: Service) -> None:
        super().__init__(service)
        self._notifier = WatchNotifier(service.member)
        self._pages = SharedPages(service.member)

    def handlers(self) -> dict[str, Handler]:
        return {"watch": self._watch}

    async def _watch(self, caller: Caller, request: Request) -> AsyncIterator[Message]:
        applier = self._member.applier
        hosted = applier.named(request.state_machine)
        machine, position = hosted.machine, -1
        pacer, watch = ProgressPacer(self._member), request.watch.data
        confirmed = False
        span: Span | None = None
        while True:
            try:
                page = self._pages.read(hosted, watch, position)
            except HistoryAhead as error:
                if confirmed:
                    raise compacted_error(error) from None
                confirmed = await caught_up(self._service, request)
                continue
            except HistoryCompacted as error:
                raise compacted_error(error) from None
            except CommandRefused as error:
                raise refused_query(error) from None
            position = page.next
            if not page.empty or pacer.due(position):
                pacer.reported(position)
                reply = [pb.WatchReply(data=page.data, index=applier.index)]
                waits_next = isinstance(machine, KvMachine) and not page.more
                del page  # It may be large, and the client slow.
                yield reply.pop()
                if not waits_next:
                    await asyncio.sleep(0)
            elif page.more:
                await asyncio.sleep(0)
            elif (removed := removed_error(self._member)) is not None:
                raise removed
            elif isinstance(machine, KvMachine):
                span = span or watched(watch)[1:]
                position = await self._notifier.wait(
                    machine, span, position, reported=pacer.is_reported(position)
                )
                pacer.make_due()
            else:
                await pacer.wait_for_change(position)


def removed_error(member: Member) -> AdminError | None:
    """Return the error for readers that would wait in vain, because this member was removed."""
    if not member.consensus.cluster.outside:
        return None
    return AdminError(
        Code.NOT_MEMBER,
        f"node {member.consensus.id} was removed from the cluster, and gets no more changes",
        hint="continue at a member of the cluster",
    )


async def caught_up(service: Service, request: Request) -> bool:
    """Wait until this node has applied every change that a reader may have seen; False: not yet."""
    try:
        await service.linearize(request)
    except AdminError:
        await asyncio.sleep(_UNREPORTED_SECONDS)
        return False
    return True


class ProgressPacer:
    """Decides when a reader gets a progress report although no change has matched.

    A reader that reconnects continues from the last position that it received. If that were its
    last matching change, the history might have been compacted past it by then.
    """

    def __init__(self, member: Member) -> None:
        self._member = member
        self._position = -1
        self._time = 0.0

    def due(self, position: int) -> bool:
        """Return whether a reader at ``position`` needs a report; the first is due at once."""
        moved = position - self._position
        waited = self._member.loop.time() - self._time
        return (
            self._position < 0
            or moved >= _UNREPORTED_MAX
            or (moved > 0 and waited >= _UNREPORTED_SECONDS)
        )

    def reported(self, position: int) -> None:
        """Note that the reader has been sent its position."""
        self._position, self._time = position, self._member.loop.time()

    def is_reported(self, position: int) -> bool:
        """Return whether ``position`` is the last one that the reader was sent."""
        return position == self._position

    def make_due(self) -> None:
        """Make a report due as soon as the position has moved."""
        self._time = -math.inf

    async def wait_for_change(self, position: int) -> None:
        """Wait for a change, or until a report is due.

        Do not await anything else between the last read and this call: a change in between would
        go unnoticed.
        """
        timeout = None if self.is_reported(position) else _UNREPORTED_SECONDS
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                await self._member.consensus.changed()


class WatchNotifier:
    """Wakes the watches of ``kv`` that match a change, which may be few of thousands.

    The others are woken some seconds later, to send a progress report.
    """

    def __init__(self, member: Member) -> None:
        self._member = member
        # The waiting watches, by their keys: one key, or a range.
        self._single: _Waiting = {}
        self._ranges: _Waiting = {}
        self._position = 0  # No change before this revision matches any of them.
        self._reported = 0  # The position at which they were last all woken.
        self._task: asyncio.Task[None] | None = None
        self._timer: asyncio.TimerHandle | None = None

    @property
    def position(self) -> int:
        """No change before this revision matches a watch that still waits."""
        return self._position

    async def wait(
        self,
        machine: KvMachine,
        span: Span,
        position: int,
        *,
        reported: bool,
        woken: "asyncio.Future[int] | None" = None,
    ) -> int:
        """Return where to continue, once there is something to read or to report.

        Args:
            span: The keys of the watch.
            position: The next revision now, or a later one; see `ProgressPacer.wait_for_change`.
            reported: The client has been sent that position.
            woken: A new future, which is done from the moment when the watch no longer waits.
        """
        start, end = span
        waiting = self._single if end == start + b"\x00" else self._ranges
        if not (self._single or self._ranges):
            self._position = self._reported = machine.revision + 1
        if self._task is None:
            self._task = self._member.loop.create_task(self._follow(machine))
        if not reported:
            self._wake_later()
        woken = woken or self._member.loop.create_future()
        others = waiting.setdefault(span, set())
        others.add(woken)
        try:
            # The watch may be ahead of this notifier.
            return max(position, await woken)
        finally:
            others.discard(woken)
            if not others and waiting.get(span) is others:
                del waiting[span]
            if self._task and not (self._single or self._ranges):
                self._task.cancel()
                self._task = None

    async def _follow(self, machine: KvMachine) -> None:
        while True:
            lagging = self._position <= machine.revision
            await (asyncio.sleep(0) if lagging else self._member.consensus.changed())
            start, reader = self._position, self._member.applier.hosted[machine.name].reader
            try:
                keys, self._position = machine.changed(reader, start)
            except Exception:
                self._wake_all()  # Each gets the error itself, and reports it to its client.
                continue
            _wake(self._single, [(key, key + b"\x00") for key in keys], start)
            _wake(self._ranges, [span for span in self._ranges if _any_within(keys, *span)], start)
            if self._member.consensus.cluster.outside:
                self._wake_all()
            elif self._reported - machine.history.first < self._position - self._reported:
                self._wake_all()  # Their reported position is in the older half of the history.
            elif keys:
                self._wake_later()

    def _wake_later(self) -> None:
        if self._timer is None:
            self._timer = self._member.loop.call_later(_PROGRESS_SECONDS, self._wake_all)

    def _wake_all(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._reported = self._position
        for waiting in (self._single, self._ranges):
            _wake(waiting, list(waiting), self._position)


_Waiting = dict[Span, set[asyncio.Future[int]]]


def _wake(waiting: _Waiting, spans: Iterable[Span], position: int) -> None:
    for span in spans:
        for woken in waiting.pop(span, ()):
            if not woken.done():
                woken.set_result(position)


def _any_within(keys: Sequence[bytes], start: bytes, end: bytes) -> bool:
    """Return whether one of ``keys``, which are in order, is in ``[start, end)``."""
    at = bisect_left(keys, start)
    return at < len(keys) and keys[at] < end


def compacted_error(error: HistoryCompacted | HistoryAhead) -> AdminError:
    return AdminError(Code.COMPACTED, str(error), details={"first_index": error.first})
