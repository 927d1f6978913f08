"""A cancelled waiter neither cancels a future nor reports its failure."""

import asyncio

import pytest

from raftwire._futures import result_of


def test_the_failure_goes_to_the_waiter_that_is_left():
    async def run():
        loop, errors = asyncio.get_running_loop(), []
        loop.set_exception_handler(lambda _, found: errors.append(found))
        future = loop.create_future()
        gone, left = (asyncio.create_task(result_of(future)) for _ in range(2))
        await asyncio.sleep(0)
        gone.cancel()
        await asyncio.wait({gone})
        future.set_exception(OSError("unreadable"))
        with pytest.raises(OSError, match="unreadable"):
            await left
        assert (gone.cancelled(), errors) == (True, [])

    asyncio.run(run())
