"""The port for clients on other hosts: real clients of etcd, what each may do, and its errors."""

from __future__ import annotations

import contextlib
import http.client
import json
import shutil
import ssl
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest
from tooz import coordination

from raftctl.ports import free_port
from raftwire import kv
from tests.etcd.grpc_client import GrpcClient
from tests.etcd.servers import Ports, b64
from tests.harness.ctl import raftctl
from tests.harness.processes import Cluster, wait_for


@pytest.fixture(scope="module")
def ports() -> Iterator[Ports]:
    with (
        pytest.MonkeyPatch.context() as patch,
        Cluster(3, "--state-machine", "kv", "--election-timeout", "500ms") as cluster,
    ):
        for name in ("REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE"):
            patch.delenv(name, raising=False)  # requests prefers them to what a client says.
        ports = Ports(cluster)
        cluster.start()
        yield ports


# --- real clients -----------------------------------------------------------------------------


@pytest.mark.long
def test_keys_with_etcd3gw_on_every_member(ports: Ports) -> None:
    one, two, three = (ports.client(node_id) for node_id in (1, 2, 3))
    for number, client in enumerate((one, two, three)):
        assert client.put(f"fruit/{number}", f"value {number}")
    assert two.get("fruit/0") == [b"value 0"]
    found = three.get_prefix("fruit/", sort_order="descend", sort_target="create")
    assert [pair["key"] for _, pair in found] == [b"fruit/2", b"fruit/1", b"fruit/0"]
    assert one.get("fruit/", range_end="fruit0", limit=2) == [b"value 0", b"value 1"]
    assert one.create("fruit/new", "1")
    assert not two.create("fruit/new", "2")
    assert two.replace("fruit/new", "1", "3")
    assert not two.replace("fruit/new", "1", "4")
    assert three.get("fruit/new") == [b"3"]
    assert three.delete("fruit/new")
    assert three.delete_prefix("fruit/")
    assert one.get_prefix("fruit/") == []
    members = one.members()
    urls = [f"https://127.0.0.1:{port}" for port in ports.ports.values()]
    assert [member["clientURLs"] for member in members] == [[url] for url in urls]
    assert one.status()["leader"] == str(ports.cluster.leader())


@pytest.mark.long
def test_leases_and_locks_with_etcd3gw(ports: Ports) -> None:
    one, two = ports.client(1), ports.client(2)
    lease = one.lease(ttl=4)
    one.put("session", "mine", lease)
    assert lease.keys() == [b"session"]
    assert 0 <= lease.ttl() < 4, "a client is never told of more time than there is"
    end = time.monotonic() + 5
    while time.monotonic() < end:
        assert lease.refresh() == 4
        time.sleep(0.3)
    assert two.get("session") == [b"mine"]
    wait_for("the lease to end", lambda: two.get("session") == [])
    assert lease.ttl() == -1
    assert lease.refresh() == -1
    with one.lock("job", ttl=30) as held:
        assert held.is_acquired()
        assert not two.lock("job", ttl=30).acquire()
    other = two.lock("job", ttl=30)
    assert other.acquire()
    assert other.release()


def test_watches_with_etcd3gw(ports: Ports) -> None:
    client, writer = ports.client(3), ports.client(1)
    events, cancel = client.watch_prefix("seen/")
    # The watch begins when it is answered, in a thread of the client.
    seen: list[Any] = []
    thread = threading.Thread(target=lambda: seen.extend(events), daemon=True)
    thread.start()
    wait_for("the first change", lambda: bool(writer.put("seen/a", "0")) and len(seen) > 0)
    writer.put("seen/b", "2")
    writer.delete("seen/a")
    wait_for("the last change", lambda: any(e.get("type") == "DELETE" for e in seen))
    cancel()
    assert [e["kv"]["key"] for e in seen[-2:]] == [b"seen/b", b"seen/a"]


