"""Requests that reach a new cluster before its first election."""

import asyncio
import json
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

import raftd
from raftctl.ports import free_port
from raftwire import AdminError, Code
from tests.etcd.grpc_client import GrpcClient
from tests.etcd.servers import PlainCluster, b64
from tests.harness.ctl import raftctl
from tests.harness.processes import Cluster, environment, wait_for


@pytest.mark.parametrize("size", [1, pytest.param(3, marks=pytest.mark.long)])
def test_a_watch_gets_the_first_write(short_dir, size):
    peers = {node_id: f"127.0.0.1:{free_port()}" for node_id in range(1, size + 1)}
    nodes = [
        raftd.Node(each, data_dir=short_dir / str(each), peers=peers, state_machine="kv")
        for each in peers
    ]

    async def first_change(node):
        async for event in node.kv.watch("k"):
            return event.kv.value
        return None

    async def main():
        watches = []
        try:
            for node in nodes:
                await node.start()
                watches.append(asyncio.create_task(first_change(node)))
            for value in ("first", "second"):
                await nodes[0].kv.put("k", value, timeout=50)
            return await asyncio.gather(*watches)
        finally:
            for node in nodes:
                await node.close()

    assert asyncio.run(main()) == [b"first"] * size


@pytest.mark.long
@pytest.mark.parametrize("last", ["0", "1"])
def test_a_tail_waits_for_the_other_founders(last):
    with Cluster(2) as cluster:
        cluster[1].start()
        wait_for("node 1", cluster[1].status)
        command = [sys.executable, "-m", "raftctl", "-s", os.fspath(cluster[1].socket), "--timeout"]
        command += ["1s", "log", "tail", "-f", "-n", last]
        with subprocess.Popen(command, env=environment(), stdout=subprocess.PIPE) as tail:
            try:
                with cluster[1].client(10) as client, pytest.raises(AdminError) as raised:
                    list(client.log_read())
                assert raised.value.code == Code.NO_QUORUM
                assert tail.poll() is None
                cluster.start()
                assert b"first entry of a new leader" in tail.stdout.readline()
            finally:
                tail.kill()


@pytest.mark.long
def test_a_snapshot_waits_for_the_first_election():
    with Cluster(1, "--election-timeout", "2s") as cluster:
        cluster[1].start()
        wait_for("node 1", cluster[1].status)
        assert raftctl("snapshot", "create", node=cluster[1])["snapshot"]["index"] > 1


@pytest.mark.long
def test_a_blocking_watch_waits_for_the_other_founders():
    with Cluster(2, "--state-machine", "kv") as cluster, ThreadPoolExecutor() as pool:
        cluster[1].start()
        wait_for("node 1", cluster[1].status)
        with cluster[1].client(1) as watcher, cluster[1].client(10) as client:
            first = pool.submit(lambda: next(iter(watcher.kv.watch("k"))))
            with pytest.raises(AdminError):
                list(client.log_read())  # This takes longer than the watcher's timeout.
            assert not first.done()
            cluster.start()
            client.kv.put("k", "first")
            assert first.result(30).kv.value == b"first"


def test_a_watch_in_json_gets_the_first_write():
    with PlainCluster(1, "--election-timeout", "60s") as cluster, ThreadPoolExecutor() as pool:
        port = cluster.ports[1]
        cluster[1].start()
        wait_for("node 1", lambda: '"serving"' in cluster[1].last_lines(100))
        with port.connect() as connection, cluster[1].client(50) as client:
            body = json.dumps({"create_request": {"key": b64("k")}})
            connection.request("POST", "/v3/watch", body)
            port.post("maintenance/status", {})  # By now the node has read the earlier request.
            put = pool.submit(client.kv.put, "k", "first")
            raftctl("campaign", node=cluster[1])
            put.result()
            client.kv.put("k", "second")
            lines = map(json.loads, iter(connection.getresponse().readline, b""))
            assert next(lines)["result"]["header"]["revision"] == "1"
            assert next(lines)["result"]["events"][0]["kv"]["value"] == b64("first")


@pytest.mark.long
def test_a_watch_in_grpc_begins_before_the_first_election():
    with PlainCluster(1, "--election-timeout", "60s") as cluster:
        cluster[1].start()
        wait_for("node 1", lambda: '"serving"' in cluster[1].last_lines(100))
        with GrpcClient(cluster.ports[1].address) as client, client.stream("watch", 20) as watch:
            watch.send(create_request={"key": b"k"})
            assert watch.next().header.revision == 1
            raftctl("campaign", node=cluster[1])
            client.call("kv/put", key=b"k", value=b"first")
            assert [event.kv.value for event in watch.next().events] == [b"first"]


def test_a_blocking_watch_has_its_position_before_the_first_election():
    with Cluster(1, "--state-machine", "kv", "--election-timeout", "60s") as cluster:
        cluster[1].start()
        wait_for("node 1", cluster[1].status)
        with cluster[1].client(2) as watcher, cluster[1].client(50) as client:
            changes = watcher.kv.watch("k")
            raftctl("campaign", node=cluster[1])
            client.kv.put("k", "first")
            with ThreadPoolExecutor() as pool:
                first = pool.submit(next, changes)
                while not first.done():
                    client.kv.put("k", "later")
            assert first.result().kv.value == b"first"
