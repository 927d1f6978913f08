"""What etcd 3.5, the version that raftd reports, has beside keys: probes, metrics and members."""

import asyncio
import contextlib
import json
import os
import shutil
import subprocess

import grpc
import pytest
from prometheus_client.parser import text_string_to_metric_families

from raftd.etcd.port import LIMITS
from raftd.etcd.proto import etcd_pb2 as pb
from raftd.service import changes
from tests.daemon.storage.test_disks import fill, small_disk
from tests.etcd.grpc_client import GrpcClient
from tests.etcd.in_process import node_in_this_loop
from tests.etcd.servers import PlainCluster, Ports, b64, running_raftd
from tests.harness.ctl import raftctl
from tests.harness.false_peer import FalsePeer
from tests.harness.needs import needs
from tests.harness.processes import Cluster, wait_for

HEALTH = pb.HealthCheckResponse


@pytest.fixture(scope="module")
def port():
    with running_raftd() as cluster:
        yield cluster.ports[1]


def statuses(port, *targets):
    return [port.get(target)[0] for target in targets]


def test_the_probes_name_their_checks(port):
    assert port.get("/livez") == port.get("/readyz") == (200, "ok\n")
    assert port.get("/livez?verbose") == (200, "[+]serializable_read ok\nok\n")
    found = port.get("/readyz?verbose&exclude=data_corruption&exclude=serializable_read")
    assert found == port.get("/readyz/linearizable_read?verbose=1")
    assert found == (200, "[+]linearizable_read ok\nok\n")


def test_a_node_without_a_quorum_is_alive_but_not_ready():
    with (
        running_raftd(2, "--election-timeout", "500ms") as cluster,
        GrpcClient((port := cluster.ports[1]).address) as client,
        client.stream("health/watch") as health,
    ):
        wait_for("the node to be ready", lambda: statuses(port, "/readyz", "/health") == [200] * 2)
        assert len(client.call("cluster/member/list", linearizable=True).members) == 2
        health.send()
        assert health.next().status == HEALTH.SERVING
        cluster[2].kill()
        status, text = port.get("/readyz")  # Whether or not the node has noticed yet.
        assert (status, "[-]linearizable_read failed" in text) == (503, True)
        assert health.next().status == HEALTH.NOT_SERVING
        alive = "/livez", "/health?serializable=true", "/readyz?exclude=linearizable_read"
        assert statuses(port, *alive) == [200] * 3
        assert statuses(port, "/health", "/health?exclude=NOSPACE") == [503] * 2
        assert len(client.call("cluster/member/list").members) == 2
        with pytest.raises(grpc.RpcError):
            client.call("cluster/member/list", 0.5, linearizable=True)
        cluster[2].start()
        assert health.next().status == HEALTH.SERVING


def test_a_full_node_is_ready_and_its_alarm_can_be_excluded():
    with running_raftd(1, "--min-free-disk", "1000TiB") as cluster:
        port = cluster.ports[1]
        wait_for("the alarm", lambda: "alarms" in port.post("maintenance/alarm", {}))
        assert statuses(port, "/health", "/health?serializable=true") == [503] * 2
        excluded = "/health?exclude=NOSPACE", "/health?exclude=NOSPACE&serializable=true"
        assert statuses(port, "/livez", "/readyz", *excluded) == [200] * 4


def test_the_only_service_with_a_health_is_the_server(port):
    with GrpcClient(port.address) as client, client.stream("health/watch") as health:
        health.send(service="other")
        assert health.next().status == HEALTH.SERVICE_UNKNOWN
        with pytest.raises(grpc.RpcError) as raised:
            client.call("health", service="other")
        assert raised.value.code() == grpc.StatusCode.NOT_FOUND


def test_the_client_port_has_the_metrics(port):
    status, text = port.get("/metrics")
    names = {family.name for family in text_string_to_metric_families(text)}
    assert status == 200
    assert {"process_resident_memory_bytes", "raftd_has_leader"} <= names


def test_a_client_with_a_prefix_gets_the_probes_but_not_the_metrics():
    with Cluster(1) as cluster:
        ports = Ports(cluster)
        ports.issue("scoped", "--prefix", "p/")
        cluster.start()
        with contextlib.closing(ports.connect("client-scoped")) as connection:
            for page, status in (("/readyz", 200), ("/metrics", 403)):
                connection.request("GET", page)
                answer = connection.getresponse()
                assert (answer.status, bool(answer.read())) == (status, True)


def test_a_client_may_compress_its_requests(port):
    value = b"compressible " * 100_000
    with GrpcClient(port.address, default_compression_algorithm=grpc.Compression.Gzip) as client:
        client.call("kv/put", key=b"gzip", value=value)
        assert client.call("kv/range", key=b"gzip").kvs[0].value == value


def test_a_body_that_is_too_large_to_be_read_gets_the_error_of_etcd(port):
    found = port.post("kv/put", {"key": b64("k"), "value": "A" * LIMITS.body_bytes})
    assert (found["code"], found["message"]) == (3, "etcdserver: request is too large")
    assert "--max-entry-bytes" in found["reason"]


def client_urls(port):
    members = port.post("cluster/member/list", {}).get("members", [])
    return {int(each["ID"]): each.get("clientURLs") for each in members}


