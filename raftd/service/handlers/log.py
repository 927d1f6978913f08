"""Serves requests that read or follow the log."""

import asyncio
from collections.abc import AsyncIterator
from typing import Final

from google.protobuf.message import Message

from raft import Compacted
from raft.eraftpb import Entry
from raftd.member import Member
from raftd.service.handler import Caller, Handler
from raftd.service.service import HandlerGroup, Service
from raftd.service.watch import (
    ProgressPacer,
    WatchService,
    caught_up,
    compacted_error,
    removed_error,
    require_still_sound,
    wait_for_data,
)
from raftd.state_machine.applier import Applier
from raftd.state_machine.hosted import HostedMachine
from raftd.state_machine.interface import HistoryAhead, HistoryCompacted
from raftd.state_machine.log import LogMachine
from raftd.storage.entry_text import describe
from raftd.storage.log_store import LogStore
from raftwire.admin import Request
from raftwire.errors import AdminError, Code
from raftwire.limits import KIB
from raftwire.proto import admin_pb2 as pb

_PAGE_BYTES: Final = 256 * KIB
_PAGE_ENTRIES: Final = 125
"""The most that is read in one step: other work of the event loop waits for it."""


class LogService(HandlerGroup):
    def __init__(self, service: Service) -> None:
        super().__init__(service)
        WatchService(service)

    def handlers(self) -> dict[str, Handler]:
        return {"log_stat": self._log_stat, "log_read": self._log_read}

    async def _log_stat(self, caller: Caller, request: Request) -> Message:
        store = self._member.store
        log = self._view.position()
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
            raise AdminError(Code.INVALID_REQUEST, f"{min(unknown)!r} is not a type of entry")
        # Without data the log would seem to be empty, and a tail would begin at its first entry,
        # which is right only in a new cluster.
        waits = not read.follow or (read.last and not self._service.precedes_cluster)
        if waits and not (read.uncommitted or self._view.has_data):
            await wait_for_data(self._service, request)
        entries, times_outvoted = _source(self._member, request), self._view.times_outvoted

        def end() -> int:
            return min(entries.end(), read.to_index) if read.to_index else entries.end()

        position = read.from_index or entries.first()
        if read.last:
            position = max(position, await entries.first_of_last(read.last, end()))
        left = read.limit or 2**63
        pacer = ProgressPacer(self._member)
        # Entries that are not committed may be replaced by fewer.
        confirmed = not read.follow or read.uncommitted
        while True:
            require_still_sound(self._member, times_outvoted)
            if not left:
                return
            if position > entries.end() and not confirmed:
                confirmed = await caught_up(self._service, request)
                if confirmed and position > entries.end():
                    raise compacted_error(HistoryAhead(position, entries.end() - 1))
                continue
            found: list[pb.LogEntry] = []
            if position < end():
                try:
                    found, position = entries.page(position, end())
                except HistoryCompacted as error:
                    raise compacted_error(error) from None
            found = found[:left]
            left -= len(found)
            if not left:
                position = found[-1].index + 1
            if found or pacer.due(position):
                log = self._view.position()
                pacer.reported(position)
                yield pb.LogReadReply(
                    entries=found,
                    next=position,
                    first_index=entries.first(),
                    last_index=log.last_index,
                    commit=log.committed,
                    applied=log.applied,
                )
                await asyncio.sleep(0)
            elif position < end():
                await asyncio.sleep(0)
            elif not read.follow or (read.to_index and position >= read.to_index):
                return
            elif (removed := removed_error(self._member)) is not None:
                raise removed
            else:
                await pacer.wait_for_change(position)


def _source(member: Member, request: Request) -> "_Proposals | _RaftLog":
    """Return the source of a reader's entries.

    ``first``: the first index that is kept. ``end``: one above the last that may be shown now.
    ``page``: some entries, and where to continue; raises HistoryCompacted if they are not kept.
    """
    read, hosted = request.log_read, member.applier.named(request.state_machine)
    machine = hosted.machine
    if list(read.types) == ["normal"] and not read.uncommitted and isinstance(machine, LogMachine):
        # It has a proposal once, however often it was repeated, on every member alike.
        return _Proposals(member.applier, hosted, machine)
    return _RaftLog(member, read)


class _Proposals:
    """The applied proposals that the state machine ``log`` keeps."""

    def __init__(self, applier: Applier, hosted: HostedMachine, machine: LogMachine) -> None:
        self._applier = applier
        self._hosted = hosted
        self._machine = machine

    def first(self) -> int:
        return self._machine.history.first

    def end(self) -> int:
        return self._applier.index + 1

    async def first_of_last(self, count: int, end: int) -> int:
        return self._machine.history.first_of_last(self._hosted.reader, count, end)

    def page(self, position: int, end: int) -> tuple[list[pb.LogEntry], int]:
        entries, following, more = self._machine.read(self._hosted.reader, position)
        found = [entry for entry in entries if entry.index < end]
        return found, min(following, end) if more else end


class _RaftLog:
    """Raft's own log, with entries of all types."""

    def __init__(self, member: Member, read: pb.LogReadRequest) -> None:
        self._store = member.store
        self._view = member.consensus.cluster
        self._read = read
        self._types = frozenset(read.types) or frozenset({"normal", "noop", "control", "conf"})

    def first(self) -> int:
        return self._store.first_index()

    def end(self) -> int:
        log = self._view.position()
        if self._read.uncommitted:
            return log.last_index + 1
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
