"""One node in the event loop of a test, with a client port that listens."""

import asyncio
import contextlib
import dataclasses

from raftctl.ports import free_port
from raftd.etcd import port as client_port
from raftd.telemetry.logger import new_log
from tests.etcd.in_process import node_in_this_loop
from tests.etcd.servers import Port


@contextlib.asynccontextmanager
async def listening(folder, **options):
    async with node_in_this_loop(folder, **options) as node:
        server = client_port.etcd_server(node.backend.service, new_log())
        with contextlib.closing(server):
            await server.listen((port := Port(free_port())).address)
            yield server, port


def with_limits(folder, monkeypatch, client, max_clients=100, **limits):
    """Run a blocking client against a port with other limits."""
    monkeypatch.setattr(client_port, "LIMITS", dataclasses.replace(client_port.LIMITS, **limits))

    async def run():
        async with listening(folder, max_clients=max_clients) as (_, port):
            await asyncio.to_thread(client, port)

    asyncio.run(run())
