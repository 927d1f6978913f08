"""What clients notice of a member that may not serve, of an election, and of a stop."""

import contextlib
import http.client
import json
import os
import select
import signal
import socket

import grpc
import pytest
from h2 import events
from h2.settings import SettingCodes

from raftctl.ports import free_port
from raftd.etcd.proto import etcd_pb2 as pb
from raftwire import AdminError, Client, Code, Outcome, admin, kv
from raftwire.frame import FrameDecoder, encode_frame
from tests.etcd.grpc_client import GrpcClient
from tests.etcd.peer import PUT, WATCH, Peer, framed
from tests.etcd.servers import PlainCluster, Port, b64, running_raftd
from tests.harness.ctl import raftctl, run_ctl
from tests.harness.processes import Cluster, environment, wait_for
from tests.harness.proxied import ProxiedCluster
from tests.torture.proxy import CUT, SLOW, between

REQUIRE_LEADER = [("hasleader", "true")]
STALE = {"key": b64("k"), "serializable": True}


def url(port):
    return f"http://{port.address}"


def balanced(*ports):
    """Return a client that spreads its calls over all ports, as etcd's Go client does."""
    target = f"ipv4:{','.join(port.address for port in ports)}"
    return GrpcClient(target, lb_policy_name="round_robin", max_reconnect_backoff_ms=200)


def assert_takes_no_clients(port, code, cause, text):
    """Check all three protocols; status and administration must still answer."""
    with contextlib.closing(Peer(port)) as peer:
        peer.flush()
        for path, body in (("kv/range", STALE), ("cluster/member/list", {}), ("watch", {})):
            found = port.post(path, body)
            assert (found["code"], found["message"] != "etcdserver: no leader") == (14, True)
        with Client(url(port), retries=False, discover=False) as client:
            with pytest.raises(AdminError) as raised:
                client.kv.get("k", consistency="stale")
            assert (raised.value.code, raised.value.details["reason"]) == (code, cause)
        assert "version" in port.post("maintenance/status", {})
        assert (port.get("/readyz")[0], port.get("/livez")[0]) == (503, 200)
        for command in ("status", "doctor"):
            ran = run_ctl("--endpoint", url(port), command)
            assert text in ran.out, ran.out + ran.err
        with port.connect() as connection:
            connection.request("POST", "/v3/kv/range", "{}", {"User-Agent": "Patroni/3.0.2"})
            with pytest.raises(http.client.RemoteDisconnected):
                connection.getresponse()
        # The node has answered much since this client's preface.
        with contextlib.suppress(ConnectionResetError):
            assert not select.select([peer.socket], [], [], 0)[0] or not peer.socket.recv(1)


def test_a_newcomer_takes_clients_from_when_it_has_the_data_until_it_is_removed():
    with running_raftd() as cluster:
        first, port = cluster.ports[1], Port(free_port())
        first.post("kv/put", {"key": b64("k")})
        cluster.options += ["--client-listen", port.address, "--insecure-clients"]
        newcomer = cluster.join(2, 1)
        assert_takes_no_clients(port, Code.NOT_MEMBER, "joining", "waits to be added")
        with balanced(first, port) as client, GrpcClient(port.address) as own:

            def all_calls_succeed():
                for _ in range(10):
                    client.call("kv/put", key=b"other")
                    assert client.call("kv/range", key=b"k", serializable=True).count == 1

            all_calls_succeed()
            waiting = own.begin("kv/range", 60, key=b"k", serializable=True)
            raftctl("member", "add", "2", "--yes", node=cluster[1])
            assert waiting.result().count == 1
            wait_for("a call at the newcomer", lambda: member_of(client) == 2)
            raftctl("member", "remove", "2", "--yes", node=cluster[1])
            wait_for("the removal", lambda: newcomer.status().role == "removed")
            all_calls_succeed()
        assert_takes_no_clients(port, Code.NOT_MEMBER, "removed", "has been removed")


FAULTY = """
import os, raftd

class Register(raftd.StateMachine):
    name = "faulty"

    def apply(self, context, command):
        return command + os.environ.get("FAULT", "").encode()

    def query(self, reader, request):
        return b""
"""


