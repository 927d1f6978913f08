"""A daemon of release 0.1a is sent nothing that it would misread."""

import asyncio

import pytest

from raftwire import AdminError, AsyncClient, Client, Code, Outcome, kv, paths
from raftwire.admin import Response
from raftwire.proto import admin_pb2 as pb
from tests.harness.fake_node import FakeNode

MISREAD = {
    "cas": lambda client: client.kv.cas("x", "1", expect_absent=True),
    "txn": lambda client: client.kv.txn(success=[kv.put("t", "1")]),
    "prefix": lambda client: client.kv.delete_range("p/"),
    "range": lambda client: client.kv.delete("a", "c"),
    "previous pair": lambda client: client.kv.delete("a", prev=True),
    "lease": lambda client: client.kv.put("a", "1", lease=7),
    "lock": lambda client: client.lock("job").acquire(),
    "by propose": lambda client: client.propose(kv.txn()),
    "kept learners": lambda client: client.member_change([1, 2]),
}


def daemon(*, first, machine="kv"):
    def handle(request, connection):
        body = request.WhichOneof("body")
        response = Response()
        getattr(response, body).SetInParent()
        if body == "hello":
            response.hello.protocol_max = 1
        if body == "status":
            response.status.state_machine = machine
            if not first:
                response.status.propose.CopyFrom(pb.Latency())
        connection.answer(request, response)
        return True

    return FakeNode(handle)


@pytest.mark.parametrize("kind", [Client, AsyncClient])
@pytest.mark.parametrize("what", MISREAD)
def test_the_first_release_gets_nothing_that_it_would_misread(what, kind):
    with daemon(first=True) as node, pytest.raises(AdminError, match=r"raftd 0\.1a") as caught:
        asyncio.run(MISREAD[what](kind(node.socket)))
    assert caught.value.code is Code.UNSUPPORTED_VERSION
    assert caught.value.outcome is Outcome.NOT_APPLIED
    assert [request.WhichOneof("body") for request in node.requests] == ["hello", "status"]


def test_the_first_release_gets_only_compatible_requests():
    with daemon(first=True) as node, Client(node.socket) as client:
        client.kv.put("a", "1")
        client.kv.delete("a")
        many = client.propose_many([kv.put("a", "1"), kv.txn(), kv.put("b", "1")])
        assert [bool(each.error) for each in many] == [False, True, False]
    assert sum(request.HasField("propose") for request in node.requests) == 4
    with daemon(first=True, machine="log") as node, Client(node.socket) as client:
        client.propose(kv.txn())


def test_the_second_release_is_recognised_once_for_each_connection():
    with daemon(first=False) as node, Client(node.socket) as client:
        client.kv.txn()
        client.kv.txn()
        with pytest.raises(AdminError, match="cannot read at an earlier revision"):
            client.kv.get("a", rev=5)
    bodies = [request.WhichOneof("body") for request in node.requests]
    assert bodies == ["hello", "status", "propose", "propose", "query"]


def test_paths_take_an_environment(tmp_path):
    assert str(tmp_path / "raftd") in paths.run_dirs(environ={"XDG_RUNTIME_DIR": str(tmp_path)})
