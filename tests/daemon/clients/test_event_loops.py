"""One AsyncClient in the event loops of several threads."""

import asyncio
import gc
from concurrent.futures import ThreadPoolExecutor

import psutil
import pytest

from raftwire import AsyncClient, Code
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


def test_closing_ends_the_waits_of_every_loop(single):
    client, watches = AsyncClient(single, timeout=DEADLINE), []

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
