"""Watches: clients that follow the changes of a state machine."""

import asyncio
import contextlib
import math
from bisect import bisect_left
from collections.abc import AsyncIterator, Iterable, Sequence
from typing import Final

from google.protobuf.message import Message

from raftd.member import Member
from raftd.service.handler import Caller, Handler
from raftd.service.service import Service, Subject
from raftd.state_machine.interface import CommandRefused, HistoryAhead, HistoryCompacted
from raftd.state_machine.kv.machine import KvMachine
from raftd.state_machine.kv.ranges import watched
from raftwire.admin import Request
from raftwire.errors import AdminError, Code
from raftwire.proto import admin_pb2 as pb

_UNTOLD_MAX: Final = 500
_UNTOLD_SECONDS: Final = 1.0
"""How far, and for how long, a reader reads on without being told."""

_PROGRESS_SECONDS: Final = 10.0
"""After this time watches whose keys have not changed tell their clients how far they have read."""


class WatchService(Subject):
    def __init__(self, service: Service) -> None:
        super().__init__(service)
        self._notifier = WatchNotifier(service.member)

    def serves(self) -> list[Handler]:
        return [self._watch]

    async def _watch(self, caller: Caller, request: Request) -> AsyncIterator[Message]:
        applier = self._member.applier
        position = -1
        pace = Pace(self._member)
        confirmed = False
        while True:
            try:
                page = applier.machine.changes(applier.reader, request.watch.data, position)
            except HistoryAhead as error:
                if confirmed:
                    raise compacted_error(error) from None
                confirmed = await caught_up(self._service, request)
                continue
            except HistoryCompacted as error:
                raise compacted_error(error) from None
            except CommandRefused as error:
                raise AdminError(Code.REFUSED, str(error)) from None
            position = page.next
            if not page.empty or pace.due(position):
                pace.told(position)
                reply = [pb.WatchReply(data=page.data, index=applier.index)]
                del page  # It may be large, and the client slow.
                yield reply.pop()
            elif page.more:
                await asyncio.sleep(0)
            elif isinstance(applier.machine, KvMachine):
                position = await self._notifier.wait(
                    applier.machine, request.watch.data, position, told=pace.knows(position)
                )
                pace.waited()
            else:
                await pace.change(position)


async def caught_up(service: Service, request: Request) -> bool:
    """Wait until this node has applied all that readers can have seen; False: not yet."""
    try:
        await service.linearize(request)
    except AdminError:
        await asyncio.sleep(_UNTOLD_SECONDS)
        return False
    return True


class Pace:
    """When a reader is told how far it has read, though nothing there concerned it.

    A reader that continues elsewhere, or after a restart, continues from what it was told last. If
    that were the last change it wanted, the history could begin later by then.
    """

    def __init__(self, member: Member) -> None:
        self._member = member
        self._position = -1
        self._time = 0.0

    def due(self, position: int) -> bool:
        """Return whether a reader at ``position`` is to be told; the first time at once."""
        moved = position - self._position
        waited = self._member.loop.time() - self._time
        return (
            self._position < 0 or moved >= _UNTOLD_MAX or (moved > 0 and waited >= _UNTOLD_SECONDS)
        )

    def told(self, position: int) -> None:
        self._position, self._time = position, self._member.loop.time()

    def knows(self, position: int) -> bool:
        """Return whether the reader was told that it has read up to ``position``."""
        return position == self._position

    def waited(self) -> None:
        """Note that the reader has waited long enough to be told."""
        self._time = -math.inf

    async def change(self, position: int) -> None:
        """Wait for a change, or until the reader is to be told.

        Call it without waiting for anything else since the last look at what there is: a change
        in between would go unnoticed.
        """
        timeout = None if self.knows(position) else _UNTOLD_SECONDS
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                await self._member.consensus.changed()


class WatchNotifier:
    """Wakes the watches of ``kv`` that a change concerns: few of thousands.

    A little later the others are woken, too, to tell their clients how far they have read.
    """

    def __init__(self, member: Member) -> None:
        self._member = member
        # Those that wait, by the stored keys [start, end) that they watch: one key, or a range.
        self._single: _Waiting = {}
        self._ranges: _Waiting = {}
        # No change before this revision concerned any of them; they were told so up to the second.
        self._position = self._told = 0
        self._task: asyncio.Task[None] | None = None
        self._timer: asyncio.TimerHandle | None = None

    async def wait(self, machine: KvMachine, request: bytes, position: int, *, told: bool) -> int:
        """Return where to continue, once there is something to read or to tell.

        ``position`` must be the next revision now; see `Pace.change`. ``told``: the client knows
        that it has read up to there.
        """
        _, start, end = watched(request)
        waiting = self._single if end == start + b"\x00" else self._ranges
        if not (self._single or self._ranges):
            self._position = self._told = position
        if self._task is None:
            self._task = self._member.loop.create_task(self._follow(machine))
        if not told:
            self._wake_later()
        woken: asyncio.Future[int] = self._member.loop.create_future()
        others = waiting.setdefault((start, end), set())
        others.add(woken)
        try:
            # It may have read changes already that are only now looked at here.
            return max(position, await woken)
        finally:
            others.discard(woken)
            if not others and waiting.get((start, end)) is others:
                del waiting[start, end]
            if self._task and not (self._single or self._ranges):
                self._task.cancel()
                self._task = None

    async def _follow(self, machine: KvMachine) -> None:
        while True:
            behind = self._position <= machine.revision
            await (asyncio.sleep(0) if behind else self._member.consensus.changed())
            start = self._position
            try:
                keys, self._position = machine.changed(self._member.applier.reader, start)
            except Exception:
                self._wake_all()  # Each meets the error itself, and tells its client.
                continue
            _wake(self._single, [(key, key + b"\x00") for key in keys], start)
            _wake(self._ranges, [span for span in self._ranges if _meet(keys, *span)], start)
            if self._told - machine.history.first < self._position - self._told:
                self._wake_all()  # Where they would continue is in the older half of the history.
            elif keys:
                self._wake_later()

    def _wake_later(self) -> None:
        if self._timer is None:
            self._timer = self._member.loop.call_later(_PROGRESS_SECONDS, self._wake_all)

    def _wake_all(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._told = self._position
        for waiting in (self._single, self._ranges):
            _wake(waiting, list(waiting), self._position)


_Waiting = dict[tuple[bytes, bytes], set[asyncio.Future[int]]]


def _wake(waiting: _Waiting, spans: Iterable[tuple[bytes, bytes]], position: int) -> None:
    for span in spans:
        for woken in waiting.pop(span, ()):
            if not woken.done():
                woken.set_result(position)


def _meet(keys: Sequence[bytes], start: bytes, end: bytes) -> bool:
    """Return whether one of ``keys``, which are in order, is in ``[start, end)``."""
    at = bisect_left(keys, start)
    return at < len(keys) and keys[at] < end


def compacted_error(error: HistoryCompacted | HistoryAhead) -> AdminError:
    return AdminError(Code.COMPACTED, str(error), details={"first_index": error.first})
