"""Connections that speak the admin protocol's frames, on the admin socket and on the client port.

Many requests are taken from one read, and many answers leave in one write.
"""

import asyncio
from collections import deque
from typing import cast

from raftd.config.daemon_config import DaemonConfig
from raftd.consensus.pending import over_limit
from raftd.service.access import User, is_owner, role_of
from raftd.service.budget import Account
from raftd.service.handler import Caller
from raftd.service.service import MemberRequests, Service
from raftwire import limits
from raftwire.admin import Request, error_response, parse_request, read_id
from raftwire.credentials import Credentials, credentials_of
from raftwire.errors import AdminError, Code, FrameError, MessageError, Outcome
from raftwire.frame import FrameDecoder


class AdminConnection(Caller, asyncio.Protocol):
    """One client: serves its requests as far as it reads the answers, and as its turn comes."""

    def __init__(self, server: "Connections") -> None:
        super().__init__(server.service.answers, User(0, 0, "rw"), Account(limited=False))
        self._server = server
        self._service = server.service
        self._decoder = FrameDecoder(server.frame_bytes_max, skip=True)
        self._transport: asyncio.Transport | None = None
        self._frames: deque[bytes] = deque()
        """Requests that have arrived and are not served yet; while there are any, none are read."""
        self._paused = False
        self._ready: deque[tuple[int, int, bytes | None]] = deque()
        """Reads that may be answered and are not yet: id, index and query."""
        self._scheduled = False  # `_serve` will be called when this client's turn comes.
        self._out: list[bytes] = []
        self._out_bytes = 0
        self._room: asyncio.Future[None] | None = None
        self._unanswered = 0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Admit the client, or tell it why not and close."""
        transport = cast(asyncio.Transport, transport)  # uvloop's are not subclasses of it.
        self._transport = transport
        transport.set_write_buffer_limits(high=limits.ADMIN_QUEUED_BYTES_MAX // 2)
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
        self.end_requests()
        if self._transport is not None and not self._transport.is_closing():
            encoded = error_response(0, error).SerializeToString()
            self._transport.write(len(encoded).to_bytes(4, "big") + encoded)
            self._transport.close()

    # --- requests -------------------------------------------------------------------------------

    def data_received(self, data: bytes) -> None:
        if self.gone:
            return
        try:
            self._frames.extend(self._decoder.feed(data))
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
            most, words = self._decoder.bytes_max, f"the request has {size} bytes"
            error = over_limit("max_entry_bytes", size, most, words, Code.TOO_LARGE)
            self._unanswered += 1
            self.request_failed(read_id(head), error)
        self._decoder.skipped.clear()

    def _malformed(self, error: Exception) -> None:
        self._server.refused_frames += 1
        # Requests that came before may have been carried out.
        self._refuse(AdminError(Code.INVALID_REQUEST, str(error), outcome=Outcome.UNKNOWN))

    def _serve(self) -> None:
        """Serve what has arrived, until there is no more or a limit is reached."""
        self._scheduled = False
        frames, ready, rounds = self._frames, self._ready, self._service.rounds
        limited = self.account.limited
        try:
            while (frames or ready) and not (self._scheduled or self.gone) and self._has_room():
                if rounds.over() or (limited and self.account.pause()):
                    self._schedule()
                elif limited:
                    rounds.measured(self._next, self.account)
                else:
                    self._next()
        except MessageError as error:
            self._malformed(error)
        except Exception as error:
            self._service.contain(error)
            self.close()
        if bool(frames) is not self._paused and not self.gone and self._transport is not None:
            self._paused = not self._paused
            if self._paused:
                self._transport.pause_reading()
            else:
                self._transport.resume_reading()

    def _schedule(self) -> None:
        """Serve the rest when this client's turn comes."""
        if not self._scheduled:
            self._scheduled = True
            self._service.rounds.later(self._serve, self.account.pause())

    def _next(self) -> None:
        """Answer a read that may be answered, or serve the next request."""
        if self._ready:
            super().read_ready(*self._ready.popleft())
            return
        self._unanswered += 1
        self._take(parse_request(self._frames.popleft()))

    def _take(self, request: Request) -> None:
        running = len(self.tasks)
        self._service.serve(self, request)
        if len(self.tasks) > running:
            self.tasks[request.id].add_done_callback(self._task_ended)

    def _task_ended(self, task: "asyncio.Task[None]") -> None:
        """A cancelled request gets no last answer, and must not keep its place in the pipeline."""
        if task.cancelled():
            self._unanswered -= 1
            if self._frames and not self.gone:
                self._schedule()

    def _has_room(self) -> bool:
        """Return whether the client reads its answers, so that there may be another one."""
        if self._out_bytes > limits.ADMIN_QUEUED_BYTES_MAX // 2:
            self.flush()
        return self._room is None and (
            self._unanswered < limits.ADMIN_PIPELINE_MAX or bool(self._ready)
        )

    def read_ready(self, request_id: int, index: int, data: bytes | None) -> None:
        """Answer a read, now or when there is room and time for it."""
        full = self._room is not None or self._out_bytes > limits.ADMIN_QUEUED_BYTES_MAX // 2
        if full or self.account.limited or self._ready or self._service.rounds.over():
            self._ready.append((request_id, index, data))
            self._schedule()
        else:
            self.send_encoded(request_id, self.answers.read(request_id, data))

    # --- answers --------------------------------------------------------------------------------

    def send_encoded(self, request_id: int, encoded: bytes, *, more: bool = False) -> None:
        """Queue an answer; all that are queued leave in one write."""
        if self.gone:
            return
        if not more:
            self._unanswered -= 1
        out = self._out
        if not out:
            self._server.dirty(self)
        out.append(len(encoded).to_bytes(4, "big"))
        out.append(encoded)
        self._out_bytes += len(encoded)

    def flush(self) -> None:
        out, transport = self._out, self._transport
        self._out_bytes = 0
        if out and not self.gone and transport is not None and not transport.is_closing():
            if self.account.limited:
                self._service.rounds.measured(lambda: transport.write(b"".join(out)), self.account)
            else:
                transport.write(b"".join(out))
        out.clear()
        if (self._frames or self._ready) and not self.gone and self._room is None:
            self._schedule()

    async def drain(self) -> None:
        """Return when there is room for more; raises ConnectionError when the client is gone."""
        self.flush()
        if self._room is not None:
            await self._room
        if self.gone:
            raise ConnectionResetError("the client is gone")

    def pause_writing(self) -> None:
        """The client does not read its answers: no more are made."""
        if self._room is None:
            self._room = asyncio.get_running_loop().create_future()

    def resume_writing(self) -> None:
        if self._room is not None:
            if not self._room.done():
                self._room.set_result(None)
            self._room = None
        if self._frames or self._ready:
            self._schedule()

    def connection_lost(self, exc: Exception | None) -> None:
        """Forget the client and end what runs for it."""
        self.gone = True
        self._frames.clear()
        self._ready.clear()
        self.resume_writing()
        self.end_requests()
        self._server.forget(self)

    def close(self) -> None:
        """Close after what is written."""
        if not self.gone:
            self.flush()
            self.gone = True
        if self._transport is not None:
            self._transport.close()


