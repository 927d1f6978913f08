"""A cancelled waiter does not cancel a future, and an unexpected failure is reported once."""

import asyncio
from unittest.mock import Mock

import pytest

from raftd.consensus.unexpected import contain, result_of
from raftd.storage.kvstore import StoreClosed, StoreReadError


@pytest.mark.parametrize("staying", [0, 2])
@pytest.mark.parametrize("leaving", [1, 3])
@pytest.mark.parametrize("same_turn", [False, True])
@pytest.mark.parametrize(
    ("kind", "reports", "stops"),
    [(OSError, 0, False), (KeyError, 1, False), (StoreClosed, 1, False), (StoreReadError, 1, True)],
)
def test_a_failure_is_reported_once(kind, reports, stops, same_turn, leaving, staying):
    node, error = Mock(), kind("unreadable")

    async def request(future):
        try:
            await result_of(node, future, OSError)
        except OSError as found:
            return found
        except Exception as found:
            contain(node, found)
            return found

    async def run():
        future = asyncio.get_running_loop().create_future()
        waiters = [asyncio.create_task(request(future)) for _ in range(leaving + staying)]
        gone, left = waiters[:leaving], waiters[leaving:]
        await asyncio.sleep(0)
        for waiter in gone:
            waiter.cancel()
        if not same_turn:
            await asyncio.wait(gone)
        future.set_exception(error)
        await asyncio.wait(waiters)
        assert all(waiter.cancelled() for waiter in gone)
        assert [waiter.result() for waiter in left] == [error] * staying

    asyncio.run(run())
    assert node.loop.call_exception_handler.call_count == reports
    assert {call.args for call in node.fail.call_args_list} == ({(error,)} if stops else set())


def test_waiters_that_leave_add_no_callbacks():
    class Counting(asyncio.Future):
        callbacks = 0

        def add_done_callback(self, callback, **options):
            self.callbacks += 1
            super().add_done_callback(callback, **options)

        def remove_done_callback(self, callback):
            removed = super().remove_done_callback(callback)
            self.callbacks -= removed
            return removed

    async def run():
        node, future = Mock(), Counting()
        for _ in range(10):
            waiter = asyncio.create_task(result_of(node, future, OSError))
            await asyncio.sleep(0)
            waiter.cancel()
            await asyncio.wait({waiter})
        return future.callbacks

    assert asyncio.run(run()) == 1


def test_separate_requests_that_raise_the_same_exception_are_all_reported():
    node, error = Mock(), KeyError("kept in a plug-in's module")
    contain(node, error)
    contain(node, error)
    assert node.loop.call_exception_handler.call_count == 2
