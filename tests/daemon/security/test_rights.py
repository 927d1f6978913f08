"""The client port's frames: every kind of request against every role and prefix."""

import base64
import contextlib
import http.client
import json
import os
import signal
import socket
import ssl
import subprocess
import time

import pytest

from raftctl.ports import free_port
from raftd.service.remote import STALL_SECONDS
from raftwire import Client, admin, kv, limits
from raftwire.proto.admin_pb2 import MemberChangeRequest, Request
from raftwire.proto.kv_pb2 import KvCommand, KvCompare, KvQuery
from tests.harness.certificates import Authority
from tests.harness.ctl import on, raftctl, run_ctl
from tests.harness.needs import needs
from tests.harness.processes import DEADLINE, running_cluster, wait_for
from tests.harness.secured import Frames, Secured

CLIENTS = {
    "reader": [],
    "writer": ["--read-write"],
    "a-reader": ["--prefix", "a/"],
    "a-writer": ["--read-write", "--prefix", "a/"],
    "b-writer": ["--read-write", "--prefix", "b/"],
}


@pytest.fixture(scope="module")
def cluster():
    """Its default state machine is log."""
    with Secured(3, "--election-timeout", "3s") as made:
        for name, options in CLIENTS.items():
            made.issue(name, *options)
        made.start()
        with made.client(timeout=30) as client:
            client.kv.put("b/secret", "s")
        made.catch_up()
        yield made


def propose(data, key="", machine="kv"):
    return Request(propose={"data": data, "key": key}, state_machine=machine)


def query(data, machine="kv"):
    return Request(query={"data": data}, state_machine=machine)


def watch(*args, machine="kv", **options):
    return Request(watch={"data": kv.watch(*args, **options)}, state_machine=machine)


def leases(*ids, renew):
    return Request(leases={"ids": ids, "renew": renew}, state_machine="kv")


ADMIN = {"admin"}
WRITE = ADMIN | {"writer"}
READ = WRITE | {"reader"}
WRITE_A = WRITE | {"a-writer"}
READ_A = READ | {"a-reader", "a-writer"}
ANY_WRITE = WRITE_A | {"b-writer"}
ALL = READ_A | {"b-writer"}

OWN, FOREIGN = KvCompare(key=b"a/1", version=0), KvCompare(key=b"c", version=0)
REMOVE_9 = {"kind": MemberChangeRequest.REMOVE, "id": 9}

