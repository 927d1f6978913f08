"""Calls in worker threads outlive a caller that is cancelled."""

import asyncio
import gc
import threading

from raftd.consensus.flush import Threads


def test_a_call_may_fail_quietly_once_its_caller_has_cleaned_up():
    cleaned_up, reported = threading.Event(), []

    def write():
        cleaned_up.wait()
        raise ValueError("I/O operation on closed file")

    async def cancel():
        asyncio.get_running_loop().set_exception_handler(lambda _, what: reported.append(what))
        threads = Threads()
        caller = asyncio.create_task(threads.run(write))
        await asyncio.sleep(0)
        caller.cancel()
        await asyncio.wait([caller])
        cleaned_up.set()
        await threads.close()

    asyncio.run(cancel())
    gc.collect()
    assert reported == []
