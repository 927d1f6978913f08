"""What serving a request takes: the client that asked, the kinds of handler, the time there is."""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable, Coroutine
from functools import lru_cache
from typing import Any

from google.protobuf.message import Message

from raftd.service.access import User, always_allowed
from raftd.service.answers import Answers
from raftd.service.budget import Account
from raftd.state_machine.applier import Applied
from raftwire.admin import Request, Response
from raftwire.errors import AdminError
from raftwire.limits import REQUEST_TIMEOUT_MS, REQUEST_TIMEOUT_MS_MAX


class Caller(ABC):
    """A client whose requests this node serves; ``via`` is the member that passes them on, or 0."""

    def __init__(self, answers: Answers, user: User, account: Account, via: int = 0) -> None:
        self.answers = answers
        self.via = via
        self.admitted(user, account)
        self.gone = False
        self.tasks: dict[int, asyncio.Task[None]] = {}  # What runs for the client, by request id.

    def admitted(self, user: User, account: Account) -> None:
        """It is known who the client is."""
        self.user = user
        self.account = account
        self.allowed = always_allowed(user, relayed=self.via != 0)
        """Kinds of request that it may ask for, whatever is in them."""

    @abstractmethod
    def send_encoded(self, request_id: int, encoded: bytes, *, more: bool = False) -> None:
        """Send an answer; ``more``: others to the same request follow."""

    async def drain(self) -> None:  # noqa: B027  (most have room always)
        """Return when there is room for more; raises ConnectionError when the client is gone."""

    def send(self, response: Response) -> None:
        """Send an answer with the header of this node."""
        encoded = self.answers.with_header(response).SerializeToString()
        self.send_encoded(response.id, encoded, more=response.more)

    def end_requests(self) -> None:
        for task in list(self.tasks.values()):
            task.cancel()

    def proposal_applied(self, request_id: int, applied: Applied) -> None:
        self.send_encoded(request_id, self.answers.proposal(request_id, applied))

    def request_failed(self, request_id: int, error: AdminError) -> None:
        self.send_encoded(request_id, self.answers.error(request_id, error))

    def read_ready(self, request_id: int, index: int, data: bytes | None) -> None:
        """Answer a read from the state as it is now."""
        self.send_encoded(request_id, self.answers.read(request_id, data))


Handler = Callable[[Caller, Request], Coroutine[Any, Any, Message] | AsyncIterator[Message]]
"""Returns the reply to a request, or yields it piece by piece: the message that an answer has under
the same name as the request, or the answer that another member gave."""


def handlers_of(*methods: Handler) -> dict[str, Handler]:
    """Return methods by the kind of request that each serves: its name, without the underscore."""
    return {method.__name__.removeprefix("_"): method for method in methods}


def seconds_of(request: Request) -> float:
    """Return how long the answer may take; a little less than the client waits for it."""
    return _seconds(request.deadline_ms or REQUEST_TIMEOUT_MS)


@lru_cache(1024)
def _seconds(deadline_ms: int) -> float:
    milliseconds = min(deadline_ms, REQUEST_TIMEOUT_MS_MAX)
    return max(milliseconds * 0.95, milliseconds - 200) / 1000