TABLE = {
    "hello": (Request(hello={}), ALL),
    "cancel": (Request(cancel={"id": 99}), ALL),
    "read_index": (Request(read_index={}), ALL),
    "status": (Request(status={"cluster": True}), ALL),
    "health": (Request(health={}), ALL),
    "wait": (Request(wait={"what": "LEADER"}), ALL),
    "member_list": (Request(member_list={}), ALL),
    "outcome": (Request(outcome={"key": "k"}), ALL),
    "time of a lease": (leases(1, renew=False), ALL),
    "list of leases": (query(kv.leases()), ALL),
    "progress": (Request(progress={}), READ),
    "member_status": (Request(member_status={}), READ),
    "metrics": (Request(metrics={}), READ),
    "log_read": (Request(log_read={}), READ),
    "log_read of kv": (Request(log_read={}, state_machine="kv"), READ),
    "log_stat": (Request(log_stat={}), READ),
    "get inside": (query(kv.get("a/1")), READ_A),
    "get outside": (query(kv.get("a")), READ),
    "range inside": (query(kv.range_("a/")), READ_A),
    "range up to the end of the prefix": (query(kv.range_("a/", "a0")), READ_A),
    "range beyond it": (query(kv.range_("a/", "a0\0")), READ),
    "range to the last key": (query(kv.range_("a/", "\0")), READ),
    "range of all": (query(kv.range_(count_only=True)), READ),
    "claims inside": (query(KvQuery(claims={"name": b"a/job"}).SerializeToString()), READ_A),
    "claims outside": (
        query(KvQuery(claims={"name": b"b/job"}).SerializeToString()),
        READ | {"b-writer"},
    ),
    "short delete inside": (
        propose(KvCommand(delete={"key": b"a/9"}).SerializeToString()),
        WRITE_A,
    ),
    "short delete outside": (propose(KvCommand(delete={"key": b"c"}).SerializeToString()), WRITE),
    "query of the default machine": (query(kv.get("a/1"), ""), READ),
    "watch inside": (watch("a/", prefix=True), READ_A),
    "watch outside": (watch("a", prefix=True), READ),
    "watch of the default machine": (watch("a/1", machine=""), READ),
    "put inside": (propose(kv.put("a/1", "x")), WRITE_A),
    "put outside": (propose(kv.put("c", "x")), WRITE),
    "delete inside": (propose(kv.delete("a/x", prefix=True)), WRITE_A),
    "delete beyond": (propose(kv.delete("a/x", "b")), WRITE),
    "cas inside": (propose(kv.cas("a/2", "x", expect_absent=True)), WRITE_A),
    "txn inside": (propose(kv.txn([OWN], [kv.put("a/3", "")], [kv.look("a/3")])), WRITE_A),
    "txn comparing outside": (propose(kv.txn([FOREIGN], [kv.put("a/3", "")])), WRITE),
    "txn with else outside": (propose(kv.txn([], [kv.put("a/3", "")], [kv.look("c")])), WRITE),
    "nested txn outside": (propose(kv.txn([], [kv.txn([], [], [kv.put("c", "")])])), WRITE),
    "lease grant": (propose(kv.lease_grant(5, 600)), ANY_WRITE),
    "lease revoke": (propose(kv.lease_revoke(6)), ANY_WRITE),
    "lease renewal": (leases(6, renew=True), ANY_WRITE),
    "kv compact": (propose(kv.compact(1)), WRITE),
    "no command of kv": (propose(b"\xff\xff"), WRITE),
    "propose to the log": (propose(kv.put("a/1", "x"), machine="log"), WRITE),
    "propose to the default machine": (propose(kv.put("a/1", "x"), machine=""), WRITE),
    "noop": (Request(propose={"noop": True}, state_machine="kv"), WRITE),
    "deny": (propose(kv.deny(["nobody"], allow=True)), ADMIN),
    "events": (Request(events={}), ADMIN),
    "config": (Request(config={}), ADMIN),
    "loglevel get": (Request(loglevel={}), ADMIN),
    "loglevel set": (Request(loglevel={"level": "info"}), ADMIN),
    "reload": (Request(reload={}), ADMIN),
    "verify": (Request(verify={}), ADMIN),
    "verify at an index": (Request(verify={"index": 1}), ADMIN),
    "member_change": (Request(member_change=REMOVE_9), ADMIN),
    "member_change dry run": (Request(member_change=REMOVE_9 | {"dry_run": True}), ADMIN),
    "transfer_leader": (Request(transfer_leader={"id": 9}), ADMIN),
    "campaign": (Request(campaign={}), ADMIN),
    "snapshot_create": (Request(snapshot_create={}), ADMIN),
    "snapshot_list": (Request(snapshot_list={}), ADMIN),
    "snapshot_save": (Request(snapshot_save={}), ADMIN),
    "compact": (Request(compact={"keep": 100_000}), ADMIN),
    "repair": (Request(repair={}), ADMIN),
    "repair dry run": (Request(repair={"dry_run": True}), ADMIN),
}


def test_the_table_has_every_kind_of_request():
    kinds = {field.name for field in Request.DESCRIPTOR.oneofs_by_name["body"].fields}
    assert {request.WhichOneof("body") for request, _ in TABLE.values()} == kinds


@pytest.mark.parametrize("client", ["admin", *CLIENTS])
@pytest.mark.parametrize("place", ["leader", "follower"])
def test_each_request_against_each_role(cluster, client, place):
    found = set()
    with cluster.frames(client, getattr(cluster, place)()) as frames:
        for name, (request, _) in TABLE.items():
            if (name, client, place) == ("campaign", "admin", "follower"):
                found.add(name)  # It would disturb the other tests.
                continue
            code = frames.ask(request).error.code
            assert code != "INTERNAL", name
            if code != "PERMISSION":
                found.add(name)
    assert found == {name for name, (_, allowed) in TABLE.items() if client in allowed}


