"""Resolves the host names of peers, also if the resolver is slow or hangs.

A lookup can take longer than an attempt to connect: 5 s if the first name server is down. So an
attempt that gets no answer in time uses the last one.
"""

import asyncio
import contextlib
import ipaddress
from copy import copy
from typing import Final
from weakref import WeakValueDictionary

from raftwire._transport._socket import Resolved, is_temporary, look_up
from raftwire.values import without_needless_zone

_KEPT_SECONDS: Final = 30.0
"""How long an answer stands in for later ones."""

# Only its lookup and its loop keep a name alive, so a closed loop leaves nothing here.
_names: WeakValueDictionary[tuple[int, str], "_Name"] = WeakValueDictionary()


async def resolve(host: str, seconds: float) -> list[str]:
    """Return the addresses to dial for a host, in the resolver's order; OSError if it has none."""
    with contextlib.suppress(ValueError):
        ipaddress.ip_address(host)
        return [without_needless_zone(host)]
    loop = asyncio.get_running_loop()
    name = _names.setdefault((id(loop), host), _Name(loop))
    is_asyncio = isinstance(loop, asyncio.SelectorEventLoop)
    look_up(host, 0, name.deliver, yields=is_asyncio)
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await name.answered.wait()
    if name.answer is None:
        raise TimeoutError(f"host name not resolved within {seconds:g} s")
    if isinstance(name.answer, OSError):
        raise copy(name.answer)
    found = (f"{one[0]}%{one[3]}" if any(one[3:]) else one[0] for _, one in name.answer)
    # uvloop keeps the zone of a link-local address only if it resolves the name itself.
    return [*dict.fromkeys(ip if is_asyncio or "%" not in ip else host for ip in found)]


class _Name:
    """The resolver's last answer for a host."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._expiry: asyncio.TimerHandle | None = None
        self.answer: Resolved | None = None
        self.answered = asyncio.Event()  # Set by the next answer.

    def deliver(self, answer: Resolved) -> None:
        """Take an answer from any thread."""
        with contextlib.suppress(RuntimeError):  # The loop has closed.
            self._loop.call_soon_threadsafe(self._keep, answer)

    def _keep(self, answer: Resolved) -> None:
        self.answered.set()
        self.answered = asyncio.Event()
        if is_temporary(answer) and isinstance(self.answer, list):
            return
        self.answer = answer
        if self._expiry is not None:
            self._expiry.cancel()
        self._expiry = self._loop.call_later(_KEPT_SECONDS, self._expire)

    def _expire(self) -> None:
        self.answer = self._expiry = None
