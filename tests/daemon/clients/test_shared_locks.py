"""Threads and tasks share a lock object as they share ``threading.Lock`` and ``asyncio.Lock``."""

import asyncio
import os
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress

import pytest

from raftwire import AdminError, AsyncClient, Code, LockLost
from raftwire._locks import _lock_base
from tests.harness.processes import DEADLINE, wait_for


@pytest.fixture
def name(request):
    return request.node.name


@pytest.fixture
def threads():
    with ThreadPoolExecutor(8) as threads:
        yield threads


def waiting(lock, count):
    wait_for(f"{count} waiters", lambda: len(lock._turns) == count + 1)


def test_random_calls_from_three_threads_have_the_results_of_a_threading_lock(client, name, rng):
    def outcome(thread, call, *arguments):
        try:
            return thread.submit(call, *arguments).result(DEADLINE)
        except RuntimeError:
            return RuntimeError

    ours, theirs = client.lock(name), threading.Lock()
    calls = [("acquire", False), ("acquire", True, 0.001), ("release",), ("locked",)]
    with ExitStack() as stack:
        threads = [stack.enter_context(ThreadPoolExecutor(1)) for _ in range(3)]
        holder, refused = None, set()
        for _ in range(150):
            thread, (method, *arguments) = rng.choice(threads), rng.choice(calls)
            if method == "release" and thread in refused:
                # The one difference: a thread that has just been refused does not free the lock.
                assert outcome(thread, ours.release) is RuntimeError
                refused.remove(thread)
                continue
            if arguments[1:] and not theirs.locked():
                arguments[1] = DEADLINE
            expected = outcome(thread, getattr(theirs, method), *arguments)
            assert outcome(thread, getattr(ours, method), *arguments) == expected
            if method == "acquire" and expected:
                holder = thread
            elif method == "acquire" and thread is not holder:
                refused.add(thread)
            elif method == "release":
                refused.clear()
            assert (client.holder(name) is not None) == theirs.locked()
    if theirs.locked():
        ours.release()


def test_threads_get_their_turns_in_order_and_each_has_its_own_token(client, name, threads):
    lock, seen = client.lock(name), []

    def work(number):
        with lock:
            assert client.holder(name).create_revision == lock.token
            seen.append((lock.token, number))

    with lock:
        turns = []
        for number in range(6):
            turns.append(threads.submit(work, number))
            waiting(lock, number + 1)
        assert client.kv.count(f"{name}/") == 1
    assert [turn.result(DEADLINE) for turn in turns] == [None] * 6
    assert [number for _, number in sorted(dict(seen).items())] == list(range(6))


def test_many_threads_with_and_without_patience_are_never_inside_together(client, name, threads):
    locks, inside = [client.lock(name), client.lock(name)], threading.Lock()

    def work(number):
        lock = locks[number % 2]
        if not lock.acquire(timeout=(-1, 0.002, 0)[number % 3]):
            return False
        assert inside.acquire(blocking=False)
        client.kv.put("turn", "", fence=lock)
        inside.release()
        lock.release()
        return True

    assert all(list(threads.map(work, range(90)))[::3])
    assert client.kv.count(f"{name}/") == 0


def test_a_thread_that_was_refused_does_not_free_the_lock(client, name, threads):
    lock = client.lock(name)

    def careless():
        try:
            lock.acquire(timeout=0.01)
        finally:
            lock.release()

    with lock:
        with pytest.raises(RuntimeError, match=r"acquire\(\) has failed"):
            threads.submit(careless).result(DEADLINE)
        assert client.holder(name).create_revision == lock.token


def test_the_next_thread_waits_until_a_lost_lock_is_released(client, name, threads):
    lock = client.lock(name)

    def hold():
        with lock:
            second.append(threads.submit(lock.acquire))
            waiting(lock, 1)
            client.kv.delete(lock.fence.key)
            assert lock.lost.wait(DEADLINE)
            with pytest.raises(LockLost):
                client.kv.put("late", "", fence=lock)
            assert not second[0].done()

    second = []
    with pytest.raises(LockLost, match="key was deleted"):
        hold()
    assert second[0].result(DEADLINE)
    assert (lock.locked(), lock.lost.is_set()) == (True, False)
    lock.release()


def test_a_block_that_has_released_early_leaves_the_next_holder_alone(client, name, threads):
    lock = client.lock(name)
    with lock:
        lock.release()
        threads.submit(lock.__enter__).result(DEADLINE)
    assert lock.locked()
    lock.__exit__(None, None, None)
    assert client.holder(name) is None


def test_only_a_block_around_the_call_counts_as_reentry(client, name):
    lock = client.lock(name)
    with lock:
        assert not lock.acquire(timeout=0.01)
        with pytest.raises(RuntimeError, match="not reentrant"):
            lock.acquire()

    @contextmanager
    def dependency():
        with lock:
            yield

    # As FastAPI runs a dependency: any thread of a pool begins it, and any ends it.
    first, second = dependency(), dependency()
    with ThreadPoolExecutor(1) as thread:
        thread.submit(first.__enter__).result(DEADLINE)
        entered = thread.submit(second.__enter__)
        waiting(lock, 1)
        first.__exit__(None, None, None)
        entered.result(DEADLINE)
    second.__exit__(None, None, None)
    assert client.holder(name) is None


