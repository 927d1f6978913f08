"""etcd's API as JSON over HTTP/1.1, in the form of etcd's own gateway."""

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Iterator
from functools import cached_property, partial
from http import HTTPStatus
from typing import Final

from google.protobuf.message import Message

from raftd.etcd import codec, errors, pages
from raftd.etcd.api import METHODS, Method, Receiver, unimplemented
from raftd.etcd.call import Backend, EtcdCall, Header, header_response
from raftd.etcd.errors import EtcdError, Status, invalid
from raftd.etcd.pages import JSON_KIND, json_line
from raftd.service.access import User
from raftd.service.budget import Account
from raftd.web.hosts import OwnHosts
from raftd.web.server import Answer, Pending, Request
from raftwire.errors import AdminError
from raftwire.limits import KIB

_SHORT_BYTES: Final = 8 * KIB
"""Requests and responses up to this size are converted in one step, which is not timed."""

_STEP_MESSAGES: Final = 100
_START_POLL_SECONDS: Final = 0.05

_QUEUED_BYTES_MAX: Final = 256 * KIB
"""Responses of a stream that wait for its client; beyond it no more are made."""

_PATHS: Final = {
    f"/{version}/{path}": method
    for method in METHODS
    for path in method.json_paths.split()
    for version in ("v3", "v3beta", "v3alpha")
}

_HTTP_STATUS: Final = {
    Status.UNKNOWN: HTTPStatus.INTERNAL_SERVER_ERROR,
    Status.INVALID_ARGUMENT: HTTPStatus.BAD_REQUEST,
    Status.NOT_FOUND: HTTPStatus.NOT_FOUND,
    Status.PERMISSION_DENIED: HTTPStatus.FORBIDDEN,
    Status.RESOURCE_EXHAUSTED: HTTPStatus.TOO_MANY_REQUESTS,
    Status.FAILED_PRECONDITION: HTTPStatus.BAD_REQUEST,
    Status.OUT_OF_RANGE: HTTPStatus.BAD_REQUEST,
    Status.UNIMPLEMENTED: HTTPStatus.NOT_IMPLEMENTED,
    Status.INTERNAL: HTTPStatus.INTERNAL_SERVER_ERROR,
    Status.UNAVAILABLE: HTTPStatus.SERVICE_UNAVAILABLE,
    Status.UNAUTHENTICATED: HTTPStatus.UNAUTHORIZED,
}


