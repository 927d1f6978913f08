"""The blocking client of the admin protocol: plain sockets, no event loop."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator
from functools import cached_property
from os import getpid
from time import monotonic, sleep
from typing import TYPE_CHECKING, Any, Self, TypeVar

from raftwire import admin
from raftwire._attempts import (
    ELSEWHERE,
    GRACE_S,
    connection_lost,
    not_taken,
    read_answer,
    timed_out,
    wrong_answer,
)
from raftwire._socket import RECEIVE_BYTES, Sockets, connect
from raftwire.admin import Call, Proposed, Response, Stream, Wait, Whole
from raftwire.errors import AdminError, RemoteError
from raftwire.frame import FrameDecoder
from raftwire.limits import ADMIN_RESPONSE_BYTES_MAX
from raftwire.methods import Blocking, Requests
from raftwire.streams import Answers, Items

if TYPE_CHECKING:
    from raftwire.kv import KeyValue
    from raftwire.kv_methods import Kv
    from raftwire.lock import Lock

T = TypeVar("T")


class Client(Sockets, Requests, Blocking):
    """A blocking client of one or several nodes of a cluster.

        with Client("/run/raftd/1.sock", "/run/raftd/2.sock") as client:
            reply = client.propose(b"hello", key="order-17")
            client.kv.put("colour", "green")

    Every method takes ``timeout``, in seconds, for all attempts together. All failures are raised
    as ``AdminError``; its ``outcome`` is UNKNOWN only if a write may have been applied although no
    answer came back. Threads may share a client, and it may be used after ``fork()``.

    Args:
        sockets: Admin sockets of members. Any will do: requests are forwarded to the leader. When
            one does not answer the next is tried.
        timeout: How long a request may take if the call does not say, seconds.
        no_forward: Have nodes refuse with NOT_LEADER instead of asking the leader.
        retries: Send again, until the time is up, what a node refused because it had no leader or
            too much to do; and after a lost answer, reads and proposals with a key.

    Attributes:
        last: The last answer's envelope: node, leader, term, cluster_id, as_of_ms.
        kv: The commands of the key-value state machine.
    """

    def _start(self) -> None:
        # Connections that no request uses now: one, or as many as threads have asked at once.
        self._idle: list[_Connection] = []

    @cached_property
    def kv(self) -> Kv:
        """The commands of the key-value state machine."""
        from raftwire.kv_methods import Kv

        return Kv(self)

    def lock(
        self,
        name: str,
        value: bytes | str = b"",
        *,
        ttl: int = 10,
        timeout: float | None = None,
        on_lost: Callable[[], object] | None = None,
    ) -> Lock:
        """Return a lock that one client at a time holds; use it in a ``with`` statement.

        If its holder dies, it ends within ``ttl`` seconds; if it is lost, ``on_lost`` is called.
        The cluster must run ``kv``. ``elect`` is the same for an election: the holder leads, and
        the others see its ``value``. See also ``raftwire.lock``.
        """
        from raftwire.aio import AsyncClient
        from raftwire.lock import Lock

        client = AsyncClient.like(self)
        return Lock(client, client.lock(name, value, ttl=ttl, timeout=timeout), on_lost)

    elect = lock

    def holder(self, name: str) -> KeyValue | None:
        """Return the holder of a lock as a key, whose ``value`` it gave; None: free.

        ``create_revision`` is the fencing token.
        """
        from raftwire.kv import lock_claims

        return next(iter(lock_claims(self.kv.range(name + "/"), name)), None)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the connection. The client may be used again; it then connects again."""
        while self._idle:
            self._idle.pop().close()

    def call(self, call: Call[T] | Whole[T], timeout: float | None = None) -> T:
        """Send a request, made by a function of ``raftwire.admin``, and return its result."""
        if isinstance(call, Whole):
            for _ in self.read(call):
                pass
            return call.result()
        if timeout is None:
            timeout = self.timeout if call.timeout is None else call.timeout
        attempts = self._attempts(call, monotonic() + timeout)
        while True:
            try:
                return self._ask(call, attempts.deadline, timeout)
            except AdminError as error:
                delay = attempts.after(error, monotonic())
                if error.code in ELSEWHERE:
                    self._turn()
            sleep(delay)

    def _ask(self, call: Call[T], deadline: float, timeout: float) -> T:
        connection = self._take()
        try:
            connection.last_id += 1
            frame = self._encode(call, connection.last_id, deadline - monotonic())
            connection.send(frame, deadline + GRACE_S)
            response = connection.receive(call, deadline + GRACE_S)
        except BaseException as error:
            # Half a frame is sent, or an answer may come that nothing waits for.
            connection.close()
            self._turn()
            if isinstance(error, TimeoutError):
                raise timed_out(call, timeout) from None
            raise
        self._idle.append(connection)
        self.last = response
        return read_answer(call, response)

    def _take(self) -> _Connection:
        """Return a connection that no other request uses and that this process has made."""
        while self._idle:
            connection = self._idle.pop()
            if connection.path == self._path and connection.pid == getpid():
                return connection
            connection.close()
        try:
            return _Connection(self._path)
        except AdminError:
            self._turn()
            raise

    def stream(self, call: Call[T], timeout: float | None = None) -> Items[T]:
        """Send a request with many answers, on a connection of its own; yield their results.

        ``timeout`` limits the time for each answer, None: not at all. If the connection ends before
        the stream does, that is an AdminError with the code CONNECT.
        """
        return self.read(Answers(call._replace(timeout=timeout)))

    def _answers(self, call: Call[T], timeout: float | None) -> Iterator[T]:
        begin_until = monotonic() + self.timeout
        connection = _Connection(self._path)
        try:
            connection.send(self._encode(call, connection.last_id, timeout), begin_until)
            more = True
            while more:
                deadline = None if timeout is None else monotonic() + timeout + GRACE_S
                self.last = response = connection.receive(call, deadline)
                more = response.more
                yield read_answer(call, response)
        except TimeoutError:
            raise timed_out(call, timeout or self.timeout) from None
        finally:
            connection.close()

    def read(self, stream: Stream[T]) -> Items[T]:
        """Return an iterator of what a stream holds; what makes streams is in ``methods``."""
        return Items(stream, self._items(stream))

    def _items(self, stream: Stream[T]) -> Generator[T]:
        timeout = self._timeout(stream)
        if stream.paged:
            while not stream.done:
                yield from stream.take(self.call(stream.call, timeout))
            return
        reading = self._reading(stream)
        while True:
            reading.tried_at = monotonic()
            try:
                for answer in self._answers(stream.call, timeout):
                    reading.answered()
                    yield from stream.take(answer)
                    if stream.done:
                        break
                return
            except AdminError as error:
                delay = reading.after(error, monotonic())
                self._turn()
            sleep(delay)

    def propose_many(
        self,
        items: Iterable[bytes | tuple[bytes, str]],
        *,
        inflight: int = 64,
        wait: Wait = "applied",
        timeout: float | None = None,
    ) -> Iterator[Proposed]:
        """Propose many commands, several at the same time; yield the result of each, in order.

        A failure is yielded, not raised, and the others continue. Proposals that are under way at
        the same time may be applied in another order than given. Where an event loop runs, use
        ``AsyncClient`` instead.

        Args:
            items: Commands, or pairs of command and key.
            inflight: How many may be unanswered, at least 1.
            wait, timeout: As ``propose``, for each.
        """
        from raftwire.aio import propose_many

        return propose_many(self, items, inflight, wait, timeout)