def test_groups_and_locks_with_tooz(ports: Ports) -> None:
    def start(name: str, node_id: int) -> Any:
        tls = ports.tls
        url = (
            f"etcd3+https://127.0.0.1:{ports.ports[node_id]}?ca_cert={tls}/ca.crt&timeout=10"
            f"&cert_cert={tls}/client-writer.crt&cert_key={tls}/client-writer.key"
        )
        coordinator = coordination.get_coordinator(url, name.encode())
        coordinator.start()
        return coordinator

    one, two = start("one", 1), start("two", 2)
    joined: list[bytes] = []
    left: list[bytes] = []
    one.create_group(b"workers").get()
    one.watch_join_group(b"workers", lambda event: joined.append(event.member_id))
    one.watch_leave_group(b"workers", lambda event: left.append(event.member_id))
    two.join_group(b"workers", b"can do").get()
    assert set(one.get_members(b"workers").get()) == {b"two"}
    assert one.get_member_capabilities(b"workers", b"two").get() == b"can do"
    one.run_watchers()
    assert joined == [b"two"]
    lock = one.get_lock(b"gate")
    assert lock.acquire()
    assert not two.get_lock(b"gate").acquire(blocking=False)
    assert one.heartbeat() > 0
    assert lock.release()
    assert two.get_lock(b"gate").acquire(blocking=False)
    two.leave_group(b"workers").get()
    one.run_watchers()
    assert left == [b"two"]
    one.delete_group(b"workers").get()
    one.stop()
    two.stop()


# --- what a client may do ---------------------------------------------------------------------


def test_a_certificate_decides_what_its_client_may_do(ports: Ports) -> None:
    put = {"key": b64("right"), "value": b64("1")}
    assert ports.post("kv/put", put)[0] == 200
    reads = {
        "kv/range": {"key": b64("right")},
        "cluster/member/list": {},
        "lease/leases": {},
        "maintenance/status": {},
        "lease/timetolive": {"ID": 5},
    }
    for path, body in reads.items():
        assert ports.post(path, body, "client-reader")[0] == 200, path
    nested = {"success": [{"request_txn": {"success": [{"request_put": put}]}}]}
    writes = {
        "kv/put": put,
        "kv/deleterange": {"key": b64("right")},
        "kv/txn": nested,
        "kv/compaction": {"revision": 1},
        "lease/grant": {"TTL": 5},
        "lease/keepalive": {"ID": 5},
        "lease/revoke": {"ID": 5},
    }
    for path, body in writes.items():
        status, answer = ports.post(path, body, "client-reader")
        assert (status, answer["code"]) == (403, 7), path
        assert answer["error"] == "etcdserver: permission denied"
    # A node's certificate comes from the other CA.
    with pytest.raises((ssl.SSLError, ConnectionError)):
        ports.post("kv/range", reads["kv/range"], "node-2")
    status, answer = ports.post("kv/range", reads["kv/range"], Origin="https://example.org")
    assert (status, answer["code"]) == (403, 7)


def lines(answer: http.client.HTTPResponse) -> Iterator[dict[str, Any]]:
    while line := answer.readline():
        yield json.loads(line)


@contextlib.contextmanager
def watching(ports: Ports, name: str, **wanted: Any) -> Iterator[Iterator[dict[str, Any]]]:
    with contextlib.closing(ports.connect(name, 2)) as connection:
        connection.request("POST", "/v3/watch", json.dumps({"create_request": wanted}))
        found = lines(connection.getresponse())
        assert next(found)["result"]["created"]
        yield found


def test_a_denied_client_loses_its_open_watch_too(ports: Ports) -> None:
    serial = ports.issue("stolen")["serial"]
    node = ports.cluster[1]
    with watching(ports, "client-stolen", range_end=b64("\0")) as found:  # All keys.
        assert raftctl("tls", "deny", serial, node=node)["denied"] == [serial]
        error = next(found)["error"]
        assert (error["grpc_code"], error["http_status"]) == (16, "Unauthorized")
        assert "denied" in error["message"]
    assert ports.post("kv/range", {"key": b64("x")}, "client-stolen")[0] == 401
    ports.issue("stolen", "--renew")
    assert ports.post("kv/range", {"key": b64("x")}, "client-stolen")[0] == 200
    assert raftctl("tls", "deny", serial, "--allow", node=node)["denied"] == []


