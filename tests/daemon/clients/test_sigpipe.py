"""Command line programs often restore the default action of SIGPIPE, which ends the process."""

import asyncio
import signal

from raftwire import AsyncClient
from tests.harness.processes import DEADLINE, running_cluster


def test_a_call_after_a_restart_of_the_node_causes_no_sigpipe():
    signals = []
    with (
        running_cluster(1) as cluster,
        cluster.client(timeout=DEADLINE) as client,
        asyncio.Runner() as runner,
    ):
        async_client = AsyncClient(str(cluster[1].socket), timeout=DEADLINE)

        async def get_after_a_restart():
            await async_client.kv.get("k")
            cluster[1].kill()
            cluster[1].start()
            return await async_client.kv.get("k")  # The loop has not seen the connection end.

        client.kv.put("k", "v")
        earlier = signal.signal(signal.SIGPIPE, lambda number, _: signals.append(number))
        try:
            assert runner.run(get_after_a_restart()).value == b"v"
            assert client.kv.get("k").value == b"v"
        finally:
            signal.signal(signal.SIGPIPE, earlier)
    assert not signals
