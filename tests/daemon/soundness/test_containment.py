"""An outvoted member answers nothing and passes nothing on; the others serve as before."""

import base64
import http.client
import json
import os
import subprocess
import sys

import pytest

from raftctl.commands import snapshot
from raftwire import AdminError, Client, Code, admin
from raftwire.errors import Outcome
from tests.daemon.soundness.incident import Incident, fetch, is_withheld, logged, serves
from tests.harness import faulty
from tests.harness.ctl import on, raftctl, run_ctl
from tests.harness.needs import needs
from tests.harness.processes import DEADLINE, environment, wait_for
from tests.releases import FOURTH
from tests.releases.upgrade import mixed

KEY = base64.b64encode(b"balance").decode()


@pytest.fixture(scope="module")
def cluster():
    """Node 3 is outvoted."""
    with Incident() as made:
        made.start()
        made.lead(1)
        made.outvote(3)
        yield made


CALLS = {
    "linearizable read": lambda client: client.kv.get("balance"),
    "stale read": lambda client: client.kv.get("balance", consistency="stale"),
    "read index": lambda client: client.read_index(),
    "write": lambda client: client.kv.put("refused", "x"),
    "write with a key": lambda client: client.kv.put("refused", "x", idempotency_key="k"),
    "outcome": lambda client: client.outcome("k"),
    "watch": lambda client: next(client.kv.watch("balance", start_revision=1)),
    "log": lambda client: next(client.log_read(applied=True)),
    "lease": lambda client: client.call(admin.leases([1])),
    "holder of a lock": lambda client: client.holder("job"),
}
FOR_ADMINISTRATORS = {
    "campaign": lambda client: client.campaign(),
    "snapshot": lambda client: client.snapshot_create(),
    "backup": lambda client: client.snapshot_save(len),
    "stale backup": lambda client: client.snapshot_save(len, allow_stale=True),
}


@pytest.mark.parametrize("way", ["socket", "frames"])
def test_it_refuses_every_request_for_data(cluster, way):
    endpoint = str(cluster[3].socket) if way == "socket" else cluster.url(3)
    for name, call in (CALLS | FOR_ADMINISTRATORS if way == "socket" else CALLS).items():
        with (
            Client(endpoint, timeout=DEADLINE, discover=False) as client,
            pytest.raises(AdminError) as refused,
        ):
            call(client)
        error = refused.value
        assert (error.code, error.outcome) == (Code.OUTVOTED, Outcome.NOT_APPLIED), name
        assert "node 3 is outvoted" in error.message
        assert "raftctl repair" in error.hint
    with cluster[1].client(DEADLINE) as client:
        assert client.kv.get("refused") is None


ETCD_CALLS = {
    "kv/range": {"key": KEY, "serializable": True},
    "kv/put": {"key": KEY, "prev_kv": True},
    "kv/deleterange": {"key": KEY, "prev_kv": True},
    "kv/txn": {"success": [{"request_range": {"key": KEY, "serializable": True}}]},
    "lease/grant": {"TTL": 60},
    "lease/timetolive": {"ID": 1, "keys": True},
    "lease/leases": {"": ""},
    "lease/keepalive": {"ID": 1},
    "lock/lock": {"name": KEY},
    "election/leader": {"name": KEY},
    "election/observe": {"name": KEY},
    "watch": {"create_request": {"key": KEY, "start_revision": 1}},
}


@pytest.mark.parametrize("path", ETCD_CALLS)
def test_it_refuses_etcds_json(cluster, path):
    status, text = fetch(cluster.client_ports[3], f"/v3/{path}", ETCD_CALLS[path])
    assert "outvoted" in text, (status, text)
    assert base64.b64encode(faulty.WRONG).decode() not in text


# In a process of its own, because one that has used grpcio cannot fork any more.
OVER_GRPC = """
import json, sys, grpc
from tests.etcd.grpc_client import GrpcClient
with GrpcClient(sys.argv[1]) as client:
    for path, body in json.loads(sys.argv[2]).items():
        try:
            print(path, client.post(path, body))
        except grpc.RpcError as error:
            print(path, error.code().name)
"""


@pytest.mark.long
def test_it_refuses_grpc(cluster):
    paths = ("kv/range", "kv/put", "kv/txn", "lease/timetolive", "election/leader")
    calls = json.dumps({path: ETCD_CALLS[path] for path in paths})
    command = [sys.executable, "-c", OVER_GRPC, cluster.address(3), calls]
    lines = subprocess.check_output(command, env=environment(), text=True).splitlines()
    assert lines == [f"{path} UNAVAILABLE" for path in paths]


def test_only_its_own_probes_fail(cluster):
    assert [cluster.probes(node_id) for node_id in (1, 2, 3)] == [{200}, {200}, {503}]
    assert "is outvoted" in fetch(cluster.metrics_ports[3], "/readyz")[1]
    # A restart would not help.
    assert fetch(cluster.metrics_ports[3], "/livez")[0] == 200
    assert fetch(cluster.client_ports[3], "/livez")[0] == 200


