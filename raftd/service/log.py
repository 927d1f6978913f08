"""What the daemon does for clients that read or follow the log, or watch the state machine."""

import asyncio
import contextlib
import math
from bisect import bisect_left
from collections.abc import AsyncIterator, Iterable, Sequence
from typing import Final

from google.protobuf.message import Message

from raft import Compacted
from raft.eraftpb import Entry
from raftd.member import Member
from raftd.service.handler import Caller, Handler
from raftd.service.service import Service, Subject
from raftd.state_machine.applier import Applier
from raftd.state_machine.interface import CommandRefused, HistoryAhead, HistoryCompacted
from raftd.state_machine.kv.machine import KvMachine, watched
from raftd.state_machine.log import LogMachine
from raftd.storage.entry_text import describe
from raftd.storage.log_store import LogStore
from raftwire.admin import Request
from raftwire.errors import AdminError, Code
from raftwire.limits import KIB
from raftwire.proto import admin_pb2 as pb

_PAGE_BYTES: Final = 256 * KIB
_PAGE_ENTRIES: Final = 125
"""Bounds of what is read in one step: other work of the event loop waits for it."""

_UNTOLD_MAX: Final = 500
_UNTOLD_SECONDS: Final = 1.0
"""How far, and for how long, a reader reads on without being told."""

_BELL_SECONDS: Final = 10.0
"""After this time watches whose keys have not changed tell their clients how far they have read."""


class LogService(Subject):
    def __init__(self, service: Service) -> None:
        super().__init__(service)
        self._bell = _Bell(service.member)

    def serves(self) -> list[Handler]:
        return [self._log_stat, self._log_read, self._watch]

    async def _log_stat(self, caller: Caller, request: Request) -> Message:
        store = self._member.store
        log = self._member.consensus.raft.raft_log
        info = self._member.snapshots.info()
        stat = pb.LogStatReply(
            first_index=store.first_index(),
            last_index=store.last_index(),
            commit=log.committed,
            applied=log.applied,
            snapshot_index=info.index if info is not None else 0,
        )
        index = stat.first_index
        while index <= stat.last_index:
            try:
                page = _page(store, index, stat.last_index + 1)
            except Compacted:
                index = store.first_index()
                continue
            for entry in page:
                stat.bytes += entry.ByteSize()
                stat.counts[describe(entry).type] += 1
            index = page[-1].index + 1
            await asyncio.sleep(0)
        return stat

    async def _log_read(self, caller: Caller, request: Request) -> AsyncIterator[Message]:
        read = request.log_read
        unknown = frozenset(read.types) - {"normal", "noop", "control", "conf"}
        if unknown:
            raise AdminError(Code.INVALID_REQUEST, f"{min(unknown)!r} is no type of entry")
        entries = _source(self._member, read)

        def end() -> int:
            return min(entries.end(), read.to_index) if read.to_index else entries.end()

        position = read.from_index or entries.first()
        if read.last:
            position = max(position, await entries.first_of_last(read.last, end()))
        left = read.limit or 2**63
        pace = _Pace(self._member)
        # Entries that are not committed may be replaced by fewer.
        confirmed = not read.follow or read.uncommitted
        while left > 0:
            if position > entries.end() and not confirmed:
                confirmed = await self._caught_up(request)
                if confirmed and position > entries.end():
                    raise _refused(HistoryAhead(position, entries.end() - 1))
                continue
            found: list[pb.LogEntry] = []
            if position < end():
                try:
                    found, position = entries.page(position, end())
                except HistoryCompacted as error:
                    raise _refused(error) from None
            found = found[:left]
            left -= len(found)
            if not left:
                position = found[-1].index + 1
            if found or pace.due(position):
                log = self._member.consensus.raft.raft_log
                pace.told(position)
                yield pb.LogReadReply(
                    entries=found,
                    next=position,
                    first_index=entries.first(),
                    last_index=log.last_index(),
                    commit=log.committed,
                    applied=log.applied,
                )
            elif position < end():
                await asyncio.sleep(0)
            elif not read.follow or (read.to_index and position >= read.to_index):
                return
            else:
                await pace.change(position)

    async def _watch(self, caller: Caller, request: Request) -> AsyncIterator[Message]:
        applier = self._member.applier
        position = -1
        pace = _Pace(self._member)
        confirmed = False
        while True:
            try:
                page = applier.machine.changes(applier.reader, request.watch.data, position)
            except HistoryAhead as error:
                if confirmed:
                    raise _refused(error) from None
                confirmed = await self._caught_up(request)
                continue
            except HistoryCompacted as error:
                raise _refused(error) from None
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
                position = await self._bell.wait(
                    applier.machine, request.watch.data, position, told=pace.knows(position)
                )
                pace.waited()
            else:
                await pace.change(position)

    async def _caught_up(self, request: Request) -> bool:
        """Wait until this node has applied all that readers can have seen; False: not yet."""
        try:
            await self._service.linearize(request)
        except AdminError:
            await asyncio.sleep(_UNTOLD_SECONDS)
            return False
        return True