@pytest.mark.parametrize(
    ("path", "body", "status"),
    [
        ("kv/put", {"key": "a/1"}, 200),
        ("kv/put", {"key": "b/1"}, 403),
        ("kv/range", {"key": "a/", "range_end": "a0"}, 200),
        ("kv/range", {"key": "b/secret"}, 403),
        ("kv/range", {"key": "a/", "range_end": "\0"}, 403),
        ("kv/deleterange", {"key": "a/", "range_end": "c"}, 403),
        ("kv/txn", {"failure": [{"request_range": {"key": "b/secret"}}]}, 403),
        ("watch", {"create_request": {"key": "b/secret"}}, 200),
    ],
)
def test_the_prefix_holds_for_clients_of_etcd(cluster, path, body, status):
    def encoded(item):
        if isinstance(item, str):
            return base64.b64encode(item.encode()).decode()
        if isinstance(item, list):
            return [encoded(each) for each in item]
        return {name: encoded(each) for name, each in item.items()}

    context = cluster.context("a-writer")
    connection = http.client.HTTPSConnection("127.0.0.1", cluster.ports[1], context=context)
    with contextlib.closing(connection):
        connection.request("POST", f"/v3/{path}", json.dumps(encoded(body)))
        answer = connection.getresponse()
        assert answer.status == status
        if path == "watch":  # A stream has its status before its first request is read.
            assert b"permission denied" in answer.readline()


def test_a_watch_with_a_prefix_shows_its_keys_and_not_the_log(cluster):
    with cluster.frames("a-reader") as frames, cluster.client(timeout=30) as local:
        frames.ask(watch("a/w", prefix=True))
        local.propose(b"of the log")
        local.kv.put("b/w", "foreign")
        local.kv.put("a/w", "own")
        while not (events := kv.read_events(frames.receive().watch.data).events):
            pass
    assert [event.kv.value for event in events] == [b"own"]


def test_leases_of_others_look_as_if_they_did_not_exist(cluster):
    follower = cluster.follower()  # It relays the renewals.
    with cluster.frames("a-writer", follower) as a, cluster.frames("b-writer", follower) as b:
        assert not b.ask(propose(kv.lease_grant(71, 600))).error.code
        assert not b.ask(propose(kv.put("b/held", "", lease=71))).error.code
        with cluster.frames("writer") as unlimited:
            assert not unlimited.ask(propose(kv.lease_grant(72, 600))).error.code
        for lease in (71, 72):
            forged = KvCommand.FromString(kv.lease_revoke(lease))
            forged.scope = b"b/"
            for command in (
                kv.lease_revoke(lease),
                forged.SerializeToString(),
                kv.put("a/x", "", lease=lease),
                kv.txn([], [kv.txn([], [kv.put("a/x", "", lease=lease)])]),
            ):
                assert f"there is no lease {lease}" in a.ask(propose(command)).error.message
            for renew in (False, True):
                assert a.ask(leases(lease, renew=renew)).leases.leases[0].left_ms == 0
            asked = KvQuery(leases={"id": lease}, scope=b"b/").SerializeToString()
            assert not kv.read_query(a.ask(query(asked)).query.result).leases
        listed = kv.read_query(b.ask(query(kv.leases())).query.result).leases
        assert {each.id for each in listed} & {71, 72} == {71}
        assert b.ask(leases(71, renew=True)).leases.leases[0].left_ms > 0
        assert kv.read_result(b.ask(propose(kv.lease_revoke(71))).propose.result).deleted == 1


def test_each_prefix_has_its_own_idempotency_keys(cluster):
    outcome = Request(outcome={"key": "once"})
    with cluster.frames("writer") as unlimited:
        assert not unlimited.ask(propose(kv.put("c", "", prev=True), "once")).error.code
    for name in "ab":
        with cluster.frames(f"{name}-writer", cluster.follower()) as frames:
            assert frames.ask(outcome).outcome.state == "not_seen"
            first, again = (frames.ask(propose(kv.put(f"{name}/k", ""), "once")) for _ in range(2))
            assert (first.propose.deduplicated, again.propose.deduplicated) == (False, True)
            assert frames.ask(outcome).outcome.index == first.propose.index


