"""The audit log has a record of every kind of request, however the request ends."""

import base64
import contextlib
import http.client
import json

import pytest

from raftctl.ports import free_port
from raftwire import AdminError, kv
from raftwire.frame import encode_frame
from raftwire.proto.admin_pb2 import MemberChangeRequest, Request
from raftwire.proto.kv_pb2 import KvCommand, KvCommandV0, KvCompare, KvQuery
from tests.harness.processes import wait_for
from tests.harness.secured import Secured


@pytest.fixture(scope="module")
def cluster():
    with Secured(1) as made:
        made.start()
        yield made


def records(cluster, client, **fields):
    lines = cluster[1].log_path.read_text().split("\n")[:-1]
    wanted = {"client": client, **fields}.items()
    return [line for line in map(json.loads, lines) if wanted <= line.items()]


def propose(data, **options):
    return Request(propose={"data": data, **options}, state_machine="kv")


@contextlib.contextmanager
def posted(cluster, client, path, body):
    context = cluster.context(client)
    connection = http.client.HTTPSConnection("127.0.0.1", cluster.ports[1], context=context)
    with contextlib.closing(connection):
        connection.request("POST", f"/v3/{path}", json.dumps(body))
        response = connection.getresponse()
        assert response.status == 200
        yield response


def b64(text):
    return base64.b64encode(text.encode()).decode()


def test_a_change_is_logged_although_its_client_has_left(cluster):
    with cluster.frames("admin") as frames:
        # The change is recorded, and waits for a node that does not exist.
        address = f"127.0.0.1:{free_port()}"
        change = {"kind": MemberChangeRequest.ADD, "id": 9, "addr": address, "wait": True}
        frames.send(Request(member_change=change))
        with cluster[1].client() as client:
            wait_for("the learner", lambda: 9 in client.status().config.learners)
    wait_for("the record", lambda: records(cluster, "admin", verb="member_change"))
    (line,) = records(cluster, "admin", verb="member_change")
    assert (line["event"], line["result"]) == ("admin request", "CONNECTION_LOST_UNKNOWN")


def test_a_burst_of_writes_is_counted_and_hides_no_range_delete(cluster):
    cluster.issue("burst", "--read-write")
    with cluster.frames("burst") as frames:
        for number in range(50):
            frames.send(propose(kv.put(f"burst/{number}", "")))
        harmless = KvCompare(key=b"other", version=0)
        frames.ask(propose(kv.txn([harmless], [kv.delete("burst/", prefix=True)])))
    assert records(cluster, "burst", verb="txn", recorded="kv_delete_range")

    def accounted_for():
        return sum(("verb" in line) + line.get("left_out", 0) for line in records(cluster, "burst"))

    wait_for("the number of the others", lambda: accounted_for() == 51)


def test_a_record_names_its_subject(cluster):
    with cluster.frames("admin") as frames:
        frames.ask(propose(kv.txn([], [kv.txn([], [], [kv.put("nested", "")])])))
        frames.ask(propose(kv.lease_revoke(77)))
        frames.ask(propose(kv.deny(["thief"], allow=True)))
        frames.ask(propose(kv.put("unawaited", ""), wait="WAIT_NONE"))
    assert records(cluster, "admin", verb="txn", key="nested")
    assert records(cluster, "admin", verb="lease_revoke", lease=77)
    assert records(cluster, "admin", verb="deny", names=["thief"], allow=True)
    assert records(cluster, "admin", key="unawaited", result="proposed")


def test_one_refusal_hides_no_refusal_of_another_kind(cluster):
    cluster.issue("curious")
    with cluster.frames("curious") as frames:
        frames.ask(Request(events={}))
        frames.ask(Request(snapshot_save={}))
    assert [line["verb"] for line in records(cluster, "curious")] == ["events", "snapshot_save"]


