"""The caller of a request, the type of its handler, and its deadline."""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable, Coroutine
from functools import lru_cache
from typing import Any

from google.protobuf.message import Message

from raftd.consensus.pending import Query
from raftd.service.access import User
from raftd.service.answers import Answers
from raftd.service.budget import Account
from raftd.state_machine.applier import Applied
from raftwire.admin import Request, Response
from raftwire.errors import AdminError
from raftwire.limits import REQUEST_TIMEOUT_MS, REQUEST_TIMEOUT_MS_MAX


class CallerGone(ConnectionResetError):
    """The client of a request has gone."""


class Caller(ABC):
    """A client whose requests this node serves.

    Attributes:
        via: The member that relays its requests; 0: none.
        gone: It gets no more answers.
        tasks: Its requests that can be cancelled, by their ids: all but proposals and queries.
    """

    def __init__(self, answers: Answers, user: User, account: Account, via: int = 0) -> None:
        self.answers = answers
        self.user = user
        self.account = account
        self.via = via
        self.gone = False
        self.tasks: dict[int, asyncio.Future[None]] = {}

    @abstractmethod
    def send_encoded(self, request_id: int, encoded: bytes, *, more: bool = False) -> None:
        """Send an answer; ``more``: others to the same request follow."""

    async def drain(self) -> None:  # noqa: B027  (most callers never wait)
        """Wait until more answers may be sent; raises `CallerGone` if the client is gone."""

    def send(self, response: Response) -> None:
        """Send an answer with the header of this node."""
        encoded = self.answers.with_header(response).SerializeToString()
        self.send_encoded(response.id, encoded, more=response.more)

    def request_cancelled(self) -> None:  # noqa: B027  (most callers do not count requests)
        """Note that a request has ended without its last answer."""

    def cancel_requests(self) -> None:
        """Cancel all its requests that can be cancelled."""
        for task in list(self.tasks.values()):
            task.cancel()

    def proposal_applied(self, request_id: int, applied: Applied) -> None:
        self.send_encoded(request_id, self.answers.proposal(request_id, applied))

    def request_failed(self, request_id: int, error: AdminError) -> None:
        self.send_encoded(request_id, self.answers.error(request_id, error))

    def read_ready(self, request_id: int, index: int, query: Query | None) -> None:
        """Answer a read from the state as it is now."""
        self.send_read(request_id, query)

    def send_read(self, request_id: int, query: Query | None, stale_ms: int = 0) -> None:
        """Run a query, and send its answer."""
        self.send_encoded(request_id, self.answers.read(request_id, query, stale_ms))


Handler = Callable[[Caller, Request], Coroutine[Any, Any, Message] | AsyncIterator[Message]]
"""Returns the reply to a request, or yields it in parts. A reply is the message that a response has
under the same name as the request, or the whole response of another member. A handler that yields
must await between its parts, so that each is a step of its own."""


def seconds_of(request: Request) -> float:
    """Return how long the answer may take; a little less than the client waits for it."""
    return seconds_within(request.deadline_ms)


@lru_cache(1024)
def seconds_within(deadline_ms: int) -> float:
    """Like `seconds_of`, for a deadline in milliseconds; 0: the default."""
    milliseconds = min(deadline_ms or REQUEST_TIMEOUT_MS, REQUEST_TIMEOUT_MS_MAX)
    return max(milliseconds * 0.95, milliseconds - 200) / 1000
