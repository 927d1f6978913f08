"""Lead for three steps of work: python lock_election.py NAME /run/raftd/1.sock."""

import asyncio
import sys

from raftwire import AsyncClient, LockLost


async def main(name: str, *endpoints: str) -> None:
    """Wait as a standby, lead, and stand by again if leadership is lost."""
    async with AsyncClient(*endpoints) as client:
        while True:
            try:
                async with client.elect("scheduler", name, ttl=10) as lock:
                    for step in range(3):
                        await client.kv.put("scheduler-step", f"{name} {step}", fence=lock)
                    leader = await client.holder("scheduler")
                    print(leader.value.decode() if leader else "nobody", "leads")
                    return
            except LockLost as error:  # The block was cancelled.
                print(error, file=sys.stderr)


asyncio.run(main(*sys.argv[1:]))