def test_no_right_is_widened_while_the_cluster_is_held_at_version_1():
    with Secured(1, "--state-machine", "kv", "--max-cluster-version", "1") as held:
        held.issue("app", "--read-write", "--prefix", "a/")
        held.issue("writer", "--read-write")
        held.start()
        with held.frames("writer") as frames:
            # Today this is an invalid cas; version 1 skips that, and finds the deny.
            disguised = kv.deny(["admin"]) + KvCommand(cas={}).SerializeToString()
            assert frames.ask(propose(disguised)).error.code == "PERMISSION"
        with held.frames("app") as frames:
            error = frames.ask(propose(kv.lease_grant(1, 60))).error
        assert (error.code, error.details["members"]) == ("UNSUPPORTED", "1")


# --- denied and expired certificates ----------------------------------------------------------


def pairs(serial):
    padded = serial.zfill(len(serial) + len(serial) % 2)
    return [padded[at : at + 2] for at in range(0, len(padded), 2)]


SPELLINGS = {
    "name": lambda made: made["client"],
    "file": lambda made: made["path"],
    "openssl -serial": lambda made: "serial=00" + made["serial"].upper(),
    "capitals": lambda made: "".join(pairs(made["serial"])).upper(),
    "openssl -text": lambda made: ":".join(pairs(made["serial"])),
    "vault": lambda made: "-".join(pairs(made["serial"])) + "\r",
}


@pytest.mark.parametrize("spelling", SPELLINGS)
def test_a_denied_client_is_refused_by_every_member_at_once(cluster, spelling):
    word = SPELLINGS[spelling](cluster.issue("thief", "--renew"))
    assert raftctl("tls", "deny", word, node=cluster[1])["unconfirmed"] == []
    for node_id in cluster.nodes:
        with cluster.frames("thief", node_id) as frames:
            assert "denied" in frames.receive().error.message
    assert raftctl("tls", "deny", "--allow", word, node=cluster[1])["denied"] == []
    with cluster.frames("thief") as frames:
        assert not frames.ask(Request(hello={})).error.code


def test_denying_ends_open_connections_of_every_protocol(cluster):
    cluster.issue("leaver")
    plain = socket.create_connection(("127.0.0.1", cluster.ports[2]), 30)
    with (
        cluster.frames("leaver", 2) as frames,
        cluster.context("leaver").wrap_socket(plain, server_hostname="127.0.0.1") as web,
    ):
        frames.ask(watch("quiet"))
        web.sendall(b"GET /version HTTP/1.1\r\nHost: x\r\n\r\n")
        assert b" 200 " in web.recv(4096)
        raftctl("tls", "deny", "leaver", node=cluster[1])
        while (answer := frames.receive()).id:
            pass
        assert answer.error.details["reason"] == "unauthenticated"
        assert frames.receive() is None
        with contextlib.suppress(ConnectionError):
            while web.recv(4096):
                pass
    raftctl("tls", "deny", "--allow", "leaver", node=cluster[1])


def test_deny_does_not_claim_a_member_that_has_not_applied_it(cluster):
    stopped = cluster[cluster.follower()]
    leader = cluster[cluster.leader()]
    stopped.signal(signal.SIGSTOP)
    try:
        ran = on(leader, "--json", "--timeout", "2s", "tls", "deny", "late")
    finally:
        stopped.signal(signal.SIGCONT)
    assert (ran.code, ran.json["error"]["outcome"]) == (7, "applied")
    assert stopped.id in ran.data["unconfirmed"]
    raftctl("tls", "deny", "--allow", "late", node=leader)