def test_another_ca_for_clients_is_used_without_a_restart(ports: Ports) -> None:
    other, authority = ports.cluster.folder / "other", ports.tls / "client-ca.crt"
    raftctl("tls", "init", "--cluster", "blue", "--dir", other)
    raftctl("tls", "issue-client", "new", "--dir", other)
    for file in other.glob("client-new.*"):
        shutil.copy(file, ports.tls)

    def version(name: str) -> int:
        with contextlib.closing(ports.connect(name, 2)) as connection:
            connection.request("GET", "/version")
            return connection.getresponse().status

    def replace_by(content: bytes) -> None:
        authority.write_bytes(content)
        with ports.cluster[2].client() as client:
            client.reload()

    former = authority.read_bytes()
    with watching(ports, "client-reader", key=b64("x")) as found:
        replace_by((other / "client-ca.crt").read_bytes())
        with contextlib.suppress(ConnectionError, http.client.HTTPException):
            assert list(found) == [], "the certificate behind it is not valid any more"
    assert version("client-new") == 200
    with pytest.raises((ssl.SSLError, ConnectionError)):
        version("client-reader")
    replace_by(former)
    assert version("client-reader") == 200


@pytest.mark.long
def test_writes_are_in_the_log_without_their_values(ports: Ports) -> None:
    for number in range(50):
        ports.post("kv/put", {"key": b64(f"audit/{number}"), "value": b64("confidential")})
    text = ports.cluster[1].log_path.read_text()
    assert "confidential" not in text
    events = [json.loads(line) for line in text.splitlines() if '"client request"' in line]
    first = next(event for event in events if event.get("key") == "audit/0")
    assert (first["client"], first["role"], first["verb"]) == ("writer", "write", "put")
    assert first["revision"] > 0
    assert Path(f"{ports.tls}/issued/{first['serial']}.crt").exists()


# --- requests and errors ----------------------------------------------------------------------


def test_errors_are_those_of_etcd(ports: Ports) -> None:
    key = b64("error")
    put = {"request_put": {"key": key}}
    many = [{"request_put": {"key": b64(f"many/{number}")}} for number in range(1001)]
    lease = int(ports.post("lease/grant", {"TTL": 60})[1]["ID"])
    cases: list[tuple[str, Any, int, int, str]] = [
        ("kv/put", {"key": key, "lease": 77}, 404, 5, "requested lease not found"),
        ("lease/revoke", {"ID": 77}, 404, 5, "requested lease not found"),
        ("lease/grant", {"ID": lease, "TTL": 5}, 400, 9, "lease already exists"),
        ("lease/grant", {"TTL": 10**12}, 400, 11, "too large lease TTL"),
        ("kv/put", {"value": key}, 400, 3, "key is not provided"),
        ("kv/put", {"key": key, "ignore_value": True}, 400, 3, "key not found"),
        ("kv/txn", {"success": [put, put]}, 400, 3, "duplicate key given in txn request"),
        ("kv/txn", {"success": many}, 400, 3, "too many operations in txn request"),
        ("kv/range", {"key": key, "revision": 10**9}, 400, 11, "future revision"),
        ("kv/compaction", {"revision": 10**9}, 400, 11, "future revision"),
        ("kv/put", {"key": key, "value": "A" * 5_000_000}, 400, 3, "request is too large"),
        ("auth/authenticate", {"name": "a"}, 400, 9, "authentication is not enabled"),
        ("cluster/member/add", {}, 501, 12, "not supported"),
        ("kv/range", {"key": key, "colour": 1}, 400, 3, "colour"),
        ("kv/range", {"key": "!"}, 400, 3, "base64"),
        ("kv/range", {"key": "A" * 40_000}, 400, 3, "a key has 1 to 16384 bytes"),
        ("kv/range", "[" * 9_000, 400, 3, "JSON"),
        ("kv/range", '{"key":[' + ",".join(["[" * 500 + "]" * 500] * 1400) + "]}", 400, 3, "large"),
        ("kv/range", '{"' + "aA" * 150_000 + '":1}', 400, 3, "is not supported here"),
        ("kv/range", '{"key": "aw==", "limit": -' + "9" * 4300 + "}", 400, 3, "integer"),
        ("kv/range", "[]", 400, 3, "object"),
        ("watch", {}, 400, 3, "create_request"),
        ("lease/keepalive", "{}" * 700_000, 400, 3, "request is too large"),
    ]
    for path, body, status, code, text in cases:
        found, answer = ports.post(path, body)
        assert (found, answer["code"]) == (status, code), (path, answer)
        assert text in answer["error"]
        assert answer["message"] == answer["error"]


