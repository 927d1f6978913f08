"""The clients of a soak: each kind of work runs in a thread, at its share of the total rate."""

from __future__ import annotations

import base64
import contextlib
import http.client
import json
import os
import random
import socket
import ssl
import time
from collections import Counter
from functools import partial

import grpc

from raftd.etcd.proto import etcd_pb2
from raftwire import AdminError, Client, kv
from raftwire.errors import LockLost
from raftwire.proto.kv_pb2 import KvCompare
from tests.etcd.grpc_client import GrpcClient
from tests.harness.processes import Threads

SHARES = {
    "put": 0.22,
    "large_put": 0.10,
    "get": 0.15,
    "transaction": 0.08,
    "range": 0.05,
    "delete": 0.04,
    "lease": 0.04,
    "lock": 0.02,
    "watch": 0.02,
    "json": 0.10,
    "json_watch": 0.01,
    "grpc": 0.10,
    "grpc_watch": 0.02,
    "new_connection": 0.03,
    "broken_connection": 0.02,
}
"""The part of all operations that each method of `Worker` makes."""

KEYS, LARGE_KEYS = 500, 8
_TIMEOUT = 30.0
_EXPECTED = (AdminError, LockLost, OSError, http.client.HTTPException, grpc.RpcError)
"""Errors of clients while the leadership moves. They are counted."""


class Worker:
    """The connections of one thread, to one node, and the operations on them."""

    def __init__(self, cluster, node_id, large_bytes):
        self._cluster, self._large_bytes = cluster, large_bytes
        self._port = cluster.ports[node_id]
        self._endpoints = str(cluster[node_id].socket), cluster.url(node_id)
        self._rng = random.Random()
        self._context = ssl.create_default_context(cafile=cluster.files["cacert"])
        self._context.load_cert_chain(cluster.files["cert"], cluster.files["key"])
        self._client, self._http, self._grpc = self._raftwire(), self._https(), self._channel()
        self.kv = self._client.kv

    def close(self):
        for each in (self._client, self._http, self._grpc):
            each.close()

    def _raftwire(self):
        endpoint = self._rng.choice(self._endpoints)
        files = self._cluster.files if endpoint.startswith("https:") else {}
        return Client(endpoint, timeout=_TIMEOUT, discover=False, **files)

    def _https(self):
        return http.client.HTTPSConnection(
            "127.0.0.1", self._port, timeout=_TIMEOUT, context=self._context
        )

    def _channel(self):
        names = ("ca.crt", "client-app.crt", "client-app.key")
        return GrpcClient(f"127.0.0.1:{self._port}", [self._cluster.tls / name for name in names])

    def _key(self):
        return f"small/{self._rng.randrange(KEYS):03}"

    def _post(self, connection, path, **body):
        try:
            connection.request("POST", f"/v3/{path}", json.dumps(body))
            answer = connection.getresponse()
            if answer.status != 200:
                raise http.client.HTTPException(answer.read())
        except BaseException:
            connection.close()
            raise
        return answer

    def put(self):
        self.kv.put(self._key(), os.urandom(200), idempotency_key=os.urandom(8).hex())

    def large_put(self):
        self.kv.put(f"large/{self._rng.randrange(LARGE_KEYS)}", os.urandom(self._large_bytes))

    def get(self):
        self.kv.get(self._key(), consistency=self._rng.choice(("linearizable", "stale")))

    def transaction(self):
        exists = KvCompare(key=self._key().encode(), relation=KvCompare.GREATER, version=0)
        self.kv.txn([exists], [kv.put(self._key(), "a"), kv.look(self._key())], [kv.put("no", "b")])

    def range(self):
        revision = self.kv.put(self._key(), "before a range").revision
        rev = self._rng.choice((0, max(1, revision - 10)))
        list(self.kv.range(self._key()[:-1], rev=rev))

    def delete(self):
        """Keys that are never used again: what is kept of each would add up."""
        prefix = f"once/{os.urandom(8).hex()}/"
        self.kv.txn([], [kv.put(f"{prefix}{number}", "x") for number in range(5)])
        self.kv.delete(prefix, prefix=True)

    def lease(self):
        lease = self.kv.grant(2)
        self.kv.put(f"leased/{lease}", "x", lease=lease)
        self.kv.renew(lease)
        if self._rng.random() < 0.5:  # The others expire.
            self.kv.revoke(lease)

    def lock(self):
        with self._client.lock(self._rng.choice(("shared", os.urandom(4).hex())), timeout=_TIMEOUT):
            pass

    def watch(self):
        with contextlib.closing(self.kv.watch("small/", prefix=True, timeout=_TIMEOUT)) as changes:
            next(changes)

    def json(self, connection=None):
        path, value = self._rng.choice((("kv/put", {"value": "eA=="}), ("kv/range", {})))
        self._post(connection or self._http, path, key=_encoded(self._key()), **value).read()

    def json_watch(self):
        wanted = {"key": _encoded("small/"), "range_end": _encoded("small0")}
        with (
            contextlib.closing(self._https()) as connection,
            self._post(connection, "watch", create_request=wanted) as answer,
        ):
            answer.readline()
            answer.readline()

    def grpc(self, channel=None):
        path, value = self._rng.choice((("kv/put", {"value": b"x"}), ("kv/range", {})))
        (channel or self._grpc).call(path, key=self._key().encode(), **value)

    def grpc_watch(self):
        wanted = {"key": b"small/", "range_end": b"small0"}
        with self._grpc.stream("watch", _TIMEOUT) as stream:
            stream.requests.put(etcd_pb2.WatchRequest(create_request=wanted))
            next(stream.responses)
            next(stream.responses)

    def new_connection(self):
        connect, use = self._rng.choice(
            (
                (self._raftwire, Client.status),
                (self._https, self.json),
                (self._channel, self.grpc),
            )
        )
        with contextlib.closing(connect()) as connection:
            use(connection)

    def broken_connection(self):
        """A client that leaves in the middle of a handshake, or of a request."""
        with socket.create_connection(("127.0.0.1", self._port), _TIMEOUT) as plain:
            if self._rng.random() < 0.5:
                plain.sendall(b"\x16\x03")
                return
            with self._context.wrap_socket(plain, server_hostname="127.0.0.1") as sock:
                sock.sendall(b"POST /v3/kv/put HTTP/1.1\r\nContent-Length: 9999\r\n\r\n{")


