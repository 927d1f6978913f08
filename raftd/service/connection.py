"""Connections that speak the admin protocol's frames, on the admin socket and on the client port.

One read can deliver many requests, and one write sends many answers.
"""

import asyncio
from collections import deque
from collections.abc import Iterable
from functools import partial
from typing import Final, cast

from raftd.config.daemon_config import DaemonConfig
from raftd.consensus.pending import Query, over_limit
from raftd.service.access import Role, User, is_owner, role_of
from raftd.service.answers import under_code
from raftd.service.budget import Account
from raftd.service.handler import Caller, CallerGone
from raftd.service.member_requests import MemberRequests
from raftd.service.pacing import PacedProtocol
from raftd.service.service import Service
from raftwire import limits, parts
from raftwire.admin import OUTVOTED_PROTOCOL, Request, error_response, parse_request, read_id
from raftwire.credentials import Credentials, credentials_of
from raftwire.errors import AdminError, Code, FrameError, MessageError, Outcome
from raftwire.frame import FrameDecoder, encode_frame

_BUFFER_BYTES_MAX: Final = limits.ADMIN_QUEUED_BYTES_MAX // 2
"""Answers in a connection's own buffer, and in that of its transport."""

_PIPELINE_MAX: Final = limits.ADMIN_PIPELINE_MAX
_FRAME_BYTES_MAX: Final = limits.ADMIN_RESPONSE_BYTES_MAX
_OWNER: Final = User(0, 0, Role.ADMINISTRATOR)