def test_transactions_compare_and_nest(ports: Ports) -> None:
    key, other = b64("txn/a"), b64("txn/b")
    inner = {
        "compare": [{"key": key, "target": "VERSION", "version": "0"}],
        "success": [{"requestPut": {"key": other, "value": b64("2")}}],
    }
    body = {
        "compare": [{"key": key, "target": "CREATE", "create_revision": 0}],
        "success": [
            {"request_put": {"key": key, "value": b64("1")}},
            {"request_txn": inner},
            {"request_range": {"key": b64("txn/"), "range_end": b64("txn0")}},
        ],
        "failure": [{"request_delete_range": {"key": key, "prev_kv": True}}],
    }
    _, answer = ports.post("kv/txn", body)
    assert answer["succeeded"]
    put, txn, found = answer["responses"]
    assert put["response_put"]["header"] == answer["header"]
    assert txn["response_txn"]["succeeded"]
    assert [pair["key"] for pair in found["response_range"]["kvs"]] == [key, other]
    _, answer = ports.post("kv/txn", body)
    assert "succeeded" not in answer
    deleted = answer["responses"][0]["response_delete_range"]
    assert (deleted["deleted"], deleted["prev_kvs"][0]["value"]) == ("1", b64("1"))


def test_ranges_are_sorted_as_in_etcd(ports: Ports) -> None:
    for key, value in ("b1", "c3", "a2", "b1"):
        lines = "\n".join(b64(value))  # As many encoders write them.
        assert ports.post("kv/put", {"key": b64(f"sort/{key}"), "value": lines})[0] == 200
    cases: list[tuple[dict[str, str], str]] = [
        ({}, "ab"),
        ({"sort_order": "DESCEND"}, "cb"),
        ({"sort_target": "CREATE"}, "bc"),
        ({"sort_target": "MOD", "sort_order": "DESCEND"}, "ba"),
        ({"sort_target": "VALUE"}, "ba"),
        ({"sort_target": "VERSION", "sort_order": "DESCEND"}, "ba"),
    ]
    for order, expected in cases:
        wanted = {"key": b64("sort/"), "range_end": b64("sort0"), "limit": 2, **order}
        _, alone = ports.post("kv/range", wanted)
        _, txn = ports.post("kv/txn", {"success": [{"request_range": wanted}]})
        for found in (alone, txn["responses"][0]["response_range"]):
            assert [pair["key"] for pair in found["kvs"]] == [b64(f"sort/{k}") for k in expected]
            assert (found["count"], found["more"]) == ("3", True)


