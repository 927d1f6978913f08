"""etcd's API over gRPC, with real clients, on a cluster whose default state machine is ``log``."""

import asyncio
import json
import select
import subprocess
import sys

import aetcd
import grpc
import pytest

from raftwire import AdminError, Code
from tests.etcd.grpc_client import GrpcClient
from tests.etcd.servers import PlainCluster, b64, running_raftd
from tests.harness.ctl import raftctl
from tests.harness.needs import needs
from tests.harness.processes import wait_for

REQUIRE_LEADER = [("hasleader", "true")]


@pytest.fixture(scope="module")
def cluster():
    with running_raftd(3) as found:
        yield found


@pytest.fixture
def client(cluster):
    with GrpcClient(cluster.ports[1].address) as found:
        yield found


@pytest.fixture
def other(cluster):
    with GrpcClient(cluster.ports[2].address) as found:
        yield found


def failure(action):
    with pytest.raises(grpc.RpcError) as raised:
        action()
    return raised.value.code().name, raised.value.details()


def claims(client, name):
    found = client.call("kv/range", key=name + b"/", range_end=name + b"0", sort_target="CREATE")
    return [pair.lease for pair in found.kvs]


def lease(client):
    return client.call("lease/grant", TTL=300).ID


# --- real clients -----------------------------------------------------------------------------


@needs("etcdctl")
def test_etcdctl(cluster):
    one, two = cluster.ports[1].etcdctl, cluster.ports[2].etcdctl
    first = json.loads(one("put", "ctl/a", "1", "-w", "json"))["header"]["revision"]
    assert (
        two("txn", stdin='value("ctl/a") = "1"\n\nput ctl/a 2\nput ctl/b 3\n\n\n')[:7] == "SUCCESS"
    )
    assert one("get", "ctl/", "--prefix", "--order=DESCEND").split() == ["ctl/b", "3", "ctl/a", "2"]
    assert two("get", "ctl/a", f"--rev={first}").split() == ["ctl/a", "1"]
    granted = one("lease", "grant", "60").split()[1]
    assert two("put", "ctl/c", "4", f"--lease={granted}") == "OK\n"
    assert "keepalived with TTL(60)" in two("lease", "keep-alive", "--once", granted)
    assert "[ctl/c]" in one("lease", "timetolive", "--keys", granted)
    assert one("del", "ctl/", "--prefix") == "3\n"
    assert one("member", "list").count("started, node-") == 3
    assert "is healthy" in one("endpoint", "health")
    assert "3.5.13" in one("endpoint", "status")
    assert one("alarm", "list") == ""
    assert "use `raftctl member remove`" in one("member", "remove", "2")


@needs("etcdctl")
def test_locks_of_etcdctl_and_raftwire_exclude_each_other(cluster, client):
    command = cluster.ports[2].etcdctl_command("lock", "shared")
    with cluster.client(timeout=30) as own:
        with own.lock("shared", ttl=60):
            waiting = subprocess.Popen(command, stdout=subprocess.PIPE)
            wait_for("etcdctl to claim the lock", lambda: len(claims(client, b"shared")) == 2)
            assert not select.select([waiting.stdout], [], [], 0)[0]
        with waiting:
            try:
                assert waiting.stdout.readline().startswith(b"shared/")
                with pytest.raises(TimeoutError), own.lock("shared", ttl=60, timeout=0.2):
                    pass
            finally:
                waiting.terminate()
        with own.lock("shared", ttl=60, timeout=60):
            assert len(claims(client, b"shared")) == 1


def test_aetcd_in_a_process_that_also_has_our_messages(cluster):
    async def run():
        async with aetcd.Client("127.0.0.1", cluster.ports[3].number, timeout=30) as etcd:
            watch = await etcd.watch_prefix(b"aetcd/")
            granted = await etcd.lease(60)
            await etcd.put(b"aetcd/a", b"1", lease=granted)
            assert await etcd.replace(b"aetcd/a", b"1", b"2")
            assert (await etcd.get(b"aetcd/a")).value == b"2"
            assert (await granted.refresh()).TTL == 60
            await etcd.delete(b"aetcd/a")
            events = aiter(watch)
            assert [(await anext(events)).kv.value for _ in range(3)] == [b"1", b"2", b""]
            await watch.cancel()
            async with etcd.lock(b"aetcd", ttl=60) as held:
                assert await held.is_acquired()
            assert len([member async for member in etcd.members()]) == 3
            assert [alarm async for alarm in etcd.list_alarms()] == []

    asyncio.run(asyncio.wait_for(run(), 120))


