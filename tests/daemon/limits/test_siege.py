"""Everyone who may connect attacks at once: writes keep most of their rate, and the leader leads.

`make siege` does it for five minutes.
"""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import threading
import time
from collections.abc import Callable, Iterator

import pytest

from raft.eraftpb import MsgHeartbeat
from raftctl.ports import free_port
from raftwire import admin
from raftwire.frame import encode_frame
from raftwire.peer import PeerFrame, Relay
from raftwire.proto.kv_pb2 import KvCommand, KvPut, KvQuery, KvRange, KvWatch
from tests.daemon.security.issuing import arguments, make_certificates
from tests.harness.false_peer import FalsePeer
from tests.harness.processes import Cluster, Node, wait_for
from tests.harness.users import WATCHERS, become_nobody

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can be other users")

SECONDS = float(os.environ.get("SIEGE_SECONDS", "0"))
"""For which the rates with and without attacks are compared; 0: writes need only continue."""
SHARE_LEAST = 2 / 3
"""Of the rate without attacks."""
WRITES = 1000
"""That must be applied under attack."""
PHASE_SECONDS = 1.5
"""Time with, and then without, an attack: so the rest of the machine's work counts for both."""
KEYS = 2000
SILENT = 64

EVERYTHING = KvQuery(range=KvRange(prefix=True)).SerializeToString()
QUIET = KvWatch(key=b"quiet", start_revision=1).SerializeToString()


def put(n: int) -> bytes:
    return KvCommand(put=KvPut(key=b"%d" % (n % KEYS), value=bytes(500))).SerializeToString()


def read_all(node: Node) -> None:
    """Ask for as much as a user with read-only access can, without end."""
    become_nobody(groups=(WATCHERS,))
    requests = [admin.query(EVERYTHING, "stale").request, admin.log_stat().request] * 20
    requests += [admin.watch(QUIET).request] * 20
    for n, request in enumerate(requests):
        request.id = n + 1
    asked = b"".join(encode_frame(request.SerializeToString()) for request in requests)
    while True:
        with socket.socket(socket.AF_UNIX) as sock, contextlib.suppress(OSError):
            sock.connect(str(node.socket))
            while True:
                sock.sendall(asked)
                sock.recv(2**20)


def impersonate(node: Node, cluster_id: str, certificate: tuple[str, str, str]) -> None:
    """Speak as a node that is not a member: claim to lead, and pass on requests."""
    frame = PeerFrame(relay=Relay(id=1, request=admin.watch(b"").request.SerializeToString()))
    frame.messages.add(msg_type=MsgHeartbeat, to=node.id, from_=9, term=1000)
    while True:
        with contextlib.suppress(OSError), FalsePeer(9, node, cluster_id, certificate) as peer:
            peer.hello()
            while True:
                peer.send(frame)
        time.sleep(0.02)


def start(attack: Callable[[], None]) -> int:
    """Run an attack in a process of its own, stopped for now; return its id."""
    child = os.fork()
    if child == 0:
        try:
            os.nice(19)  # Its own work is not the node's: it would run on another processor.
            os.kill(os.getpid(), signal.SIGSTOP)
            attack()
        finally:
            os._exit(1)
    return child


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with Cluster(
        3,
        "--state-machine",
        "kv",
        "--election-timeout",
        "1s" if SECONDS else "10s",
        "--admin-mode",
        "0666",
        "--admin-readonly-group",
        str(WATCHERS),
    ) as made:
        made.folder.chmod(0o755)
        make_certificates(made.folder / "tls", 1, 2, 3, 9)
        for node in made.nodes.values():
            node.arguments += arguments(made.folder / "tls", node.id)
            node.arguments += ["--metrics-listen", f"127.0.0.1:{free_port()}"]
        made.start()
        yield made


def test_writes_continue_while_everyone_attacks(cluster: Cluster) -> None:
    leader = cluster[cluster.leader()]
    status = leader.status()
    assert status is not None
    tls = cluster.folder / "tls"
    certificate = (str(tls / "node-9.crt"), str(tls / "node-9.key"), str(tls / "ca.crt"))
    attackers = [
        start(lambda: read_all(leader)),
        start(lambda: impersonate(leader, status.cluster_id, certificate)),
    ]
    done, stop = 0, threading.Event()

    def write() -> None:
        nonlocal done
        with leader.client(timeout=20) as client:
            number = iter(range(10**9))
            for reply in client.propose_many(map(put, iter(lambda: next(number), None))):
                assert reply.error is None, reply.error
                done += 1
                if stop.is_set():
                    return

    writer = threading.Thread(target=write)
    calm = attacked = 0
    silent: list[socket.socket] = []
    try:
        writer.start()
        http = leader.arguments[leader.arguments.index("--metrics-listen") + 1]
        for address in (leader.address, http):
            host, _, port = address.rpartition(":")
            silent += [socket.create_connection((host, int(port))) for _ in range(SILENT)]
        # At first a reader may take more than its share, and the first writes are slower.
        for child in attackers:
            os.kill(child, signal.SIGCONT)
        goal = done + WRITES
        wait_for("writes under attack", lambda: done >= goal)
        end = time.monotonic() + SECONDS
        while time.monotonic() < end:
            counts = []
            for number in (signal.SIGSTOP, signal.SIGCONT):
                for child in attackers:
                    os.kill(child, number)
                before = done
                time.sleep(PHASE_SECONDS)
                counts.append(done - before)
            calm, attacked = calm + counts[0], attacked + counts[1]
    finally:
        stop.set()
        for child in attackers:
            os.kill(child, signal.SIGKILL)
            os.waitpid(child, 0)
        writer.join()
        for sock in silent:
            sock.close()
    now = leader.status()
    assert now is not None
    assert (now.role, now.term) == ("leader", status.term)
    assert attacked >= calm * SHARE_LEAST, f"{calm} writes in calm phases, {attacked} under attack"