@pytest.mark.long
def test_a_range_of_many_keys_is_of_one_moment_also_of_an_old_one(ports: Ports) -> None:
    with ports.cluster.client() as client:
        for first in (0, 600):
            keys = [f"many/{number:04}" for number in range(first, first + 600)]
            client.kv.txn(success=[kv.put(key, "old") for key in keys])
    wanted = {"key": b64("many/"), "range_end": b64("many0")}
    _, before = ports.post("kv/range", wanted)
    assert (len(before["kvs"]), before["count"]) == (1200, "1200")
    revision = before["header"]["revision"]
    ports.post("kv/deleterange", {"key": b64("many/0000"), "range_end": b64("many/0600")})
    ports.post("kv/put", {"key": b64("many/1199"), "value": b64("new")})
    ports.post("kv/put", {"key": b64("many/2000"), "value": b64("new")})
    _, now = ports.post("kv/range", wanted | {"limit": 10})
    assert (len(now["kvs"]), now["count"], now["more"]) == (10, "601", True)
    _, then = ports.post("kv/range", wanted | {"revision": revision})
    assert then["kvs"] == before["kvs"]
    _, counted = ports.post("kv/range", wanted | {"revision": revision, "count_only": True})
    assert (counted["count"], counted.get("kvs")) == ("1200", None)
    with ports.cluster.client() as client:
        for number in range(17):
            revision = client.kv.put(f"many/{number}", b"x" * 1_000_000).revision
        for number in range(17):
            client.kv.delete(f"many/{number}")
        status, answer = ports.post("kv/range", wanted | {"revision": revision})
        assert (status, answer["code"]) == (429, 8), "it takes as much memory as one of now"
        for number in range(5):
            revision = client.kv.put(f"many/{number}", b"x" * 1_000_000).revision
    ports.post("kv/deleterange", wanted)
    status, answer = ports.post("kv/range", wanted | {"revision": revision})
    assert (status, answer["code"]) == (400, 11), "the history does not keep so much of a delete"


def test_a_watch_resumes_at_the_given_revision_or_fails(ports: Ports) -> None:
    key = b64("w")
    revisions = [
        int(ports.post("kv/put", {"key": key, "value": b64(str(n))})[1]["header"]["revision"])
        for n in range(3)
    ]
    wanted = {"key": key, "start_revision": revisions[1], "prev_kv": True, "progress_notify": True}
    with watching(ports, "client-reader", **wanted) as found:
        events = next(found)["result"]["events"]
        assert [event["kv"]["value"] for event in events] == [b64("1"), b64("2")]
        assert events[0]["prev_kv"]["value"] == b64("0")
        ports.post("kv/put", {"key": b64("elsewhere")})
        progress = next(found)["result"]
        assert int(progress["header"]["revision"]) > revisions[2]
        assert "events" not in progress
    assert ports.post("kv/compaction", {"revision": revisions[2]})[0] == 200
    with watching(ports, "client-reader", **wanted) as found:
        last = next(found)["result"]
        assert last["canceled"]
        assert int(last["compact_revision"]) == revisions[2]
        assert next(found, None) is None
    status, answer = ports.post("kv/range", {"key": key, "revision": revisions[0]})
    assert (status, answer["code"]) == (400, 11)


def test_plaintext_is_for_this_host_alone() -> None:
    port = free_port()
    options = ["--client-listen", f"127.0.0.1:{port}", "--insecure-clients"]
    with Cluster(1, "--state-machine", "kv", *options) as cluster:
        cluster.start()
        body = json.dumps({"key": b64("greeting"), "value": b64("hello")})
        url = f"http://127.0.0.1:{port}"
        done = subprocess.run(
            ["curl", "-sS", f"{url}/v3alpha/kv/put", "-d", body, f"{url}/health"],
            capture_output=True,
            check=True,
            text=True,
        )
        assert '"revision":"2"' in done.stdout
        with cluster.client() as client:
            assert client.kv.get("greeting").value == b"hello"  # type: ignore[union-attr]


# --- gRPC with certificates -------------------------------------------------------------------


def grpc_code(client: GrpcClient, path: str, **fields: Any) -> str:
    try:
        client.call(path, **fields)
    except grpc.RpcError as error:
        return error.code().name
    return "OK"