# --- streams ----------------------------------------------------------------------------------


def test_many_watches_share_a_stream_and_progress_comes_after_their_events(client, other):
    with client.stream("watch") as stream:
        for number in range(50):
            stream.send(create_request={"key": b"many/%d" % number})
        assert [stream.next().watch_id for _ in range(50)] == list(range(50))
        stream.send(cancel_request={"watch_id": 7})
        assert stream.next().canceled
        for number in (7, 8, 9):
            other.call("kv/put", key=b"many/%d" % number)
        last = other.call("kv/put", key=b"elsewhere").header.revision
        client.call("kv/range", key=b"elsewhere")
        stream.send(progress_request={})
        *changes, progress = (stream.next() for _ in range(3))
        assert sorted(each.watch_id for each in changes) == [8, 9]
        assert (progress.watch_id, progress.header.revision) == (-1, last)


def test_a_watch_from_a_later_revision_waits(client):
    now = client.call("kv/put", key=b"later").header.revision
    with client.stream("watch") as stream:
        stream.send(create_request={"key": b"later", "start_revision": now + 3})
        assert not stream.next().canceled
        for _ in range(3):
            client.call("kv/put", key=b"later")
        assert [event.kv.mod_revision for event in stream.next().events] == [now + 3]


def test_a_watcher_that_does_not_read_delays_nobody_and_misses_nothing(cluster, client):
    small = {"http2.bdp_probe": 0, "http2.lookahead_bytes": 1024}
    with GrpcClient(cluster.ports[1].address, **small) as slow, slow.stream("watch") as stream:
        stream.send(create_request={"key": b"slow"})
        stream.next()
        written = [client.call("kv/put", key=b"slow", value=bytes(400_000)) for _ in range(8)]
        assert len(slow.call("kv/range", key=b"slow").kvs[0].value) == 400_000
        seen = []
        while len(seen) < 8:
            seen += [event.kv.mod_revision for event in stream.next().events]
        assert seen == [each.header.revision for each in written]


@pytest.mark.long
def test_renewals_on_a_stream_are_answered_in_order(client):
    ids = [lease(client), 999, lease(client)] * 500
    with client.stream("lease/keepalive") as stream:
        for each in ids:
            stream.send(ID=each)
        stream.requests.put(None)
        answers = [(each.ID, each.TTL) for each in stream.responses]
    assert answers == [(each, 0 if each == 999 else 300) for each in ids]


# --- locks and elections ----------------------------------------------------------------------


def test_a_lock_passes_on_in_order_and_waiters_that_leave_take_their_claims(client, other):
    holder, impatient, expiring, patient = (lease(client) for _ in range(4))
    held = client.call("lock/lock", name=b"queue", lease=holder)
    code, _ = failure(lambda: other.call("lock/lock", 1.5, name=b"queue", lease=impatient))
    assert code == "DEADLINE_EXCEEDED"
    waiting = []
    for each in (expiring, patient):
        waiting.append(other.begin("lock/lock", 60, name=b"queue", lease=each))
        wait_for("the claim", lambda each=each: claims(client, b"queue")[-1] == each)
    wait_for("one claim to go", lambda: claims(client, b"queue") == [holder, expiring, patient])
    client.call("lease/revoke", ID=expiring)
    assert failure(waiting[0].result) == ("UNKNOWN", "mutex: session is expired")
    assert client.call("lock/lock", name=b"queue", lease=holder).key == held.key
    assert not waiting[1].done()
    client.call("lock/unlock", key=held.key)
    assert waiting[1].result().key == b"queue/%x" % patient


def test_a_waiter_in_json_takes_its_claim_back_when_its_connection_ends(cluster, client):
    holder, waiter = lease(client), lease(client)
    client.call("lock/lock", name=b"json", lease=holder)
    with cluster.ports[1].connect() as connection:
        body = json.dumps({"name": b64("json"), "lease": waiter})
        connection.request("POST", "/v3/lock/lock", body)
        wait_for("the claim", lambda: claims(client, b"json") == [holder, waiter])
    wait_for("the claim to go", lambda: claims(client, b"json") == [holder])