@contextlib.contextmanager
def cluster_with_faulty_member(tmp_path):
    """Yield a cluster whose node 3 is outvoted at the first proposal to the default machine."""
    (tmp_path / "faulty.py").write_text(FAULTY)
    (package := tmp_path / "faulty-1.dist-info").mkdir()
    (package / "METADATA").write_text("Metadata-Version: 2.1\nName: faulty\nVersion: 1\n")
    (package / "entry_points.txt").write_text("[raftd.state_machine]\nfaulty = faulty:Register\n")
    with PlainCluster(3, "--state-machine", "faulty") as cluster:
        for node in cluster.nodes.values():
            node.variables["PYTHONPATH"] = f"{tmp_path}{os.pathsep}{environment()['PYTHONPATH']}"
        cluster[3].variables["FAULT"] = "!"
        cluster.start()
        yield cluster


@pytest.mark.long
def test_an_outvoted_member_sends_its_clients_to_the_others(tmp_path):
    with cluster_with_faulty_member(tmp_path) as cluster:
        with balanced(*cluster.ports.values()) as client, cluster.client(1, timeout=60) as frames:
            client.call("kv/put", key=b"k")
            wait_for("a call at node 3", lambda: member_of(client) == 3)
            frames.propose(b"differs")
            wait_for("the verdict", lambda: cluster.ports[3].get("/readyz")[0] == 503)
            wait_for("its log", lambda: "clients turned away" in cluster[3].last_lines(100))
            for _ in range(10):
                assert client.call("kv/put", key=b"k").header.member_id != 3
        assert_takes_no_clients(cluster.ports[3], Code.OUTVOTED, "outvoted", "raftctl repair")


def member_of(client):
    return client.call("kv/range", key=b"k", serializable=True).header.member_id


def test_a_member_of_a_cluster_that_has_not_started_does_not_call_its_store_empty():
    with PlainCluster(2) as cluster:
        cluster[1].start()
        wait_for("node 1", cluster[1].status)
        with cluster.ports[1].connect() as connection:  # This call waits for the start.
            connection.request("POST", "/v3/kv/range", json.dumps(STALE))
            answer = connection.getresponse()
            assert (answer.status, answer.getheader("Connection")) == (503, "close")
        assert_takes_no_clients(cluster.ports[1], Code.NO_QUORUM, "first_start", "first members")
        cluster.start()
        cluster.ports[1].post("kv/put", {"key": b64("k")})
        # A member that only lacks a quorum keeps its stale reads, also after a restart.
        for node in cluster.running():
            node.terminate()
        cluster[1].start()
        wait_for("node 1", cluster[1].status)
        with GrpcClient(cluster.ports[1].address) as client:
            assert client.call("kv/range", key=b"k", serializable=True).count == 1
        assert cluster.ports[1].post("kv/range", STALE)["count"] == "1"


@pytest.mark.long
def test_a_founder_that_has_received_no_entry_does_not_call_its_store_empty():
    with ProxiedCluster(3, "--election-timeout", "30s", "--state-machine", "kv") as cluster:
        port, late = Port(free_port()), cluster[3]
        late.arguments += ["--client-listen", port.address, "--insecure-clients"]
        for node in cluster.nodes.values():
            node.start()
        for node in cluster.nodes.values():
            wait_for("the meeting", lambda node=node: "all first members" in node.last_lines(100))
        late.terminate()  # It records the meeting after it has logged it.
        cluster.links.rule(between([3], [1, 2]), CUT)
        raftctl("campaign", node=cluster[1])
        with cluster.client(1, timeout=60) as client:
            client.kv.put("k", "v")
        late.start()
        wait_for("the restart", late.status)
        assert_takes_no_clients(port, Code.NO_QUORUM, "first_start", "no quorum")
        with Client(str(late.socket), retries=False) as client, pytest.raises(AdminError) as raised:
            client.query(kv.get("k"), consistency="stale")
        assert raised.value.code == Code.NO_QUORUM
        # With node 2 it has a majority, but still no leader.
        cluster.links.rule(between([3], [2]), SLOW)
        with GrpcClient(port.address) as client, client.stream("watch") as watch:
            watch.send(create_request={"key": b"k"})
            client.call("maintenance/status")
            read = client.begin("kv/range", 60, key=b"k", serializable=True)
            client.call("maintenance/status")
            cluster.links.heal()
            assert read.result().count == 1
            assert watch.next().header.revision == read.result().header.revision
            client.call("kv/put", key=b"k", value=b"later")
            assert [event.kv.value for event in watch.next().events] == [b"later"]


