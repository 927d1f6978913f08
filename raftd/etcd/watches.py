"""etcd's Watch service: many watches on one stream, each a task that follows the history."""

import asyncio
from contextlib import ExitStack
from typing import Final

from raftd.etcd import errors
from raftd.etcd.call import EtcdCall
from raftd.etcd.commands import copy_pair
from raftd.etcd.errors import EtcdError, invalid
from raftd.etcd.proto import etcd_pb2 as pb
from raftd.service.changes import ChangeReader
from raftd.service.watch import ProgressPacer, wait_for_data
from raftd.state_machine.interface import CommandRefused, HistoryCompacted
from raftd.state_machine.kv.records import DELETE
from raftwire.admin import Request
from raftwire.errors import AdminError
from raftwire.limits import ADMIN_TASKS_MAX, ADMIN_TASKS_READER_MAX, MIB
from raftwire.proto import kv_pb2 as kv

NO_WATCH: Final = -1
"""The id in a response that is for no watch, or for all."""

FRAGMENT_BYTES: Final = 1 * MIB
"""Events in one response, if the watch allows fragments; a single one may be larger."""

HELD_BYTES_MAX: Final = MIB
"""Requests of one stream that wait for the member's first entries."""

_STEP_EVENTS: Final = 500
_PROGRESS_POLL_SECONDS: Final = 0.005


def follow(call: EtcdCall, wanted: kv.KvWatch) -> ChangeReader:
    """Return a reader of the changes of some keys; refuse keys that are not the client's."""
    request = call.request()
    request.watch.data = wanted.SerializeToString()
    call.authorize(request)
    service = call.backend.service
    return ChangeReader(call.backend.machine, service.pages, service.notifier, wanted)


class _Watch:
    """One watch of a stream."""

    task: "asyncio.Task[None]"
    report_due = False

    def __init__(self, watch_id: int, request: pb.WatchCreateRequest, reader: ChangeReader) -> None:
        self.id, self.reader = watch_id, reader
        self.start = reader.position
        self.progress, self.fragment = request.progress_notify, request.fragment
        # The numbers of the filters are those of the types of event that they leave out.
        self.filters = {kind for kind in pb.Event.EventType.values() if kind in request.filters}


