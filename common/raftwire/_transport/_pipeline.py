"""``propose_many`` of the blocking client: many requests on one connection, with no event loop."""

from __future__ import annotations

from collections import deque
from collections.abc import Generator, Iterable
from dataclasses import dataclass
from itertools import islice
from os import getpid
from time import monotonic
from typing import Any

from raftwire import admin
from raftwire._transport._attempts import GRACE_S, Attempts, connection_lost, timed_out
from raftwire._transport._base import BaseClient
from raftwire._transport._connection import Connection
from raftwire._transport._route import Scope
from raftwire._transport._waits import Waits, cancelled
from raftwire.admin import Call, Proposed, Wait
from raftwire.errors import AdminError, Code, LocalError


@dataclass(eq=False, slots=True)
class _Proposal:
    position: int
    key: str
    began_at: float
    call: Call[Any] | None = None
    attempts: Attempts | None = None
    due_at: float = 0.0
    sent_at: float = 0.0
    request_id: int = 0
    result: Proposed | None = None

    def finish(self, reply: Any, error: AdminError | None) -> None:
        self.result = Proposed(self.position, self.key, reply, error, monotonic() - self.began_at)


class Pipeline:
    """Keeps a window of proposals in flight."""

    def __init__(self, client: BaseClient, waits: Waits, timeout: float) -> None:
        self._client = client
        self._waits = waits
        self._timeout = timeout
        self._window: deque[_Proposal] = deque()
        self._unsent: list[_Proposal] = []
        self._sent: dict[int, _Proposal] = {}
        self._connection: Connection | None = None
        # Nothing more is sent on the connection; it is closed once all responses have arrived.
        self._leaving = False

    def run(
        self, items: Iterable[bytes | tuple[bytes, str]], inflight: int, wait: Wait, machine: str
    ) -> Generator[Proposed]:
        """Yield the result of each item, in order."""
        source, window = enumerate(items), self._window
        try:
            while True:
                if not self._waits.ended:
                    # A list: the wait for a slow source must not use up the first ones' timeout.
                    for position, item in list(islice(source, max(1, inflight) - len(window))):
                        self._add(position, item, wait, machine)
                if not window:
                    self._waits.check()
                    return
                self._step()
                while window and (result := window[0].result) is not None:
                    window.popleft()
                    yield result
        finally:
            self._disconnect()

    def _add(
        self, position: int, item: bytes | tuple[bytes, str], wait: Wait, machine: str
    ) -> None:
        data, key = item if isinstance(item, tuple) else (item, "")
        proposal = _Proposal(position, key, monotonic())
        self._window.append(proposal)
        try:
            proposal.call = admin.propose(data, key, wait, state_machine=machine)
        except LocalError as error:
            proposal.finish(None, AdminError(Code.INVALID_REQUEST, str(error)))
        else:
            self._unsent.append(proposal)

    def _step(self) -> None:
        """Send the proposals that are due, and wait for the next event."""
        if self._waits.ended:
            self._cancel()
            return
        if self._connection is not None and self._connection.pid != getpid():
            self._fail_sent()
        try:
            self._send()
            self._receive()
        except AdminError:
            if not self._waits.ended:
                raise

    def _cancel(self) -> None:
        for proposal in self._window:
            if proposal.result is None:
                earlier = proposal.attempts is not None and proposal.attempts.unknown
                unknown = earlier or proposal.request_id in self._sent
                proposal.finish(None, cancelled(unknown=unknown))

    def _send(self) -> None:
        now = monotonic()
        due = [proposal for proposal in self._unsent if proposal.due_at <= now]
        if not due:
            return
        client, attempts = self._client, due[0].attempts
        endpoint = client._route.pick(Scope.LEADER, attempts.failures if attempts else None)
        if (old := self._connection) is not None:
            old.read_arrived()
            self._leaving |= old.channel.endpoint != endpoint or not old.channel.is_reusable(now)
            if self._leaving and self._sent:
                return
            if self._leaving:
                self._disconnect()
        self._unsent = [proposal for proposal in self._unsent if proposal.due_at > now]
        connect_by = client._connect_by(now + self._timeout, attempts)
        for index, proposal in enumerate(due):
            assert proposal.call is not None
            try:
                connection = self._connection or self._connect(endpoint, connect_by)
                connection.prepare(proposal.call, connect_by)
            except AdminError as error:
                failed = due[index:] if "socket" in error.details else [proposal]
                for each in failed:
                    self._failed(each, error, endpoint)
                if "socket" in error.details:
                    break
                continue
            left = proposal.began_at + self._timeout - now
            request, no_forward = proposal.call.request, client.no_forward
            proposal.request_id = connection.channel.send(request, left, no_forward=no_forward)
            proposal.sent_at = now
            self._sent[proposal.request_id] = proposal
        if self._connection is not None:
            try:
                self._connection.flush(now + self._timeout + GRACE_S, self._timeout)
            except AdminError:
                self._fail_sent()

    def _connect(self, endpoint: str, deadline: float) -> Connection:
        connection = self._connection = Connection(self._client._channel(endpoint))
        self._waits.wakers.add(connection.interrupt)
        try:
            unproven = self._client._route.is_unproven(endpoint)
            connection.open(deadline, self._waits, unproven=unproven)
        except AdminError:
            self._disconnect()
            raise
        return connection

    def _disconnect(self) -> None:
        connection, self._connection, self._leaving = self._connection, None, False
        if connection is not None:
            self._waits.wakers.discard(connection.interrupt)
            connection.close()

    def _receive(self) -> None:
        head, connection = self._window[0], self._connection
        if head.result is not None:
            return
        # The head of the window is the oldest, so its deadline is the first.
        deadline = head.began_at + self._timeout + GRACE_S
        if connection is not None:
            deadline = connection.channel.extended(deadline, self._timeout)
        wake_at = deadline
        if self._unsent and not (self._leaving and self._sent):
            wake_at = min(deadline, *(proposal.due_at for proposal in self._unsent))
        if connection is None or not self._sent:
            self._waits.sleep(wake_at - monotonic())
            return
        oldest = next(iter(self._sent.values()))
        assert oldest.call is not None
        failover = self._client._failover(oldest.call, Scope.LEADER, self._timeout, oldest.attempts)
        # The caller may have kept the iterator waiting, while the responses arrived.
        received_at = connection.channel.received_at
        try:
            if not connection.inbox:
                connection.wait(wake_at, failover, oldest.sent_at, self._timeout)
        except AdminError:
            self._fail_sent()
            return
        self._take_answers(connection)
        if connection.channel.closed:
            self._fail_sent()
        elif monotonic() >= deadline and connection.channel.received_at == received_at:
            self._expire(head, connection)

    def _take_answers(self, connection: Connection) -> None:
        while connection.inbox:
            response = connection.inbox.popleft()
            if (proposal := self._sent.pop(response.id, None)) is not None:
                assert proposal.call is not None
                try:
                    reply = self._client._result(proposal.call, response, connection.channel)
                except AdminError as error:
                    self._failed(proposal, error, connection.channel.endpoint)
                else:
                    proposal.finish(reply, None)

    def _expire(self, proposal: _Proposal, connection: Connection) -> None:
        if proposal.result is not None:
            return
        assert proposal.call is not None
        if self._sent.pop(proposal.request_id, None) is None:
            self._unsent.remove(proposal)
            error = AdminError(Code.TIMEOUT, f"it could not be sent within {self._timeout:g} s")
        else:
            error = timed_out(proposal.call, self._timeout)
        self._failed(proposal, error, connection.channel.endpoint)

    def _fail_sent(self) -> None:
        """Give up the connection, and with it the proposals in flight."""
        connection = self._connection
        assert connection is not None
        self._take_answers(connection)
        if self._waits.ended:
            return
        channel, sent, self._sent = connection.channel, self._sent, {}
        self._disconnect()
        for proposal in sent.values():
            assert proposal.call is not None
            if channel.closed:
                error = channel.lost(proposal.call, sent=True)
            else:
                error = connection_lost(proposal.call, channel.endpoint)
            self._failed(proposal, error, channel.endpoint)

    def _failed(self, proposal: _Proposal, error: AdminError, endpoint: str) -> None:
        """Schedule the next attempt, or give the proposal its final error."""
        client, now = self._client, monotonic()
        assert proposal.call is not None
        if proposal.attempts is None:
            proposal.attempts = client._attempts(proposal.call, proposal.began_at + self._timeout)
        proposal.request_id = 0
        if client._should_fail_over(error, Scope.LEADER):
            client._route.failed(endpoint)
            proposal.attempts.blame(endpoint, error)
            self._leaving = self._connection is not None
        try:
            proposal.due_at = now + proposal.attempts.after(error, now)
        except AdminError as final:
            proposal.finish(None, final)
        else:
            self._unsent.append(proposal)
