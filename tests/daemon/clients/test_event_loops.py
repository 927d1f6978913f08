"""One AsyncClient in the event loops of several threads, and at the end of a loop."""

import asyncio
import gc
import weakref
from concurrent.futures import ThreadPoolExecutor

import psutil
import pytest

from raftwire import AdminError, AsyncClient, Code
from raftwire._locks import _lease
from raftwire._transport._pool import Pool
from tests.harness.loops import run_in_uvloop
from tests.harness.processes import DEADLINE, wait_for


@pytest.fixture
def no_collector():
    gc.collect()
    gc.disable()
    yield
    gc.enable()


def as_django_does(coroutine):
    return pytest.importorskip("asgiref.sync").async_to_sync(asyncio.wait_for)(coroutine, DEADLINE)


@pytest.mark.sample(1)
@pytest.mark.usefixtures("no_collector")
@pytest.mark.parametrize(
    "run", [asyncio.run, run_in_uvloop, as_django_does], ids=["asyncio", "uvloop", "asgiref"]
)
def test_each_call_has_a_loop_of_its_own(single, run):
    client = AsyncClient(single, timeout=DEADLINE)

    async def view(name):
        await client.kv.put(name, name)
        return (await client.kv.get(name)).value.decode()

    run(view("first"))
    before = psutil.Process().num_fds()
    names = [f"loop/{number}" for number in range(100)]
    with ThreadPoolExecutor(8) as threads:
        assert list(threads.map(lambda name: run(view(name)), names)) == names
    assert psutil.Process().num_fds() <= before


def test_a_connection_that_is_made_during_a_close_does_not_stay_open(single):
    async def main():
        client, links = AsyncClient(single, timeout=DEADLINE), []

        def after_a_signal(*arguments, **options):
            client._close_pools()
            links.append(Pool._new_link(pool, *arguments, **options))
            return links[-1]

        pool = client._pool()
        pool._new_link = after_a_signal
        with pytest.raises(AdminError, match="CANCELLED"):
            await client.status()
        assert [bool(link.channel.closed) for link in links] == [True]

    asyncio.run(main())


def test_a_call_that_a_close_overtakes_does_not_open_the_client_again(single):
    client = AsyncClient(single, timeout=DEADLINE)
    pick = client._route.pick
    client._route.pick = lambda *arguments: client._close_pools() or pick(*arguments)
    with pytest.raises(AdminError, match="CANCELLED"):
        asyncio.run(client.status())
    assert [pool.closed for pool in client._pools.values()] == [True]


def test_closing_ends_the_waits_of_every_loop(single):
    client, watches = AsyncClient(single, timeout=DEADLINE), []
    asyncio.run(client.kv.put("other", ""))  # The revision of an empty store is 0.

    async def follow():
        changes = client.kv.watch("never", start_revision=1)
        watches.append(changes)
        await anext(changes)

    with ThreadPoolExecutor(3) as threads:
        waits = [threads.submit(asyncio.run, follow()) for _ in range(3)]
        wait_for("the watches", lambda: sum(each.revision > 0 for each in watches) == 3)
        asyncio.run(client.aclose())
        assert {wait.exception(DEADLINE).code for wait in waits} == {Code.CANCELLED}
    assert asyncio.run(client.status()).id == 1


@pytest.mark.parametrize("run", [asyncio.run, run_in_uvloop], ids=["asyncio", "uvloop"])
@pytest.mark.parametrize("closes", [False, True], ids=["open", "closed"])
def test_a_waiter_that_is_cancelled_as_the_loop_ends_leaves_no_claim(
    single, client, monkeypatch, run, closes
):
    monkeypatch.setattr(_lease, "_WITHDRAW_S", DEADLINE)
    waiter, name = AsyncClient(single, timeout=DEADLINE), f"{run.__name__}-{closes}"

    async def main(turns):
        async with waiter.kv.watch(name, prefix=True) as claims:
            waiting = asyncio.create_task(waiter.lock(name, ttl=600).acquire())
            await anext(claims)
        waiting.cancel()
        if closes:
            await waiter.aclose()
        for _ in range(turns):
            await asyncio.sleep(0)

    with client.lock(name, ttl=600):
        for turns in range(6):
            run(main(turns))
            assert len(client.contenders(name)) == 1


def test_a_holder_cleans_up_under_its_lock_when_the_loop_ends(single, client):
    holder, seen = AsyncClient(single, timeout=DEADLINE), []

    async def work(entered):
        async with holder.lock("cleanup", ttl=600, on_lost=lambda: seen.append("lost")) as lock:
            try:
                entered.set()
                await asyncio.Future()
            finally:
                await holder.kv.put("checkpoint", "7", fence=lock)
                seen.append(lock.locked())

    async def main():
        working = asyncio.create_task(work(entered := asyncio.Event()))
        await entered.wait()
        return working

    assert asyncio.run(main()).cancelled()
    assert seen == [True]
    assert client.holder("cleanup") is None


@pytest.mark.usefixtures("no_collector")
def test_a_closed_connection_is_freed_without_the_collector(single):
    async def program():
        async with AsyncClient(single, timeout=DEADLINE) as client:
            await client.kv.put("k", "")
            (link,) = client._pool()._shared.values()
        await client.kv.put("k", "")
        return weakref.ref(link)

    assert asyncio.run(program())() is None