def test_deny_works_during_the_disk_alarm():
    with running_cluster(1) as full:
        full[1].terminate()
        full[1].arguments += ["--min-free-disk", "9999GiB"]
        full[1].start()
        wait_for("the alarm", lambda: "QUOTA" in on(full[1], "--timeout=1s", "propose", "x").err)
        assert raftctl("tls", "deny", "thief", node=full[1])["denied"] == ["thief"]


def test_deny_names_what_it_cannot_match(cluster):
    ran = on(cluster[1], "tls", "deny", "two words")
    assert (ran.code, "not the name of a client" in ran.err) == (2, True)
    assert on(cluster[1], "tls", "deny", f"{cluster.tls}/node-1.crt").code == 2
    ran = on(cluster[1], "--timeout=30s", "tls", "deny", "client-reader", f"--dir={cluster.tls}")
    assert "is it reader?" in ran.err
    raftctl("tls", "deny", "--allow", "client-reader", node=cluster[1])


@pytest.mark.long
def test_a_connection_ends_when_its_certificate_expires():
    with Secured(1) as one:
        clients = Authority(one.tls, "client-ca")
        one.start()
        days = (time.time() + 10 - clients.certificate.not_valid_after_utc.timestamp()) / 86400 + 30
        clients.issue("raftd-client://blue/ro/brief", file="client-brief", days=days)
        with one.frames("brief") as frames, contextlib.suppress(ConnectionError):
            frames.ask(watch("quiet"))
            while frames.receive() is not None:
                pass
        with one.frames("brief") as frames, pytest.raises(ssl.SSLError, match="EXPIRED"):
            frames.receive()


@pytest.mark.parametrize(
    ("name", "alert", "reason"),
    [
        ("stranger", "UNKNOWN_CA", "unable to get local issuer certificate"),
        ("", "CERTIFICATE_REQUIRED", "peer did not return a certificate"),
    ],
)
def test_a_refused_client_gets_the_reason_and_is_logged_and_counted(cluster, name, alert, reason):
    Authority(cluster.tls, "other").issue("raftd-client://blue/admin/x", file="client-stranger")
    before = cluster[3].status().counters["refused_client_connections"]
    with cluster.frames(name, 3) as frames, pytest.raises(ssl.SSLError, match=alert):
        frames.receive()
    assert cluster[3].status().counters["refused_client_connections"] == before + 1
    line = logged(cluster[3], "client connection refused")[-1]
    assert (line["reason"], line["host"]) == (reason, "127.0.0.1")


def test_a_client_without_tls_is_not_kept_waiting(cluster):
    with socket.create_connection(("127.0.0.1", cluster.ports[3]), 30) as sock:
        sock.sendall(b"GET /version HTTP/1.1\r\n\r\n")
        with contextlib.suppress(ConnectionError):
            assert sock.recv(100) == b""
    assert logged(cluster[3], "client connection refused")[-1]["reason"] == "http request"


def test_the_node_names_mistakes_of_the_client(cluster):
    plaintext = cluster.url(3).replace("https", "http")
    assert run_ctl("--endpoint", plaintext, "--timeout=1s", "health").code == 3
    doubting = ssl.create_default_context(cafile=cluster.tls / "client-ca.crt")
    with pytest.raises(ssl.SSLCertVerificationError):
        doubting.wrap_socket(
            socket.create_connection(("127.0.0.1", cluster.ports[3]), 30),
            server_hostname="127.0.0.1",
        )
    for reason in ("wrong version number", "tlsv1 alert unknown ca"):
        wait_for(reason, lambda reason=reason: reason in cluster[3].log_path.read_text())


# --- limits and the audit log -----------------------------------------------------------------


def logged(node, event):
    lines = map(json.loads, node.log_path.read_text().splitlines())
    return [line for line in lines if line["event"] == event]


def test_writes_and_large_reads_are_logged_without_values(cluster):
    serial = cluster.issue("audited", "--read-write")["serial"]
    with cluster.frames("audited") as frames:
        written = frames.ask(propose(kv.put("z/1", "classified" * 1000)))
        frames.ask(query(kv.get("z/1")))
        frames.ask(query(kv.range_("z/")))
    put, read = (line for line in logged(cluster[1], "client request") if line["serial"] == serial)
    revision = kv.read_result(written.propose.result).revision
    assert (put["verb"], put["key"], put["revision"]) == ("put", "z/1", revision)
    assert put["rights"] == "writer"
    assert (put["client"], put["role"], put["result"]) == ("audited", "write", "ok")
    assert (read["verb"], read["key"]) == ("range", "z/")
    assert "classified" not in cluster[1].log_path.read_text()