@contextlib.contextmanager
def founder_without_entries():
    """Yield a cluster and the port of node 3, which has a majority, but no leader and no entry.

    The key ``k`` has been written. Node 2 wins an election, but begins none by itself.
    """
    with ProxiedCluster(3, "--election-timeout", "60s", "--state-machine", "kv") as cluster:
        port, late = Port(free_port()), cluster[3]
        late.arguments += ["--client-listen", port.address, "--insecure-clients"]
        for node in cluster.nodes.values():
            node.start()
        for node in cluster.nodes.values():
            wait_for("the meeting", lambda node=node: "all first members" in node.last_lines(100))
        late.terminate()  # It records the meeting after it has logged it.
        raftctl("campaign", node=cluster[1])
        with cluster.client(1, timeout=60) as client:
            client.kv.put("k", "earlier")
        cluster[1].kill()
        late.start("--election-timeout", "1s", "--heartbeat", "100ms")
        wait_for("the restart", late.status)
        wait_for("a majority", lambda: "header" in port.post("cluster/member/list", {}))
        yield cluster, port


@pytest.mark.long
def test_a_watch_waits_for_the_first_entries_for_longer_than_a_read():
    with (
        founder_without_entries() as (cluster, port),
        GrpcClient(port.address) as client,
        client.stream("watch") as watch,
        client.stream("watch", metadata=REQUIRE_LEADER) as impatient,
    ):
        for stream in (watch, impatient):
            stream.send(create_request={"key": b"k"})
        client.call("maintenance/status")
        txn = client.begin(
            "kv/txn", success=[{"request_range": {"key": b"k", "serializable": True}}]
        )
        # At this error etcd's client gives a watch up for good.
        assert txn.details() == impatient.responses.details() == "etcdserver: no leader"
        raftctl("campaign", node=cluster[2])
        assert watch.next().created
        client.call("kv/put", key=b"k", value=b"later")
        assert [event.kv.value for event in watch.next().events] == [b"later"]


@pytest.mark.long
def test_watches_that_wait_for_the_first_entries_take_little_memory():
    with (
        founder_without_entries() as (_, port),
        GrpcClient(port.address) as client,
        client.stream("watch", 30) as watch,
    ):
        for _ in range(3):
            watch.send(create_request={"key": bytes(500_000)})
        assert watch.responses.details() == "etcdserver: too many requests"


@pytest.mark.long
def test_raftwire_starts_no_watch_at_a_founder_without_entries():
    with (
        founder_without_entries() as (cluster, port),
        Client(url(port), discover=False, timeout=60) as client,
    ):
        with Client(url(port), discover=False, retries=False) as once, pytest.raises(AdminError):
            once.kv.watch("k").start()
        raftctl("campaign", node=cluster[2])
        with client.kv.watch("k", timeout=60) as changes:
            client.kv.put("k", "later")
            assert next(changes).kv.value == b"later"


def test_a_watch_at_a_newcomer_does_not_get_earlier_writes_as_changes():
    with Cluster(1, "--state-machine", "kv") as cluster:
        cluster.start()
        with cluster.client(1, timeout=60) as client:
            client.kv.put("k", "earlier")
        newcomer = cluster.join(2, 1)
        watch = admin.Request(id=1, deadline_ms=60_000, watch={"data": kv.watch("k")})
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(60)
            connection.connect(str(newcomer.socket))
            connection.sendall(encode_frame(watch.SerializeToString()))
            raftctl("member", "add", "2", "--yes", node=cluster[1])
            first = admin.parse_response(FrameDecoder(1 << 20).feed(connection.recv(1 << 16))[0])
        # It starts after the write, or its client is sent to another member.
        assert first.error.code == Code.NO_LEADER or kv.read_events(first.watch.data).revision == 2