def test_curl_keeps_json_on_the_port_that_grpc_uses(ports: Ports) -> None:
    with ports.grpc("writer") as client:
        client.call("kv/put", key=b"alpn", value=b"both")
    tls, url = ports.tls, f"https://127.0.0.1:{ports.ports[2]}/v3/kv/range"
    command = ["curl", "-sS", "--noproxy", "*", "--cacert", tls / "ca.crt", url]
    command += ["--cert", tls / "client-reader.crt", "--key", tls / "client-reader.key"]
    done = subprocess.run([*command, "-d", '{"key":"YWxwbg=="}'], capture_output=True, check=True)
    assert json.loads(done.stdout)["kvs"][0]["value"] == b64("both")
    assert '"key":"alpn"' in ports.cluster[2].log_path.read_text().replace(": ", ":")


def test_grpc_has_the_same_rights(ports: Ports) -> None:
    with ports.grpc("reader") as client:
        assert grpc_code(client, "kv/range", key=b"k") == "OK"
        assert grpc_code(client, "kv/txn", success=[{"request_range": {"key": b"k"}}]) == "OK"
        for path, fields in {
            "kv/put": {"key": b"k"},
            "kv/txn": {"failure": [{"request_put": {"key": b"k"}}]},
            "lock/lock": {"name": b"k"},
            "election/resign": {"leader": {"key": b"k", "rev": 2}},
        }.items():
            assert grpc_code(client, path, **fields) == "PERMISSION_DENIED", path


def test_a_prefix_holds_in_every_method_and_a_deny_ends_open_calls(ports: Ports) -> None:
    ports.issue("team", "--read-write", "--prefix", "team/")
    with ports.grpc("team") as client, ports.grpc("writer") as writer:
        own, foreign = (each.call("lease/grant", TTL=300).ID for each in (client, writer))
        writer.call("kv/put", key=b"secret", lease=own)
        assert grpc_code(client, "lock/lock", name=b"team/job", lease=own) == "OK"
        assert grpc_code(client, "kv/range", key=b"team/", range_end=b"team0") == "OK"
        outside = {"key": b"team/", "range_end": b"\0"}
        for path, fields in [
            ("kv/range", outside),
            ("kv/range", {"key": b"secret", "serializable": True}),
            ("kv/txn", {"compare": [{"key": b"secret"}]}),
            ("kv/txn", {"failure": [{"request_txn": {"success": [{"request_range": outside}]}}]}),
            ("kv/deleterange", outside),
            ("kv/compaction", {"revision": 2}),
            ("lock/lock", {"name": b"job", "lease": own}),
            ("election/leader", {"name": b"job"}),
        ]:
            assert grpc_code(client, path, **fields) == "PERMISSION_DENIED", (path, fields)
        assert grpc_code(client, "kv/put", key=b"team/k", lease=foreign) == "NOT_FOUND"
        assert [each.ID for each in client.call("lease/leases").leases] == [own]
        assert client.call("lease/timetolive", ID=foreign).TTL == -1
        assert client.call("lease/timetolive", ID=own, keys=True).keys == [b"team/job/%x" % own]
        with client.stream("watch") as stream:
            stream.send(create_request=outside)
            assert stream.next().cancel_reason == "etcdserver: permission denied"
            stream.send(create_request={"key": b"team/k"})
            assert not stream.next().canceled
            raftctl("tls", "deny", "team", node=ports.cluster[1])
            with pytest.raises(grpc.RpcError) as raised:
                stream.next()
            assert raised.value.code().name == "UNAUTHENTICATED"


def test_the_lock_of_the_manual_waits_for_one_of_raftwire(ports: Ports) -> None:
    ports.issue("reports", "--read-write")
    example = Path(__file__).parents[3] / "man" / "examples" / "etcd3gw_lock.py"
    command = [sys.executable, example, f"127.0.0.1:{ports.ports[3]}"]
    with ports.cluster.client(timeout=30) as client:
        with client.lock("nightly-report", ttl=60):
            program = subprocess.Popen(command, cwd=ports.tls, stdout=subprocess.PIPE)
            wait_for("its claim", lambda: client.kv.count("nightly-report/") == 2)
            assert program.poll() is None
        assert program.communicate(timeout=60)[0] == b"running\n"
        assert client.kv.count("nightly-report/") == 0