class AdminConnection(Caller, PacedProtocol):
    """One client. Its requests are served in its turn, and only while it reads the answers."""

    def __init__(self, server: "Connections") -> None:
        super().__init__(server.service.answers, _OWNER, Account(limited=False))
        self._server = server
        self._service = server.service
        self._rounds = server.service.rounds
        self._decoder = FrameDecoder(server.frame_bytes_max, skip=True)
        self._transport: asyncio.Transport | None = None
        self._frames: deque[bytes] = deque()
        """Requests that have arrived and are not served yet; while there are any, none are read."""
        self._ready: deque[tuple[int, int, Query | None]] = deque()
        """Confirmed reads that are not answered yet: id, index and query."""
        self._out = bytearray()
        self._blocked: asyncio.Future[None] | None = None  # While the transport's buffer is full.
        self._unanswered = 0
        self._protocol = 0  # As of the client's last request.

    def admitted(self, user: User, account: Account) -> None:
        """Set the user at the other end."""
        self.user, self.account = user, account

    def take_place(self, user: User) -> AdminError | None:
        """Take one of the node's places for clients, or return why there is none."""
        assert self._transport is not None
        descriptor = self._transport.get_extra_info("socket").fileno()
        refusal = self._service.capacity.take(self, descriptor, operator=is_owner(user.uid))
        if refusal is not None:
            self._service.capacity.over.note(refusal, f"user {user.uid}")
        return refusal

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Admit the client, or send it the refusal and close."""
        transport = cast(asyncio.Transport, transport)  # uvloop's are not subclasses of it.
        self._transport = transport
        transport.set_write_buffer_limits(high=_BUFFER_BYTES_MAX)
        try:
            self._server.admit(self, *self._identify(transport))
        except AdminError as error:
            self._refuse(error)

    def _identify(self, transport: asyncio.Transport) -> tuple[User, Account]:
        """Return the user at the other end and its budget; AdminError if it may not connect."""
        return self._server.local_user(credentials_of(transport.get_extra_info("socket")))

    def _refuse(self, error: AdminError) -> None:
        """Send an error that concerns the whole connection, and close it."""
        self.flush()
        self.gone = True
        self.cancel_requests()
        if self._transport is not None and not self._transport.is_closing():
            encoded = error_response(0, error).SerializeToString()
            self._write(self._transport, len(encoded).to_bytes(4, "big") + encoded)
            self._close(self._transport)

    # --- requests -------------------------------------------------------------------------------

    def data_received(self, data: bytes) -> None:
        if self.gone:
            return
        try:
            self._frames += self._decoder.feed(data)
            if self._decoder.skipped:
                self._refuse_skipped()
        except (FrameError, MessageError) as error:
            self._malformed(error)
            return
        if not self._scheduled:
            self._serve()

    def _refuse_skipped(self) -> None:
        """Refuse requests that are too long to be read; the client's others are served."""
        for size, head in self._decoder.skipped:
            # A frame has some space beside its proposal, which is not part of the setting.
            most = self._decoder.bytes_max - limits.ADMIN_REQUEST_BYTES_MAX
            words = f"the request has {size} bytes"
            error = over_limit("max_entry_bytes", size, most, words, Code.TOO_LARGE)
            self._unanswered += 1
            self.request_failed(read_id(head), error)
        self._decoder.skipped.clear()

    def _malformed(self, error: Exception) -> None:
        client = self.user.name or f"user {self.user.uid}"
        self._service.malformed.note(client, "a frame of the admin protocol cannot be read")
        # Requests that came before may have been carried out.
        self._refuse(AdminError(Code.INVALID_REQUEST, str(error), outcome=Outcome.UNKNOWN))

    def _serve(self) -> None:
        """Serve reads and requests until there are no more, or a limit is reached."""
        frames = self._frames
        try:
            while self._ready or (frames and self._unanswered < _PIPELINE_MAX):
                if self._blocked or self.gone:
                    break
                if len(self._out) > _BUFFER_BYTES_MAX:
                    self.flush()  # It schedules the rest.
                    break
                if not self._in_turn(self._serve_next):
                    break
        except MessageError as error:
            self._malformed(error)
        except Exception as error:
            self._service.contain(error)
            self.close()
        if (frames or self._paused) and not self.gone and self._transport is not None:
            self._pace_reading(self._transport, waiting=bool(frames))

    def _serve_next(self) -> None:
        """Answer a confirmed read, or else serve the next request."""
        if self._ready:
            super().read_ready(*self._ready.popleft())
        else:
            self._unanswered += 1
            request = parse_request(self._frames.popleft())
            self._protocol = request.protocol
            self._take(request)

    def _take(self, request: Request) -> None:
        self._service.serve(self, request)

    def request_cancelled(self) -> None:
        """Free the request's place in the pipeline."""
        self._unanswered -= 1
        if self._frames and not self.gone:
            self._schedule()

    def read_ready(self, request_id: int, index: int, query: Query | None) -> None:
        """Answer a read now, or later if a buffer is full or this round is over."""
        full = self._blocked or len(self._out) > _BUFFER_BYTES_MAX
        if full or self.account.limited or self._ready or self._rounds.over():
            self._ready.append((request_id, index, query))
            self._schedule()
        else:
            self.send_read(request_id, query)

    # --- answers --------------------------------------------------------------------------------

    def request_failed(self, request_id: int, error: AdminError) -> None:
        """Send an error. Clients of earlier releases leave a member only for codes they know."""
        if error.code == Code.OUTVOTED and self._protocol < OUTVOTED_PROTOCOL:
            error = under_code(Code.SHUTTING_DOWN, error)
        super().request_failed(request_id, error)

    def send_encoded(self, request_id: int, encoded: bytes, *, more: bool = False) -> None:
        """Queue an answer; all that are queued are sent in one write."""
        if self.gone:
            return
        if not more:
            self._unanswered -= 1
        out = self._out
        if not out:
            self._server.flush_soon(self)
        if (size := len(encoded)) > _FRAME_BYTES_MAX:
            for frame in self._frames_of(request_id, encoded, more=more):
                out += encode_frame(frame)
        else:
            out += size.to_bytes(4)
            out += encoded

    def _frames_of(self, request_id: int, encoded: bytes, *, more: bool) -> Iterable[bytes]:
        """Return the parts of a large answer, or an error for a client that cannot join them."""
        if self._protocol >= parts.PROTOCOL:
            return parts.split(encoded)
        if more and (stream := self.tasks.get(request_id)) is not None:
            stream.cancel()  # Its later answers would hide that this one is missing.
        hint = "use raftwire or raftctl 0.3.0 or later, which receive answers of any size"
        return (self.answers.too_large(encoded, _FRAME_BYTES_MAX, hint),)

    def flush(self) -> None:
        """Write the queued answers."""
        out, transport = self._out, self._transport
        self._out = bytearray()  # The transport may keep the other.
        if self.gone:
            return
        if out and transport is not None and not transport.is_closing():
            if self.account.limited:
                self._rounds.measured(partial(self._write, transport, out), self.account)
            else:
                self._write(transport, out)
        if (self._frames or self._ready) and not self._blocked:
            self._schedule()

    def _write(self, transport: asyncio.Transport, data: bytes | bytearray) -> None:
        transport.write(data)

    def _close(self, transport: asyncio.Transport) -> None:
        transport.close()

    async def drain(self) -> None:
        """Wait until more answers may be sent; raises `CallerGone` if the client is gone."""
        if len(self._out) > _BUFFER_BYTES_MAX:
            self.flush()
        if self._blocked is not None:
            # Shielded: other streams of this client wait for it too, and this one may be cancelled.
            await asyncio.shield(self._blocked)
        if self.gone:
            raise CallerGone("the client is gone")

    def pause_writing(self) -> None:
        """Make no more answers: the client does not read them."""
        if self._blocked is None:
            self._blocked = asyncio.get_running_loop().create_future()

    def resume_writing(self) -> None:
        if self._blocked is not None:
            self._blocked.set_result(None)
            self._blocked = None
        if self._frames or self._ready:
            self._schedule()

    def connection_lost(self, exc: Exception | None) -> None:
        """Forget the client and cancel its requests."""
        self.gone = True
        self._frames.clear()
        self._ready.clear()
        self.resume_writing()
        self.cancel_requests()
        self._server.forget(self)

    def close(self) -> None:
        """Send the queued answers, and close."""
        if not self.gone:
            self.flush()
            self.gone = True
        # After a second close, asyncio's TLS transport can no longer be aborted.
        if self._transport is not None and not self._transport.is_closing():
            self._close(self._transport)