def test_an_election_is_observed_from_leader_to_leader(cluster, client, other):
    assert failure(lambda: client.call("election/leader", name=b"boss"))[1] == "election: no leader"
    first = client.call("election/campaign", name=b"boss", lease=lease(client), value=b"ann").leader
    second = other.begin("election/campaign", name=b"boss", lease=lease(other), value=b"bob")
    with other.stream("election/observe") as stream:
        stream.send(name=b"boss")
        assert stream.next().kv.value == b"ann"
        for value in (b"ann 2", b"ann 3"):
            client.call("election/proclaim", leader=first, value=value)
        client.call("election/resign", leader=first)
        assert [stream.next().kv.value for _ in range(3)] == [b"ann 2", b"ann 3", b"bob"]
    found = cluster.ports[3].post("election/leader", {"name": b64("boss")})
    assert found["kv"]["key"] == b64(second.result().leader.key)
    refused = failure(lambda: client.call("election/proclaim", leader=first, value=b"late"))
    assert refused[1] == "election: not leader"


# --- limits and ends --------------------------------------------------------------------------


def test_a_request_of_kubernetes_size_fits_and_a_larger_one_ends_only_itself(client):
    client.call("kv/put", key=b"size", value=bytes(1536 * 1024))
    found = failure(lambda: client.call("kv/put", key=b"size", value=bytes(5_000_000)))
    assert found == ("INVALID_ARGUMENT", "etcdserver: request is too large")
    assert len(client.call("kv/range", key=b"size").kvs[0].value) == 1536 * 1024


def test_health_for_probes(cluster, client):
    wait_for("the node to be ready", lambda: client.call("health").status == 1)
    with cluster.ports[1].connect() as connection:
        connection.request("HEAD", "/health")
        answer = connection.getresponse()
        assert (answer.status, answer.read()) == (200, b"")


def test_watches_end_on_a_removed_member_without_a_leader_and_at_a_stop():
    with running_raftd(3, "--election-timeout", "500ms") as cluster:
        ports, create = cluster.ports, {"key": b"k"}
        with (
            GrpcClient(ports[3].address) as client,
            client.stream("watch") as stream,
            cluster[3].client() as own,
        ):
            stream.send(create_request=create)
            stream.next()
            start = own.kv.put("k", "").revision
            events = own.kv.watch("k", start_revision=start, timeout=60)
            next(events), stream.next()
            raftctl("member", "remove", "3", "--yes", node=cluster[1])
            assert failure(stream.next) == ("UNAVAILABLE", "etcdserver: server stopped")
            with pytest.raises(AdminError) as raised:
                next(events)
            assert raised.value.code == Code.NOT_MEMBER
        cluster.settle([1, 2])
        header = {"Grpc-Metadata-hasleader": "true"}
        with (
            GrpcClient(ports[1].address) as client,
            client.stream("watch") as plain,
            client.stream("watch", metadata=REQUIRE_LEADER) as strict,
            ports[1].lines("watch", {"create_request": {"key": b64("k")}}, **header) as lines,
        ):
            for stream in (plain, strict):
                stream.send(create_request=create)
                stream.next()
            assert next(lines)["result"]["created"]
            cluster[2].kill()
            no_leader = ("UNAVAILABLE", "etcdserver: no leader")
            assert failure(strict.next) == no_leader
            assert next(lines)["error"]["message"] == no_leader[1]
            assert failure(lambda: client.call("kv/put", 30, REQUIRE_LEADER, key=b"k")) == no_leader
            stale = {"request_range": {"key": b"k", "serializable": True}}
            assert client.call("kv/txn", success=[stale]).responses[0].response_range.count == 1
            assert cluster[1].terminate() == 0
            assert failure(plain.next) == ("UNAVAILABLE", "etcdserver: server stopped")


def test_the_daemon_does_not_load_http_2_before_it_is_used():
    program = "import sys, raftd.daemon; sys.exit('ngh2' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", program], check=False).returncode == 0


@pytest.mark.long
def test_a_very_deep_request_is_invalid_with_pure_python_protobuf():
    with PlainCluster(1) as cluster:
        cluster[1].variables["PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION"] = "python"
        cluster[1].customize(  # Older versions have no limit of depth.
            "from google.protobuf.internal import decoder\n"
            "getattr(decoder, 'SetRecursionLimit', int)(10_000)\n"
        )
        cluster.start()
        with GrpcClient(cluster.ports[1].address) as client:
            txn = client.channel.unary_unary("/etcdserverpb.KV/Txn")
            with pytest.raises(grpc.RpcError) as refused:
                txn(b"\x5b" * 2000 + b"\x5c" * 2000, 30)
            assert refused.value.code() == grpc.StatusCode.INVALID_ARGUMENT
            client.call("kv/put", key=b"k")
