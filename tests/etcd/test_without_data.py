"""Every request of every front end, in every state in which a member has no data or may not serve.

The tables name each kind of request, so a new kind must be put into one of them.
"""

import json
import secrets
import socket
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest
from google.protobuf.json_format import ParseDict

import raftd
from raftctl.ports import free_port
from raftd.service.access import RULES
from raftwire import AdminError, Code, admin, kv
from raftwire.frame import FrameDecoder, encode_frame
from tests.etcd.grpc_client import BY_PATH, GrpcClient
from tests.etcd.servers import PlainCluster, Port, b64, running_raftd
from tests.etcd.test_faults import cluster_with_faulty_member, founder_without_entries
from tests.harness.ctl import raftctl
from tests.harness.processes import wait_for
from tests.harness.proxied import ProxiedCluster
from tests.torture.proxy import between

KEY, NAME, LEASE = {"key": b64("k")}, {"name": b64("e")}, 7
STALE = {**KEY, "serializable": True}
CLAIM = {"leader": {**NAME, "key": b64("e/7"), "rev": 2, "lease": LEASE}}

ETCD = {
    "kv/range": KEY,
    "kv/range stale": STALE,
    "kv/range count": {**STALE, "range_end": b64("l"), "count_only": True},
    "kv/range revision": {**STALE, "revision": 2},
    "kv/put": KEY,
    "kv/deleterange": {"key": b64("x"), "range_end": b64("y")},
    "kv/txn": {"success": [{"request_put": KEY}]},
    "kv/txn empty": {},
    "kv/txn compare": {"compare": [KEY]},
    "kv/txn stale": {"success": [{"request_range": STALE}]},
    "kv/compaction": {"revision": 1},
    "watch": {"create_request": KEY},
    "watch revision": {"create_request": {**KEY, "start_revision": 2}},
    "watch progress": {"progress_request": {}},
    "lease/grant": {"TTL": 600},
    "lease/revoke": {"ID": 8},
    "lease/keepalive": {"ID": LEASE},
    "lease/timetolive": {"ID": LEASE, "keys": True},
    "lease/leases": {},
    "lock/lock": {"name": b64("l"), "lease": LEASE},
    "lock/unlock": {"key": b64("m/7")},
    "election/campaign": {**NAME, "lease": LEASE},
    "election/proclaim": CLAIM,
    "election/leader": NAME,
    "election/observe": NAME,
    "election/resign": {"leader": {"key": b64("f/7"), "rev": 2}},
    "cluster/member/list linearizable": {"linearizable": True},
}
ETCD_WITHOUT_DATA = {
    *("maintenance/status", "maintenance/alarm", "maintenance/defragment"),
    *("auth/status", "auth/authenticate", "health", "health/watch"),
}

FROM_OWN_STATE = {
    "query stale": {"query": {"data": kv.get("k"), "consistency": "STALE"}},
    "watch": {"watch": {"data": kv.watch("k")}},
    "watch revision": {"watch": {"data": kv.watch("k", start_revision=2)}},
    "log_read": {"log_read": {}},
    "log_read applied": {"log_read": {"applied": True, "types": ["normal"]}},
    "log_read tail": {"log_read": {"follow": True, "last": 1}},
}
"""The admin socket serves these from whatever data the member has, unless it is outvoted."""
BACKUPS = {
    "snapshot_create": {"snapshot_create": {}},
    "snapshot_save stale": {"snapshot_save": {"allow_stale": True}},
}
CONFIRMED = {
    "query": {"query": {"data": kv.get("k")}},
    "query lease": {"query": {"data": kv.get("k"), "consistency": "LEASE"}},
    "query bounded": {"query": {"data": kv.get("k"), "consistency": "STALE", "max_stale_ms": 1}},
    "propose": {"propose": {"data": kv.put("k", "v")}},
    "read_index": {"read_index": {}},
    "outcome": {"outcome": {"key": "key"}},
    "leases": {"leases": {"ids": [LEASE]}},
    "leases renew": {"leases": {"ids": [LEASE], "renew": True}},
}
FOR_CLIENTS = FROM_OWN_STATE | CONFIRMED
FRAMES = FOR_CLIENTS | BACKUPS | {"snapshot_save": {"snapshot_save": {}}}
FRAMES_WITHOUT_DATA = {
    *("hello", "cancel", "status", "progress", "health", "wait", "events", "metrics", "log_stat"),
    *("member_list", "member_status", "member_change", "campaign", "transfer_leader", "verify"),
    *("repair", "snapshot_list", "compact", "loglevel", "config", "reload"),
}