class _Connection:
    """One connected socket: a frame out, its answers in."""

    def __init__(self, path: str) -> None:
        self.path = path
        self.pid = getpid()  # After a fork the child must not use it.
        self.last_id = 1
        self._decoder = FrameDecoder(ADMIN_RESPONSE_BYTES_MAX)
        self._inbox: deque[Response] = deque()
        self._sent = False
        self._sock = connect(path)

    def close(self) -> None:
        self._sock.close()

    def send(self, frame: bytes, deadline: float) -> None:
        """Hand a frame to the kernel; one that is cut off has no effect."""
        self._sent = False
        view = memoryview(frame)
        try:
            while view:
                self._sock.settimeout(_left(deadline))
                view = view[self._sock.send(view) :]
            self._sent = True
        except TimeoutError:
            raise not_taken(self.path) from None
        except OSError:
            # The node has closed it. What it said before that is still to be read.
            return

    def receive(self, call: Call[Any], deadline: float | None) -> Response:
        """Return the next answer to the last request; a TimeoutError ends the wait."""
        while True:
            while self._inbox:
                response = self._inbox.popleft()
                if response.id == self.last_id:
                    return response
                if response.id == 0:
                    refusal = admin.error_from_response(response)
                    raise connection_lost(call, self.path, sent=self._sent, refusal=refusal)
            if self.pid != getpid():
                raise connection_lost(call, self.path)
            try:
                self._sock.settimeout(None if deadline is None else _left(deadline))
                data = self._sock.recv(RECEIVE_BYTES)
            except TimeoutError:
                raise
            except OSError:
                data = b""
            if not data:
                raise connection_lost(call, self.path, sent=self._sent)
            try:
                self._inbox.extend(map(admin.parse_response, self._decoder.feed(data)))
            except RemoteError as error:
                raise wrong_answer(call, error) from None


def _left(deadline: float) -> float:
    left = deadline - monotonic()
    if left <= 0:
        raise TimeoutError
    return left
