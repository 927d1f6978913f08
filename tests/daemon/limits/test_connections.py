"""Clients beyond the node's places or open files are told so, and never stop it."""

import contextlib
import http.client
import json
import os
import resource
import socket
import ssl
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

import raftd
from raftctl.ports import free_port
from raftd.etcd.proto import etcd_pb2 as pb
from raftd.service.capacity import CONNECTION_BYTES, Capacity, OverLimit
from raftd.telemetry.logger import new_log
from raftwire import AdminError, Client, Code
from tests.etcd.peer import RANGE, lone_call
from tests.harness import cgroup
from tests.harness.host import with_open_files
from tests.harness.processes import DEADLINE, Cluster, environment, wait_for
from tests.harness.remote import TlsCluster

WATCH = b'{"create_request":{"key":"dw=="}}'


def post(connection, path, body):
    connection.request("POST", path, body)
    return connection.getresponse()


def crowd(stack, connect, count):
    """Open connections that each hold a watch; return the texts of the refusals."""

    def watch(_):
        connection = stack.enter_context(contextlib.closing(connect()))
        answer = stack.enter_context(post(connection, "/v3/watch", WATCH))
        if answer.status == 200:
            return None
        assert answer.status == 429
        with contextlib.closing(connection):
            return json.load(answer)["message"]

    with ThreadPoolExecutor(4) as pool:
        return [text for text in pool.map(watch, range(count)) if text]


def https(cluster):
    context = ssl.create_default_context(cafile=cluster.files["cacert"])
    context.load_cert_chain(cluster.files["cert"], cluster.files["key"])
    port = cluster.ports[1]
    return lambda: http.client.HTTPSConnection("127.0.0.1", port, timeout=DEADLINE, context=context)


GRPC_CALL = """
import sys, grpc
from pathlib import Path
from tests.etcd.grpc_client import GrpcClient
with GrpcClient(sys.argv[1], [Path(name) for name in sys.argv[2:]]) as client:
    try:
        client.call("kv/range", key=b"a")
    except grpc.RpcError as error:
        print(error.code().name, error.details())
"""
"""In a process of its own, because one that has used grpcio cannot fork."""


@pytest.mark.long
def test_one_limit_holds_for_all_protocols_and_each_names_it():
    with TlsCluster(1, "--max-clients", "8") as cluster, contextlib.ExitStack() as stack:
        cluster.start()
        operator = stack.enter_context(cluster[1].client(DEADLINE))
        wait_for("earlier clients to leave", lambda: operator.status().limits.connections == 1)
        refusals = crowd(stack, https(cluster), 9)
        assert refusals == ["OVERLOADED: 8 clients are connected; the limit is 8 (max_clients)"] * 2
        with (
            cluster.by("tls").client(Client, 1, retries=False, timeout=DEADLINE) as client,
            pytest.raises(AdminError) as refused,
        ):
            client.kv.get("a")
        assert refused.value.code == Code.OVERLOADED
        assert refused.value.details["limit"] == "max_clients"
        arguments = [f"127.0.0.1:{cluster.ports[1]}", *cluster.files.values()]
        said = subprocess.check_output([sys.executable, "-c", GRPC_CALL, *arguments], text=True)
        assert said == f"RESOURCE_EXHAUSTED {refusals[0]}\n"
        # An operator still gets in.
        status = cluster[1].status()
        assert status.counters["refused_over_max_clients"] >= 4
        assert 'raftd_refused_clients_total{what="over_max_clients"}' in operator.metrics()
        assert cluster[1].log_path.read_text().count('"client over a limit"') == 1


@pytest.mark.long
def test_the_default_number_of_clients_can_connect_despite_a_low_soft_limit():
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    if 0 < hard < 8192:
        pytest.skip("the hard limit of open files is too low")
    resource.setrlimit(resource.RLIMIT_NOFILE, (8192, hard))
    with TlsCluster(1) as cluster, contextlib.ExitStack() as stack:
        cluster[1].prefix = with_open_files(1024, 8192)
        cluster.start()
        assert len(crowd(stack, https(cluster), 4100)) == 4


