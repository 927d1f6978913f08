"""Clients that may only read ask for all they can over gRPC: writes keep most of their rate.

`make siege` does it for five minutes.
"""

import contextlib
import os
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path

import grpc

from raftwire import kv
from tests.etcd.grpc_client import GrpcClient
from tests.etcd.servers import Ports
from tests.harness.processes import Cluster, wait_for

SECONDS = float(os.environ.get("SIEGE_SECONDS", "0"))
"""For which the rates with and without the readers are compared; 0: writes need only continue."""
SHARE_LEAST = 2 / 3
PHASE_SECONDS = 1.5
WRITES = 100
KEYS = 2000


def read_greedily(address, *tls):
    """Keep large ranges, unread watches and calls that are given up in flight, without end."""
    os.nice(19)  # Its own work is not the node's: it would run on another processor.
    everything = {"key": b"\0", "range_end": b"\0"}
    with (
        GrpcClient(address, list(map(Path, tls))) as client,
        client.stream("watch", None) as unread,
    ):
        for _ in range(200):
            unread.send(create_request={**everything, "start_revision": 1})
        unread.next()
        print("reading", flush=True)
        while True:
            calls = [client.begin("kv/range", **everything, sort_target="VALUE") for _ in range(50)]
            for call in calls[5:]:
                call.cancel()
            for call in calls[:5]:
                with contextlib.suppress(grpc.RpcError):
                    call.result()


def test_writes_over_grpc_continue_beside_greedy_readers():
    with Cluster(3, "--election-timeout", "1s" if SECONDS else "10s") as cluster:
        ports = Ports(cluster)
        cluster.start()
        leader = cluster[cluster.leader()]
        with leader.client(timeout=30) as client:
            for first in range(0, KEYS, 500):
                client.kv.txn(success=[kv.put(str(first + n), bytes(500)) for n in range(500)])
        term, done, stop = leader.status().term, [0], threading.Event()

        def write():
            with ports.grpc("writer", leader.id) as client:
                while not stop.is_set():
                    keys = (b"%d" % ((done[0] + n) % KEYS) for n in range(20))
                    for call in [client.begin("kv/put", key=k, value=bytes(500)) for k in keys]:
                        call.result()
                        done[0] += 1

        files = [ports.tls / name for name in ("ca.crt", "client-reader.crt", "client-reader.key")]
        command = [sys.executable, "-m", __name__, f"127.0.0.1:{ports.ports[leader.id]}", *files]
        root, writer = Path(__file__).parents[2], threading.Thread(target=write)
        counts = {signal.SIGSTOP: 0, signal.SIGCONT: 0}
        with subprocess.Popen(command, cwd=root, stdout=subprocess.PIPE) as readers:
            try:
                assert readers.stdout.readline() == b"reading\n"
                writer.start()
                wait_for("writes beside the readers", lambda: done[0] >= WRITES)
                end = time.monotonic() + SECONDS
                while time.monotonic() < end:
                    for number in counts:
                        readers.send_signal(number)
                        before = done[0]
                        time.sleep(PHASE_SECONDS)
                        counts[number] += done[0] - before
                assert writer.is_alive()
                assert readers.poll() is None
            finally:
                stop.set()
                readers.kill()
        writer.join()
        assert (leader.status().role, leader.status().term) == ("leader", term)
        calm, besieged = counts.values()
        assert besieged >= calm * SHARE_LEAST, f"{calm} writes in calm phases, {besieged} in others"


if __name__ == "__main__":
    read_greedily(*sys.argv[1:])
