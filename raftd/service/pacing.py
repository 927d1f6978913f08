"""Serves what a connection has received in its client's turns on the event loop."""

import asyncio
from collections.abc import Callable

from raftd.service.budget import Account, Rounds


class PacedProtocol(asyncio.Protocol):
    """A connection that reads from its socket only as fast as its requests are served.

    A subclass sets ``account`` and ``_rounds``, and implements `_serve` by calls of `_in_turn`.
    """

    account: Account
    _rounds: Rounds
    _scheduled = False  # `_serve` will be called in this client's next turn.
    _paused = False  # The socket is not read.

    def _serve(self) -> None:
        """Serve what has arrived, until there is no more or the turn is over."""
        raise NotImplementedError

    def _in_turn(self, step: Callable[[], None]) -> bool:
        """Do one step and return True; if the turn is over, schedule the next and return False."""
        if not self._rounds.over():
            if not self.account.limited:
                step()  # Measuring a short step would take as long as the step.
                return True
            if not self.account.pause():
                self._rounds.measured(step, self.account)
                return True
        self._schedule()
        return False

    def _schedule(self) -> None:
        """Call `_serve` in this client's next turn."""
        if not self._scheduled:
            self._scheduled = True
            self._rounds.later(self._take_turn, self.account.pause())

    def _take_turn(self) -> None:
        self._scheduled = False
        self._serve()

    def _pace_reading(self, transport: asyncio.Transport, *, waiting: bool) -> None:
        """Read from the socket only while no input is ``waiting`` to be served."""
        if waiting != self._paused and not transport.is_closing():
            self._paused = waiting
            if waiting:
                transport.pause_reading()
            else:
                transport.resume_reading()
