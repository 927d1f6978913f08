"""Blocks in generators that the garbage collector ends, as after a streaming response."""

import asyncio
import gc
import subprocess
import sys
import time

import pytest

import raftwire
from raftctl.ports import free_port

PATCHED_AFTER_THE_IMPORT = """
import sys, raftwire.lock, gevent.monkey
gevent.monkey.patch_all()
import raftd

with raftd.BlockingNode(1, {1: sys.argv[1]}, data_dir="data") as node:
    with node.lock("job"):
        pass
    assert node.kv.count("job/", consistency="stale") == 0
"""


def test_the_cleanup_of_a_generator_still_has_the_lock(start):
    node, holders = start().node(1), []

    def rows(cycle):
        with node.lock("job"):
            try:
                yield
            finally:
                holders.append(node.client.holder("job"))

    cycle = []
    cycle.append(rows(cycle))
    next(cycle[0])
    del cycle
    gc.collect()
    assert holders[0] is not None
    assert node.client.holder("job") is None


def test_the_cleanup_of_an_async_generator_still_has_the_lock(start):
    client, holders = raftwire.AsyncClient(start().socket(1)), []

    async def rows(cycle):
        async with client.lock("job") as lock:
            try:
                yield
            finally:
                holders.append(await client.holder("job") and lock.locked())

    async def main():
        cycle = []
        cycle.append(rows(cycle))
        await anext(cycle[0])
        del cycle
        gc.collect()
        async with client, client.lock("job", timeout=5):
            assert any(holders)

    asyncio.run(main())


@pytest.mark.parametrize("kind", ["lock", "lease"])
def test_a_release_in_the_thread_of_the_node_does_not_wait_for_the_node(start, kind):
    node = start().node(1)

    def rows():
        with node.lock("job", ttl=60) if kind == "lock" else node.lease(60) as held:
            node.kv.put("k", "v", lease=held.fence.lease if kind == "lock" else held.id)
            yield

    async def collect():
        began = time.monotonic()
        generator.close()
        return time.monotonic() - began

    next(generator := rows())
    with node.kv.watch("k", timeout=10) as changes:
        assert node._wait(collect()) < 1
        next(changes)
    assert node.kv.get("k") is None


@pytest.mark.long
def test_other_greenlets_of_the_node_s_thread_wait_for_their_release(short_dir):
    address = f"127.0.0.1:{free_port()}"
    command = [sys.executable, "-c", PATCHED_AFTER_THE_IMPORT, address]
    subprocess.run(command, cwd=short_dir, check=True)
