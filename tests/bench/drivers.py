"""One interface over the clients of raftd and of etcd, so that a workload is the same on both.

A driver is one connection, or what its client makes of one address. Each uses its client as a
careful user would. ``certificates`` is a folder made by `tests.bench.certificates`, or None.
"""

import asyncio
import base64
import contextlib
import json
from collections import deque

from tests.bench.certificates import CA, CLIENT, CLIENT_KEY

LOCK_TTL = 60


class Raftwire:
    """``raftwire.AsyncClient``, on an admin socket or on the client port."""

    def __init__(self, address, certificates):
        from raftwire import AsyncClient

        if address.startswith("/"):
            self._client = AsyncClient(address)
        elif certificates is None:
            self._client = AsyncClient(f"http://{address}")
        else:
            files = {"cacert": CA, "cert": CLIENT, "key": CLIENT_KEY}
            paths = {option: certificates / name for option, name in files.items()}
            self._client = AsyncClient(f"https://{address}", **paths)
        self._kv = self._client.kv
        self.put, self.get = self._kv.put, self._kv.get
        self.grant, self.revoke = self._kv.grant, self._kv.revoke

    async def put_all(self, pairs):
        from raftwire import kv

        await self._kv.txn([], [kv.put(key, value) for key, value in pairs])

    async def revision_of_put(self, key, value):
        return (await self._kv.put(key, value)).revision

    async def swap(self, key, value, revision):
        """Return the new revision; 0 if the key's was another."""
        result = await self._kv.cas(key, value, expect_revision=revision)
        return result.revision if result.succeeded else 0

    async def renew(self, lease):
        return (await self._kv.renew(lease))[lease] > 0

    async def watch(self, key, start):
        async for _ in self._kv.watch(key, start_revision=start):
            yield

    def lock(self, name):
        return self._client.lock(name.decode(), ttl=LOCK_TTL)


class Aetcd:
    """``aetcd``, a client of etcd's gRPC API."""

    def __init__(self, address, certificates):
        import aetcd
        import grpc

        if certificates is not None:
            # aetcd has no option for TLS; the gRPC channel below it has.
            files = ((certificates / name).read_bytes() for name in (CA, CLIENT_KEY, CLIENT))
            credentials = grpc.ssl_channel_credentials(*files)
            aetcd.rpc.insecure_channel = lambda target, options: grpc.aio.secure_channel(
                target, credentials, tuple(options)
            )
        host, _, port = address.partition(":")
        # Without this option all clients of one address would share a connection.
        options = {"grpc.use_local_subchannel_pool": 1}
        self._client, self._rpc = aetcd.Client(host, int(port), options=options), aetcd.rpc
        self.put, self.get = self._client.put, self._client.get
        self.revoke = self._client.revoke_lease
        self._renewals = None
        self._renewing = deque()

    async def put_all(self, pairs):
        put = self._client.transactions.put
        await self._client.transaction([], [put(key, value) for key, value in pairs], [])

    async def revision_of_put(self, key, value):
        return (await self._client.put(key, value)).header.revision

    async def swap(self, key, value, revision):
        parts = self._client.transactions
        holds, answers = await self._client.transaction(
            [parts.mod(key) == revision], [parts.put(key, value)], [parts.get(key)]
        )
        return answers[0].response_put.header.revision if holds else 0

    async def grant(self, ttl):
        return (await self._client.lease(ttl)).id

    async def renew(self, lease):
        """Renew on one stream, as etcd's Go client does; aetcd would open one for each renewal."""
        if self._renewals is None:
            self._renewals = asyncio.Queue()
            self._reader = asyncio.create_task(self._read_renewals())
        answered = asyncio.get_running_loop().create_future()
        self._renewing.append(answered)
        self._renewals.put_nowait(self._rpc.LeaseKeepAliveRequest(ID=lease))
        return await answered > 0

    async def _read_renewals(self):
        async def requests():
            while True:
                yield await self._renewals.get()

        try:
            await self._client.connect()
            async for answer in self._client.leasestub.LeaseKeepAlive(requests()):
                self._renewing.popleft().set_result(answer.TTL)
            raise ConnectionError("the stream of renewals has ended")
        except Exception as error:
            for answered in self._renewing:
                answered.set_exception(error)

    async def watch(self, key, start):
        async for _ in await self._client.watch(key, start_revision=start):
            yield

    @contextlib.asynccontextmanager
    async def lock(self, name):
        """The lock of etcd's Go client, in which each waiter watches only the claim before its own.

        That of aetcd wakes all waiters. As with raftwire, each acquisition has a lease of its own.
        """
        lease = await self.grant(LOCK_TTL)
        try:
            mine = await self._client.put(b"%s/%x" % (name, lease), b"", lease=lease)
            earlier = self._rpc.RangeRequest(
                key=name + b"/",
                range_end=name + b"0",
                max_create_revision=mine.header.revision - 1,
                sort_target="CREATE",
                sort_order="DESCEND",
                limit=1,
            )
            while (found := await self._client.kvstub.Range(earlier)).kvs:
                start = found.header.revision + 1
                await self._client.watch_once(found.kvs[0].key, start_revision=start)
            yield
        finally:
            await self.revoke(lease)


class Http:
    """One connection to the JSON API of etcd, with as little work as a client can do."""

    def __init__(self, address, certificates):
        self._address = address
        self._streams = None

    async def put(self, key, value):
        return await self._ask("put", key=key, value=value)

    async def get(self, key):
        answer = await self._ask("range", key=key)
        return answer if b'"kvs"' in answer else None

    async def _ask(self, path, **fields):
        if self._streams is None:
            host, _, port = self._address.partition(":")
            self._streams = await asyncio.open_connection(host, int(port))
        reader, writer = self._streams
        body = json.dumps({name: base64.b64encode(data).decode() for name, data in fields.items()})
        head = f"POST /v3/kv/{path} HTTP/1.1\r\nHost: bench\r\nContent-Length: {len(body)}\r\n\r\n"
        writer.write((head + body).encode())
        answer = await reader.read(65536)  # Answers are short, and arrive whole.
        if not answer.startswith(b"HTTP/1.1 200"):
            raise OSError(f"{path} was answered with {answer!r}")
        return answer


class Etcd3gw:
    """A blocking client of the JSON API, with a thread and a connection of its own."""

    def __init__(self, address, certificates):
        import etcd3gw

        host, _, port = address.partition(":")
        self._client = etcd3gw.client(host, int(port))

    async def put(self, key, value):
        return await asyncio.to_thread(self._client.put, key, value)

    async def get(self, key):
        return await asyncio.to_thread(self._client.get, key) or None


DRIVERS = {"raftwire": Raftwire, "aetcd": Aetcd, "http": Http, "etcd3gw": Etcd3gw}
MULTIPLEXING = ("raftwire", "aetcd")
"""Drivers that carry many requests at once."""
