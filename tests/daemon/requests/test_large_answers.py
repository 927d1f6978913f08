"""Whatever a node has accepted, it can deliver: results, errors and revisions above a frame."""

import asyncio
import os
import subprocess
from itertools import islice

import pytest

from raftwire import AdminError, AsyncClient, Code, admin, kv
from raftwire.errors import Outcome
from raftwire.limits import MIB
from tests.etcd.grpc_client import GrpcClient
from tests.etcd.servers import PlainCluster, b64
from tests.harness.processes import DEADLINE, environment, wait_for
from tests.releases.build import build, clean_environment

MACHINE = """
from raftd.state_machine.interface import ChangePage, CommandRefused, StateMachine

class Echo(StateMachine):
    name = "echo"

    def apply(self, context, command):
        return self.query(context, command)

    def query(self, reader, request):
        if request == b"refuse":
            raise CommandRefused("no" * 5_000_000, reason="verbose")
        return b"0123456789" * int(request)

    def changes(self, reader, request, start):
        return ChangePage(self.query(reader, request), start + 2, more=False, empty=start > 0)
"""
LARGE = b"0123456789" * 1_000_000
KEYS = [b"u/%016000d" % number for number in range(600)]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    site = tmp_path_factory.mktemp("site")
    (site / "echo.py").write_text(MACHINE)
    (info := site / "echo-1.0.dist-info").mkdir()
    (info / "METADATA").write_text("Metadata-Version: 2.1\nName: echo\nVersion: 1.0\n")
    (info / "entry_points.txt").write_text("[raftd.state_machine]\necho = echo:Echo\n")
    with PlainCluster(2, "--state-machine", "echo", "--election-timeout", "5s") as cluster:
        for node in cluster.nodes.values():
            node.variables["PYTHONPATH"] = f"{site}{os.pathsep}{environment()['PYTHONPATH']}"
        cluster.start()
        for node in cluster.nodes.values():
            with node.client(DEADLINE) as client:
                wait_for("cluster version 4", lambda: client.hello().cluster_version == 4)
        yield cluster


@pytest.fixture
def client(cluster):
    with cluster.client(cluster.follower(), timeout=DEADLINE) as client:
        yield client


@pytest.fixture
def old_protocol(monkeypatch):
    monkeypatch.setattr(admin, "PROTOCOL_MAX", 2)


@pytest.fixture(scope="module")
def large_revision(cluster):
    """A delete whose keys exceed a frame; a put follows it."""
    with cluster.client(timeout=DEADLINE) as client:
        for at in range(0, len(KEYS), 100):
            client.kv.txn(success=[kv.put(key, "") for key in KEYS[at : at + 100]])
        revision = client.kv.delete("u/", prefix=True, atomic=True).revision
        client.kv.put("u/last", "")
        return revision


@pytest.mark.long
def test_results_and_errors_of_any_size_arrive(client):
    assert client.propose(b"1000000").result == LARGE
    assert client.query(b"1000000").result == LARGE
    with pytest.raises(AdminError) as raised:
        client.propose(b"refuse")
    assert (raised.value.code, len(raised.value.message)) == (Code.REFUSED, 10_000_000)


def test_a_large_answer_does_not_disturb_the_others_of_its_connection(cluster):
    async def run():
        async with AsyncClient(f"http://{cluster.ports[1].address}", timeout=DEADLINE) as client:
            return await asyncio.gather(*(client.query(b"%d" % size) for size in sizes))

    sizes = (1, 1_000_000, 2, 900_000, 3)
    assert [each.result for each in asyncio.run(run())] == [LARGE[: 10 * size] for size in sizes]


def test_a_large_result_is_relayed_from_the_leader(client):
    while True:
        try:
            reply = client.propose(b"1000000", expect_index=client.read_index().index + 1)
            break
        except AdminError as error:
            if error.code != Code.PRECONDITION:  # Else the leader has appended an entry of its own.
                raise
    assert reply.result == LARGE


@pytest.mark.usefixtures("old_protocol")
def test_an_earlier_client_learns_the_outcome_of_what_it_cannot_receive(client):
    with pytest.raises(AdminError, match="was applied as entry") as raised:
        client.propose(b"1000000")
    assert (raised.value.code, raised.value.outcome) == (Code.TOO_LARGE, Outcome.APPLIED)
    with pytest.raises(AdminError, match=r"nono.*truncated") as raised:
        client.propose(b"refuse")
    assert raised.value.details["reason"] == "verbose"
    for read in (client.query, lambda request: next(client.watch(request))):
        with pytest.raises(AdminError, match="at most 8454144"):
            read(b"1000000")
    assert client.query(b"1").result == b"0123456789"


@pytest.mark.parametrize("protocol", [2, 3])
def test_a_watcher_gets_a_revision_above_a_frame(client, large_revision, protocol, monkeypatch):
    monkeypatch.setattr(admin, "PROTOCOL_MAX", protocol)
    watch = client.kv.watch("u/", prefix=True, start_revision=large_revision, timeout=DEADLINE)
    seen = [(event.kv.key, watch.revision) for event in islice(watch, len(KEYS) + 1)]
    assert [key for key, _ in seen] == [*KEYS, b"u/last"]
    # A program may store the revision at any change, and resume after it.
    assert max(revision for _, revision in seen[: len(KEYS) - 1]) == large_revision - 1


@pytest.mark.long
def test_a_watcher_of_the_last_release_gets_it_too(cluster, large_revision):
    program = f"""
import itertools, raftwire
client = raftwire.Client("{cluster[1].socket}")
watch = client.kv.watch("u/", prefix=True, start_revision={large_revision}, timeout=30)
print(len({{event.kv.key for event in itertools.islice(watch, {len(KEYS) + 1})}}))
"""
    command = [build("1d5127a").program("python"), "-P", "-c", program]
    assert int(subprocess.check_output(command, env=clean_environment())) == len(KEYS) + 1


def test_etcd_clients_get_it_whole_or_in_fragments(cluster, large_revision):
    port, wanted = cluster.ports[1], {"start_revision": large_revision}
    keys = {"key": b64("u/"), "range_end": b64("u0")}
    with port.lines("watch", {"create_request": wanted | keys}) as lines:
        assert next(lines)["result"]["created"]
        assert len(next(lines)["result"]["events"]) == len(KEYS)
    # The default limit of most gRPC libraries.
    grpc = GrpcClient(port.address, max_receive_message_length=4 * MIB)
    with grpc, grpc.stream("watch") as stream:
        stream.send(create_request=wanted | {"key": b"u/", "range_end": b"u0", "fragment": True})
        assert stream.next().created
        responses = [stream.next()]
        while responses[-1].fragment:
            responses.append(stream.next())
    assert [event.kv.key for each in responses for event in each.events] == KEYS


@pytest.mark.parametrize("size", [2 * MIB + 1, 3 * MIB])
def test_a_proposal_that_is_too_large_is_told_the_setting(client, size):
    with pytest.raises(AdminError, match=r"the limit is 2097152 \(max_entry_bytes\)") as raised:
        client.propose(bytes(size))
    assert raised.value.details["cap"] == "2097152"