@pytest.mark.parametrize("how", ["cancel", "close"])
def test_all_waiting_threads_can_be_cancelled(client, name, threads, how):
    lock = client.lock(name)
    with lock:
        waits = [threads.submit(lock.acquire) for _ in range(3)]
        waiting(lock, 3)
        lock.cancel() if how == "cancel" else client.close()
        assert {wait.exception(DEADLINE).code for wait in waits} == {Code.CANCELLED}
        assert lock.locked()
    with lock:
        pass


def test_on_lost_may_take_the_lock_again(client, name):
    def again():
        lock.acquire()

    lock = client.lock(name, on_lost=again)
    lock.acquire()
    token = lock.token
    client.kv.delete(lock.fence.key)
    assert lock.lost.wait(DEADLINE)
    with pytest.raises(LockLost):
        lock.release()
    assert lock.token > token
    lock.release()


def test_a_forked_child_waits_for_its_parent(client, name):
    lock = client.lock(name)
    with lock:
        if not (child := os.fork()):
            token = lock.token
            with suppress(BaseException), lock:
                got = lock.token > token
                lock.release()
                os._exit(0 if got else 1)
            os._exit(2)
        wait_for("the child's claim", lambda: client.kv.count(f"{name}/") == 2)
    assert os.waitpid(child, 0)[1] == 0


def test_a_forked_child_does_not_count_the_lock_or_lease_of_its_parent_as_held(client, name):
    with client.lock(name, ttl=3600) as lock, client.lease(3600) as lease:
        if not (child := os.fork()):
            os._exit(1 if lock.locked() or lock.remaining or lease.remaining else 0)
        assert os.waitpid(child, 0)[1] == 0
        assert lock.locked()


def test_two_threads_of_a_forked_child_use_a_lock_for_the_first_time(
    client, name, threads, monkeypatch
):
    lock, child = client.lock(name), os.getpid() + 1

    def switch_threads():
        monkeypatch.setattr(_lock_base, "getpid", lambda: child)
        assert threads.submit(lock.acquire).result()
        return child

    monkeypatch.setattr(_lock_base, "getpid", switch_threads)
    assert not lock.acquire(blocking=False)
    assert lock.token == client.holder(name).create_revision
    threads.submit(lock.release).result()
    assert client.holder(name) is None


def test_tasks_get_their_turns_whatever_is_cancelled(single, name, rng):
    async def main(lock):
        inside, order = [], []

        async def work(number):
            async with lock:
                inside.append(number)
                await asyncio.sleep(0)
                assert inside == [number]
                order.append(inside.pop())

        async with lock:
            tasks = [asyncio.create_task(work(number)) for number in range(30)]
            await asyncio.sleep(0)
            assert not await asyncio.create_task(lock.acquire(timeout=0.01))
            for number in cancelled:
                tasks[number].cancel()
        await asyncio.wait(tasks)
        assert not lock.locked()
        return order

    async def ours():
        async with AsyncClient(single, timeout=DEADLINE) as client:
            order = await main(client.lock(name))
            assert await client.kv.count(f"{name}/") == 0
            return order

    cancelled = {0, *rng.sample(range(30), 10)}
    assert asyncio.run(ours()) == [number for number in range(30) if number not in cancelled]


def test_a_loss_cancels_only_the_task_that_holds_the_lock(single, name):
    async def main():
        async with AsyncClient(single, timeout=DEADLINE) as client:
            lock = client.lock(name)

            async def work(loses):
                async with lock:
                    if loses:
                        await client.kv.delete(lock.fence.key)
                        await asyncio.sleep(DEADLINE)
                    return lock.lost

            return await asyncio.gather(work(True), work(False), return_exceptions=True)

    first, second = asyncio.run(main())
    assert (type(first), second) == (LockLost, False)


def test_the_loops_of_several_threads_share_a_lock(single, name, threads):
    client, inside = AsyncClient(single, timeout=DEADLINE), threading.Lock()
    lock = client.lock(name)

    async def work():
        async with lock:
            assert inside.acquire(blocking=False)
            await client.kv.put("turn", "", fence=lock)
            inside.release()
            return lock.token

    assert len(set(threads.map(lambda _: asyncio.run(work()), range(24)))) == 24

    async def cancel_from_here():
        async with lock:
            other = threads.submit(asyncio.run, work())
            await asyncio.to_thread(waiting, lock, 1)
            lock.cancel()
            return await asyncio.to_thread(other.exception, DEADLINE)

    assert isinstance(asyncio.run(cancel_from_here()), AdminError)


def test_another_thread_may_release_before_acquire_has_returned(client, name, threads, monkeypatch):
    def release_first(thread):
        assert lock.locked()
        threads.submit(lock.release).result(DEADLINE)
        thread.start()
        thread.join()

    monkeypatch.setattr("raftwire._locks._keeper.start_thread", release_first)
    lock = client.lock(name)
    assert lock.acquire()
    assert (lock.locked(), lock.lost.is_set(), client.holder(name)) == (False, False, None)