def test_every_member_names_it_and_the_remedy(cluster):
    for node in cluster.nodes.values():
        for command in ("health", "doctor", "verify"):
            ran = on(node, command)
            assert "node 3 is outvoted" in ran.out + ran.err, (command, ran)
            assert "on node 3: raftctl repair" in ran.out + ran.err, (command, ran)
        assert on(node, "verify").code == 9
        assert on(node, "status").code == on(node, "member", "list").code == 0
        metrics = fetch(cluster.metrics_ports[node.id], "/metrics")[1]
        cause = "outvoted" if node.id == 3 else "data_differs"
        assert f'\nraftd_health_reason{{cause="{cause}"}} 1\n' in metrics


@pytest.mark.parametrize("way", ["socket", "frames"])
def test_a_client_that_knows_other_members_moves_on(cluster, way):
    endpoints = [str(cluster[n].socket) if way == "socket" else cluster.url(n) for n in (3, 2)]

    def connect():
        return Client(endpoints, timeout=DEADLINE)

    for consistency in ("linearizable", "stale"):
        with connect() as client:
            assert client.kv.get("balance", consistency=consistency).value == b"right"
    with connect() as client:
        assert client.kv.put("moved", way).revision
    with connect() as client:
        assert next(client.kv.watch("balance", start_revision=1)).kv.value == b"right"
    with connect() as client, client.lock("job", timeout=DEADLINE) as lock:
        assert lock.token


def test_raftctl_moves_on(cluster):
    sockets = ("-s", str(cluster[3].socket), "-s", str(cluster[1].socket))
    assert run_ctl(*sockets, "kv", "get", "balance").out.strip() == "right"
    alone = on(cluster[3], "kv", "get", "balance")
    assert (alone.code, alone.out) == (9, "")


@needs("etcdctl")
def test_etcdctl_moves_on(cluster):
    def etcdctl(ids, *words):
        endpoints = ",".join(map(cluster.url, ids))
        command = ["etcdctl", "--endpoints", endpoints, "--command-timeout", "30s", *words]
        variables = {"PATH": os.environ["PATH"], "ETCDCTL_API": "3"}
        return subprocess.run(command, env=variables, capture_output=True, text=True, check=False)

    for _ in range(6):  # It chooses an endpoint at random.
        assert etcdctl((3, 1), "get", "balance", "--print-value-only").stdout == "right\n"
    assert etcdctl((1, 2), "endpoint", "health").returncode == 0


@pytest.mark.long
def test_a_client_of_0_3_0_moves_on(cluster):
    program = (
        "import sys, raftwire\n"
        "for call in (lambda kv: kv.get('balance').value, lambda kv: kv.put('old', '').succeeded,"
        " lambda kv: next(kv.watch('balance', start_revision=1)).kv.value):\n"
        "    print(call(raftwire.Client(sys.argv[1:], timeout=30).kv))"
    )
    for endpoints in ([cluster[3].socket, cluster[1].socket], [cluster.url(3), cluster.url(1)]):
        ran = mixed.run(FOURTH, "-c", program, *endpoints)
        assert ran.stdout.split() == ["b'right'", "True", "b'right'"], ran.stderr
    alone = mixed.ctl(FOURTH, cluster[3], "--timeout", "2s", "kv", "get", "balance")
    assert alone.returncode
    assert "node 3 is outvoted" in alone.stderr


def test_a_backup_leaves_it_only_by_force_and_to_a_new_file(cluster, short_dir):
    night, evidence = short_dir / "night", short_dir / "evidence"
    assert not raftctl("snapshot", "save", night, node=cluster[1])["outvoted"]
    before = night.read_bytes()
    replacing = (["--force", night], ["--force", "--discard-history", night])
    for words in ([evidence], ["--stale", evidence], *replacing):
        error = raftctl("snapshot", "save", *words, node=cluster[3], expect=9)
        assert error["code"] == "OUTVOTED"
    assert on(cluster[3], "snapshot", "save", "-").out == ""
    assert (night.read_bytes(), sorted(short_dir.iterdir())) == (before, [night])
    ran = on(cluster[3], "snapshot", "save", "--force", str(evidence))
    assert ran.code == 0
    assert "OUTVOTED" in ran.out
    assert "verified" not in ran.out


def test_a_forced_backup_keeps_a_file_that_another_host_has_saved(cluster, short_dir, monkeypatch):
    night = short_dir / "night"
    monkeypatch.setattr(snapshot, "_compare", lambda *_: night.write_bytes(b"sound"))
    error = raftctl("snapshot", "save", "--force", night, node=cluster[3], expect=9)
    assert error["code"] == "OUTVOTED"
    assert (night.read_bytes(), sorted(short_dir.iterdir())) == (b"sound", [night])


