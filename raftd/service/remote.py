"""The admin protocol on the client port: connections from other hosts.

Unlike a local one, such a connection gets its user from a certificate, which can expire or be
denied while it is open. It has timeouts, and its bulk reads go to the audit log. While the node may
not serve, it gets only status and administration.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final, Protocol

from raftd.config.certificates import Certificate
from raftd.consensus.pending import Query
from raftd.service.access import User
from raftd.service.budget import Account
from raftd.service.capacity import SLICE_BYTES
from raftd.service.connection import AdminConnection, Connections
from raftd.service.gate import FOR_DATA
from raftwire import limits, parts
from raftwire.admin import Request, parse_response
from raftwire.errors import AdminError, Code, Outcome

IDLE_SECONDS: Final = 300.0
"""A connection on which no request has run for so long is closed."""
STALL_SECONDS: Final = 30.0
"""Time for the next KiB of a request. TLS passes nothing on until a record of 16 KiB is whole."""
BULK_BYTES: Final = 8 * limits.KIB
"""A range of keys whose answer is larger goes to the audit log."""

_RECEIPT_SECONDS: Final = 0.1
_CHECK_SECONDS: Final = 1.0


class PortConnection(Protocol):
    """The part of `raftd.web.connection.Connection` that is used here."""

    host: str
    busy: bool
    refusal: AdminError | None
    on_shutdown: Callable[[], None] | None

    @property
    def certificate(self) -> Certificate | None:
        """The client's certificate; None without TLS."""

    def hold(self, size: int) -> None:
        """Note that requests of this client take ``size`` bytes more, or less."""