ANSWERED = "answered"
ELSEWHERE = {
    *("UNAVAILABLE", "DEADLINE_EXCEEDED", Code.NO_LEADER, Code.NO_QUORUM, Code.NOT_MEMBER),
    *(Code.OUTVOTED, Code.STALE, Code.TIMEOUT, Code.PRECONDITION),
}
"""Errors that say nothing about the data, unlike "not found" or "future revision"."""

SECONDS = 1.5
"""The deadline of requests that must not be answered. A slow machine cannot make them fail."""


def kind_of(name):
    return name.split()[0]


def in_json(port, name, seconds):
    with port.connect() as connection:
        connection.timeout = seconds
        try:
            connection.request("POST", f"/v3/{kind_of(name)}", json.dumps(ETCD[name]))
            answer = connection.getresponse()
        except TimeoutError:
            return "DEADLINE_EXCEEDED"
        return {200: ANSWERED, 503: "UNAVAILABLE"}.get(answer.status) or answer.read()


def in_grpc(port, name, seconds):
    with GrpcClient(port.address) as client, client.stream(kind_of(name), seconds) as stream:
        method = BY_PATH[kind_of(name)]
        stream.requests.put(ParseDict(ETCD[name], method.request()))
        if method.open is None:
            stream.requests.put(None)
        try:
            stream.next()
        except grpc.RpcError as error:
            return error.code().name
        return ANSWERED


def in_frames(place, name, seconds):
    """Ask at a client port, or at the path of an admin socket."""
    request = admin.Request(id=1, deadline_ms=int(seconds * 1000), **FRAMES[name])
    request.protocol = admin.PROTOCOL_MAX
    remote, decoder, frames = isinstance(place, Port), FrameDecoder(1 << 24), []
    with socket.socket(socket.AF_INET if remote else socket.AF_UNIX) as connection:
        connection.settimeout(60)
        connection.connect(("127.0.0.1", place.number) if remote else str(place))
        connection.sendall(encode_frame(request.SerializeToString()))
        while not frames:
            data = connection.recv(1 << 16)
            assert data, name
            frames = decoder.feed(data)
    return admin.parse_response(frames[0]).error.code or ANSWERED


def outcomes(ways, seconds):
    """Make all requests at once; each way is a front end, its address and names of requests."""
    with ThreadPoolExecutor(100) as pool:
        asked = {
            f"{name} {ask.__name__} at the {'port' if isinstance(place, Port) else 'socket'}": (
                pool.submit(ask, place, name, seconds)
            )
            for ask, place, names in ways
            for name in names
        }
    return {name: outcome.result() for name, outcome in asked.items()}


def at_port(port):
    return [(in_json, port, ETCD), (in_grpc, port, ETCD), (in_frames, port, FOR_CLIENTS)]


def assert_no_data(*ways):
    found = outcomes(ways, SECONDS)
    wrong = [f"{name}: {outcome}" for name, outcome in found.items() if outcome not in ELSEWHERE]
    assert not wrong, "\n".join(wrong)


def assert_all_answered(way):
    assert {name: how for name, how in outcomes([way], 50).items() if how != ANSWERED} == {}


def join_with_port(cluster):
    port = Port(free_port())
    cluster.options += ["--client-listen", port.address, "--insecure-clients"]
    return cluster.join(2, 1), port


def test_the_tables_have_every_kind_of_request():
    assert {*map(kind_of, ETCD), *ETCD_WITHOUT_DATA} == BY_PATH.keys()
    assert {*map(kind_of, FRAMES), *FRAMES_WITHOUT_DATA} == RULES.keys()


@pytest.mark.long
def test_a_member_with_data_answers_them_all():
    with running_raftd(1, "--state-machine", "kv") as cluster:
        port = cluster.ports[1]
        port.post("lease/grant", {"ID": LEASE, "TTL": 600})
        port.post("election/campaign", ETCD["election/campaign"])
        for way in (*at_port(port), (in_frames, cluster[1].socket, FRAMES)):
            port.post("lease/grant", {"ID": 8, "TTL": 600})
            assert_all_answered(way)