class Gateway:
    """Answers the HTTP/1.1 requests of the client port."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._availability = backend.service.availability

    @cached_property
    def _hosts(self) -> OwnHosts:
        return OwnHosts(self._backend.member.config)

    def answer(self, request: Request) -> Answer | Pending | Awaitable[Answer]:
        """Begin the call that a request makes; the answer is never sent before this returns."""
        try:
            if "origin" in request.headers:
                raise EtcdError(Status.PERMISSION_DENIED, "requests of web pages are refused")
            user, account = request.session.get("client") or self._identify(request)
            method = _PATHS.get(request.path.rstrip("/"))
            if method is None or request.method != "POST":
                return self._page(EtcdCall(self._backend, user, account), request, method)
            if len(request.body) > _SHORT_BYTES:
                self._check_size(len(request.body))
            is_open = self._availability.is_open() or not method.needs_data
            if not (is_open or self._availability.starting):
                self._turn_away(request)
        except AdminError as error:
            return _refusal(errors.from_admin(error))
        except EtcdError as error:
            return _refusal(error)
        kind = _Stream if method.endless else _Exchange
        return kind(self._backend, user, account, method, request, is_open=is_open)

    def _turn_away(self, request: Request) -> None:
        """Refuse a call because this node may not serve."""
        if request.headers.get("user-agent", "").startswith("Patroni/"):
            # At any answer, its earlier versions ask the same member until they demote the primary.
            raise ConnectionAbortedError
        request.keep_alive = False  # A balancer of connections then chooses again.
        if (refused := self._availability.refusal()) is not None:
            raise errors.not_serving(refused)

    def _identify(self, request: Request) -> tuple[User, Account]:
        """Return the user of a connection and its budget, and keep both for later requests."""
        gate = self._backend.service.gate
        user = gate.client(request.certificate, request.host)
        client = request.session["client"] = user, gate.account(user)
        return client

    def _check_size(self, size: int) -> None:
        if size > self._backend.member.config.max_entry_bytes * 4 // 3 + 64 * KIB:
            raise self._too_large()

    def _too_large(self) -> EtcdError:
        most = self._backend.member.config.max_entry_bytes
        return EtcdError(*errors.TOO_LARGE, f"the limit is {most} bytes: --max-entry-bytes")

    def too_large(self) -> Answer:
        """Return the answer to a body that is too large to be read."""
        return _refusal(self._too_large())

    def _page(
        self, call: EtcdCall, request: Request, method: Method | None
    ) -> Answer | Awaitable[Answer]:
        call.admit()
        if method is not None:
            raise EtcdError(Status.UNIMPLEMENTED, f"{request.method} is not supported: use POST")
        if request.method not in ("GET", "HEAD") or request.path not in pages.PATHS:
            raise unimplemented(request.path)
        trusted = request.certificate is not None or request.headers.get("host", "") in self._hosts
        page = pages.answer(call, request, details=trusted)
        return page if isinstance(page, Answer) else _or_refusal(page)


async def _or_refusal(page: Awaitable[Answer]) -> Answer:
    try:
        return await page
    except EtcdError as error:
        return _refusal(error)


class _Exchange(Pending):
    """A call whose responses are sent together, when it ends."""

    def __init__(
        self,
        backend: Backend,
        user: User,
        account: Account,
        method: Method,
        request: Request,
        *,
        is_open: bool,
    ) -> None:
        self._method = method
        self.waits = method.endless or method.blocks
        self.reply = self._reply_soon
        self._body = bytearray()
        self._call = call = EtcdCall(backend, user, account, self)
        if "grpc-metadata-hasleader" in request.headers:
            call.requires_leader = request.headers["grpc-metadata-hasleader"] == "true"
        if not is_open and backend.service.precedes_cluster:
            call.arrived_at = backend.machine.revision
        begin = self._begin if is_open else partial(self._begin_when_open, request)
        call.start(begin, request.body, costly=len(request.body) > _SHORT_BYTES)

    def _begin_when_open(self, request: Request, body: bytes | bytearray) -> None:
        """Wait until a node that has just started knows whether it may serve."""
        call = self._call
        availability = call.backend.service.availability
        consensus = call.backend.member.consensus
        if consensus.closing or consensus.failed:
            raise EtcdError(*errors.STOPPED)
        if availability.starting:
            again = partial(call.later, self._begin_when_open, request, body, costly=True)
            call.backend.member.loop.call_later(_START_POLL_SECONDS, again)
        elif (refused := availability.refusal()) is not None:
            request.keep_alive = False  # As in `Gateway._turn_away`.
            raise errors.not_serving(refused)
        else:
            self._begin(body)

    def _reply_soon(self, answer: Answer) -> None:
        """Stand in for `reply` until the server has set it."""
        self._call.backend.member.loop.call_soon(lambda: self.reply(answer))

    def _begin(self, body: bytes | bytearray) -> None:
        call, method = self._call, self._method
        call.admit()
        messages = codec.decode(method.request, body)
        if method.open is not None:
            self._deliver(method.open(call), messages)
        elif len(messages) > 1:
            raise invalid("the request has more than one JSON object")
        elif method.serve is not None:
            method.serve(call, messages[0])

    def _deliver(self, receiver: Receiver, messages: list[Message]) -> None:
        for message in messages[:_STEP_MESSAGES]:
            receiver.receive(message)
        if rest := messages[_STEP_MESSAGES:]:
            self._call.later(self._deliver, receiver, rest, costly=True)
        else:
            receiver.requests_ended()

    def cancel(self) -> None:
        self._call.cancel()

    def send(self, message: Message) -> Iterator[None] | None:
        if self._method.open is not None:
            self._body += b'{"result":%b}\n' % codec.encode(message)
        elif message.ByteSize() <= _SHORT_BYTES:
            self._body += codec.encode(message) + b"\n"
        else:
            return self._write_in_steps(message)
        return None

    def send_header(self, header: Header) -> None:
        self._body += b'{"header":%b}\n' % codec.encode_header(header)

    def _write_in_steps(self, message: Message) -> Iterator[None]:
        yield from codec.encode_in_steps(message, self._body)
        self._body += b"\n"

    def end(self, error: EtcdError | None) -> None:
        self.reply(Answer(200, self._body, JSON_KIND) if error is None else _refusal(error))

    async def drain(self) -> None:
        return


class _Stream(_Exchange):
    """A call whose responses are sent as they come, one on each line."""

    def __init__(
        self,
        backend: Backend,
        user: User,
        account: Account,
        method: Method,
        request: Request,
        *,
        is_open: bool,
    ) -> None:
        self._lines: deque[bytes | bytearray] = deque()
        self._queued = 0
        self._begun = self._ended = False
        self._has_lines, self._drained = asyncio.Event(), asyncio.Event()
        super().__init__(backend, user, account, method, request, is_open=is_open)

    def send(self, message: Message) -> Iterator[None] | None:
        if message.ByteSize() > _SHORT_BYTES:
            return self._write_in_steps(message)
        self._queue(b'{"result":%b}\n' % codec.encode(message))
        return None

    def send_header(self, header: Header) -> None:
        self.send(header_response(header))

    def _write_in_steps(self, message: Message) -> Iterator[None]:
        line = bytearray(b'{"result":')
        yield from codec.encode_in_steps(message, line)
        line += b"}\n"
        self.hold(len(line))  # Short lines are not counted: `drain` keeps them few.
        self._queue(line)

    def _queue(self, line: bytes | bytearray) -> None:
        self._lines.append(line)
        self._queued += len(line)
        self._has_lines.set()
        if not self._begun:
            self._begun = True
            self.reply(Answer(200, self._chunks(), JSON_KIND))

    def end(self, error: EtcdError | None) -> None:
        self._ended = True
        if error is None:
            self._queue(b"")
        elif self._begun:
            status = _HTTP_STATUS[error.status]
            fields = {"grpc_code": error.status, "http_code": status, "http_status": status.phrase}
            self._queue(json_line({"error": fields | {"message": error.text}}))
        else:
            self.reply(_refusal(error))

    async def drain(self) -> None:
        while self._queued > _QUEUED_BYTES_MAX:
            self._drained.clear()
            await self._drained.wait()

    async def _chunks(self) -> AsyncGenerator[bytes]:
        """Yield each line by itself: some clients take a chunk for a message."""
        try:
            while self._lines or not self._ended:
                self._has_lines.clear()
                if not self._lines:
                    await self._has_lines.wait()
                size = len(self._lines[0])
                if isinstance(self._lines[0], bytearray):
                    self.hold(-size)  # The server counts the chunk that it writes.
                yield bytes(self._lines.popleft())
                self._queued -= size
                self._drained.set()
        finally:
            self._call.cancel()


def no_place(error: AdminError) -> Answer:
    """Return the answer to a client whose connection is over a limit."""
    return _refusal(errors.no_place(error))


def _refusal(error: EtcdError) -> Answer:
    fields = {"error": error.text, "code": error.status, "message": error.text}
    reason = {"reason": error.reason} if error.reason else {}
    return Answer(_HTTP_STATUS[error.status], json_line(fields | reason), JSON_KIND)