def test_the_claim_of_a_lock_is_logged_with_its_key(cluster):
    serial = cluster.issue("claimant", "--read-write")["serial"]
    context = cluster.context("claimant")
    connection = http.client.HTTPSConnection("127.0.0.1", cluster.ports[1], context=context)
    with contextlib.closing(connection):
        name = base64.b64encode(b"audited").decode()
        connection.request("POST", "/v3/lock/lock", json.dumps({"name": name}))
        assert connection.getresponse().status == 200
    (claim,) = (
        line
        for line in logged(cluster[1], "client request")
        if line["serial"] == serial and line["verb"] == "txn"
    )
    assert claim["key"].startswith("audited/")


def test_the_limits_of_the_admin_socket_apply(cluster):
    cluster.issue("greedy")
    with contextlib.ExitStack() as stack:
        for _ in range(limits.ADMIN_CONNECTIONS_READER_MAX):
            frames = stack.enter_context(cluster.frames("greedy"))
            assert frames.ask(Request(hello={})).hello.access == "ro"
        assert stack.enter_context(cluster.frames("greedy")).receive().error.code == "OVERLOADED"
    with cluster.frames("writer") as frames:
        assert frames.ask(propose(bytes(3 * 2**20))).error.code == "TOO_LARGE"
        assert not frames.ask(Request(hello={})).error.code


