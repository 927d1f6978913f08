"""A cancelled waiter does not cancel a future, and reports only an unexpected failure."""

import asyncio

import pytest

from raftd.futures import result_of


@pytest.mark.parametrize("leaving", [1, 3])
@pytest.mark.parametrize(("kind", "reports"), [(OSError, 0), (KeyError, 1)])
def test_the_failure_goes_to_the_waiter_that_is_left(kind, reports, leaving):
    async def run():
        loop, errors = asyncio.get_running_loop(), []
        loop.set_exception_handler(lambda _, found: errors.append(found))
        future = loop.create_future()
        left, *gone = (asyncio.create_task(result_of(future, OSError)) for _ in range(1 + leaving))
        await asyncio.sleep(0)
        for waiter in gone:
            waiter.cancel()
        await asyncio.wait(gone)
        future.set_exception(kind("unreadable"))
        with pytest.raises(kind, match="unreadable"):
            await left
        assert all(waiter.cancelled() for waiter in gone)
        assert len(errors) == reports

    asyncio.run(run())