@pytest.mark.parametrize("loop", ["uvloop", pytest.param("asyncio", marks=pytest.mark.long)])
def test_idle_neighbours_on_every_port_leave_files_for_storage_peers_and_probes(loop):
    port, metrics = free_port(), free_port()
    with Cluster(2, "--loop", loop) as cluster, contextlib.ExitStack() as stack:
        node = cluster[1]
        node.prefix = with_open_files(128, 256)
        node.arguments += [f"--client-listen=127.0.0.1:{port}", "--insecure-clients"]
        node.arguments += [f"--metrics-listen=127.0.0.1:{metrics}"]
        cluster.start()
        assert resource.prlimit(node.pid, resource.RLIMIT_NOFILE) == (256, 256)
        assert '"few open files"' in node.log_path.read_text()
        refusals = crowd(
            stack, lambda: http.client.HTTPConnection("127.0.0.1", port, timeout=DEADLINE), 200
        )
        assert 0 < len(refusals) < 100
        assert all("(open_files)" in text for text in refusals)
        operator = stack.enter_context(node.client(DEADLINE))
        operator.status()
        for _ in range(100):
            for number in (port, metrics, int(node.address.rpartition(":")[2])):
                stack.enter_context(socket.create_connection(("127.0.0.1", number)))
            stack.enter_context(socket.socket(socket.AF_UNIX)).connect(str(node.socket))
        cluster[2].kill()
        cluster[2].start()
        for number in range(20):  # Enough for new WAL files and tables.
            operator.kv.put(f"key-{number}", os.urandom(500_000))
        operator.snapshot_create()
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", metrics)) as probe:
            probe.request("GET", "/livez")
            assert probe.getresponse().status == 200
        assert operator.status().counters["refused_over_open_files"] > len(refusals)


@pytest.mark.parametrize(("places", "name", "most"), [(8, "memory", 8), (99, "max_clients", 12)])
def test_the_lower_of_the_memory_limit_and_the_setting_holds(places, name, most):
    capacity = Capacity("max_clients", lambda: 12, OverLimit(new_log()))
    capacity.memory = places * CONNECTION_BYTES
    assert [capacity.take(holder, 3) for holder in range(most)] == [None] * most
    assert capacity.take("next", 3).details["limit"] == name
    capacity.release(0)
    assert capacity.take("next", 3) is None
    assert capacity.take("operator", 3, operator=True) is None


@contextlib.contextmanager
def limited(megabytes, kind, *options):
    """Yield a running cluster of one node that has a memory limit."""
    if reason := cgroup.missing():
        pytest.skip(reason)
    with (
        contextlib.closing(cgroup.MemoryGroup(megabytes)) as group,
        kind(1, *options, on_disk=True) as cluster,
    ):
        cluster[1].prefix = group.prefix()
        cluster.start()
        yield cluster


@contextlib.contextmanager
def with_memory(megabytes):
    """Yield a node with a memory limit, and a function that connects to its client port."""
    port = free_port()
    options = f"--client-listen=127.0.0.1:{port}", "--insecure-clients"
    with limited(megabytes, Cluster, *options) as cluster:
        yield cluster[1], lambda: http.client.HTTPConnection("127.0.0.1", port, timeout=DEADLINE)


@pytest.mark.long
def test_a_memory_limit_admits_fewer_clients_and_is_named():
    with with_memory(128) as (node, connect), contextlib.ExitStack() as stack:
        operator = stack.enter_context(node.client(DEADLINE))
        wait_for("earlier clients to leave", lambda: operator.status().limits.connections == 1)
        refusals = crowd(stack, connect, 513)
        assert refusals == ["OVERLOADED: 512 clients are connected; the limit is 512 (memory)"] * 2
        assert node.status().counters["refused_over_memory"] >= 2
        assert '"client over a limit"' in node.log_path.read_text()


@pytest.mark.long
def test_a_large_value_for_many_watchers_is_not_in_memory_for_all_of_them_at_once():
    with with_memory(256) as (node, connect), contextlib.ExitStack() as stack:
        watches = []
        for _ in range(300):
            connection = stack.enter_context(contextlib.closing(connect()))
            watches.append(stack.enter_context(post(connection, "/v3/watch", WATCH)))
            assert b"created" in watches[-1].readline()
        with node.client(DEADLINE) as client:
            client.kv.put("w", bytes(1_000_000))
        with ThreadPoolExecutor(len(watches)) as pool:
            # The value in base64, and so nearly all of the event.
            sizes = set(pool.map(lambda watch: len(watch.read(1_333_333)), watches))
        assert sizes == {1_333_333}
        assert node.status() is not None


