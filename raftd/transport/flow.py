"""How far a peer has read an outgoing connection, and whether that connection is slow.

While a frame takes long to arrive, its receiver sends *receipts*: the number of bytes that it has
read. They show progress through every buffer and proxy on the way, which TCP's acknowledgements do
not. On a fast link frames arrive whole, so there are no receipts and nothing here has an effect.
"""

import asyncio
import math
from collections.abc import Callable
from typing import Final

from raftwire.limits import FRAME_TIMEOUT_MS

PATIENCE_SECONDS: Final = FRAME_TIMEOUT_MS / 1000
"""A connection counts as slow for this long after a receipt has shown it to be."""

_WINDOW_SECONDS: Final = 2.0
"""A slow connection is given as many bytes as it carries in this time."""


class Flow:
    """The sender's account of one connection.

    Args:
        delay: The connection is slow if bytes take longer than this to be read, seconds.
        set_patient: Called with True when the kernel must not give up on the connection, and with
            False when it may again. A slow link loses packets and closes its window for seconds.

    Attributes:
        written, received: Bytes given to the connection, and those of the last receipt.
        progress_at: When the last receipt arrived, in loop time.
        on_progress: Called after each receipt.
        on_window: Called when `window` may have changed.
    """

    def __init__(self, delay: float, set_patient: Callable[[bool], None]) -> None:
        self._loop = asyncio.get_running_loop()
        self._delay, self._set_patient = delay, set_patient
        self.written = self.received = 0
        self.progress_at = -math.inf
        self.on_progress: Callable[[], None] = _nothing
        self.on_window: Callable[[], None] = _nothing
        self.is_slow = False
        self._rate = 0.0  # Bytes per second.
        # A measurement ends when all that was written at its beginning has been received.
        self._began_at, self._began_received, self._began_written = 0.0, 0, 0
        self._timer: asyncio.TimerHandle | None = None

    @property
    def window(self) -> int | None:
        """The bytes that should be in flight at most; None unless the connection is slow."""
        return int(self._rate * _WINDOW_SECONDS) if self.is_slow else None

    def progressed_within(self, seconds: float) -> bool:
        """Return whether a receipt has arrived in the last ``seconds``."""
        return self._loop.time() - self.progress_at < seconds

    def take_receipt(self, received: int) -> None:
        """Note that the peer has read this many bytes."""
        if not self.received < received <= self.written:
            return
        now = self.progress_at = self._loop.time()
        self.received = received
        if (seconds := now - self._began_at) > 0:
            self._rate = (received - self._began_received) / seconds
        if received >= self._began_written:
            self._began_at, self._began_received, self._began_written = now, received, self.written
        elif seconds > self._delay:
            self.is_slow = True
            self.be_patient()
            self.on_window()
        self.on_progress()

    def be_patient(self) -> None:
        """Keep the connection for `PATIENCE_SECONDS`, whatever the kernel thinks of it."""
        if self._timer is None:
            self._set_patient(True)
        else:
            self._timer.cancel()
        self._timer = self._loop.call_later(PATIENCE_SECONDS, self._end_patience)

    def _end_patience(self) -> None:
        self._timer, self.is_slow = None, False
        self._set_patient(False)
        self.on_window()

    def close(self) -> None:
        """Note that the connection has ended."""
        if self._timer is not None:
            self._timer.cancel()
            self._end_patience()
        self.on_progress = self.on_window = _nothing
        self._set_patient = lambda patient: None  # It refers to the connection.


def _nothing() -> None:
    return