def test_cancelled_streams_do_not_fill_the_pipeline(cluster):
    with cluster.frames("writer") as frames:
        for _ in range(limits.ADMIN_PIPELINE_MAX // 100 + 1):
            waits = [
                frames.send(admin.wait_for("applied", index=2**40).request) for _ in range(100)
            ]
            cancels = {frames.send(Request(cancel={"id": each})) for each in waits}
            while cancels:
                cancels.remove(frames.receive().id)
        assert not frames.ask(Request(hello={})).error.code


@pytest.mark.long
def test_half_a_frame_ends_its_connection(cluster):
    with cluster.frames("writer") as frames:
        frames.sock.settimeout(STALL_SECONDS + DEADLINE)
        frames.sock.sendall(b"\0\0\1\0half")
        error = frames.receive().error
    assert (error.code, error.outcome) == ("CONNECT", 2)


def test_without_tls_the_first_byte_chooses_the_frames():
    port = free_port()
    with running_cluster(1, "--insecure-clients", "--client-listen", f"http://127.0.0.1:{port}"):
        with contextlib.closing(
            Frames(socket.create_connection(("127.0.0.1", port), 30))
        ) as frames:
            assert frames.ask(propose(b"x", machine="")).propose.index
            assert frames.ask(Request(snapshot_save={})).error.code == "PERMISSION"
        assert raftctl("--endpoint", f"http://127.0.0.1:{port}", "kv", "put", "a", "1")["succeeded"]


# --- raftctl and raftwire ---------------------------------------------------------------------


def flags(cluster, name):
    files = cluster.files(name)
    return [f"--cacert={files['cacert']}", f"--cert={files['cert']}", f"--key-file={files['key']}"]


def test_raftctl_asks_the_first_endpoint_that_answers(cluster):
    follower, nobody = cluster.follower(), f"127.0.0.1:{free_port()}"
    endpoints = ["--endpoint", nobody, "--endpoint", cluster.url(follower)]
    assert raftctl(*endpoints, *flags(cluster, "reader"), "status")["id"] == follower
    members = raftctl(*endpoints, *flags(cluster, "reader"), "member", "list")["members"]
    assert [each["client_url"] for each in members] == [cluster.url(n) for n in cluster.nodes]
    error = raftctl(*endpoints, *flags(cluster, "reader"), "kv", "put", "a", "1", expect=3)
    assert "--read-write" in error["hint"]


def test_raftctl_names_what_is_missing_for_an_endpoint(cluster):
    for arguments, words in [
        (["--endpoint", cluster.url(1)], "needs a client certificate"),
        (["--endpoint", cluster.url(1), "--id", "1"], "either --id or --endpoint"),
        (["--endpoint", "/run/raftd/1.sock"], "--socket"),
        (["--endpoint", cluster.url(1), "--cert", "/nowhere"], "/nowhere"),
    ]:
        ran = run_ctl(*arguments, "status")
        assert (ran.code, words in ran.err) == (2, True), ran
    assert "--cert is not used" in on(cluster[1], *flags(cluster, "reader"), "status").err


def test_locks_work_within_a_prefix(cluster):
    with Client(cluster.url(1), timeout=30, **cluster.files("a-writer")) as client:
        with client.lock("a/job", ttl=60) as lock:
            client.kv.put("a/done", "yes", fence=lock)
            assert client.holder("a/job").create_revision == lock.token
        with pytest.raises(Exception, match="limited to keys"), client.lock("b/job", ttl=60):
            pytest.fail("it holds a lock of another prefix")


@needs("etcdctl")
def test_the_prefix_holds_over_grpc(cluster):
    def etcdctl(name, *words):
        files = [f"--{option}={file}" for option, file in cluster.files(name).items()]
        command = ["etcdctl", f"--endpoints={cluster.url(1)}", "--command-timeout=30s", *files]
        return subprocess.run(
            [*command, *words],
            env=os.environ | {"ETCDCTL_API": "3"},
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )

    lease = etcdctl("b-writer", "lease", "grant", "600").stdout.split()[1]
    assert etcdctl("b-writer", "put", "b/leased", "x", f"--lease={lease}").returncode == 0
    assert "b/leased" in etcdctl("b-writer", "lease", "timetolive", "--keys", lease).stdout
    assert etcdctl("a-writer", "lock", "a/grpc", "true").returncode == 0
    for words in (
        ["get", "b/secret"],
        ["get", "--from-key", "a/"],
        ["lease", "revoke", lease],
        ["lock", "b/job", "true"],
        ["compaction", "2"],
    ):
        assert etcdctl("a-writer", *words).returncode != 0, words
    assert lease not in etcdctl("a-writer", "lease", "list").stdout
    assert "expired" in etcdctl("a-writer", "lease", "timetolive", "--keys", lease).stdout


def test_expiry_warnings_are_relative_to_the_certificate_lifetime():
    with Secured(1) as one:
        raftctl("tls", "issue", "1", "--renew", "--days", "3", "--dir", one.tls)
        one.start()
        assert on(one[1], "--timeout=30s", "wait", "healthy").code == 0
        findings = on(one[1], "doctor", "--json").data["findings"]
        assert {each["state"] for each in findings if each["check"] == "tls"} == {"ok"}


def test_a_suspended_member_does_not_refuse_by_a_cluster_version_that_has_risen():
    with Secured(3, "--election-timeout", "10s") as own:
        own.issue("a-writer", *CLIENTS["a-writer"])
        own[2].start("--max-cluster-version", "1")
        own.start()
        run_ctl("-s", str(own[1].socket), "transfer-leader", "1")
        own.catch_up()
        with own.frames("a-writer", 3) as confined, own.frames("admin", 3) as free:
            request = propose(kv.put("a/1", "x"))
            for frames in (confined, free):
                error = frames.ask(request).error
                assert (error.code, error.retryable) == ("UNSUPPORTED", False)
            own[3].signal(signal.SIGSTOP)
            for frames in (confined, free):
                frames.send(request)
            own[2].kill()
            own[2].start()
            with own.client(1, timeout=30) as client:
                wait_for("the raise", lambda: "version raised" in own[1].log_path.read_text())
                client.kv.put("a/1", "y")
            own[3].signal(signal.SIGCONT)
            errors = [frames.receive().error for frames in (confined, free)]
            assert [error.message for error in errors if error.code and not error.retryable] == []