@pytest.mark.long
@pytest.mark.parametrize("in_turn", [False, True], ids=["at once", "in turn"])
def test_grpc_answers_that_are_nearly_sent_count_with_the_memory_that_they_keep(in_turn):
    """Each answer is a little larger than the kernel's buffers, and nobody reads."""
    call = lone_call(RANGE, pb.RangeRequest(key=b"a", range_end=b"b"))
    with with_memory(256) as (node, connect), contextlib.ExitStack() as stack:
        client = stack.enter_context(node.client(DEADLINE))
        for number in range(5):
            client.kv.put(f"a{number}", os.urandom(1_000_000))
        address = "127.0.0.1", connect().port
        sockets = []

        def is_answered(sock):
            assert node.running, f"the node ended with status {node.process.returncode}"
            try:
                return len(sock.recv(4096, socket.MSG_PEEK | socket.MSG_DONTWAIT)) == 4096
            except OSError as error:  # The node closes most of them.
                return not isinstance(error, BlockingIOError)

        for _ in range(200):
            # Not in advance: a connection without a request is soon closed.
            sockets.append(sock := stack.enter_context(socket.create_connection(address)))
            sock.sendall(call)
            if in_turn:
                wait_for("an answer", partial(is_answered, sock))
        wait_for("all answers", lambda: all(map(is_answered, sockets)))
        assert len(client.kv.get("a0").value) == 1_000_000


@pytest.mark.long
@pytest.mark.parametrize("loop", ["uvloop", "asyncio"])
def test_a_tls_connection_does_not_keep_the_memory_of_its_largest_answer(loop):
    with limited(256, TlsCluster, "--loop", loop) as cluster, contextlib.ExitStack() as stack:
        value = os.urandom(1_500_000)
        stack.enter_context(cluster[1].client(DEADLINE)).kv.put("k", value)
        for _ in range(200):
            client = stack.enter_context(Client(cluster.url(1), timeout=DEADLINE, **cluster.files))
            assert client.kv.get("k").value == value


@pytest.mark.long
def test_the_data_and_its_snapshot_may_each_exceed_the_memory_limit():
    with with_memory(256) as (node, _), node.client(DEADLINE) as client:
        for number in range(300):
            client.kv.put(f"large/{number}", os.urandom(1_000_000))
        client.snapshot_create()
        sizes = [path.stat().st_size for path in (node.data_dir / "snapshots").iterdir()]
        assert max(sizes) > 256 * 2**20
        assert len(client.kv.get("large/0").value) == 1_000_000


EMBEDDED = """
import os, sys, raftd
with raftd.BlockingNode(1, {1: sys.argv[1]}, data_dir="data", admin_socket="admin.sock") as node:
    own = [open(os.devnull) for _ in range(100)]
    node.kv.put("first", "x")
    print("ready", flush=True)
    input()
    for number in range(20):
        node.kv.put(f"key-{number}", os.urandom(500_000), timeout=30)
    print("written", flush=True)
"""


@pytest.mark.long
def test_an_embedded_node_keeps_a_reserve_beside_the_files_of_its_program(tmp_path):
    command = [*with_open_files(256), sys.executable, "-c", EMBEDDED, f"127.0.0.1:{free_port()}"]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with (
        subprocess.Popen(command, cwd=tmp_path, env=environment(), **pipes) as program,
        contextlib.ExitStack() as stack,
    ):
        assert program.stdout.readline() == "ready\n"
        limits = []
        for _ in range(200):
            client = Client(str(tmp_path / "admin.sock"), retries=False, timeout=DEADLINE)
            try:
                stack.enter_context(client).status()
            except AdminError as error:
                limits.append(error.details.get("limit"))
        assert set(limits) == {"open_files"}
        assert program.communicate("\n", 2 * DEADLINE)[0] == "written\n"


def test_the_admin_socket_is_not_looked_up_by_the_name_that_was_bound(tmp_path, monkeypatch):
    """That name has a descriptor in it, which another thread may have reused for a plain file."""
    stat = os.stat

    def without_descriptors(path, **options):
        if str(path).startswith("/proc/self/fd/"):
            raise NotADirectoryError(path)
        return stat(path, **options)

    monkeypatch.setattr(os, "stat", without_descriptors)
    peers, path = {1: f"127.0.0.1:{free_port()}"}, tmp_path / "admin.sock"
    with (
        raftd.BlockingNode(1, peers, data_dir=tmp_path / "data", admin_socket=path),
        Client(str(path)) as client,
    ):
        assert client.status().id == 1
