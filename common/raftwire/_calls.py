"""The work that a client can run: one call, a stream of responses, or several steps. Sans-I/O.

These names are public in ``raftwire.admin``.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Generator, Iterable
from typing import TYPE_CHECKING, Any, Generic, NamedTuple, Self, TypeVar

from raftwire._admin_codec import error_from_response
from raftwire.errors import AdminError, MessageError
from raftwire.proto.admin_pb2 import Request, Response

if TYPE_CHECKING:
    from raftwire._trail import Trail

R = TypeVar("R")
T = TypeVar("T")


class Call(NamedTuple, Generic[T]):
    """A request, and how to read its response."""

    request: Request
    #: The field of ``Response`` that holds the reply.
    body: str
    #: The request may change something, so a lost response leaves its outcome unknown.
    writes: bool = False
    #: Sending it again, to any member, has no further effect.
    repeatable: bool = False
    #: Seconds for all attempts together; None: the client's timeout.
    timeout: float | None = None
    #: Converts the reply to the result; None: the reply is the result.
    convert: Callable[[Any], T] | None = None
    #: Sent directly before the request in every attempt, so that both are replicated in one round.
    #: It must be safe to repeat. Its response is dropped, and it may fail or take effect later.
    preceded_by: Request | None = None
    #: Send a stale query to the node that gets writes, which is the most up to date.
    prefers_leader: bool = False

    def read(self, response: Response) -> T:
        """Return the result in a response.

        Raises:
            AdminError: The node answered with an error.
            MessageError: The response is that of another kind of request.
        """
        if not response.HasField(self.body):
            if response.HasField("error"):
                raise error_from_response(response, writes=self.writes)
            found = response.WhichOneof("body") or "nothing"
            raise MessageError(f"the node answered a {self.body} request with {found}")
        body: T = getattr(response, self.body)
        return body if self.convert is None else self.convert(body)

    def for_machine(self, kind: str) -> Self:
        """Address the request to a state machine; a cluster without it refuses the request."""
        self.request.state_machine = kind
        return self

    def returning(self, convert: Callable[[Any], R]) -> Call[R]:
        """Return the same call with another function that converts its reply."""
        request, body, writes, repeatable, timeout, _, preceded_by, prefers_leader = self
        return Call(
            request, body, writes, repeatable, timeout, convert, preceded_by, prefers_leader
        )


class Stream(ABC, Generic[T]):
    """A request with many responses: extracts their items and tracks the position. Sans-I/O.

    Args:
        call: The first request. Its ``timeout`` applies to each response.

    Attributes:
        call: The request that continues after the responses taken so far.
        revision: The revision of the key-value store up to which it has been read.
    """

    #: Each request has one response, and another request fetches the next page. Otherwise one
    #: request has many responses. A stream may begin with pages, and then clear this.
    paged = False
    #: When a connection ends, another one continues after the last response.
    resumable = True
    #: The next response may take arbitrarily long.
    endless = False
    #: An earlier request has fixed its position, so it has begun before its first connection.
    has_begun = False
    #: The stream is complete.
    done = False
    #: From a client's ``read`` to the last item, an AdminError or a close; an interrupt leaves it.
    is_being_read = False
    revision = 0
    #: Of a watch whose position has a meaning in one history only.
    trail: Trail | None = None

    def __init__(self, call: Call[Any]) -> None:
        self.call = call

    @abstractmethod
    def take(self, reply: Any) -> Iterable[T]:
        """Return the items in a reply, and advance the position."""

    def starter(self) -> Aggregate[None] | None:
        """Return a request that fixes the position; None unless the stream begins "now"."""
        return None

    def trail_ahead_of(self, response: Response) -> Trail | None:
        """Return the trail, if it must be checked before the watch goes on at this member."""
        trail = self.trail
        if trail is None or response.watch.index >= trail.index:
            return None
        # The member lags or has other data; `Trail.check_end` tells which.
        return trail if response.HasField("watch") else None

    def recovers(self, error: AdminError) -> bool:
        """Return whether the stream continues after an error, with another ``call``."""
        return False


class Aggregate(Stream[Any], Generic[T]):
    """A stream whose responses are combined into one result."""

    @abstractmethod
    def result(self) -> T:
        """Return the result, once all responses have been taken."""


class Pause(NamedTuple):
    """A step that waits."""

    seconds: float


class Poll(NamedTuple):
    """A step that follows a stream for a limited time, on a connection that may be shared.

    Its result is the first reply for which ``wanted`` is true, or None when the time is up. It is
    not retried.
    """

    call: Call[Any]
    wanted: Callable[[Any], object]
    #: Returns the seconds left. It is called at least once a second, so it may use another clock.
    left: Callable[[], float]


Step = Call[Any] | Aggregate[Any] | Pause | Poll

Steps = Generator[Step, Any, T]
"""An operation of several requests, as a generator.

The client runs each step that is yielded; see ``raftwire.steps``.
"""
