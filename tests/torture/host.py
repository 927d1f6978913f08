"""Limits of a node's host as faults: few open files, little memory, an unread log, thin links."""

from __future__ import annotations

import contextlib
import json
import os
import resource
import socket
import time
from base64 import b64encode

from raftd.etcd.proto import etcd_pb2 as pb
from raftwire import AdminError
from tests.etcd.peer import RANGE, lone_call
from tests.harness import cgroup
from tests.harness.checkers import Violation
from tests.harness.host import StalledPipe
from tests.harness.processes import DEADLINE, wait_for
from tests.torture.faults import Fault

OPEN_FILES, MEMORY_MB, KBIT = 192, 256, 256
_KEY = "host/large"


class _OfHost(Fault):
    """A fault of one node's host, which that node must survive while it serves."""

    kind = "host"
    alone = True
    proved = False

    def choose(self):
        victim = self.scene.leader_or_any() if self.rng.random() < 0.5 else self.some(1)[0]
        self.node, self.note = self.scene.node(victim), f"{victim}"
        self.undo = contextlib.ExitStack()

    def restart(self, prefix):
        """Start the node again inside something."""
        node, own = self.node, self.node.prefix
        self.scene.strike([node.id])
        node.prefix = [*prefix, *own]
        try:
            self.scene.revive([node.id])
        finally:
            node.prefix = own
        wait_for(f"node {node.id} to answer", lambda: node.status() is not None)

    def write(self, count, size, key=_KEY):
        for _ in range(count):
            if refusal := self.scene.asked(lambda client: client.kv.put(key, os.urandom(size))):
                self.scene.check_alive()
                raise Violation("host", f"no write succeeds with {self.name}: {refusal}")

    def serves(self, client):
        """Fail unless the node has all that is committed: a linearizable read of it waits."""
        try:
            client.kv.get(_KEY)
        except AdminError as error:
            self.scene.check_alive()
            raise Violation("host", f"node {self.node.id} with {self.name}: {error}") from None

    def connect_to_port(self):
        """Return a connection to the node's client port; None if it has none."""
        try:
            return self.undo.enter_context(self.scene.reach(str(self.node.socket)))
        except OSError:
            return None

    def end(self):
        self.undo.close()

    def happened(self):
        return self.proved


class FewFiles(_OfHost):
    """The limit of open files is low, and idle clients ask for more than all of them."""

    name = "few open files"

    def begin(self):
        self.choose()
        node = self.node
        wait_for(f"node {node.id} to answer", lambda: node.status() is not None)
        client = self.undo.enter_context(node.client(DEADLINE))
        before = client.status().counters["refused_over_open_files"]
        limits = resource.prlimit(node.pid, resource.RLIMIT_NOFILE)
        resource.prlimit(node.pid, resource.RLIMIT_NOFILE, (OPEN_FILES, limits[1]))
        self.undo.callback(self._restore, limits)
        for _ in range(OPEN_FILES):
            self.connect_to_port()
            self.undo.enter_context(socket.socket(socket.AF_UNIX)).connect(str(node.socket))
        wait_for(
            "clients to be refused",
            lambda: client.status().counters["refused_over_open_files"] > before,
        )
        # Each makes storage open new files.
        for _ in range(5):
            client.kv.put(_KEY, os.urandom(500_000), idempotency_key=os.urandom(8).hex())
        client.snapshot_create()
        self.serves(client)
        self.proved = True

    def _restore(self, limits):
        with contextlib.suppress(ProcessLookupError):
            resource.prlimit(self.node.pid, resource.RLIMIT_NOFILE, limits)


class LittleMemory(_OfHost):
    """The node has 256 MB, and clients ask for more than that in answers that they do not read."""

    name = "a memory limit"
    needs_disk = True

    def begin(self):
        self.choose()
        group = self.undo.enter_context(contextlib.closing(cgroup.MemoryGroup(MEMORY_MB)))
        self.restart(group.prefix())
        self.write(2, 1_500_000)
        requests = self.rng.choice((self._in_json, self._in_grpc))()
        with self.node.client(DEADLINE) as client:
            self.serves(client)
            for _ in range(MEMORY_MB * 2 // 3):
                if (sock := self.connect_to_port()) is not None:
                    sock.sendall(requests)
            client.snapshot_create()
            self.serves(client)
        self.proved = self.node.pid in group.pids()

    def _in_json(self):
        body = json.dumps({"key": b64encode(_KEY.encode()).decode()}).encode()
        head = b"POST /v3/kv/range HTTP/1.1\r\nContent-Length: %d\r\n\r\n" % len(body)
        return 4 * (head + body)  # The kernel's buffers take the first answers.

    def _in_grpc(self):
        """Return a call whose answer is a little larger than the kernel's buffers."""
        self.note += " (gRPC)"
        for number in range(5):
            self.write(1, 1_000_000, f"host/range/{number}")
        return lone_call(RANGE, pb.RangeRequest(key=b"host/range/", range_end=b"host/range0"))


class UnreadLog(_OfHost):
    """Standard error is a full pipe. The node must serve, and stop when it is told to."""

    name = "an unread log"

    def begin(self):
        self.choose()
        node = self.node
        pipe = StalledPipe(node.folder / f"{node.id}.pipe")
        self.undo.callback(pipe.close)
        self.undo.callback(self._start_as_usual)
        self.restart(pipe.as_stderr())
        self.write(1, 10)
        with node.client(DEADLINE) as client:
            self.serves(client)
        # Proof that lines were waiting: they arrive when there is space.
        full, end = pipe.is_full(), time.monotonic() + 3.0
        while not self.proved and time.monotonic() < end:
            self.proved = full and bool(pipe.read().strip())
            time.sleep(0.02)
        pipe.is_full()
        self.scene.down.add(node.id)
        node.terminate()

    def _start_as_usual(self):
        self.node.kill()
        self.scene.revive([self.node.id])

    @property
    def hold(self):
        return 0.0


class ThinLinks(_OfHost):
    """The links of a node carry 256 kbit/s, and it has missed more than ten seconds of that."""

    name = "thin links"

    def begin(self):
        self.choose()
        scene, node = self.scene, self.node
        scene.strike([node.id])
        self.undo.callback(scene.network.heal)
        self.write(4, 100_000)
        goal = max(status.commit for status in scene.statuses().values())
        scene.network.throttle(node.id, KBIT)
        scene.revive([node.id])

        def has_them():
            status = node.status()
            return status is not None and status.applied >= goal

        # If the log is cut meanwhile it needs a snapshot, whose size has no useful bound here.
        with contextlib.suppress(AssertionError):
            wait_for("the node to catch up", has_them)
        self.note += " (caught up)" if has_them() else " (still receiving)"
        status = node.status()
        if status is not None and status.counters["refused_connection_timeout"]:
            raise Violation("host", f"node {node.id} gave up a connection that was only slow")
        self.proved = scene.network.touched() > 0


def kinds():
    """Return those that this machine allows."""
    return [FewFiles, UnreadLog, ThinLinks, *([] if cgroup.missing() else [LittleMemory])]
