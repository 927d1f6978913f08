"""Three processes count together: python counter.py 1, and the same with 2 and 3."""

import asyncio
import sys

import raftd

ADDRESS = "127.0.0.1:700%d"
FIRST = {id: ADDRESS % id for id in (1, 2, 3)}


async def main(id: int) -> None:
    """Run member ``id``; one that is not among the first waits to be added."""
    counter = raftd.ReplicatedCounter()
    async with raftd.Node(
        id,
        FIRST if id in FIRST else None,
        join=() if id in FIRST else FIRST.values(),
        listen=ADDRESS % id,
        data_dir=f"data-{id}",
        admin_socket=f"{id}.sock",
        objects={"counter": counter},
    ) as node:
        await node.ready()
        while True:
            print(await counter.add.aio(), flush=True)
            await asyncio.sleep(0.1)


asyncio.run(main(int(sys.argv[1])))