class RemoteConnection(AdminConnection):
    """A client of the client port that speaks the admin protocol."""

    def __init__(self, server: Connections, port: PortConnection) -> None:
        super().__init__(server)
        self._port = port
        # At a stop the node answers the requests in flight, then closes its connections itself.
        port.on_shutdown = self._shut_down
        self._stopping = self._cancels_work = False
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._held = self._unread = 0  # Bytes of a partial request, and of answers.
        self._has_tls = port.certificate is not None
        self._is_full = False  # The transport has paused writing.
        self._unsent: deque[bytes | bytearray] = deque()  # Only while it is full.
        self._unsent_bytes = self._sent_of_first = 0
        self._receipt_due = 0.0
        self._served = 0
        self._served_before = 0
        self._busy_at = self._advanced_at = self._loop.time()
        self._advanced_to = 0  # Bytes of the partial request at that time.
        self._availability = self._service.availability
        self._watches: set[int] = set()  # The ids of requests, some of which may have ended.

    def _identify(self, transport: asyncio.Transport) -> tuple[User, Account]:
        gate = self._service.gate
        user = gate.client(self._port.certificate, self._port.host)
        self._timer = self._loop.call_later(_CHECK_SECONDS, self._check)
        return user, gate.account(user)

    def take_place(self, user: User) -> AdminError | None:
        """Return the port's refusal; the port has taken a place if there was one."""
        return self._port.refusal

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        if self._has_tls and self._transport is not None and not self.gone:
            self._transport.set_write_buffer_limits(high=SLICE_BYTES)

    # --- writing ------------------------------------------------------------------------------

    def _write(self, transport: asyncio.Transport, data: bytes | bytearray) -> None:
        if self._is_full or (self._has_tls and len(data) > SLICE_BYTES):
            self._unsent.append(data)
            self._unsent_bytes += len(data)
            self._write_unsent(transport)
        else:
            transport.write(data)

    def _write_unsent(self, transport: asyncio.Transport) -> None:
        """Write in slices until the transport is full."""
        while self._unsent and not (self._is_full or transport.is_closing()):
            data, at = self._unsent[0], self._sent_of_first
            self._sent_of_first += SLICE_BYTES
            if self._sent_of_first >= len(data):
                self._unsent_bytes -= len(self._unsent.popleft())
                self._sent_of_first = 0
            transport.write(data[at : at + SLICE_BYTES])
        self._count_unread(transport)

    def _count_unread(self, transport: asyncio.Transport) -> None:
        """Count the answers that the client does not read against the port's memory."""
        buffered = transport.get_write_buffer_size() if self._is_full else 0
        before, self._unread = self._unread, self._unsent_bytes + buffered
        if self._unread != before:
            self._port.hold(self._unread - before)

    def _close(self, transport: asyncio.Transport) -> None:
        """Leave the rest to the transport, which sends it before it closes."""
        while self._unsent:
            transport.write(memoryview(self._unsent.popleft())[self._sent_of_first :])
            self._sent_of_first = 0
        self._unsent_bytes = 0
        transport.close()

    def pause_writing(self) -> None:
        super().pause_writing()
        self._is_full = True
        if self._transport is not None:
            self._count_unread(self._transport)

    def resume_writing(self) -> None:
        self._is_full = False
        if self._transport is not None and not self.gone:
            self._rounds.measured(partial(self._write_unsent, self._transport), self.account)
        if not self._is_full:
            super().resume_writing()

    # --- reading ------------------------------------------------------------------------------

    def data_received(self, data: bytes) -> None:
        super().data_received(data)
        if (pending := self._decoder.pending_bytes) != self._held:
            self._port.hold(pending - self._held)
            before, self._held = self._held, pending
            if not before:
                self._receipt_due = self._loop.time() + _RECEIPT_SECONDS
            elif pending and self._loop.time() >= self._receipt_due:
                self._send_receipt()

    def eof_received(self) -> None:
        """Send the unsent answers before the transport closes. TLS may take no more by now."""
        if not self._has_tls:
            self.close()

    def _send_receipt(self) -> None:
        """Keep the client waiting: it cannot see how its request moves through buffers."""
        self._receipt_due = self._loop.time() + _RECEIPT_SECONDS
        if self._protocol >= parts.PROTOCOL and not self._blocked:
            super().send_encoded(0, parts.RECEIPT, more=True)

    def connection_lost(self, exc: Exception | None) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._availability.listeners.discard(self._end_watches)
        self._unsent.clear()
        super().connection_lost(exc)

    def _check(self) -> None:
        """End the connection if its certificate is no longer accepted, or it is stalled or idle."""
        if self.gone:
            return
        now, pending = self._loop.time(), self._decoder.pending_bytes
        progressed, self._served_before = self._served != self._served_before, self._served
        self._port.busy = bool(progressed or pending or self._unanswered or self._frames)
        if self._port.busy:
            self._busy_at = now
        grown = pending - self._advanced_to >= limits.FRAME_PROGRESS_BYTES
        if grown or progressed or self._paused or not pending:
            self._advanced_at, self._advanced_to = now, pending
        error = self._service.gate.revoked(self.user)
        if error is None and now - self._advanced_at > STALL_SECONDS:
            error = AdminError(Code.CONNECT, "the rest of a request did not arrive", hint="")
        elif error is None and now - self._busy_at > IDLE_SECONDS:
            error = AdminError(Code.CONNECT, "the connection was idle; connect again", hint="")
        if error is None:
            self._timer = self._loop.call_later(_CHECK_SECONDS, self._check)
            return
        # Requests that the node has taken may still be carried out; streams write nothing.
        error.outcome = Outcome.UNKNOWN if self._unanswered else Outcome.NOT_APPLIED
        self._refuse(error)

    # --- a node that stops --------------------------------------------------------------------

    def _shut_down(self) -> None:
        self._stopping = True
        # The stop cancels tasks without an answer, and only a watch surely has no effect.
        self._cancels_work = not self._watches.issuperset(self.tasks)

    def close(self) -> None:
        """At a stop, tell the client whether it may repeat its unanswered requests elsewhere."""
        if not self._stopping or self.gone:
            super().close()
            return
        unknown = self._cancels_work or self._unanswered > len(self.tasks) + len(self._ready)
        outcome = Outcome.UNKNOWN if unknown else Outcome.NOT_APPLIED
        # As for an idle connection: at this code the clients of every release connect again.
        self._refuse(AdminError(Code.CONNECT, "the node has stopped", hint="", outcome=outcome))

    # --- a node that may not serve ------------------------------------------------------------

    def _take(self, request: Request) -> None:
        self._served += 1
        if self._stopping:
            self.request_failed(request.id, AdminError(Code.SHUTTING_DOWN, "the node is stopping"))
            return
        body = request.WhichOneof("body")
        # With the uncommitted entries, a log shows the state of this node, as its status does.
        for_data = body in FOR_DATA or (body == "log_read" and not request.log_read.uncommitted)
        if for_data and (refused := self._availability.refusal()) is not None:
            self.request_failed(request.id, refused)
            return
        if body == "watch":
            if len(self._watches) > 2 * len(self.tasks):
                self._watches.intersection_update(self.tasks)
            self._watches.add(request.id)
            self._availability.listeners.add(self._end_watches)
        elif self._watches and request.id not in self.tasks:
            self._watches.discard(request.id)  # Its id is used again.
        self._service.serve(self, request)

    def _end_watches(self) -> None:
        """Send the watchers to a member that has the changes in time."""
        if (refused := self._availability.refusal()) is None:
            return
        for request_id in self._watches:
            if (task := self.tasks.get(request_id)) is not None and task.cancel():
                self._unanswered += 1  # The cancellation counts as its answer too.
                self.request_failed(request_id, refused)
        self._watches.clear()

    # --- bulk reads ---------------------------------------------------------------------------

    def send_read(self, request_id: int, query: Query | None, stale_ms: int = 0) -> None:
        encoded = self.answers.read(request_id, query, stale_ms)
        if len(encoded) > BULK_BYTES and query is not None:
            self._service.audit.bulk_query(self.user, query)
        super().send_encoded(request_id, encoded)

    def send_encoded(self, request_id: int, encoded: bytes, *, more: bool = False) -> None:
        is_bulk = len(encoded) > BULK_BYTES and not more
        if is_bulk and (result := parse_response(encoded).propose.result):
            self._service.audit.bulk_result(self.user, result)
        super().send_encoded(request_id, encoded, more=more)
