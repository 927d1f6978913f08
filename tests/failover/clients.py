"""The workload of the Python clients: ``python -m tests.failover.clients NAME OPTIONS``.

Workers write a key each, read it, and read a constant key without the leader. Watchers follow the
key of the first worker, and holders keep a lock each. Each has a client of its own, with all
addresses. The program runs until its input ends, and prints one line of JSON for each event:

    ["ready", ""]         all of them have begun
    ["done", ""]          a call has succeeded
    ["gap", SECONDS]      a worker has had no write acknowledged for so long
    ["failed", WHY]       a call has failed
    ["wrong", WHY]        an answer was wrong or empty, or a watch has stalled
    ["ended", WHY]        a watch has ended, and is started again
    ["lost", WHY]         a lock was lost
"""

import argparse
import asyncio
import contextlib
import itertools
import json
import os
import sys
import time

import aetcd
import grpc

import raftwire

_ERRORS = (raftwire.AdminError, aetcd.ClientError, grpc.RpcError)


def report(kind, detail):
    print(json.dumps([kind, detail]), flush=True)


def _why(error):
    return str(getattr(error, "code", "") if isinstance(error, raftwire.AdminError) else error)[:80]


class Raftwire:
    """``raftwire.AsyncClient`` on the client ports."""

    def __init__(self, addresses, timeout):
        self._client = raftwire.AsyncClient([f"http://{a}" for a in addresses], timeout=timeout)

    async def put(self, key, value):
        return (await self._client.kv.put(key, value)).revision

    async def get(self, key, *, stale=False):
        return await self._client.kv.get(key, consistency="stale" if stale else "linearizable")

    async def watch(self, key, start):
        async for event in self._client.kv.watch(key, start_revision=start):
            yield event.kv.version, event.kv.mod_revision

    async def hold(self, name, ttl):
        lock = self._client.lock(name.decode(), ttl=ttl)
        await lock.acquire()

        async def is_held():
            return not lock.lost

        return is_held


class Aetcd:
    """aetcd. It takes one host, but gRPC reads a list of addresses there, and uses the first."""

    def __init__(self, addresses, timeout):
        host, _, port = f"ipv4:{','.join(addresses)}".rpartition(":")
        options = {"grpc.use_local_subchannel_pool": 1, "grpc.enable_http_proxy": 0}
        self._new = lambda: aetcd.Client(host, int(port), timeout=timeout, options=options)
        self._client = self._new()

    async def put(self, key, value):
        return (await self._client.put(key, value)).header.revision

    async def get(self, key, *, stale=False):
        return await self._client.get(key, serializable=stale)

    async def watch(self, key, start):
        async with self._new() as client:  # It cannot watch again after a watch has failed.
            async for event in await client.watch(key, start_revision=start):
                yield event.kv.version, event.kv.mod_revision

    async def hold(self, name, ttl):
        lease = await self._client.lease(ttl)
        await self._client.put(name, b"", lease=lease.id)

        async def renew():
            while True:
                try:
                    await lease.refresh()
                    await asyncio.sleep(ttl / 3)
                except _ERRORS:
                    await asyncio.sleep(0.5)

        async def is_held():
            return await self._client.get(name) is not None

        self._renewing = asyncio.create_task(renew())
        return is_held


CLIENTS = {"raftwire": Raftwire, "aetcd": Aetcd}


class Workload:
    def __init__(self, options):
        self._options = options
        self._timeout, self._pause = (
            float(text.removesuffix("s")) for text in (options.timeout, options.pause)
        )
        self._stopping = False
        self._last_version = 0  # Of the watched key, as far as it was acknowledged.
        self._seen = [0] * options.watchers

    def _client(self, number):
        """Return a client whose list of addresses begins at another member for each number."""
        addresses = self._options.addresses.split(",")
        first = number % len(addresses)
        return CLIENTS[self._options.name](addresses[first:] + addresses[:first], self._timeout)

    def _key(self, name):
        return f"{self._options.name}/{name}".encode()

    async def _work(self, number, client):
        key, acknowledged, written = self._key(number), 0, time.monotonic()

        async def call(answer):
            try:
                await answer
            except _ERRORS as error:
                report("failed", _why(error))
            else:
                report("done", "")
            await asyncio.sleep(self._pause)

        async def write(value):
            nonlocal acknowledged, written
            acknowledged = await client.put(key, b"%d" % value)
            report("gap", time.monotonic() - written)
            written = time.monotonic()

        async def read(value):
            if not (found := await client.get(key)):
                report("wrong", "a linearizable read is empty")
            elif found.mod_revision < acknowledged:
                report("wrong", "a linearizable read is old")
            elif found.version > value + 1:
                report("wrong", "a put was applied twice")
            elif number == 0:
                self._last_version = found.version

        async def read_stale():
            if not await client.get(b"constant", stale=True):
                report("wrong", "a serializable read is empty")

        for value in itertools.takewhile(lambda _: not self._stopping, itertools.count(1)):
            await call(write(value))
            await call(read(value))
            for _ in range(1 + value % 2):
                await call(read_stale())
        report("gap", time.monotonic() - written)

    async def _watch(self, number):
        client, start = self._client(number), 1
        while True:
            why = "closed"
            try:
                async for version, revision in client.watch(self._key(0), start):
                    if version != self._seen[number] + 1:
                        report("wrong", "a watch has skipped or repeated a change")
                    self._seen[number], start = version, revision + 1
            except _ERRORS as error:
                why = _why(error)
            report("ended", why)
            await asyncio.sleep(1)

    async def _until_seen(self, version):
        while min(self._seen) < version:  # noqa: ASYNC110
            await asyncio.sleep(self._pause)

    async def run(self):
        options = self._options
        async with asyncio.TaskGroup() as tasks:
            clients = [self._client(number) for number in range(options.workers)]
            for number, client in enumerate(clients):
                await client.put(self._key(number), b"0")
            for number in range(options.watchers):
                tasks.create_task(self._watch(number))
            locks = [
                await self._client(number).hold(self._key(f"lock-{number}"), options.ttl)
                for number in range(options.holders)
            ]
            await self._until_seen(1)
            workers = [tasks.create_task(self._work(*each)) for each in enumerate(clients)]
            report("ready", "")

            await asyncio.to_thread(sys.stdin.read)
            self._stopping = True
            await asyncio.wait(workers)
            for is_held in locks:
                if not await is_held():
                    report("lost", "its lease has ended")
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._until_seen(self._last_version), 2 * self._timeout)
            for version in self._seen:
                if version < self._last_version:
                    report("wrong", "a watch gets no more changes")
            os._exit(0)  # Closing the clients would be reported as ended watches.


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("name", choices=CLIENTS)
    for option in ("addresses", "timeout", "pause"):
        parser.add_argument(f"--{option}", required=True)
    for option in ("workers", "watchers", "holders", "ttl"):
        parser.add_argument(f"--{option}", type=int, required=True)
    asyncio.run(Workload(parser.parse_args()).run())


if __name__ == "__main__":
    main()