@pytest.mark.long
def test_a_disputed_state_replaces_no_backup_either(short_dir):
    night = short_dir / "night"
    with Incident() as disputed:
        disputed.start_in_dispute()
        raftctl("snapshot", "save", night, node=disputed[1])
        before = night.read_bytes()
        for flag in ("--force", "--discard-history"):
            raftctl("snapshot", "save", flag, night, node=disputed[3], expect=4)
    assert night.read_bytes() == before


def test_it_confirms_no_denial(cluster):
    error = raftctl("tls", "deny", "thief", node=cluster[1], expect=7)
    assert "not confirmed on node 3;" in error["message"]
    assert "raftctl repair" in error["hint"]


@pytest.mark.long
def test_disputed_members_confirm_no_denial_either():
    with Incident(2, suspects=(2,)) as disputed:
        disputed.start_in_dispute(wrong=2, absent=())
        error = raftctl("tls", "deny", "thief", node=disputed[1], expect=7)
    assert "not confirmed on node 1,2;" in error["message"]
    assert "raftctl verify" in error["hint"]


@pytest.mark.long
def test_a_voter_that_is_down_does_not_hide_the_dispute_from_a_denial():
    with Incident() as disputed:
        disputed.start_in_dispute()
        error = raftctl("tls", "deny", "thief", node=disputed[1], expect=7)
    assert "not confirmed on node 1,2,3;" in error["message"]
    assert "raftctl verify" in error["hint"]


def test_it_is_not_given_the_leadership(cluster):
    for node in cluster.nodes.values():
        error = raftctl("transfer-leader", 3, node=node, expect=4)
        assert "node 3 is outvoted" in error["message"]


@pytest.mark.long
def test_it_stays_outvoted_after_a_restart_also_without_the_others():
    with Incident() as cluster:
        cluster.start()
        cluster.outvote(3)
        for node in cluster.nodes.values():
            node.kill()
        cluster.restart(3)
        assert is_withheld(cluster[3])
        assert cluster.probes(3) == {503}
        # It still votes and stores the log, so the cluster tolerates as many crashes as before.
        cluster[1].start()
        wait_for("node 1 to serve", lambda: serves(cluster[1]))
        wait_for("node 1 to lead", lambda: cluster.settle() == 1)
        cluster.put("later")
        assert is_withheld(cluster[3])
        assert cluster.probes(1) == {200}


@pytest.mark.long
def test_a_leader_hands_over_and_its_watches_end():
    with Incident() as cluster:
        cluster.start()
        cluster.lead(3)
        start = cluster.put("w/0").revision
        connection = http.client.HTTPConnection(cluster.address(3), timeout=DEADLINE)
        connection.request("POST", "/v3/watch", json.dumps({"create_request": {"key": "dw=="}}))
        over_json = connection.getresponse()
        assert "created" in over_json.readline().decode()
        with cluster.client(3, timeout=DEADLINE) as alone, cluster.client(3, 1) as several:
            watches = [
                client.kv.watch("w/", prefix=True, start_revision=start, timeout=DEADLINE)
                for client in (alone, several)
            ]
            log = alone.log_read(follow=True, applied=True, timeout=DEADLINE)
            assert [next(watch).kv.key for watch in watches] == [b"w/0", b"w/0"]
            next(log)
            cluster.outvote(3)
            wait_for("another leader", lambda: cluster.settle() != 3)
            faulty.go_wrong(cluster[3])
            cluster.put("w/1")
            for stream in (watches[0], log):
                with pytest.raises(AdminError, match="outvoted"):
                    list(stream)
            assert next(watches[1]).kv.value == b"right"
        assert "outvoted" in over_json.read().decode()
        connection.close()


@pytest.mark.long
def test_it_passes_on_entries_that_only_it_has_but_never_its_state():
    with Incident(3, "--compact-entries", "10", "--compact-trailing", "10") as cluster:
        cluster.start()
        cluster.lead(1)
        cluster.outvote(3)
        cluster[2].kill()
        for number in range(200):
            cluster.put("count", str(number))
        cluster[1].kill()
        cluster[2].start()
        wait_for("node 2 to serve", lambda: serves(cluster[2]))
        with cluster[2].client(DEADLINE) as client:
            assert client.kv.get("count").value == b"199"
            assert client.kv.get("balance").value == b"right"
        wait_for("node 2 to lead", lambda: cluster.settle() == 2)
        assert not logged(cluster[3], "snapshot sent")


@pytest.mark.long
def test_a_wrong_leader_does_not_overwrite_a_member_that_lags():
    with Incident() as cluster:
        cluster.start_in_dispute(leader=3)
        for number in range(20):
            cluster.put(f"k{number}")
        cluster.compact(3)
        cluster[2].start()
        # It hands over to node 1, which has the entries that make node 2 a witness.
        faulty.wait_until_outvoted(cluster[3])
        wait_for("node 2 to serve", lambda: serves(cluster[2]))
        with cluster[2].client(DEADLINE) as client:
            assert client.kv.get("balance").value == b"right"
