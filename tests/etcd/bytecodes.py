"""Bytecodes that the client port spends on a short request: a cost that no other load moves.

`python -m tests.etcd.bytecodes --top 30` traces one node, and counts what runs in its front ends.
Consensus and the state machine are counted by `tests.bench.bytecodes`.
"""

import argparse
import asyncio
import contextlib
import json
import sys
from collections import Counter
from pathlib import Path
from unittest.mock import patch

from google.protobuf.json_format import ParseDict
from h2.connection import H2Connection

import raftd
from raftctl.ports import free_port
from raftd.etcd.port import etcd_server
from raftd.service import availability, budget
from raftd.telemetry.logger import new_log
from tests.bench.machine import scratch
from tests.etcd.grpc_client import BY_PATH
from tests.etcd.in_process import node_in_this_loop
from tests.etcd.servers import b64

_FRONT_ENDS = tuple(f"{Path(raftd.__file__).parent}/{name}/" for name in ("etcd", "web", "service"))
_SAMPLES = 15
_LEASE = 7
_KEY = {"key": b64("00000001")}
_PUT = _KEY | {"value": b64(bytes(256))}

REQUESTS = {
    "put": ("kv/put", _PUT),
    "put-lease": ("kv/put", _PUT | {"lease": str(_LEASE)}),
    "get": ("kv/range", _KEY),
    "delete": ("kv/deleterange", {"key": b64("absent")}),
    "txn": (
        "kv/txn",
        {
            "compare": [_KEY | {"target": "VERSION", "result": "GREATER", "version": "0"}],
            "success": [{"request_put": _PUT}],
            "failure": [{"request_range": _KEY}],
        },
    ),
    "keepalive": ("lease/keepalive", {"ID": str(_LEASE)}),
}


class Json:
    def __init__(self, reader, writer):
        self._reader, self._writer = reader, writer

    async def ask(self, path, fields):
        body = json.dumps(fields)
        head = f"POST /v3/{path} HTTP/1.1\r\nHost: raftd\r\nContent-Length: {len(body)}\r\n\r\n"
        self._writer.write((head + body).encode())
        answer = await self._reader.readuntil(b"}\n")
        assert answer.startswith(b"HTTP/1.1 200"), answer


class Grpc:
    def __init__(self, reader, writer):
        self._reader, self._writer = reader, writer
        self._http2 = H2Connection()
        self._http2.initiate_connection()

    async def ask(self, path, fields):
        method, http2 = BY_PATH[path], self._http2
        data = ParseDict(fields, method.request()).SerializeToString()
        headers = [
            (b":method", b"POST"),
            (b":scheme", b"http"),
            (b":path", method.grpc_path.encode()),
            (b":authority", b"raftd"),
            (b"content-type", b"application/grpc"),
        ]
        stream = http2.get_next_available_stream_id()
        http2.send_headers(stream, headers)
        http2.send_data(stream, len(data).to_bytes(5) + data, end_stream=True)
        while True:
            self._writer.write(http2.data_to_send())
            received = await self._reader.read(1 << 16)
            assert received, "the node has closed the connection"
            for event in http2.receive_data(received):
                if status := dict(getattr(event, "headers", ())).get(b"grpc-status"):
                    assert status == b"0", event.headers
                    return


CLIENTS = {"json": Json, "grpc": Grpc}


@contextlib.contextmanager
def _counted():
    """Yield a counter, which afterwards has the bytecodes of each function of the front ends."""
    counts, by_code, before = Counter(), Counter(), sys.gettrace()

    def called(frame, event, argument):
        if not frame.f_code.co_filename.startswith(_FRONT_ENDS):
            return None
        frame.f_trace, frame.f_trace_lines, frame.f_trace_opcodes = stepped, False, True
        return stepped

    def stepped(frame, event, argument):
        by_code[frame.f_code] += event == "opcode"
        return stepped

    sys.settrace(called)
    try:
        yield counts
    finally:
        sys.settrace(before)
    for code, count in by_code.items():
        counts[f"{Path(code.co_filename).name}:{code.co_qualname}"] += count


async def _cost(client, name):
    """Return the median of some requests: one that meets a timer costs more, or even less."""
    samples = []
    for _ in range(_SAMPLES):
        with _counted() as counts:
            await client.ask(*REQUESTS[name])
        samples.append(counts)
    return sorted(samples, key=Counter.total)[_SAMPLES // 2]


async def measure(folder, protocols, names):
    """Return the bytecodes of each function, by protocol and request."""
    costs, number = {}, free_port()
    async with node_in_this_loop(folder, fsync="unsafe-never") as port:
        await port.post("lease/grant", {"ID": _LEASE, "TTL": 600})
        # As at a high rate, however slow this machine is: writes are counted, not logged.
        port.backend.service.audit._written._most = 0
        # On a busy machine most requests would meet this timer, or the end of a round.
        with (
            patch.object(availability, "_CHECK_SECONDS", 3600),
            patch.object(budget, "clock", lambda: 0.0),
            contextlib.closing(etcd_server(port.backend.service, new_log())) as server,
        ):
            await server.listen(f"127.0.0.1:{number}")
            for protocol in protocols:
                reader, writer = await asyncio.open_connection("127.0.0.1", number)
                with contextlib.closing(writer):
                    client = CLIENTS[protocol](reader, writer)
                    for name in names:
                        costs[protocol, name] = await _cost(client, name)
    return costs


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.etcd.bytecodes", description=__doc__)
    parser.add_argument("--protocols", nargs="+", choices=CLIENTS, default=CLIENTS)
    parser.add_argument("--requests", nargs="+", choices=REQUESTS, default=REQUESTS)
    parser.add_argument("--top", type=int, default=0, metavar="N", help="list N functions too")
    arguments = parser.parse_args()
    with scratch() as folder:
        costs = asyncio.run(measure(folder, arguments.protocols, arguments.requests))
    for (protocol, name), counts in costs.items():
        print(f"{protocol} {name}: {counts.total():,} bytecodes")
        for function, count in counts.most_common(arguments.top):
            print(f"{count:8,}  {function}")


if __name__ == "__main__":
    main()