@pytest.mark.long
@pytest.mark.parametrize("restarts", [True, pytest.param(False, marks=pytest.mark.long)])
def test_a_member_that_lags_sends_its_clients_to_the_others(restarts):
    with ProxiedCluster(3, "--election-timeout", "2s") as cluster, contextlib.ExitStack() as stack:
        ports = {node_id: Port(free_port()) for node_id in cluster.nodes}
        for node_id, port in ports.items():
            cluster[node_id].arguments += ["--client-listen", port.address, "--insecure-clients"]
        cluster.start()
        leader, late = cluster.leader(), cluster.follower()
        start = ports[leader].post("kv/put", {"key": b64("k")})["header"]["revision"]
        client = stack.enter_context(balanced(*ports.values()))
        wait_for("a call at the follower", lambda: member_of(client) == late)
        frames = stack.enter_context(Client(url(ports[late]), url(ports[leader]), discover=False))
        changes = frames.kv.watch("k", start_revision=int(start), timeout=60)
        next(changes)
        peer = stack.enter_context(contextlib.closing(Peer(ports[late])))
        peer.h2.send_data(peer.open(WATCH), framed(pb.WatchRequest(create_request={"key": b"k"})))
        peer.until(events.DataReceived)
        if restarts:
            cluster[late].kill()
        cluster.links.thin(between([late], cluster.nodes), kbit=400)
        for number in range(200):
            ports[leader].post(
                "kv/put", {"key": b64(f"{number}"), "value": b64(os.urandom(20_000))}
            )
        if restarts:
            cluster[late].start()
            wait_for("the restart", cluster[late].status)
        else:
            peer.until(events.ConnectionTerminated)
            wait_for("its log", lambda: "clients turned away" in cluster[late].last_lines(100))
        assert_takes_no_clients(ports[late], Code.NO_LEADER, "catching_up", "entries behind")
        for _ in range(10):
            assert client.call("kv/put", key=b"other").header.member_id != late
        frames.kv.put("k", "new")
        assert next(changes).kv.value == b"new"
        cluster.links.heal()
        wait_for("a call at the follower", lambda: member_of(client) == late)


def test_calls_that_require_a_leader_wait_for_an_election():
    # The election is started by hand, so the limit of two timeouts is far away.
    with running_raftd(3, "--election-timeout", "30s", "--no-check-quorum") as cluster:
        leader, follower = cluster.leader(), cluster.follower()
        port = cluster.ports[follower]
        with GrpcClient(port.address) as client:
            lease = client.call("lease/grant", TTL=600).ID
            cluster[leader].kill()
            wait_for("the loss", lambda: "errors" in port.post("maintenance/status", {}))
            with (
                client.stream("watch", metadata=REQUIRE_LEADER) as watch,
                client.stream("lease/keepalive", metadata=REQUIRE_LEADER) as renewals,
            ):
                renewals.send(ID=lease)
                put = client.begin("kv/put", 60, REQUIRE_LEADER, key=b"k")
                watch.send(create_request={"key": b"k"})
                assert watch.next().created
                raftctl("campaign", node=cluster[follower])
                assert watch.next().header.revision == put.result().header.revision
                assert renewals.next().TTL > 0


def test_a_call_outlasts_an_outage_of_more_than_three_election_timeouts():
    with running_raftd(2, "--election-timeout", "200ms") as cluster:
        follower = cluster.follower()
        port, other = cluster.ports[follower], cluster[3 - follower]
        with GrpcClient(port.address) as client, cluster[follower].client() as frames:
            other.signal(signal.SIGSTOP)
            wait_for("the loss", lambda: "errors" in port.post("maintenance/status", {}))
            calls = [client.begin(path, key=b"k") for path in ("kv/put", "kv/range")]
            client.call("maintenance/status")
            wait_for("a refusal", lambda: frames.status().counters["proposals_refused"])
            other.signal(signal.SIGCONT)
            assert [call.code() for call in calls] == [grpc.StatusCode.OK] * 2


@pytest.mark.sample(1)
@pytest.mark.parametrize("second_signal", [False, True])
def test_a_stop_that_cannot_wait_for_its_client_names_the_last_call(second_signal):
    with PlainCluster(1, "--shutdown-timeout", "600s" if second_signal else "1s") as cluster:
        cluster[1].customize("from raftd.etcd import http2\nhttp2._LAST_PING_SECONDS = 600\n")
        cluster.start()
        with contextlib.closing(Peer(cluster.ports[1])) as peer:
            served = peer.open(PUT, framed(pb.PutRequest(key=b"k")))
            peer.outcome()
            cluster[1].signal(signal.SIGTERM)
            peer.until(events.ConnectionTerminated)  # The ping is not answered.
            if second_signal:
                cluster[1].signal(signal.SIGTERM)
            cluster[1].wait()
            assert peer.last_goaway().last_stream_id == served


