"""A job that runs on one of three members: python leader_job.py 1, and the same with 2 and 3."""

import asyncio
import sys

import raftd

PEERS = {1: "127.0.0.1:7001", 2: "127.0.0.1:7002", 3: "127.0.0.1:7003"}


async def main(id: int) -> None:
    """Work whenever this member leads."""
    async with raftd.Node(id, PEERS, data_dir=f"data-{id}") as node:
        async for term in node.leadership():
            async with term:  # cancelled when this node stops leading
                while True:
                    print("working in term", int(term), flush=True)
                    await asyncio.sleep(0.1)


try:
    asyncio.run(main(int(sys.argv[1])))
except KeyboardInterrupt:
    print("the program handles its own Ctrl-C", flush=True)
