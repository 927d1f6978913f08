"""Watches: clients that follow the changes of a state machine."""

import asyncio
import contextlib
import math
from collections.abc import AsyncIterator
from typing import Final

from google.protobuf.message import Message

from raftd.member import Member
from raftd.service.answers import refused_query
from raftd.service.changes import Span
from raftd.service.handler import Caller, Handler
from raftd.service.service import HandlerGroup, Service
from raftd.state_machine.interface import CommandRefused, HistoryAhead, HistoryCompacted
from raftd.state_machine.kv.machine import KvMachine
from raftd.state_machine.kv.ranges import watched
from raftwire import limits, parts
from raftwire.admin import Request
from raftwire.errors import AdminError, Code
from raftwire.proto import admin_pb2 as pb
from raftwire.proto.kv_pb2 import KvWatchEvents

_UNREPORTED_MAX: Final = 500
_UNREPORTED_SECONDS: Final = 1.0
"""How far, and for how long, a reader may advance without a progress report."""

_OVERLOAD_PAUSE_SECONDS: Final = 1.0

_FRAGMENT_BYTES_MAX: Final = limits.PEER_FRAME_BYTES_MAX
"""Changes in one reply to a client that cannot join parts; a frame has space for the rest."""
_EVENT_OVERHEAD_BYTES: Final = 5


class WatchService(HandlerGroup):
    def handlers(self) -> dict[str, Handler]:
        return {"watch": self._watch}

    async def _watch(self, caller: Caller, request: Request) -> AsyncIterator[Message]:
        # On an empty store, a watch "from now" would get all earlier writes as changes. But a new
        # cluster has none, and a watch that waited for its election would miss the first ones.
        if self._service.lacks_data(request) and not self._service.precedes_cluster:
            await wait_for_data(self._service, request)
        applier = self._member.applier
        machine, position = applier.named(request.state_machine).machine, -1
        pacer, watch = ProgressPacer(self._member), request.watch.data
        confirmed = False
        span: Span | None = None
        times_outvoted = self._view.times_outvoted
        while True:
            try:
                page = self._service.pages.read(request.state_machine, watch, position)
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
                more = page.more
                birth_ms = applier.clock.birth_ms
                replies = [pb.WatchReply(data=page.data, index=applier.index, birth_ms=birth_ms)]
                large = len(page.data) > _FRAGMENT_BYTES_MAX
                if large and isinstance(machine, KvMachine) and request.protocol < parts.PROTOCOL:
                    replies = _fragments(replies[0])
                del page  # It may be large, and the client slow.
                while replies:
                    yield replies.pop(0)
                    require_still_sound(self._member, times_outvoted)
                if more or not isinstance(machine, KvMachine):
                    await asyncio.sleep(0)
                    continue
                if position != machine.revision + 1:  # Changes have come meanwhile.
                    continue
            elif page.more:
                await asyncio.sleep(0)
                continue
            if (removed := removed_error(self._member)) is not None:
                raise removed
            if isinstance(machine, KvMachine):
                span = span or watched(watch)[1:]
                position = await self._service.notifier.wait(
                    machine, span, position, reported=pacer.is_reported(position)
                )
                pacer.make_due()
            else:
                await pacer.wait_for_change(position)


def _fragments(reply: pb.WatchReply) -> list[pb.WatchReply]:
    """Split the changes of ``kv`` in a reply into replies that each fit into a frame."""
    page = KvWatchEvents.FromString(reply.data)
    events = page.events[:]
    fragments, first, size = [], 0, 0
    for at, event in enumerate(events):
        event_bytes = event.ByteSize() + _EVENT_OVERHEAD_BYTES
        if size and size + event_bytes > _FRAGMENT_BYTES_MAX:
            # The revision is not complete, so a client that resumes must begin it again.
            revision = event.kv.mod_revision - 1
            fragments.append(KvWatchEvents(revision=revision, events=events[first:at]))
            first, size = at, 0
        size += event_bytes
    fragments.append(KvWatchEvents(revision=page.revision, events=events[first:]))
    return [
        pb.WatchReply(data=each.SerializeToString(), index=reply.index, birth_ms=reply.birth_ms)
        for each in fragments
    ]


def require_sound(member: Member) -> None:
    """End a request whose member has been outvoted since it began."""
    if member.consensus.cluster.outvoted_at:
        raise member.consensus.cluster.outvoted_error()


def require_still_sound(member: Member, times_outvoted: int) -> None:
    """Like `require_sound`, for a stream: it may wait for its client until after the repair.

    Args:
        times_outvoted: `ClusterView.times_outvoted` when the stream began.
    """
    view = member.consensus.cluster
    if view.outvoted_at:
        raise view.outvoted_error()
    if view.times_outvoted != times_outvoted:
        raise AdminError(
            Code.OUTVOTED,
            f"node {view.id} was outvoted during this request, and has been repaired since",
            hint="discard the data received so far, and repeat the request",
        )


def removed_error(member: Member) -> AdminError | None:
    """Return the error for readers that wait in vain: this member was removed, or is outvoted."""
    if member.consensus.cluster.outvoted_at:
        return member.consensus.cluster.outvoted_error()
    if not member.consensus.cluster.outside:
        return None
    return AdminError(
        Code.NOT_MEMBER,
        f"node {member.consensus.id} was removed from the cluster, and gets no more changes",
        hint="continue at a member of the cluster",
    )


async def wait_for_data(service: Service, request: Request) -> None:
    """Wait like a linearizable read, but until the request's deadline, or without a limit."""
    try:
        # The whole deadline: with time left, the client would ask again and miss the reason.
        async with asyncio.timeout(request.deadline_ms / 1000 or None):
            while True:
                try:
                    await service.linearize(Request())
                    return
                except AdminError as error:
                    if error.code == Code.OVERLOADED:  # Often by the reads of other watches.
                        await asyncio.sleep(_OVERLOAD_PAUSE_SECONDS)
                    elif error.code not in (Code.NO_LEADER, Code.NO_QUORUM, Code.TIMEOUT):
                        raise
    except TimeoutError:
        raise service.member.consensus.cluster.no_leader_error() from None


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


def compacted_error(error: HistoryCompacted | HistoryAhead) -> AdminError:
    return AdminError(Code.COMPACTED, str(error), details={"first_index": error.first})
