"""Requests that peers forward: from which nodes, of which kinds, and with which rights."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterator
from unittest.mock import Mock

import pytest

from raftd.membership.peer_requests import Relays
from raftwire import AdminError, admin
from raftwire.admin import Request, Response
from raftwire.errors import Outcome
from raftwire.peer import PeerFrame, Relay
from tests.harness.false_peer import FalsePeer
from tests.harness.processes import Cluster, running_cluster, wait_for

REQUESTS: dict[str, Request] = {
    "propose": admin.propose(b"x").request,
    "query": admin.query(b"").request,
    "watch": admin.watch(b"").request,
    "snapshot_save": admin.snapshot_save().request,
    "member_change": admin.member_change("remove", member=99).request,
    "loglevel": admin.loglevel("debug").request,
    "status": admin.status().request,
}


@pytest.fixture(scope="module")
def nodes() -> Iterator[Cluster]:
    """Three nodes, of which node 3 is down, so that a test can use its id."""
    with running_cluster(3) as made:
        made[3].terminate()
        made.settle()
        yield made


def claim(nodes: Cluster, node_id: int) -> FalsePeer:
    leader = nodes.settle([1, 2])
    status = nodes[leader].status()
    assert status is not None
    address = nodes[node_id].address if node_id in nodes.nodes else "127.0.0.1:0"
    peer = FalsePeer(node_id, nodes[leader], status.cluster_id, address=address)
    assert peer.hello().ok
    return peer


def answered(peer: FalsePeer, name: str, role: str = "rw") -> str:
    """Return the code of the refusal; empty if the request was served."""
    return peer.ask(REQUESTS[name], role, uid=4711).error.code


def test_a_node_that_is_not_a_member_may_not_forward_requests(nodes: Cluster) -> None:
    with claim(nodes, 99) as peer, peer.target.client() as client:
        before = client.status().counters.get("refused_connection_strikes", 0)
        with contextlib.suppress(OSError):
            for n, request in enumerate(REQUESTS.values(), 1):
                relay = Relay(id=n, request=request.SerializeToString(), role="rw", uid=4711)
                peer.send(PeerFrame(relay=relay))
        wait_for(
            "the node to disconnect it",
            lambda: client.status().counters.get("refused_connection_strikes", 0) > before,
        )
        refused = [event.fields for event in client.events() if event.kind == "refused"]
        assert any(fields.get("via") == "99" for fields in refused)
        assert not any(
            event.fields.get("via") == "99"
            for event in client.events(since=0)
            if event.kind == "security"
        )


def test_members_forward_few_kinds_of_requests_with_the_rights_of_the_user(
    nodes: Cluster,
) -> None:
    with claim(nodes, 3) as peer:
        served = {name for name in REQUESTS if not answered(peer, name, "ro")}
        assert served == {"status"}
        assert {answered(peer, name, "") for name in REQUESTS} == {"PERMISSION"}
        assert not answered(peer, "propose")
        for name in ("query", "watch", "snapshot_save", "loglevel"):
            assert answered(peer, name) == "PERMISSION", name
        # Changes are logged with the user and the forwarding member, also if they fail.
        assert answered(peer, "member_change") != "PERMISSION"
        with peer.target.client() as client:
            recorded = [event.fields for event in client.events() if event.kind == "security"]
        assert {"verb": "member_change", "uid": "4711", "via": "3"}.items() <= recorded[-1].items()


def test_a_request_that_only_the_leader_cannot_parse_is_refused(nodes: Cluster) -> None:
    odd = Mock(SerializeToString=lambda: b"\xff")
    with claim(nodes, 3) as peer:
        for _ in range(50):  # The member is not disconnected for the fault of its client.
            error = admin.error_from_message(peer.ask(odd).error)
            assert (error.code, error.outcome) == ("INVALID_REQUEST", Outcome.NOT_APPLIED)


def test_refused_requests_do_not_fill_the_events(nodes: Cluster) -> None:
    with claim(nodes, 3) as peer:
        with peer.target.client() as client:
            client.loglevel("info")
        for _ in range(600):
            answered(peer, "member_change", "ro")
        with peer.target.client() as client:
            logged = [(event.message, event.fields.get("verb")) for event in client.events()]
            assert 1 <= logged.count(("admin client refused", "member_change")) <= 2
            assert ("admin request", "loglevel") in logged
            wait_for("the count", lambda: client.status().counters["refused_clients"] >= 600)


def test_a_request_that_the_leader_refuses_is_not_logged_as_done(nodes: Cluster) -> None:
    with nodes[3 - nodes.settle([1, 2])].client() as client:
        with pytest.raises(AdminError, match="not a member"):
            client.transfer_leader(9)
        *_, last = (event.fields for event in client.events() if event.message == "admin request")
    assert (last["verb"], last["result"]) == ("transfer_leader", "UNKNOWN_MEMBER")


def test_an_answer_to_a_former_process_is_not_taken_for_another_request() -> None:
    sent: list[int] = []

    def send(_: int, frame: PeerFrame) -> bool:
        sent.append(frame.relay.id)
        return True

    async def restart() -> Response:
        former, present = Relays(send, incarnation=1), Relays(send, incarnation=2)
        with pytest.raises(AdminError):
            await former.read(2, Request(), 0.0)
        asked = asyncio.create_task(present.read(2, Request(), 10.0))
        await asyncio.sleep(0)
        for number in sent:
            present.answered(2, number, Response(node=number).SerializeToString())
        return await asked

    assert asyncio.run(restart()).node == sent[1] != sent[0]
