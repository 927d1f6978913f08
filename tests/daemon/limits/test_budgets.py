"""Limits of clients with read-only access on a node that holds much data."""

from __future__ import annotations

import contextlib
import os
import socket
from collections.abc import Iterator
from typing import Any

import pytest

from raftd.service.access import RULES, Right
from raftwire import admin
from raftwire.admin import Request, Response
from raftwire.frame import FrameDecoder, encode_frame
from raftwire.limits import ADMIN_CONNECTIONS_READER_MAX, ADMIN_TASKS_READER_MAX, MIB
from raftwire.proto.kv_pb2 import KvCommand, KvPut, KvQuery, KvRange, KvWatch
from tests.harness.processes import DEADLINE, Cluster, Node, running_cluster, slow_steps, wait_for
from tests.harness.users import WATCHERS, as_nobody

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can be other users")

COUNT = 100_000
QUERIES = 20_000

EVERYTHING = KvQuery(range=KvRange(prefix=True)).SerializeToString()
NUMBER = KvQuery(range=KvRange(prefix=True, count_only=True)).SerializeToString()
QUIET = KvWatch(key=b"quiet", start_revision=1).SerializeToString()

REQUESTS: dict[str, list[Request]] = {
    "hello": [admin.hello().request],
    "cancel": [admin.cancel(9)],
    "query": [
        admin.query(data, consistency).request
        for data in (EVERYTHING, NUMBER)
        for consistency in ("linearizable", "stale")
    ],
    "read_index": [admin.read_index().request],
    "outcome": [admin.outcome("k").request],
    "log_read": [
        admin.log_read(limit=2000).request,
        admin.log_read(last=50, types=["conf"]).request,
        admin.log_read(types=["normal"], limit=2000).request,
    ],
    "log_stat": [admin.log_stat().request],
    "watch": [admin.watch(QUIET).request],
    "status": [admin.status(cluster=True).request],
    "progress": [admin.progress().request],
    "health": [admin.health().request],
    "wait": [admin.wait_for("applied", index=COUNT).request],
    "events": [admin.events().request],
    "metrics": [admin.metrics().request],
    "member_list": [admin.member_list().request],
    "member_status": [admin.member_status().request],
    "snapshot_list": [admin.snapshot_list().request],
    "config": [admin.config().request],
}


@contextlib.contextmanager
def cluster_with_readers() -> Iterator[Cluster]:
    with running_cluster(
        1,
        "--state-machine",
        "kv",
        "--compact-entries",
        "200000",
        "--admin-mode",
        "0666",
        "--admin-readonly-group",
        str(WATCHERS),
    ) as made:
        made.folder.chmod(0o755)
        yield made


@pytest.fixture
def unused_node() -> Iterator[Node]:
    """On the other node, a reader's cancelled requests still count until its budget ends them."""
    with cluster_with_readers() as made:
        yield made[1]


@pytest.fixture(scope="module")
def node() -> Iterator[Node]:
    with cluster_with_readers() as made:
        with made.client(timeout=60) as client:
            puts = (
                KvCommand(put=KvPut(key=b"key-%06d" % n, value=b"v" * 64)).SerializeToString()
                for n in range(COUNT)
            )
            assert all(done.error is None for done in client.propose_many(puts, inflight=200))
        yield made[1]


def test_every_kind_of_read_is_tried() -> None:
    assert set(REQUESTS) == {name for name, rule in RULES.items() if rule.right is Right.READ}


@pytest.mark.parametrize("name", REQUESTS)
def test_no_request_blocks_the_event_loop(node: Node, name: str) -> None:
    def ask() -> int:
        with node.client(timeout=60) as client:
            for request in REQUESTS[name]:
                call: admin.Call[Any] = admin.Call(request, name)
                if name == "watch":
                    next(iter(client.stream(call, 60)))
                elif name in ("log_read", "events"):
                    assert all(True for _ in client.stream(call, 60))
                elif name != "cancel":
                    client.call(call)
        return 1

    def ask_as_reader() -> None:
        assert as_nobody(ask, groups=(WATCHERS,)) == 1

    # These read the whole log, in the same steps for every user; a reader would wait for a minute.
    assert slow_steps(node, ask if name in ("log_read", "log_stat") else ask_as_reader) == 0


def test_answers_that_a_client_does_not_read_are_bounded(node: Node) -> None:
    before = resident(node)
    asked = b"".join(
        encode(n, admin.query(EVERYTHING, "stale").request) for n in range(1, 1 + QUERIES)
    )

    def ask() -> int:
        with socket.socket(socket.AF_UNIX) as sock:
            sock.connect(str(node.socket))
            sock.settimeout(1.0)
            with contextlib.suppress(TimeoutError):
                sock.sendall(asked)
            # Without a limit, all requests would be answered by now.
            return resident(node) - before

    assert as_nobody(ask, groups=(WATCHERS,)) < 16 * MIB
    with node.client() as client:
        client.propose(KvCommand(put=KvPut(key=b"k", value=b"v")).SerializeToString())


def test_a_large_change_is_not_kept_many_times_for_a_watch_that_is_not_read(node: Node) -> None:
    with node.client() as client:
        revision = client.kv.put("large", b"x" * (MIB - 1000)).revision
    wanted = KvWatch(key=b"large", start_revision=revision).SerializeToString()
    before = resident(node)

    def ask() -> int:
        with contextlib.ExitStack() as stack:
            for _ in range(ADMIN_CONNECTIONS_READER_MAX):
                sock = stack.enter_context(socket.socket(socket.AF_UNIX))
                sock.connect(str(node.socket))
                sock.sendall(encode(1, admin.watch(wanted).request))
                assert sock.recv(1)
            return (resident(node) - before) // ADMIN_CONNECTIONS_READER_MAX

    assert as_nobody(ask, groups=(WATCHERS,)) < 2.5 * MIB
    with node.client() as client:
        wait_for("the watches to end", lambda: client.status().limits.connections == 1)


def test_a_user_with_read_only_access_has_a_limit_of_streams(unused_node: Node) -> None:
    from_now = KvWatch(key=b"quiet").SerializeToString()
    asked = b"".join(encode(n, admin.watch(from_now).request) for n in range(1, 400))

    def ask() -> int:
        refused = 0
        with socket.socket(socket.AF_UNIX) as sock:
            sock.connect(str(unused_node.socket))
            sock.sendall(asked)
            frames = FrameDecoder(MIB)
            sock.settimeout(DEADLINE)
            while refused < 399 - ADMIN_TASKS_READER_MAX:
                found = frames.feed(sock.recv(65536))
                refused += sum(Response.FromString(f).error.code == "OVERLOADED" for f in found)
        return refused

    assert as_nobody(ask, groups=(WATCHERS,)) == 399 - ADMIN_TASKS_READER_MAX


def encode(request_id: int, request: Request) -> bytes:
    request.id = request_id
    return encode_frame(request.SerializeToString())


def resident(node: Node) -> int:
    with open(f"/proc/{node.pid}/statm") as statm:
        return int(statm.read().split()[1]) * 4096
