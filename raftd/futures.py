"""Waiting for a future that goes on when its waiter is cancelled."""

import asyncio
from dataclasses import dataclass
from typing import Any


async def result_of[T](future: asyncio.Future[T], expected: type[Exception]) -> T:
    """Like ``asyncio.shield``, for a future that may fail with ``expected`` in normal operation.

    After a cancellation, ``shield`` reports any exception of the future to the event loop's
    handler. This reports only the others.
    """
    if not future.done():
        try:
            await asyncio.wait({future})
        except asyncio.CancelledError:
            report = _Report(expected)
            future.remove_done_callback(report)  # One is enough, however many waiters leave.
            future.add_done_callback(report)
            raise
    return future.result()


@dataclass(frozen=True)
class _Report:
    """A done callback that equals any other with the same expectation."""

    expected: type[Exception]

    def __call__(self, future: asyncio.Future[Any]) -> None:
        error = None if future.cancelled() else future.exception()
        if error is not None and not isinstance(error, self.expected):
            context = {"message": "work failed after its client had gone", "exception": error}
            future.get_loop().call_exception_handler(context)
