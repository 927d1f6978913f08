"""Relays requests to other members, and matches their responses."""

import asyncio
import os
from collections.abc import Awaitable, Callable, Mapping

from raftwire.admin import Request, Response, error_to_message, parse_response
from raftwire.errors import AdminError, Code, MessageError
from raftwire.parts import Joiner
from raftwire.peer import PeerFrame, Relay


async def answers_of(asked: Mapping[int, Awaitable[Response]]) -> dict[int, Response]:
    """Await responses from several members. An AdminError becomes an error response."""
    found = {}
    answers = await asyncio.gather(*asked.values(), return_exceptions=True)
    for peer_id, answer in zip(asked, answers, strict=True):
        if isinstance(answer, AdminError):
            found[peer_id] = Response(error=error_to_message(answer))
        elif isinstance(answer, BaseException):
            raise answer
        else:
            found[peer_id] = answer
    return found


class Relays:
    """The relayed requests that await a response."""

    def __init__(self, send: Callable[[int, PeerFrame], bool], incarnation: int) -> None:
        self._send = send
        # Start from the incarnation, so that late responses to a previous process match nothing.
        self._next = incarnation % 2**40 << 20
        self._waiting: dict[int, tuple[int, bool, asyncio.Future[Response]]] = {}
        self._joiners: dict[int, Joiner] = {}

    async def ask(
        self, peer_id: int, relay: Relay, seconds: float, *, reads: bool = False
    ) -> Response:
        """Send a request to a member and return its response.

        Args:
            relay: The request and the requesting user. Its id is set here.
            reads: The request is read-only, so its outcome is never unknown.

        Raises:
            AdminError: There is no response. The outcome is unknown only for a write that may have
                arrived.
        """
        return await self.send(peer_id, relay, seconds, reads=reads)

    def send(
        self, peer_id: int, relay: Relay, seconds: float, *, reads: bool = False
    ) -> asyncio.Future[Response]:
        """Like `ask`, for callers without a task. Cancel the future to stop waiting."""
        self._next += 1
        number = relay.id = self._next
        if not self._send(peer_id, PeerFrame(relay=relay)):
            outcome = "" if reads else "; nothing was changed"
            raise AdminError(Code.MEMBER_UNREACHABLE, f"node {peer_id} cannot be reached{outcome}")
        loop = asyncio.get_running_loop()
        future: asyncio.Future[Response] = loop.create_future()

        def expire() -> None:
            if not future.done():
                code = Code.TIMEOUT if reads else Code.TIMEOUT_UNKNOWN
                text = f"node {peer_id} was asked and has not answered in time"
                future.set_exception(AdminError(code, text))

        def forget(_: object) -> None:
            timer.cancel()
            del self._waiting[number]
            self._joiners.pop(number, None)

        timer = loop.call_later(seconds, expire)
        self._waiting[number] = (peer_id, reads, future)
        future.add_done_callback(forget)
        return future

    async def read(self, peer_id: int, request: Request, seconds: float) -> Response:
        """Send a read-only request on this node's own behalf; see `ask`."""
        relay = Relay(request=request.SerializeToString(), uid=os.geteuid(), role="ro")
        return await self.ask(peer_id, relay, seconds, reads=True)

    def answered(self, peer_id: int, number: int, answer: bytes) -> bool:
        """Deliver a response, or a part of it; return False if it is malformed."""
        asked, _, future = self._waiting.get(number, (0, False, None))
        if future is None or asked != peer_id:
            return True  # The request has timed out, or was sent to another member.
        try:
            response = parse_response(answer)
            if response.HasField("part"):
                if (whole := self._joiners.setdefault(number, Joiner()).add(response)) is None:
                    return True
                response = whole
        except MessageError:
            return False
        if not future.done():
            future.set_result(response)
        return True

    def lost(self, peer_id: int) -> None:
        """Fail all pending requests to a member, whose link has closed."""
        for asked, reads, future in list(self._waiting.values()):
            if asked == peer_id and not future.done():
                future.set_exception(
                    AdminError(
                        Code.MEMBER_UNREACHABLE if reads else Code.CONNECTION_LOST_UNKNOWN,
                        f"the connection to node {peer_id} broke before it answered",
                    )
                )