class Connections:
    """All connections of a node's clients: admits them within the limits, and sends answers."""

    def __init__(self, config: DaemonConfig, service: Service) -> None:
        self._config = config
        self.service = service
        self.refused_frames = 0
        self._accounts: dict[tuple[int, str], Account] = {}
        self._connections: set[AdminConnection] = set()
        self._dirty: list[AdminConnection] = []
        self._flush_due = False

    @property
    def frame_bytes_max(self) -> int:
        """Longest request of a client that connects now."""
        return self._config.max_entry_bytes + limits.ADMIN_REQUEST_BYTES_MAX

    @property
    def count(self) -> int:
        return len(self._connections)

    def refusals(self) -> dict[str, int]:
        """Return how many clients and frames were refused, by name."""
        return {
            "refused_clients": self.service.record.refusals,
            "refused_client_connections": self.service.member.security.refused_clients,
            "slow_requests": self.service.rounds.slow_steps,
            "refused_requests": self.refused_frames,
        }

    def for_member(self, peer_id: int) -> MemberRequests:
        """Return what serves the requests that a member passes on."""
        return MemberRequests(self.service, peer_id)

    def local_user(self, credentials: Credentials) -> tuple[User, Account]:
        """Return a local process as a user, with its budget; AdminError if it has no role."""
        role = role_of(credentials, self._config)
        user = User(credentials.uid, credentials.pid, role)
        if not role:
            self.service.record.refused(user, "connect")
            raise AdminError(
                Code.PERMISSION,
                f"user {user.uid} may not speak to this raftd",
                hint="ask as its own user or as root; --admin-group and --admin-readonly-group "
                "let others in",
            )
        return user, self._accounts.setdefault((user.uid, role), Account(limited=role == "ro"))

    def admit(self, connection: AdminConnection, user: User, account: Account) -> None:
        """Take in a client; AdminError if there are too many."""
        most, count = self._config.max_clients, len(self._connections)
        if user.name or not is_owner(user.uid):
            # An operator gets in however many others are connected.
            most -= min(limits.ADMIN_CONNECTIONS_RESERVED, most // 4)
        if count >= most:
            raise over_limit("max_clients", count, most, f"{count} clients are connected")
        count, most = account.connections, limits.ADMIN_CONNECTIONS_READER_MAX
        if account.limited and count >= most:
            words = f"{count} clients of user {user.name or user.uid} are connected"
            raise over_limit("connections of one user", count, most, words)
        account.connections += 1
        connection.admitted(user, account)
        self._connections.add(connection)

    def forget(self, connection: AdminConnection) -> None:
        if connection in self._connections:
            self._connections.discard(connection)
            connection.account.connections -= 1

    def dirty(self, connection: AdminConnection) -> None:
        """A client has answers queued: they are written at the end of the turn, or soon."""
        self._dirty.append(connection)
        if not self._flush_due:
            self._flush_due = True
            asyncio.get_running_loop().call_soon(self.flush)

    def flush(self) -> None:
        self._flush_due = False
        dirty, self._dirty = self._dirty, []
        for connection in dirty:
            connection.flush()

    def close(self) -> None:
        """Write what is queued, and close all connections."""
        self.flush()
        for connection in list(self._connections):
            connection.close()