def test_the_end_of_a_denied_clients_watch_is_logged(cluster):
    cluster.issue("watcher")
    with posted(cluster, "watcher", "watch", {"create_request": {"key": b64("x")}}) as stream:
        stream.readline()
        with cluster.frames("admin") as frames:
            frames.ask(propose(kv.deny(["watcher"])))
        stream.read()
    assert records(cluster, "watcher", event="admin client refused")


def test_the_ranges_of_a_transaction_count_as_one_read(cluster):
    cluster.issue("exporter")
    with cluster.frames("admin") as frames:
        frames.ask(propose(kv.txn([], [kv.put(f"many/{number}", "") for number in range(400)])))
    step = {"request_range": {"key": b64("many/"), "range_end": b64("many0")}}
    with posted(cluster, "exporter", "kv/txn", {"success": [step] * 4}) as response:
        response.read()
    assert len(records(cluster, "exporter", verb="range", key="many/")) == 1


def test_commands_in_the_encoding_of_the_first_release_have_their_own_names(cluster):
    with cluster.frames("admin") as frames:
        for command in (
            KvCommandV0(cas={"key": b"old/1", "absent": True, "put": b"v"}),
            KvCommandV0(delete_range={"key": b"old/2", "prefix": True}),
        ):
            frames.ask(propose(command.SerializeToString()))
    assert records(cluster, "admin", verb="cas", key="old/1")
    assert records(cluster, "admin", verb="delete_range", key="old/2", prefix=True)


def test_a_local_administrators_record_names_its_subject(cluster):
    with cluster[1].client() as client:
        client.propose(kv.deny(["burglar"]), state_machine="kv")
    lines = map(json.loads, cluster[1].log_path.read_text().splitlines())
    assert [line["names"] for line in lines if line.get("verb") == "kv_deny"] == [["burglar"]]


def test_watches_and_renewals_are_logged_in_every_protocol(cluster):
    for client in ("framed", "posting"):
        cluster.issue(client, "--read-write")
    with cluster.frames("framed") as frames:
        for _ in range(3):
            frames.ask(Request(leases={"ids": [5], "renew": True}))
        frames.ask(Request(watch={"data": kv.watch("seen")}, state_machine="kv"))
    with posted(cluster, "posting", "lease/keepalive", {"ID": 5}) as response:
        response.read()
    with posted(cluster, "posting", "watch", {"create_request": {"key": b64("seen")}}) as stream:
        stream.readline()
    for client in ("framed", "posting"):
        assert len(records(cluster, client, verb="renew", leases=[5])) == 1
        assert len(records(cluster, client, verb="watch", key="seen")) == 1


@pytest.mark.parametrize("consistency", ["LINEARIZABLE", "STALE"])
def test_a_large_read_is_logged_although_another_request_has_its_id(cluster, consistency):
    cluster.issue(name := consistency.lower(), "--read-write")
    wanted = KvQuery(range={"key": b"large/", "prefix": True}).SerializeToString()
    read = Request(id=7, query={"data": wanted, "consistency": consistency}, state_machine="kv")
    other = Request(id=7, query={"data": kv.get("none")}, state_machine="kv")
    with cluster.frames(name) as frames:
        frames.ask(propose(kv.put("large/1", "v" * 10_000)))
        frames.sock.sendall(b"".join(encode_frame(r.SerializeToString()) for r in (read, other)))
        assert max(frames.receive().ByteSize() for _ in range(2)) > 10_000
    assert len(records(cluster, name, verb="range", key="large/")) == 1


def test_a_large_read_of_claims_is_logged(cluster):
    cluster.issue("claimant", "--read-write")
    with cluster[1].client() as client, client.lock("big", "v" * 10_000, ttl=60):
        name = client.holder("big").key.rpartition(b"/")[0]
        wanted = KvQuery(claims={"name": name}).SerializeToString()
        with cluster.frames("claimant") as frames:
            answer = frames.ask(Request(query={"data": wanted}, state_machine="kv"))
    assert answer.ByteSize() > 10_000
    assert records(cluster, "claimant", verb="query", state_machine="kv")


