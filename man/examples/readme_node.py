"""A replicated counter. Start it three times: python readme_node.py 1, then 2 and 3."""

import asyncio
import sys

import raftd

PEERS = {1: "127.0.0.1:7101", 2: "127.0.0.1:7102", 3: "127.0.0.1:7103"}


async def main(id: int) -> None:
    """Count together with the other members."""
    counter = raftd.ReplicatedCounter()
    async with raftd.Node(id, PEERS, data_dir=f"data-{id}", objects={"counter": counter}) as node:
        await node.ready()
        while True:
            print(await counter.add.aio(), flush=True)  # On a majority's disks when it returns.
            await asyncio.sleep(1)


asyncio.run(main(int(sys.argv[1])))
