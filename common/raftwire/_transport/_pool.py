"""The connections of the asyncio client in one event loop."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable
from contextlib import suppress
from itertools import count
from os import getpid
from time import monotonic
from typing import Final, Literal

from raftwire._transport._channel import Channel
from raftwire._transport._link import AsyncConnection, call_in
from raftwire._transport._route import Route
from raftwire._transport._waits import Waits
from raftwire.limits import ADMIN_TASKS_MAX

_POLLS_PER_LINK_MAX: Final = ADMIN_TASKS_MAX // 4
"""Watches of locks on one connection. It leaves the node capacity for their renewals."""

_OWN_LINKS_MAX: Final = 8
"""Streams that get a connection each.

Further watches share connections, because thousands would exhaust the descriptors of the process
and the connections of the node.
"""

_WATCHES_PER_LINK_MAX: Final = 256

_Use = Literal["requests", "watches"]


class Pool:
    """The connections and the waits of one client in the running event loop."""

    def __init__(self, route: Route, channel: Callable[[str], Channel]) -> None:
        self.loop = asyncio.get_running_loop()
        self.pid = getpid()
        self.closed = False
        #: They end when the pool is closed, and close its connections.
        self.waits = Waits()
        self._route = route
        self._channel = channel
        # The shared connections by endpoint, use and number. The next opens when one is full.
        self._shared: dict[tuple[str, _Use, int], AsyncConnection] = {}
        self._own: set[AsyncConnection] = set()
        self._finalizer = _retire_with_loop(self._shared.values())
        _run_now(anext(self._finalizer))

    @property
    def is_dead(self) -> bool:
        """Whether its loop has ended, or is that of the process from which this one was forked."""
        return self.pid != getpid() or self.loop.is_closed()

    def close(self) -> None:
        """End the waits and close the connections; any thread may call this."""
        self.closed = True
        if not self.is_dead:
            call_in(self.loop, self._end)

    def _end(self) -> None:
        self.waits.end()
        _run_now(self._finalizer.aclose())

    def link(
        self, endpoint: str, now: float, use: _Use = "requests", number: int = 0
    ) -> AsyncConnection:
        """Return a shared connection to an endpoint; it may not be connected yet."""
        link = self._shared.get((endpoint, use, number))
        if link is not None:
            if link.channel.is_reusable(now) and not link.retired:
                return link
            link.retire()
        link = self._shared[endpoint, use, number] = self._new_link(endpoint, exclusive=False)
        if self.closed:  # By a signal handler just now: only its user can still close the link.
            link.retired = True
        return link

    def poll_link(self, endpoint: str) -> AsyncConnection:
        """Return a connection for the watch of a lock."""
        return self._first_free(endpoint, "requests", _POLLS_PER_LINK_MAX)

    def take_stream_link(self, endpoint: str, *, may_share: bool) -> AsyncConnection:
        """Return a connection for a stream; pass it to `release_stream_link` afterwards."""
        if may_share and len(self._own) >= _OWN_LINKS_MAX:
            link = self._first_free(endpoint, "watches", _WATCHES_PER_LINK_MAX)
        else:
            link = self._new_link(endpoint, exclusive=True)
            self._own.add(link)
        link.users += 1
        return link

    def release_stream_link(self, link: AsyncConnection) -> None:
        link.release()
        if link in self._own:
            self._own.remove(link)
            link.close()

    def _first_free(self, endpoint: str, use: _Use, users_max: int) -> AsyncConnection:
        now = monotonic()
        links = (self.link(endpoint, now, use, number) for number in count())
        return next(link for link in links if link.users < users_max)

    def _new_link(self, endpoint: str, *, exclusive: bool) -> AsyncConnection:
        unproven = self._route.is_unproven(endpoint)
        return AsyncConnection(
            self._channel(endpoint), self.waits, unproven=unproven, exclusive=exclusive
        )


async def _retire_with_loop(links: Iterable[AsyncConnection]) -> AsyncGenerator[None]:
    """Close connections when their loop ends; asgiref, for one, runs a loop for each call.

    A loop has no hook for its end, but it closes its asynchronous generators. A task would keep
    programs waiting that wait for all tasks.
    """
    try:
        yield
    finally:
        for link in list(links):
            link.retire()


def _run_now(step: Awaitable[None]) -> None:
    """Run a step of that generator, which never waits."""
    with suppress(StopIteration):
        step.__await__().send(None)
