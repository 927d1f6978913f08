"""Waiting for a future that goes on when its waiter is cancelled."""

import asyncio


async def result_of[T](future: asyncio.Future[T]) -> T:
    """Like ``asyncio.shield``, for a future whose failure someone else may handle.

    After a cancellation, ``shield`` logs the future's exception as an error of the event loop.
    """
    if not future.done():
        await asyncio.wait({future})
    return future.result()
