"""The blocking client of the admin protocol: plain sockets, no event loop."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import suppress
from functools import cached_property, partial
from os import getpid
from time import monotonic
from typing import TYPE_CHECKING, Any, NamedTuple, Self, TypeVar

from raftwire._calls import Step
from raftwire._old_names import module_getattr
from raftwire._transport._attempts import (
    GRACE_S,
    POLL_STEP_S,
    Attempts,
    StreamAttempts,
    checked_timeout,
    timed_out,
)
from raftwire._transport._base import BaseClient
from raftwire._transport._connection import Connection
from raftwire._transport._route import Scope, scope_of
from raftwire._transport._waits import Waits, cancelled
from raftwire.admin import Aggregate, Call, Pause, Poll, Proposed, Steps, Stream, Wait, read_index
from raftwire.errors import AdminError, Code, Outcome
from raftwire.methods import AdminMethods, BlockingCaller
from raftwire.steps import run_steps
from raftwire.streams import Answers, Items

if TYPE_CHECKING:
    from raftwire.kv import KeyValue
    from raftwire.kv_methods import Kv
    from raftwire.lease import Lease
    from raftwire.lock import Lock

T = TypeVar("T")


class _FailedStart(NamedTuple):
    """The wait for the start of a stream that has ended with an error."""

    error: AdminError
    began_at: float
    ended_at: float

    @property
    def spent(self) -> float:
        """Its seconds, less those since its end: a reader who comes later has a new timeout."""
        return (self.ended_at - self.began_at) - (monotonic() - self.ended_at)


class Client(BaseClient, AdminMethods, BlockingCaller):
    """A blocking client of one or several nodes of a cluster.

    Example::

        with Client("/run/raftd/1.sock", "/run/raftd/2.sock") as client:
            reply = client.propose(b"hello", idempotency_key="order-17")
            client.kv.put("colour", "green")

    Every method takes ``timeout``, in seconds, for all attempts together; it starts again as long
    as a large request or response is moving over a slow link. A failed request raises
    ``AdminError``; its ``outcome`` is UNKNOWN only if a write may have been applied without a
    response. Threads and greenlets may share a client, and it may be used after ``fork()``.

    Args:
        sockets: Endpoints of members: paths of admin sockets, or URLs of client ports such as
            ``https://a:2379``. Any member will do. When one does not answer, the next is tried.
        timeout: The default timeout of a request, seconds.
        no_forward: Have followers refuse with NOT_LEADER instead of forwarding to the leader.
        retries: Retry until the timeout if no node runs, or it has no leader or is overloaded.
            After a lost response, retry reads, and proposals with an idempotency key.
        cacert: The file of the CA that signed the nodes' certificates; None: the system's CAs.
        cert, key: The files of this client's certificate and private key. All three files are read
            again when they change.
        ssl_context: A context to use instead of the three files. Its ALPN protocols are replaced.
        cluster_id: Refuse endpoints of any other cluster. With URLs the default is the cluster that
            answers first.
        discover: With URLs, also use the addresses that members advertise, and prefer the leader.

    Attributes:
        sockets: The given endpoints.
        last: The last response, with the fields node, leader, term, cluster_id and as_of_ms.
        kv: The commands of the key-value state machine.
        waits_for_restarts: Set it to False to get CONNECT at once while no node listens. Writes
            with an idempotency key still wait.

    Raises:
        LocalError: A URL is malformed, or a certificate file cannot be used.
    """

    def _start(self) -> None:
        # The idle connections by endpoint: at most one for each thread.
        self._idle: dict[str, list[Connection]] = {}
        self._waits = Waits()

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
        ttl: float = 10,
        timeout: float | None = None,
        on_lost: Callable[[], object] | None = None,
    ) -> Lock:
        """Return a lock that one client at a time holds; see ``raftwire.Lock``.

        Use it in a ``with`` statement, or call ``acquire()``. ``elect`` is the same for an
        election: the holder leads, and the others see its ``value``.
        """
        from raftwire.lock import Lock

        return Lock(self, name, value, ttl=ttl, timeout=timeout, on_lost=on_lost)

    elect = lock

    def lease(
        self,
        ttl: float = 10,
        *,
        timeout: float | None = None,
        on_lost: Callable[[], object] | None = None,
    ) -> Lease:
        """Return a lease that renews itself; see ``raftwire.Lease``.

        Use it in a ``with`` statement, or call ``grant()``.
        """
        from raftwire.lease import Lease

        return Lease(self, ttl, timeout=timeout, on_lost=on_lost)

    def holder(self, name: str, *, timeout: float | None = None) -> KeyValue | None:
        """Return the key-value pair of a lock's holder, or None if the lock is free.

        Its ``value`` is the one that the holder passed, and ``create_revision`` is the fencing
        token.
        """
        from raftwire._locks._claim import holder

        return self.call(holder(name, timeout))

    def contenders(self, name: str, *, timeout: float | None = None) -> list[KeyValue]:
        """Return the pairs of a lock's holder and its waiters, in the order of the queue."""
        from raftwire._locks._queue import Contenders

        return self.call(Contenders(name, timeout))

    def observe(self, name: str, *, timeout: float | None = None) -> Items[KeyValue | None]:
        """Yield the ``holder`` of a lock now, and whenever it or its value changes.

        It yields None while the lock is free, and outlasts restarts as ``kv.watch`` does. If the
        history no longer has the changes that it has missed, it continues with the present holder.

        Args:
            name: The name of the lock or election.
            timeout: Seconds to wait for each item; None: the client's timeout for the first, and
                then no limit.
        """
        from raftwire._locks._queue import Leaders

        return self.read(Leaders(name, timeout))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the connections; calls that wait in other threads fail with CANCELLED.

        Locks and leases that are held stay held. The client connects again if it is used again.
        """
        waits, self._waits = self._waits, Waits()
        waits.end()
        self._drop_all_idle()

    # ---- one request -----------------------------------------------------------------------------

    def call(self, call: Call[T] | Aggregate[T] | Steps[T], timeout: float | None = None) -> T:
        """Send a request that a function of ``raftwire.admin`` made, and return its result."""
        return self._perform(call, self._waits, timeout)

    def _perform(
        self, work: Call[T] | Aggregate[T] | Steps[T], waits: Waits, timeout: float | None = None
    ) -> T:
        result: T
        if isinstance(work, Call):
            result = self._call(work, waits, timeout)
        elif isinstance(work, Aggregate):
            for _ in self._items(work, waits):
                pass
            result = work.result()
        else:
            result = run_steps(work, partial(self._step, waits, timeout))
        return result

    def _step(self, waits: Waits, timeout: float | None, step: Step) -> Any:
        if isinstance(step, Pause):
            return waits.sleep(step.seconds)
        if isinstance(step, Poll):
            return self._poll(step, waits)
        return self._perform(step, waits, timeout)

    def _call(self, call: Call[T], waits: Waits, timeout: float | None) -> T:
        if timeout is None:
            timeout = self.timeout if call.timeout is None else call.timeout
        timeout = checked_timeout(timeout)
        deadline, scope = monotonic() + timeout, scope_of(call)
        attempts: Attempts | None = None
        while True:
            endpoint = self._route.pick(scope, attempts.failures if attempts else None)
            try:
                return self._ask(endpoint, call, scope, waits, deadline, timeout, attempts)
            except AdminError as error:
                attempts = attempts or self._attempts(call, deadline)
                if waits.ended:
                    unknown = attempts.unknown or error.outcome is Outcome.UNKNOWN
                    raise cancelled(unknown=unknown) from None
                if self._should_fail_over(error, scope):
                    self._avoid(endpoint)
                    attempts.blame(endpoint, error)
                delay = attempts.after(error, monotonic())
            try:
                waits.sleep(delay)
            except AdminError as error:
                raise attempts.final(error) from None

    def _ask(
        self,
        endpoint: str,
        call: Call[T],
        scope: Scope,
        waits: Waits,
        deadline: float,
        timeout: float,
        attempts: Attempts | None,
    ) -> T:
        """Make one attempt."""
        failover = self._failover(call, scope, timeout, attempts)
        connection = self._take(endpoint, call, waits, deadline + GRACE_S, attempts)
        channel, now, patience = connection.channel, monotonic(), waits.patience(timeout)
        try:
            request_id = channel.send_call(call, deadline - now, self.no_forward)
            sent = connection.flush(deadline + GRACE_S, patience)
            response = connection.receive(
                call, request_id, deadline + GRACE_S, failover, now, sent=sent, patience=patience
            )
            if response is None:
                self._route.failed(endpoint)
                raise timed_out(call, timeout)
        except BaseException:
            # A frame may be half sent, or a response may still arrive.
            self._discard(connection, waits)
            raise
        self._put_back(connection, waits)
        result: T = self._result(call, response, channel)
        return result

    def _poll(self, poll: Poll, waits: Waits) -> Any:
        call, endpoint = poll.call, self._route.pick(Scope.LEADER)
        failover = self._stream_failover()
        try:
            deadline = monotonic() + max(poll.left(), GRACE_S)
            connection = self._take(endpoint, call, waits, deadline, None)
            try:
                channel, since, found = connection.channel, monotonic(), None
                request_id = channel.send(call.request, None)
                connection.flush(deadline)
                while found is None and (left := poll.left()) > 0:
                    until = monotonic() + min(left, POLL_STEP_S)
                    response = connection.receive(call, request_id, until, failover, since)
                    if response is not None:
                        answer = self._result(call, response, channel)
                        found = answer if poll.wanted(answer) else None
                channel.cancel(request_id)
                connection.flush(monotonic() + GRACE_S)
            except BaseException:
                self._discard(connection, waits)
                raise
        except AdminError as error:
            waits.check()
            if self._should_fail_over(error, Scope.LEADER):
                self._avoid(endpoint)
            raise
        self._put_back(connection, waits)
        return found

    # ---- connections -----------------------------------------------------------------------------

    def _take(
        self,
        endpoint: str,
        call: Call[Any],
        waits: Waits,
        deadline: float,
        attempts: Attempts | None,
        *,
        new: bool = False,
    ) -> Connection:
        """Return a connection for the exclusive use of one request, ready to send it."""
        idle = None if new else self._reuse(endpoint, call)
        connection = idle or Connection(self._channel(endpoint))
        waits.wakers.add(connection.interrupt)
        try:
            waits.check()
            if idle is None or not connection.channel.prepare(call, monotonic()):
                connect_by = self._connect_by(deadline, attempts)
                if idle is None:
                    connection.open(connect_by, waits, unproven=self._route.is_unproven(endpoint))
                    waits.check()
                connection.prepare(call, connect_by)
        except BaseException:
            self._discard(connection, waits)
            raise
        return connection

    def _reuse(self, endpoint: str, call: Call[Any]) -> Connection | None:
        idle = self._idle.get(endpoint, [])
        while True:
            try:
                connection = idle.pop()
            except IndexError:
                return None
            if connection.pid == getpid():
                if connection.channel.url is not None and call.writes:
                    # Detect a closed connection first: TCP would accept the write, and its
                    # outcome would be unknown.
                    connection.read_arrived()
                if connection.channel.is_reusable(monotonic()):
                    return connection
            connection.close()

    def _put_back(self, connection: Connection, waits: Waits) -> None:
        waits.wakers.discard(connection.interrupt)
        endpoint = connection.channel.endpoint
        if waits.ended:
            connection.close()
        else:
            self._idle.setdefault(endpoint, []).append(connection)

    @staticmethod
    def _discard(connection: Connection, waits: Waits) -> None:
        waits.wakers.discard(connection.interrupt)
        connection.close()

    def _avoid(self, endpoint: str) -> None:
        """Prefer other endpoints, or a new connection if there is a load balancer."""
        self._route.failed(endpoint)
        self._drop_idle(endpoint)

    def _drop_all_idle(self) -> None:
        for endpoint in list(self._idle):
            self._drop_idle(endpoint)

    def _drop_idle(self, endpoint: str) -> None:
        idle = self._idle.pop(endpoint, [])
        with suppress(IndexError):  # Another thread may take one at the same time.
            while True:
                idle.pop().close()

    # ---- streams ---------------------------------------------------------------------------------

    def stream(self, call: Call[T], timeout: float | None = None) -> Items[T]:
        """Send a request with many responses on its own connection, and yield their results.

        ``timeout`` limits the wait for each response; None: no limit. If the connection ends before
        the stream does, an AdminError with the code CONNECT is raised.
        """
        return self.read(Answers(call._replace(timeout=timeout)))

    def read(self, stream: Stream[T]) -> Items[T]:
        """Return an iterator over the items of a stream; see ``raftwire.streams``."""
        waits, began_at, failed = Waits(), monotonic(), None
        try:
            if (starter := stream.starter()) is not None:
                self.call(starter)
        except AdminError as error:
            # The first `next` asks again, and is where callers expect the errors of a stream.
            if error.code == Code.CANCELLED:
                raise
            failed = _FailedStart(error, began_at, monotonic())
        stream.is_being_read = True
        items = self._until_closed(stream, waits, failed)
        return Items(stream, items, waits, partial(self._start_again, failed))

    def _start_again(
        self, failed: _FailedStart | None, starter: Aggregate[None], waits: Waits | None = None
    ) -> None:
        """Start a stream. If that has just failed, both waits together take one timeout."""
        timeout = self.timeout if starter.call.timeout is None else starter.call.timeout
        if failed is not None and (spent := failed.spent) > 0:
            starter.call = starter.call._replace(timeout=max(timeout - spent, GRACE_S))
        try:
            self._perform(starter, waits or self._waits)
        except AdminError as error:
            if failed is None or error.code != Code.TIMEOUT:
                raise
            raise failed.error from None  # It had the whole time to find the cause.

    def _until_closed(
        self, stream: Stream[T], waits: Waits, failed: _FailedStart | None
    ) -> Generator[T]:
        """Yield the items; closing the iterator ends them, closing the client is an error."""
        client_waits = self._waits
        waits.attach(client_waits)
        try:
            if (starter := stream.starter()) is not None:
                try:
                    self._start_again(failed, starter, waits)
                except AdminError as error:
                    # The node has no data yet. The watch waits there for as long as it may last.
                    waits_for_data = error.code in (Code.NO_LEADER, Code.NO_QUORUM)
                    if not waits_for_data or stream.call.timeout is not None:
                        raise
            yield from self._items(stream, waits)
            stream.is_being_read = False
        except AdminError:
            stream.is_being_read = False
            if client_waits.ended or not waits.ended:
                raise
        except GeneratorExit:
            stream.is_being_read = False
            raise
        finally:
            waits.detach()

    def _items(self, stream: Stream[T], waits: Waits) -> Generator[T]:
        reading: StreamAttempts | None = None
        while not stream.done:
            try:
                if not stream.paged:
                    reading = self._stream_attempts(stream, reading)
                    yield from self._responses(stream, reading, waits)
                    return
                timeout = reading.page_timeout(stream.call) if reading else None
                for item in stream.take(self._call(stream.call, waits, timeout)):
                    yield item
                    reading = None  # The next item has its own timeout.
            except AdminError as error:
                waits.sleep(self._delay_after(stream, error))

    def _responses(self, stream: Stream[T], reading: StreamAttempts, waits: Waits) -> Generator[T]:
        """Yield the items of a request with many responses, over as many connections as needed."""
        scope = scope_of(stream.call)
        while True:
            endpoint = self._route.pick(scope, reading.attempts.failures)
            try:
                yield from self._items_of(endpoint, stream, reading, waits)
            except AdminError as error:
                waits.check()
                if self._should_fail_over(error, scope):
                    self._avoid(endpoint)
                    reading.attempts.blame(endpoint, error)
                delay = reading.after(error, monotonic())
            else:
                return
            waits.sleep(delay)

    def _items_of(
        self, endpoint: str, stream: Stream[T], reading: StreamAttempts, waits: Waits
    ) -> Generator[T]:
        """Yield the items that arrive over one connection."""
        call, failover = stream.call, self._opening_failover(stream, reading)
        later_failover = self._stream_failover(resumable=stream.resumable)
        reading.tried_at = monotonic()
        begin_by = min(reading.tried_at + max(self.timeout, GRACE_S), reading.deadline)
        connection = self._take(endpoint, call, waits, begin_by, reading.attempts, new=True)
        try:
            channel, more = connection.channel, True
            request_id = channel.send(call.request, reading.timeout, no_forward=self.no_forward)
            connection.flush(begin_by)
            while more and not stream.done:
                deadline = reading.deadline
                response = connection.receive(
                    call,
                    request_id,
                    deadline,
                    failover,
                    monotonic(),
                    patience=reading.timeout or 0.0,
                )
                if response is None:
                    raise timed_out(call, reading.timeout or 0.0)
                if (trail := stream.trail_ahead_of(response)) is not None:
                    channel.cancel(request_id)  # Its responses would be dropped meanwhile.
                    trail.check_end(self._read_index(connection, reading.deadline))
                    request_id = channel.send(
                        call.request, reading.timeout, no_forward=self.no_forward
                    )
                    connection.flush(monotonic() + self.timeout)
                    continue
                more, answer = response.more, self._result(call, response, channel)
                reading.answered(response.node)
                failover = later_failover
                delivered = not stream.endless
                for item in stream.take(answer):
                    delivered = True
                    yield item
                if delivered:
                    reading.delivered()
                elif monotonic() >= deadline:
                    raise timed_out(call, reading.timeout or 0.0)
        finally:
            self._discard(connection, waits)

    def _read_index(self, connection: Connection, deadline: float) -> int:
        """Return the read index of the member at a stream's connection, once it has applied it."""
        call, now = read_index(), monotonic()
        deadline = min(deadline, now + self.timeout + GRACE_S)
        request_id = connection.channel.send(call.request, self.timeout)
        connection.flush(deadline)
        response = connection.receive(call, request_id, deadline, self._stream_failover(), now)
        if response is None:
            raise timed_out(call, deadline - now)
        index: int = self._result(call, response, connection.channel).index
        return index

    def propose_many(
        self,
        items: Iterable[bytes | tuple[bytes, str]],
        *,
        inflight: int = 64,
        wait: Wait = "applied",
        state_machine: str = "",
        timeout: float | None = None,
    ) -> Iterator[Proposed]:
        """Propose many commands concurrently; yield the result of each, in the order given.

        A failure is yielded, not raised, and the other proposals continue. Proposals that are in
        flight together may be applied in another order than given.

        Args:
            items: Commands, or pairs of a command and its idempotency key. Up to ``inflight`` are
                read before any is sent, so with a source that blocks, use ``inflight=1``.
            inflight: The maximum number of proposals in flight, at least 1.
            wait, state_machine, timeout: As for ``propose``; they apply to each proposal.
        """
        from raftwire._transport._pipeline import Pipeline

        seconds = self.timeout if timeout is None else timeout
        pipeline = Pipeline(self, self._waits, checked_timeout(seconds))
        yield from pipeline.run(items, inflight, wait, state_machine)


if not TYPE_CHECKING:  # A type checker would accept any name.
    __getattr__ = module_getattr(__name__)