class _Pace:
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


class _Bell:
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

        ``position`` must be the next revision now; see `_Pace.change`. ``told``: the client knows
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
            self._timer = self._member.loop.call_later(_BELL_SECONDS, self._wake_all)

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


def _source(member: Member, read: pb.LogReadRequest) -> "_Proposals | _RaftLog":
    """Return where a reader of the log gets its entries from.

    ``first``: the first index that is kept. ``end``: one above the last that may be shown now.
    ``page``: some entries, and where to continue; raises HistoryCompacted if they are not kept.
    """
    machine = member.applier.machine
    if list(read.types) == ["normal"] and not read.uncommitted and isinstance(machine, LogMachine):
        # It has a proposal once, however often it was repeated, on every member alike.
        return _Proposals(member.applier, machine)
    return _RaftLog(member, read)


class _Proposals:
    """The applied proposals that the state machine ``log`` keeps."""

    def __init__(self, applier: Applier, machine: LogMachine) -> None:
        self._applier = applier
        self._machine = machine

    def first(self) -> int:
        return self._machine.history.first

    def end(self) -> int:
        return self._applier.index + 1

    async def first_of_last(self, count: int, end: int) -> int:
        return self._machine.history.first_of_last(self._applier.reader, count, end)

    def page(self, position: int, end: int) -> tuple[list[pb.LogEntry], int]:
        entries, following, more = self._machine.read(self._applier.reader, position)
        found = [entry for entry in entries if entry.index < end]
        return found, min(following, end) if more else end


class _RaftLog:
    """Raft's own log, with entries of all types."""

    def __init__(self, member: Member, read: pb.LogReadRequest) -> None:
        self._store = member.store
        self._log = member.consensus.raft.raft_log
        self._read = read
        self._types = frozenset(read.types) or frozenset({"normal", "noop", "control", "conf"})

    def first(self) -> int:
        return self._store.first_index()

    def end(self) -> int:
        log = self._log
        if self._read.uncommitted:
            return log.last_index() + 1
        return (log.applied if self._read.applied else log.committed) + 1

    async def first_of_last(self, count: int, end: int) -> int:
        first, high = self._store.first_index(), end
        while high > first:
            low = max(first, high - _PAGE_ENTRIES)
            for entry in reversed(self._store.entries(low, high)):
                if describe(entry).type in self._types:
                    count -= 1
                    if count == 0:
                        return entry.index
            high = low
            await asyncio.sleep(0)
            first = self._store.first_index()
        return first

    def page(self, position: int, end: int) -> tuple[list[pb.LogEntry], int]:
        try:
            page = _page(self._store, position, end)
        except Compacted:
            raise HistoryCompacted(position, self._store.first_index()) from None
        shown = [found for found in map(describe, page) if found.type in self._types]
        return shown, page[-1].index + 1


def _page(store: LogStore, low: int, high: int) -> list[Entry]:
    return store.entries(low, min(high, low + _PAGE_ENTRIES), _PAGE_BYTES)


def _refused(error: HistoryCompacted | HistoryAhead) -> AdminError:
    return AdminError(Code.COMPACTED, str(error), details={"first_index": error.first})
