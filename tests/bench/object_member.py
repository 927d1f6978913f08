"""One member of `tests.bench.objects`: `object_member SYSTEM NUMBER FOLDER ADDRESS...`.

It answers each line of standard input, a verb and its arguments in JSON, with a line of JSON.
"""

import asyncio
import itertools
import json
import random
import sys
from functools import partial
from pathlib import Path

from tests.bench.clients import measure

_FILL_BATCH = 500
_FILL_IN_FLIGHT = 16
_VERB_SECONDS_MAX = 120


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

    settings = ()

    async def start(self, number, folder, addresses):
        from pysyncobj import SyncObj, SyncObjConf
        from pysyncobj.batteries import ReplDict

        folder.mkdir()
        files = {"journalFile": f"{folder}/journal", "fullDumpFile": f"{folder}/dump"}
        conf = SyncObjConf(**files, **dict(self.settings))
        others = [address for at, address in enumerate(addresses) if at != number]
        self._shared = ReplDict()
        self._node = SyncObj(addresses[number], others, conf, consumers=[self._shared])

    def leads(self):
        return self._node._isLeader()

    async def set(self, key, value):
        await self._call(self._shared.set, key, value)

    async def update(self, items):
        await self._call(self._shared.update, items)

    async def _call(self, method, *arguments):
        """Repeat the call after a change of leader, as raftd does by itself."""
        loop = asyncio.get_running_loop()
        for _ in range(100):
            done = loop.create_future()
            method(*arguments, callback=partial(_wake, loop, done))
            if not (code := await done):
                return
            await asyncio.sleep(0.1)
        raise RuntimeError(f"PySyncObj failed a call with code {code}")


def _wake(loop, done, result, code):
    loop.call_soon_threadsafe(done.set_result, code)


class TunedPySyncObj(PySyncObj):
    """By default it sends entries ten times a second, which limits its rate, not its CPU."""

    settings = (("autoTickPeriod", 0.001), ("appendEntriesPeriod", 0.002))


SYSTEMS = {"raftd": Raftd, "PySyncObj": PySyncObj, "PySyncObj, tuned": TunedPySyncObj}

_numbers = itertools.count(10**9)


async def fill(member, items):
    starts = iter(range(0, items, _FILL_BATCH))

    async def write():
        for start in starts:
            numbers = range(start, min(start + _FILL_BATCH, items))
            # Each a string of its own: pickle would store one that is shared only once.
            await member.update({f"k{number}": f"{number:0100}" for number in numbers})

    await asyncio.gather(*(write() for _ in range(_FILL_IN_FLIGHT)))


async def run(member, items, clients, seconds, pids):
    def step():
        # A new value each time: raftd does not write one that is unchanged.
        return member.set(f"k{random.randrange(items)}", f"{next(_numbers):0100}")

    return await measure([step] * clients, seconds, pids=pids)


async def leads(member):
    return member.leads()


async def main(system, number, folder, *addresses):
    member = SYSTEMS[system]()
    await member.start(int(number), Path(folder, number), addresses)
    while line := await asyncio.to_thread(sys.stdin.readline):
        verb, arguments = json.loads(line)
        async with asyncio.timeout(arguments.get("seconds", 0) + _VERB_SECONDS_MAX):
            answer = await {"fill": fill, "run": run, "leads": leads}[verb](member, **arguments)
        print(json.dumps(answer), flush=True)


if __name__ == "__main__":
    import uvloop

    uvloop.run(main(*sys.argv[1:]))