def test_at_a_stop_every_stream_gets_its_status():
    with (
        running_raftd(1, "--shutdown-timeout", "300s") as cluster,
        contextlib.closing(Peer(cluster.ports[1])) as peer,
    ):
        port, watch = cluster.ports[1], pb.WatchRequest(create_request={"key": b"k"})
        # The status of this stream is queued after a response that waits for the client's window.
        peer.h2.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: 1})
        peer.h2.send_data(stream := peer.open(WATCH), framed(watch))
        peer.until(events.DataReceived)
        with port.lines("watch", {"create_request": {"key": b64("k")}}) as lines:
            next(lines)
            cluster[1].signal(signal.SIGTERM)
            assert peer.last_goaway().last_stream_id == stream
            assert next(lines)["error"]["message"] == "etcdserver: server stopped"
            peer.open(PUT, framed(pb.PutRequest(key=b"k")))
            peer.h2.increment_flow_control_window(1000, stream)
            assert peer.outcome()["grpc-message"] == "etcdserver: server stopped"
        peer.close()
        assert cluster[1].wait() == 0
        assert "error" not in {
            json.loads(line)["level"] for line in cluster[1].last_lines().splitlines()
        }


def test_a_call_that_waits_for_the_start_gets_its_status_at_a_stop():
    with PlainCluster(2, "--shutdown-timeout", "100s") as cluster:
        port = cluster.ports[1]
        cluster[1].start()
        wait_for("node 1", cluster[1].status)
        with port.connect() as connection:
            connection.request("POST", "/v3/kv/range", json.dumps(STALE))
            port.get("/version")  # By now the node has read the call.
            cluster[1].signal(signal.SIGTERM)
            assert json.load(connection.getresponse())["code"] == 14
        assert cluster[1].wait() == 0


@pytest.mark.parametrize("joins", [True, False])
def test_the_admin_socket_does_not_answer_from_a_store_without_data(joins):
    with Cluster(1 if joins else 2, "--state-machine", "kv") as cluster:
        if joins:
            cluster.start()
            node = cluster.join(2, 1)
        else:  # As a member whose disk is not mounted.
            (node := cluster[2]).start()
            wait_for("node 2", node.status)
        with Client(str(node.socket), retries=False) as client:
            with pytest.raises(AdminError) as raised:
                client.query(kv.get("k"), consistency="stale")
            assert raised.value.code == (Code.NO_LEADER if joins else Code.NO_QUORUM)


def answers_until_closed(connection):
    data = b"".join(iter(lambda: connection.recv(1 << 16), b""))
    return [admin.parse_response(frame) for frame in FrameDecoder(1 << 20).feed(data)]


@pytest.mark.parametrize("cancels", [False, True])
def test_a_stop_tells_raftwire_whether_unanswered_requests_had_an_effect(cancels):
    with running_raftd() as cluster:
        port = cluster.ports[1]
        port.post("kv/put", {"key": b64("k")})
        watch = admin.Request(id=1, state_machine="kv", watch={"data": b"\n\x01k"})
        # Stands for any request that a stop cancels without an answer.
        other = admin.Request(
            id=2, deadline_ms=60_000, wait={"what": "INDEX_APPLIED", "index": 10**9}
        )
        with socket.create_connection(("127.0.0.1", port.number), timeout=60) as connection:
            for request in (other, watch) if cancels else (watch,):
                connection.sendall(encode_frame(request.SerializeToString()))
            assert select.select([connection], [], [], 60)[0]
            assert cluster[1].terminate() == 0
            last = answers_until_closed(connection)[-1]
        # A write that crosses this notice is repeated at another member.
        outcome = Outcome.UNKNOWN if cancels else Outcome.NOT_APPLIED
        assert (last.id, admin.error_from_response(last).outcome) == (0, outcome)
