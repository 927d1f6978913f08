"""Resolves the host names of peers, also if the resolver is slow or hangs.

A lookup cannot be cancelled, and can take longer than an attempt to connect: 5 s if the first name
server is down. So the next attempt takes it over. It has a thread of its own, because uvloop runs
only two lookups at a time, and names without an answer would hold up the others.
"""

import asyncio
import contextlib
import ipaddress
import socket
import threading
from typing import Final
from weakref import WeakValueDictionary

_UNCLAIMED_SECONDS: Final = 30.0
"""How long a late answer is kept for the next attempt."""

# Only its thread and its loop keep a lookup alive, so a closed loop leaves nothing here.
_lookups: WeakValueDictionary[tuple[asyncio.AbstractEventLoop, str], "_Lookup"] = (
    WeakValueDictionary()
)


async def resolve(host: str) -> list[str]:
    """Return the IP addresses of a host in the resolver's order; OSError if it has none."""
    with contextlib.suppress(ValueError):
        ipaddress.ip_address(host)
        return [host]
    key = asyncio.get_running_loop(), host
    lookup = _lookups[key] = _lookups.get(key) or _Lookup(*key)
    await lookup.ended.wait()
    lookup.forget()  # The host may move before the next attempt.
    if isinstance(lookup.answer, Exception):
        raise lookup.answer
    return lookup.answer


class _Lookup:
    """One call of the resolver."""

    def __init__(self, loop: asyncio.AbstractEventLoop, host: str) -> None:
        self._loop, self._host = loop, host
        self.answer: list[str] | Exception = []
        self.ended = asyncio.Event()
        try:
            threading.Thread(target=self._run, name="raftd lookup", daemon=True).start()
        except RuntimeError:  # Python 3.12 may refuse once the main thread has ended.
            self._run()

    def _run(self) -> None:
        try:
            found = socket.getaddrinfo(self._host, None, type=socket.SOCK_STREAM)
            # Unlike the address's first field, this includes the zone of a link-local address.
            numeric = socket.NI_NUMERICHOST | socket.NI_NUMERICSERV
            hosts = (socket.getnameinfo(one[4], numeric)[0] for one in found)
            self.answer = [*dict.fromkeys(hosts)]
        except Exception as error:
            self.answer = error
        with contextlib.suppress(RuntimeError):  # The loop has closed.
            self._loop.call_soon_threadsafe(self._end)

    def _end(self) -> None:
        self.ended.set()
        if isinstance(self.answer, Exception):
            self.forget()
        else:
            self._loop.call_later(_UNCLAIMED_SECONDS, self.forget)

    def forget(self) -> None:
        """Have the next attempt ask the resolver again."""
        if _lookups.get(key := (self._loop, self._host)) is self:
            del _lookups[key]