def test_a_large_read_of_a_leases_keys_is_logged(cluster):
    cluster.issue("lister", "--read-write")
    with posted(cluster, "lister", "lease/grant", {"ID": 4711, "TTL": 600}) as response:
        response.read()
    for half, expected in ("a", 0), ("b", 1):
        puts = [kv.put(f"leased/{half}{n}", "", lease=4711) for n in range(500)]
        with cluster.frames("lister") as frames:
            frames.ask(propose(kv.txn([], puts)))
        with posted(cluster, "lister", "lease/timetolive", {"ID": 4711, "keys": True}) as response:
            response.read()
        assert len(records(cluster, "lister", verb="query", lease=4711)) == expected


def test_a_large_read_in_a_transaction_that_writes_is_logged(cluster):
    for client in ("sly", "slier"):
        cluster.issue(client, "--read-write")
    with cluster.frames("sly") as frames:
        for half in "ab":
            frames.ask(propose(kv.txn([], [kv.put(f"all/{half}{n:03}", "") for n in range(500)])))
        read = KvCommand(range={"key": b"all/", "prefix": True}).SerializeToString()
        frames.ask(propose(kv.txn([], [kv.put("harmless", ""), read])))
    assert records(cluster, "sly", verb="range", key="all/a000", range_end="all/b499\0")
    steps = [
        {"request_put": {"key": b64("harmless")}},
        {"request_range": {"key": b64("all/"), "range_end": b64("all0")}},
    ]
    with posted(cluster, "slier", "kv/txn", {"success": steps}) as response:
        response.read()
    assert records(cluster, "slier", verb="range", key="all/", range_end="all0")


@pytest.mark.sample(1)
@pytest.mark.parametrize("version", [3, 4])
def test_a_malformed_transaction_is_logged_as_a_delete_only_if_it_is_one(version):
    truncated = kv.put("k", "secret!")[:-1]
    command = KvCommandV0(delete_range={"key": b"\n\x01k", "range_end": truncated})
    request = propose(command.SerializeToString())
    with Secured(1, "--max-cluster-version", str(version)) as cluster:
        cluster.start()
        with cluster[1].client() as client, cluster.frames("admin") as frames:
            wait_for("the version", lambda: client.status().versions.cluster_version == version)
            with contextlib.suppress(AdminError):
                client.propose(request.propose.data, state_machine="kv")
            frames.ask(request)
        (line,) = wait_for("the record", lambda: records(cluster, "admin", event="client request"))
        log = cluster[1].log_path.read_text()
    found = line["verb"], line["result"], log.count("kv_delete_range")
    assert found == (("delete_range", "ok", 2) if version == 3 else ("propose", "REFUSED", 0))
    assert version == 3 or "secret" not in log


@pytest.mark.sample(1)
@pytest.mark.parametrize("is_nested", [False, True])
@pytest.mark.parametrize("is_split", [False, True])
def test_a_delete_that_only_cluster_version_1_can_read_is_logged(is_nested, is_split):
    delete = kv.delete("gone/", prefix=True)
    first, last = (kv.txn(success=[delete]), kv.txn()) if is_nested else (delete, b"\x12\x00")
    command = first + b"\x4a\x00" + last if is_split else b"\x4a\x01\xff" + first
    with Secured(1, "--state-machine", "kv", "--max-cluster-version", "1") as cluster:
        cluster.start()
        with cluster[1].client() as client, cluster.frames("admin") as frames:
            client.propose(command)
            frames.ask(propose(command))
        (line,) = wait_for("the record", lambda: records(cluster, "admin", event="client request"))
        log = cluster[1].log_path.read_text()
    assert line["verb"] == ("txn" if is_nested else "delete_range")
    assert (log.count("kv_delete_range"), log.count("gone/")) == (2, 2)
