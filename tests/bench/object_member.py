"""One member of `tests.bench.objects`: `object_member SYSTEM NUMBER FOLDER ADDRESS...`.

It answers each line of standard input, a verb and its arguments in JSON, with a line of JSON.
"""

import asyncio
import json
import random
import sys
from pathlib import Path

from tests.bench.clients import measure

VALUE = "x" * 100
_FILL_BATCH = 1000


class Raftd:
    """With the defaults: each set is on the disks of a majority before it returns."""

    async def start(self, number, folder, addresses):
        import raftd

        shared, peers = raftd.ReplicatedDict(), dict(enumerate(addresses, 1))
        self._node = raftd.Node(number + 1, peers, data_dir=folder, state_machine=shared)
        await self._node.start()
        self.set, self.update = shared.set, shared.update

    def leads(self):
        return self._node.is_leader


class PySyncObj:
    """With the defaults, a journal and a dump file; it does not wait for the disk."""

    async def start(self, number, folder, addresses):
        from pysyncobj import SyncObj, SyncObjConf
        from pysyncobj.batteries import ReplDict

        folder.mkdir()
        files = SyncObjConf(journalFile=f"{folder}/journal", fullDumpFile=f"{folder}/dump")
        others = [address for at, address in enumerate(addresses) if at != number]
        self._shared = ReplDict()
        self._node = SyncObj(addresses[number], others, files, consumers=[self._shared])

    def leads(self):
        return self._node._isLeader()

    async def set(self, key, value):
        await self._call(self._shared.set, key, value)

    async def update(self, items):
        await self._call(self._shared.update, items)

    async def _call(self, method, *arguments):
        loop = asyncio.get_running_loop()
        done = loop.create_future()
        method(
            *arguments, callback=lambda _, code: loop.call_soon_threadsafe(done.set_result, code)
        )
        if code := await done:
            raise RuntimeError(f"PySyncObj failed a call with code {code}")


async def fill(member, items):
    for start in range(0, items, _FILL_BATCH):
        numbers = range(start, min(start + _FILL_BATCH, items))
        # Each a string of its own: pickle would store one that is shared only once.
        await member.update({f"k{number}": f"{number:0100}" for number in numbers})


async def run(member, items, clients, seconds, pids):
    def step():
        return member.set(f"k{random.randrange(items)}", VALUE)

    return await measure([step] * clients, seconds, pids=pids)


async def leads(member):
    return member.leads()


async def main(system, number, folder, *addresses):
    member = {"raftd": Raftd, "pysyncobj": PySyncObj}[system]()
    await member.start(int(number), Path(folder, number), addresses)
    while line := await asyncio.to_thread(sys.stdin.readline):
        verb, arguments = json.loads(line)
        answer = await {"fill": fill, "run": run, "leads": leads}[verb](member, **arguments)
        print(json.dumps(answer), flush=True)


if __name__ == "__main__":
    import uvloop

    uvloop.run(main(*sys.argv[1:]))