class Connections:
    """All connections of a node's clients: admits them within the limits, and sends answers."""

    def __init__(self, config: DaemonConfig, service: Service) -> None:
        self._config = config
        self.service = service
        self._accounts: dict[tuple[int, str], Account] = {}
        self._connections: set[AdminConnection] = set()
        self._loop = service.member.loop
        self._unflushed: list[AdminConnection] = []

    @property
    def frame_bytes_max(self) -> int:
        """Longest request of a client that connects now."""
        return self._config.max_entry_bytes + limits.ADMIN_REQUEST_BYTES_MAX

    @property
    def count(self) -> int:
        """Connections to the admin socket and the client port, in all protocols."""
        return len(self.service.capacity)

    def refusals(self) -> dict[str, int]:
        """Return how many clients and frames were refused, by name."""
        over = self.service.capacity.over.counts
        return {
            **{f"refused_over_{limit}": count for limit, count in sorted(over.items())},
            "refused_clients": self.service.audit.refusals,
            "refused_client_connections": self.service.member.security.refused_clients,
            "slow_requests": self.service.rounds.slow_steps,
            "refused_requests": self.service.malformed.count,
        }

    def for_member(self, peer_id: int) -> MemberRequests:
        """Return the server of the requests that a member relays."""
        return MemberRequests(self.service, peer_id)

    def local_user(self, credentials: Credentials) -> tuple[User, Account]:
        """Return a local process as a user, with its budget; AdminError if it has no role."""
        role = role_of(credentials, self._config)
        user = User(credentials.uid, credentials.pid, role)
        if not role:
            self.service.audit.refused(user, "connect")
            raise AdminError(
                Code.PERMISSION,
                f"user {user.uid} may not speak to this raftd",
                hint="ask as its own user or as root; --admin-group and --admin-readonly-group "
                "let others in",
            )
        return user, self._accounts.setdefault(
            (user.uid, role), Account(limited=role == Role.READER)
        )

    def admit(self, connection: AdminConnection, user: User, account: Account) -> None:
        """Add a client; AdminError if there are too many."""
        count, most = account.connections, limits.ADMIN_CONNECTIONS_READER_MAX
        if account.limited and count >= most:
            words = f"{count} clients of user {user.name or user.uid} are connected"
            error = over_limit("connections of one user", count, most, words)
            self.service.capacity.over.note(error, user.name or f"user {user.uid}")
            raise error
        if (refusal := connection.take_place(user)) is not None:
            raise refusal
        account.connections += 1
        connection.admitted(user, account)
        self._connections.add(connection)

    def forget(self, connection: AdminConnection) -> None:
        if connection in self._connections:
            self._connections.discard(connection)
            self.service.capacity.release(connection)
            connection.account.connections -= 1

    def flush_soon(self, connection: AdminConnection) -> None:
        """Write a client's queued answers at the next `flush`, at the latest in the next round."""
        if not self._unflushed:
            self._loop.call_soon(self.flush)
        self._unflushed.append(connection)

    def flush(self) -> None:
        """Write the queued answers of all clients."""
        if unflushed := self._unflushed:
            self._unflushed = []
            for connection in unflushed:
                connection.flush()

    def close(self) -> None:
        """Write the queued answers, and close all connections."""
        self.flush()
        for connection in list(self._connections):
            connection.close()