class WatchStream:
    """The watches of one call."""

    def __init__(self, call: EtcdCall) -> None:
        self._call, self._backend = call, call.backend
        self._watches: dict[int, _Watch] = {}
        self._next_id = 0
        self._requests_ended = False
        # Held from reading changes until they are sent, so that one response is made at a time.
        self._sending = asyncio.Lock()
        self._places = call.backend.watch_places(call.account)
        self._sent_up_to = 0  # The newest revision of which an event was sent.
        self._progress_wanted = 0  # The revision that the answer to a progress request must reach.
        self._held: list[pb.WatchRequest] = []  # They wait for the member's first entries.
        self._held_bytes = 0
        call.backend.supervise(call)

    def receive(self, request: pb.WatchRequest) -> None:
        has_data = self._backend.member.consensus.cluster.has_data
        if not self._held and (has_data or self._backend.service.precedes_cluster):
            self._answer(request)
            return
        # On an empty store, a watch "from now" would get all earlier writes as events.
        check_task_limit(self._call, len(self._held))
        self._held_bytes += request.ByteSize()
        if self._held_bytes > HELD_BYTES_MAX:
            raise EtcdError(*errors.TOO_MANY_REQUESTS)
        self._held.append(request)
        if len(self._held) == 1:
            self._call.spawn(self._release)

    async def _release(self) -> None:
        # Without a time limit: at the error of a read, etcd's client gives its watches up.
        await wait_for_data(self._backend.service, Request())
        held, self._held, self._held_bytes = self._held, [], 0
        for request in held:
            self._answer(request)
        self._end_if_idle()

    def _answer(self, request: pb.WatchRequest) -> None:
        kind = request.WhichOneof("request_union")
        if kind == "create_request":
            self._create(request.create_request)
        elif kind == "cancel_request":
            if (watch := self._watches.pop(request.cancel_request.watch_id, None)) is not None:
                watch.task.cancel()
                self._send(pb.WatchResponse(watch_id=watch.id, canceled=True))
        elif kind == "progress_request":
            running, self._progress_wanted = self._progress_wanted, self._backend.machine.revision
            if not running:
                self._call.spawn(self._report_progress)
        else:
            raise invalid("a watch needs a create_request")

    def requests_ended(self) -> None:
        self._requests_ended = True
        self._end_if_idle()

    def _end_if_idle(self) -> None:
        if self._requests_ended and not (self._watches or self._progress_wanted or self._held):
            self._call.end()

    def _send(self, response: pb.WatchResponse, revision: int = 0) -> None:
        self._backend.stamp(response.header, revision)
        self._call.responder.send(response)

    def _create(self, request: pb.WatchCreateRequest) -> None:
        # Clients resume a watch "from now" at the revision of its first response.
        now = self._call.arrived_at or self._backend.machine.revision
        try:
            reader = self._reader_for(request, now)
        except (AdminError, CommandRefused, EtcdError) as error:
            reason = _cancel_reason(error)
            self._send(
                pb.WatchResponse(
                    watch_id=NO_WATCH, created=True, canceled=True, cancel_reason=reason
                )
            )
            return
        watch_id = request.watch_id
        if not watch_id:
            while self._next_id in self._watches:
                self._next_id += 1
            watch_id, self._next_id = self._next_id, self._next_id + 1
        watch = self._watches[watch_id] = _Watch(watch_id, request, reader)
        self._send(pb.WatchResponse(watch_id=watch_id, created=True), now)
        self._call.audit_watch(kv.KvWatch(key=request.key, range_end=request.range_end))
        watch.task = self._call.spawn(self._run, watch)

    def _reader_for(self, request: pb.WatchCreateRequest, now: int) -> ChangeReader:
        start = request.start_revision
        wanted = kv.KvWatch(
            key=request.key or b"\x00",  # From the first key on, unlike in other requests.
            range_end=request.range_end,
            prev_kv=request.prev_kv,
            start_revision=max(start, 1) if start else now + 1,
        )
        reader = follow(self._call, wanted)
        first, end = reader.span
        if first >= end:
            raise invalid("mvcc: watcher range is empty")
        if request.watch_id and request.watch_id in self._watches:
            raise invalid("mvcc: duplicate watch ID provided on the WatchStream")
        if len(request.filters) > _STEP_EVENTS:
            raise EtcdError(*errors.TOO_LARGE)
        check_task_limit(self._call, len(self._watches))
        return reader

    async def _run(self, watch: _Watch) -> None:
        reader, pacer = watch.reader, ProgressPacer(self._backend.member)
        pacer.reported(reader.position)
        try:
            while True:
                async with self._sending:
                    await self._call.responder.drain()
                    await self._send_changes(watch, pacer)
                waits = reader.position > self._backend.machine.revision
                await reader.wait(reported=not watch.progress)
                # Also on an idle store: clients take silence for a broken connection.
                watch.report_due = waits and watch.start <= self._backend.machine.revision + 1
        except HistoryCompacted as error:
            del self._watches[watch.id]
            self._send(
                pb.WatchResponse(
                    watch_id=watch.id,
                    canceled=True,
                    compact_revision=error.first,
                    cancel_reason=str(error),
                )
            )
            self._end_if_idle()

    async def _send_changes(self, watch: _Watch, pacer: ProgressPacer) -> None:
        with ExitStack() as place:
            # One write wakes all its watchers, and each would make its own copies at the same time.
            found = watch.reader.read_if_short() if self._places.locked() else None
            if found is None:
                await self._places.acquire()
                place.callback(self._places.release)
                found = watch.reader.read()
            events = [each for each in found.events[:] if each.type not in watch.filters]
            if events:
                await self._send_events(watch, events, found.revision)
            elif watch.progress and (watch.report_due or pacer.due(watch.reader.position)):
                self._send(pb.WatchResponse(watch_id=watch.id), found.revision)
            else:
                return
        pacer.reported(watch.reader.position)

    async def _send_events(self, watch: _Watch, events: list[kv.KvWatchEvent], up_to: int) -> None:
        responses, size = [pb.WatchResponse(watch_id=watch.id)], 0
        for number, found in enumerate(events, 1):
            if watch.fragment:
                size += (event_bytes := found.ByteSize())
                if size > FRAGMENT_BYTES and responses[-1].events:
                    responses[-1].fragment = True
                    responses.append(pb.WatchResponse(watch_id=watch.id))
                    size = event_bytes
            event = responses[-1].events.add()
            if found.type == DELETE:
                event.type = pb.Event.DELETE
            copy_pair(found.kv, event.kv)
            if found.HasField("prev"):
                copy_pair(found.prev, event.prev_kv)
            if number % _STEP_EVENTS == 0:
                await asyncio.sleep(0)
        # Do not wait for the reader in between: the port's budget sees only what is queued, and
        # etcd's client drops the fragments that it has when another watch is created or cancelled.
        for response in responses:
            self._backend.stamp(response.header, up_to)
            await self._call.emit(response)
        self._sent_up_to = max(self._sent_up_to, events[-1].kv.mod_revision)

    async def _report_progress(self) -> None:
        """Report a revision up to which every watch has been sent all its events, and none beyond.

        Clients resume all their watches after it. So while a watch waits for a revision that does
        not exist yet there is none to report, and as in etcd the request is dropped.
        """
        machine, watches = self._backend.machine, self._watches.values()
        while True:
            async with self._sending:
                if any(watch.start > machine.revision + 1 for watch in watches):
                    break
                revision = min([machine.revision, *(each.reader.reached - 1 for each in watches)])
                if revision >= max(self._progress_wanted, self._sent_up_to):
                    self._send(pb.WatchResponse(watch_id=NO_WATCH), revision)
                    break
            await asyncio.sleep(_PROGRESS_POLL_SECONDS)
        self._progress_wanted = 0
        self._end_if_idle()


def check_task_limit(call: EtcdCall, tasks_of_call: int = 0) -> None:
    """Refuse another waiting task if the call, or a read-only client, has too many."""
    account = call.account
    if tasks_of_call >= ADMIN_TASKS_MAX or (
        account.limited and account.running >= ADMIN_TASKS_READER_MAX
    ):
        raise EtcdError(*errors.TOO_MANY_REQUESTS)


def _cancel_reason(error: AdminError | CommandRefused | EtcdError) -> str:
    if isinstance(error, AdminError):
        return errors.from_admin(error).text
    return str(error)