def _encoded(text):
    return base64.b64encode(text.encode()).decode()


class Load(Threads):
    """Makes ``rate`` operations a second at the first members of a `TlsCluster`.

    Attributes:
        done, failed: Operations by kind.
        errors: The last error of each kind.
        crashes: Exceptions that no client should raise; each has ended its thread.
    """

    def __init__(self, cluster, rate, large_bytes):
        self._cluster, self._large_bytes = cluster, large_bytes
        self.done, self.failed, self.errors, self.crashes = Counter(), Counter(), {}, []
        jobs = [partial(self._run, kind, rate * share) for kind, share in SHARES.items()]
        super().__init__([*jobs, partial(self._count, "long watch", self._follow)])

    def _run(self, kind, rate):
        with contextlib.ExitStack() as stack:
            workers = [Worker(self._cluster, n, self._large_bytes) for n in self._cluster.ports]
            for worker in workers:
                stack.callback(worker.close)
            due = time.monotonic()
            while not self._stop.wait(max(0.0, due - time.monotonic())):
                due = max(due, time.monotonic() - 5.0) + 1 / rate
                if not self._count(kind, getattr(random.choice(workers), kind)):
                    return

    def _follow(self):
        """One watch that lasts for the whole soak."""
        cluster = self._cluster
        with Client(
            [*map(cluster.url, cluster.ports)], timeout=_TIMEOUT, **cluster.files
        ) as client:
            for _ in client.kv.watch("small/", prefix=True):
                if self._stop.is_set():
                    return

    def stop(self):
        """Stop the threads; a last change wakes those that watch."""
        self._stop.set()
        with contextlib.suppress(AdminError), self._cluster.client(1, timeout=_TIMEOUT) as client:
            for thread in self._threads:
                while thread.is_alive():
                    client.kv.put("small/last", "x")
                    thread.join(0.1)

    def _count(self, kind, operation):
        try:
            operation()
        except _EXPECTED as error:
            self.failed[kind] += 1
            self.errors[kind] = repr(error)
        except Exception as error:
            self.crashes.append(f"{kind}: {error!r}")
            return False
        else:
            self.done[kind] += 1
        return True