@pytest.mark.long
def test_a_dead_member_keeps_its_url_after_restarts_and_on_a_new_member():
    with running_raftd(3) as cluster:
        ports = cluster.ports
        urls = {node_id: [f"http://{port.address}"] for node_id, port in ports.items()}
        wait_for("all URLs", lambda: client_urls(ports[1]) == urls)
        wait_for("the cluster version", lambda: cluster[1].status().versions.cluster_version >= 3)
        cluster[2].terminate()
        cluster.start(2)  # A handshake, at which node 1 stores them.
        wait_for("the link", lambda: all(m["reachable"] for m in members_of(cluster[1])))
        cluster[3].kill()
        for node_id in (1, 2):
            cluster[node_id].terminate()
        cluster.start(1, 2)
        assert client_urls(ports[1]) == urls
        if shutil.which("etcdctl"):
            said = ports[1].etcdctl("--command-timeout=1s", "endpoint", "health", "--cluster")
            assert f"{urls[3][0]} is unhealthy" in said
        newcomer = cluster.join(4, 1)
        raftctl("member", "add-learner", "4", newcomer.address, "--yes", node=cluster[1])
        wait_for(
            "the newcomer to know the dead member",
            lambda: urls[3][0] in [each.get("client_url") for each in members_of(newcomer)],
        )


@pytest.mark.sample(1)
@pytest.mark.parametrize("version", [2, 3])
def test_urls_are_stored_and_passed_on_only_from_cluster_version_3(version):
    with running_raftd(3, f"--max-cluster-version={version}") as cluster:
        node, port = cluster[1], cluster.ports[1]
        urls = {node_id: f"http://{each.address}" for node_id, each in cluster.ports.items()}
        wait_for("the version", lambda: node.status().versions.cluster_version == version)
        cluster[2].terminate()
        cluster.start(2)  # A handshake, at which node 1 would store them.
        wait_for("the link", lambda: all(m["reachable"] for m in members_of(node)))
        assert client_urls(port) == {node_id: [url] for node_id, url in urls.items()}
        cluster[3].kill()
        node.terminate()
        node.start()
        wait_for("a leader", lambda: (status := node.status()) and status.leader)
        assert client_urls(port)[3] == ([urls[3]] if version == 3 else None)
        with FalsePeer(3, node, node.status().cluster_id) as peer:
            reply = peer.hello()
        assert reply.ok
        assert bool(reply.client_urls) == (version == 3)


def members_of(node):
    return raftctl("member", "list", node=node)["members"]


@pytest.mark.long
@needs("etcdctl")
def test_etcdctl_check_datascale(port):
    command = port.etcdctl_command("check", "datascale", "--auto-compact", "--auto-defrag")
    done = subprocess.run(command, capture_output=True, text=True, timeout=600, check=False)
    assert "PASS" in done.stdout, done.stdout + done.stderr


def test_the_target_may_be_a_whole_url(port):
    assert port.get(f"http://{port.address}/livez?verbose") == port.get("/livez?verbose")
    with port.connect() as connection:
        connection.request("POST", f"HTTP://{port.address}/v3/kv/put", '{"key": "aw=="}')
        assert connection.getresponse().status == 200


def test_a_foreign_host_name_gets_verdicts_but_no_details():
    """With DNS rebinding, a page on the internet sends requests with its own name."""

    def get(path, host):
        with cluster.ports[1].connect() as connection:
            connection.request("GET", path, headers={"Host": host})
            answer = connection.getresponse()
            return answer.status, answer.read()

    with PlainCluster(2, "--client-advertise=http://db1.example.org:2379") as cluster:
        cluster[1].start()
        wait_for("node 1", cluster[1].status)
        assert get("/metrics", "evil.example:2379")[0] == 421
        assert get("/health", "evil.example") == (503, b'{"health":"false","reason":""}\n')
        for host in ("db1.example.org:2379", "10.0.0.1", "raftd-0", "raftd-0.raftd.default.svc"):
            assert get("/metrics", host)[0] == 200
            assert b"first members" in get("/health", host)[1]


def test_defragment_gives_space_back():
    with running_raftd(1, "--compact-entries=1", "--compact-trailing=0") as cluster:
        port = cluster.ports[1]
        for _ in range(20):
            port.post("kv/put", {"key": b64("k"), "value": b64(os.urandom(500_000))})
        revision = port.post("kv/deleterange", {"key": b64("k")})["header"]["revision"]
        port.post("kv/compaction", {"revision": revision})

        def defragmented():
            assert "header" in port.post("maintenance/defragment", {})
            return int(port.post("maintenance/status", {})["dbSize"]) < 3_000_000

        wait_for("the space", defragmented)  # The history is deleted in the background.


def test_defragment_on_a_full_disk_is_refused_and_stops_nobody():
    with PlainCluster(1, "--min-free-disk=0") as cluster, small_disk(cluster[1], 64):
        cluster.start()
        port = cluster.ports[1]
        port.post("kv/put", {"key": b64("k"), "value": b64(os.urandom(1_000_000))})
        filler = fill(cluster[1], leave=500_000)
        found = port.post("maintenance/defragment", {})
        assert (found["code"], "bytes free" in found["message"]) == (8, True)
        filler.unlink()
        assert "header" in port.post("maintenance/defragment", {})


def test_progress_is_reported_on_an_idle_store(short_dir, monkeypatch):
    monkeypatch.setattr(changes, "_PROGRESS_SECONDS", 0.01)

    async def run():
        async with node_in_this_loop(short_dir) as port:
            revision = (await port.post("kv/put", {"key": b64("k")}))["header"]["revision"]
            now = {"key": b64("k"), "progress_notify": True}
            wanted = (now | {"start_revision": 1000}, now, {"key": b64("k")})
            body = "".join(json.dumps({"create_request": each}) for each in wanted)
            async with contextlib.aclosing((await port.begin("watch", body)[1]).body) as lines:
                found = [json.loads(await anext(lines))["result"] for _ in range(6)]
            reports = [(each.get("watch_id"), each["header"]["revision"]) for each in found[3:]]
            assert reports == [("1", revision)] * 3

    asyncio.run(run())
