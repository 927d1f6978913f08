"""A write is not sent into a connection that the node has already closed."""

import asyncio

import pytest

from raftwire import AsyncClient
from tests.harness.loops import run_in_uvloop
from tests.harness.processes import DEADLINE
from tests.harness.remote import TlsCluster


@pytest.fixture(scope="module")
def cluster():
    with TlsCluster(1, "--state-machine", "kv") as cluster:
        cluster.start()
        yield cluster


@pytest.mark.sample(6)
@pytest.mark.parametrize("turns", [0, 1, 2])
@pytest.mark.parametrize("end", ["kill", "terminate"])
@pytest.mark.parametrize("way", ["socket", "url"])
@pytest.mark.parametrize("run", [asyncio.run, run_in_uvloop], ids=["asyncio", "uvloop"])
def test_writes_succeed_after_a_restart_that_the_loop_has_not_seen(cluster, run, way, end, turns):
    endpoint, files = (cluster.url(1), cluster.files) if way == "url" else (cluster[1].socket, {})

    async def program():
        async with AsyncClient(str(endpoint), timeout=DEADLINE, **files) as client:
            await client.kv.put("k", "before")
            before = await client.kv.get("k")
            getattr(cluster[1], end)()
            cluster.start()
            for _ in range(turns):
                await asyncio.sleep(0)
            await client.kv.put("k", "after")
            assert (await client.kv.get("k")).version == before.version + 1

    run(program())