def test_a_newcomer_and_a_removed_member():
    with running_raftd(1, "--state-machine", "kv") as cluster:
        newcomer, port = join_with_port(cluster)
        assert_no_data(*at_port(port), (in_frames, newcomer.socket, FRAMES))
        raftctl("member", "add", "2", "--yes", node=cluster[1])
        raftctl("member", "remove", "2", "--yes", node=cluster[1])
        wait_for("the removal", lambda: newcomer.status().role == "removed")
        assert_no_data(*at_port(port), (in_frames, newcomer.socket, CONFIRMED))


@pytest.mark.long
@pytest.mark.parametrize("machine", ["kv", "log"])
def test_a_founder_that_has_not_met_the_others(machine):
    with PlainCluster(2, "--state-machine", machine) as cluster:
        cluster[1].start()
        wait_for("node 1", cluster[1].status)
        # A new cluster has no earlier changes, so streams begin at once.
        streams = {name for name in FRAMES if FRAMES[name].get("log_read", {}).get("follow")}
        streams |= {"watch", "watch revision"}
        others = FRAMES.keys() - streams
        assert_no_data(*at_port(cluster.ports[1]), (in_frames, cluster[1].socket, others))
        if machine == "kv":
            assert_all_answered((in_frames, cluster[1].socket, streams))


@pytest.mark.long
def test_a_founder_without_entries_with_and_without_a_majority():
    with founder_without_entries() as (cluster, port):
        assert_no_data(*at_port(port), (in_frames, cluster[3].socket, FRAMES))
        cluster[2].kill()
        wait_for("its log", lambda: "code" in port.post("cluster/member/list", {}))
        assert_no_data(*at_port(port), (in_frames, cluster[3].socket, FRAMES))


@pytest.mark.long
def test_a_member_that_catches_up():
    with ProxiedCluster(3, "--election-timeout", "2s", "--state-machine", "kv") as cluster:
        cluster.start()
        leader, late, port = cluster.leader(), cluster[cluster.follower()], Port(free_port())
        late.kill()
        cluster.links.thin(between([late.id], cluster.nodes), kbit=400)
        with cluster.client(leader, timeout=60) as client:
            for number in range(200):
                client.kv.put(str(number), secrets.token_bytes(20_000))
        late.start("--client-listen", port.address, "--insecure-clients")
        wait_for("its log", lambda: "clients turned away" in late.last_lines(100))
        assert_no_data(*at_port(port))


@pytest.mark.long
def test_an_outvoted_member(tmp_path):
    with cluster_with_faulty_member(tmp_path) as cluster, cluster.client(1, timeout=60) as client:
        client.propose(b"differs")
        wait_for("its log", lambda: "clients turned away" in cluster[3].last_lines(100))
        assert_no_data(*at_port(cluster.ports[3]), (in_frames, cluster[3].socket, FRAMES))


@pytest.mark.long
def test_an_embedded_newcomer(short_dir):
    with running_raftd(1, "--state-machine", "kv") as cluster:
        path, address = short_dir / "admin.sock", f"127.0.0.1:{free_port()}"
        with raftd.BlockingNode(
            2,
            data_dir=short_dir / "data",
            state_machine="kv",
            join=[cluster[1].address],
            listen=address,
            admin_socket=path,
        ) as node:
            assert_no_data((in_frames, path, FRAMES))
            with pytest.raises(AdminError) as raised:
                node.kv.get("k", consistency="stale", timeout=SECONDS)
            assert raised.value.code in ELSEWHERE


@pytest.mark.long
def test_more_watches_than_max_pending_wait_at_a_newcomer():
    with running_raftd(1, "--state-machine", "kv", "--max-pending", "1") as cluster:
        path = cluster.join(2, 1).socket
        # In parallel, so that all but one find the limit reached.
        with ThreadPoolExecutor() as pool:
            asked = [pool.submit(in_frames, path, "watch", SECONDS) for _ in range(3)]
        assert {each.result() for each in asked} <= ELSEWHERE
