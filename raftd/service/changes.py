"""Follows the changes of state machines, for the watches of all protocols."""

import asyncio
from bisect import bisect_left
from collections.abc import Iterable, Sequence
from typing import Final

from raftd.member import Member
from raftd.state_machine.interface import ChangePage
from raftd.state_machine.kv.machine import KvMachine
from raftd.state_machine.kv.ranges import watched
from raftd.state_machine.kv.records import is_one_key
from raftd.state_machine.registry import BUILT_IN
from raftwire.proto.kv_pb2 import KvWatch, KvWatchEvents

Span = tuple[bytes, bytes]
"""The stored keys ``[start, end)``."""

_SHARED_PAGE_BYTES: Final = 16 * 1024
_SHARED_PAGES_MAX: Final = 64

_PROGRESS_SECONDS: Final = 10.0
"""After this time, watches whose keys have not changed send a progress report."""


class SharedPages:
    """Lets the many clients that watch the same keys share one read of the history."""

    def __init__(self, member: Member) -> None:
        self._member = member
        # Small pages that were read from the present state, by machine, watch and position.
        self._pages: dict[tuple[str, bytes, int], ChangePage] = {}
        self._state = (0, b"")  # Index and digest: a repair can end at the same index.

    def read(self, machine: str, watch: bytes, position: int) -> ChangePage:
        """Return a watch's next changes, as `StateMachine.changes` does; or raise AdminError."""
        cluster = self._member.consensus.cluster
        if cluster.outvoted_at:  # The watch may have begun before.
            raise cluster.outvoted_error()
        applier = self._member.applier
        hosted = applier.named(machine)
        state, key = (applier.index, applier.digest), (hosted.name, watch, position)
        if state != self._state:
            self._pages, self._state = {}, state
        page = self._pages.get(key)
        if page is None:
            page = hosted.machine.changes(hosted.reader, watch, position)
            small = len(watch) + len(page.data) <= _SHARED_PAGE_BYTES
            # A plug-in may answer from more than the applied state.
            if small and len(self._pages) < _SHARED_PAGES_MAX and hosted.name in BUILT_IN:
                self._pages[key] = page
        return page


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
        waiting = self._single if is_one_key(start, end) else self._ranges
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
            if self._member.consensus.cluster.outside or self._member.consensus.cluster.outvoted_at:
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


class ChangeReader:
    """Reads the changes of some keys of ``kv``, from a revision on.

    Attributes:
        span: Its stored keys.
        position: The first revision that was not read yet.
    """

    def __init__(
        self, machine: KvMachine, pages: SharedPages, notifier: WatchNotifier, wanted: KvWatch
    ) -> None:
        self._machine, self._pages, self._notifier = machine, pages, notifier
        keys = KvWatch()
        keys.CopyFrom(wanted)
        keys.ClearField("start_revision")  # So that watches of the same keys share their pages.
        self._request = keys.SerializeToString()
        self.span: Span = watched(self._request)[1:]
        self.position = wanted.start_revision
        self._woken: asyncio.Future[int] | None = None

    @property
    def reached(self) -> int:
        """The first revision that may have changes which were not read yet."""
        if self._woken is not None and not self._woken.done():
            return max(self.position, self._notifier.position)
        return self.position

    def read(self) -> KvWatchEvents:
        """Return the next changes; there may be none. Raises HistoryCompacted."""
        return self._take(self._pages.read("kv", self._request, self.position))

    def read_if_short(self) -> KvWatchEvents | None:
        """Like `read`, but leave changes unread and return None if they take much memory."""
        page = self._pages.read("kv", self._request, self.position)
        return self._take(page) if len(page.data) <= _SHARED_PAGE_BYTES else None

    def _take(self, page: ChangePage) -> KvWatchEvents:
        self.position = page.next
        return KvWatchEvents.FromString(page.data)

    async def wait(self, *, reported: bool = True) -> None:
        """Return when there may be more to read; unless ``reported``, also after some seconds."""
        if self.position <= self._machine.revision:
            await asyncio.sleep(0)
            return
        self._woken = asyncio.get_running_loop().create_future()
        self.position = await self._notifier.wait(
            self._machine, self.span, self.position, reported=reported, woken=self._woken
        )
