"""A leader appends a command only if it passes the checks then, and says why it does not."""

import threading
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import AsyncMock, Mock

import pytest

import raftd
from raft import Raft
from raft.raft_log import RaftLog
from raftd.consensus.forwarded import changing_error
from raftd.duties.command_checks import CommandChecks
from raftd.duties.member_code import MemberCode
from raftd.duties.versions import Versions
from raftd.embed.object_link import NodeLink
from raftwire import Client, admin
from tests.embed.test_versions import (
    Shop,
    Shop2,
    ignore_connections,
    lead,
    refused,
    upgraded_except_node_2,
    versions_of,
)


def test_a_follower_passes_on_the_details_of_missing_code(start, monkeypatch):
    cluster = start(Shop2, 3)
    lead(cluster, 1)
    cluster.sync()
    follower = versions_of(cluster[3])
    cluster.wait_for(lambda: follower.code.of(2).features)
    ignore_connections(monkeypatch, follower)
    cluster.restart(2, Shop)
    cluster.sync()
    monkeypatch.setattr(follower.checks, "_lacking", lambda *_, **__: {})  # Its records lag too.
    details = {"reason": "lacks", "call_versions": "all", "members": "2"}
    assert refused(cluster[3].bonus).details == details


def test_a_follower_passes_on_the_details_of_a_limit(start):
    cluster = start(Shop, 2)
    cluster.restart(1, max_entry_bytes=2**16)
    cluster.sync()
    lead(cluster, 1)
    with Client(cluster.socket(2)) as client, pytest.raises(raftd.AdminError) as caught:
        client.call(admin.propose(bytes(70_000), "").for_machine("log"))
    assert caught.value.details == {"limit": "max_entry_bytes", "value": "70000", "cap": "65536"}


def test_a_leader_without_an_object_names_itself(start, monkeypatch):
    cluster = start(size=2, objects={"shop": Shop})
    cluster.restart(2, objects={"shop": Shop, "new": Shop2})
    lead(cluster, 1)
    new = cluster.object(2, "new")
    monkeypatch.setattr(versions_of(new).code, "features", dict)
    assert refused(new.price).details == {"reason": "lacks", "call_versions": "all", "members": "1"}


def test_a_held_call_is_checked_again_when_its_node_is_elected(start, monkeypatch):
    cluster = start(Shop2, 3)
    lead(cluster, 1)
    cluster.sync()
    proposals = versions_of(cluster[3])._node.proposals
    monkeypatch.setattr(proposals, "_forward", lambda leader, unsent: unsent)
    monkeypatch.setattr(proposals.waiting, "may_hold", lambda *_: True)
    with ThreadPoolExecutor() as pool:
        price = pool.submit(cluster[3].price.options(timeout=60))
        cluster.wait_for(lambda: proposals.held)
        cluster.restart(2, Shop)
        cluster.sync()
        lead(cluster, 3)
        assert price.result() == 10
    assert cluster[2].pay(1) == 1001


def stop_applying(patch, node):
    bound = RaftLog.applied_index_upper_bound
    patch.setattr(
        RaftLog,
        "applied_index_upper_bound",
        lambda log: log.applied if log is node.raft.raft_log else bound(log),
    )


@pytest.mark.sample(1)
@pytest.mark.parametrize("first_leader", [1, 3])
def test_a_leader_counts_a_rollback_before_it_applies_the_record(start, monkeypatch, first_leader):
    cluster = start(Shop2, 3)
    lead(cluster, first_leader)
    cluster.sync()
    versions = versions_of(cluster[3])
    node, other = versions._node, versions_of(cluster[1])._applier.catalog
    with ThreadPoolExecutor() as pool, monkeypatch.context() as patch:
        stop_applying(patch, node)
        cluster.restart(2, Shop)
        cluster.wait_for(lambda: "bonus" not in str(other.features[2]))
        cluster.node(2).close()
        cluster.wait_for(lambda: versions.code.of(2).features is None)
        pool.submit(lead, cluster, 3)
        cluster.wait_for(lambda: node.is_leader)
        answer = pool.submit(refused, cluster[3].bonus.options(idempotency_key="k", timeout=60))
        cluster.wait_for(
            lambda: (
                versions.checks._unconfirmed_bytes
                or "bonus" in str(node.proposals.waiting.pending.copy())
            )
        )
    assert answer.result().details["members"] == "2"


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("former", "present", "price"), [(Shop2, Shop, 10), (Shop, Shop2, 12)], ids=["back", "up"]
)
def test_a_new_leader_doubts_the_connection_of_a_former_process(
    start, monkeypatch, former, present, price
):
    cluster = start(Shop2, 3) if former is Shop2 else upgraded_except_node_2(start, Shop2)
    lead(cluster, 1)
    cluster.sync()
    versions = versions_of(cluster[3])
    cluster.wait_for(lambda: versions.code.of(2).features)
    ignore_connections(monkeypatch, versions)
    cluster.restart(2, present)
    records = versions._applier.catalog
    cluster.wait_for(lambda: ("bonus" in str(records.features[2])) == (present is Shop2))
    cluster.stop(2)
    lead(cluster, 3)
    assert cluster[3].pay(1) == cluster[1].pay(0)
    with pytest.raises(raftd.AdminError) as caught:
        cluster[3].price.options(timeout=0.3)()
    assert caught.value.retryable
    if present is Shop2:  # The follower knows of no obstacle, so it forwards the call.
        with Client(cluster.socket(1), retries=False) as client:
            with pytest.raises(raftd.AdminError, match="node 2 is changing") as caught:
                client.propose(b'["bonus",[],{},[]]')
            assert (caught.value.code, caught.value.retryable) == ("UNSUPPORTED", True)
    monkeypatch.undo()
    versions._node.loop.call_soon_threadsafe(versions.lost, 2)
    assert cluster[3].price() == cluster[1].price() == price


def test_a_new_leader_records_the_announcement_of_a_member_that_answers(start, monkeypatch):
    cluster = start(Shop2, 3)
    lead(cluster, 1)
    cluster.sync()
    versions = versions_of(cluster[3])
    monkeypatch.setattr(versions_of(cluster[1]).code, "unrecorded", tuple)
    cluster.restart(2, Shop)
    cluster.wait_for(lambda: (found := versions.code.of(2).features) and "bonus" not in str(found))
    ignore_connections(monkeypatch, versions)  # A large announcement is not repeated.
    lead(cluster, 3)
    assert cluster[3].price() == 10
    cluster.wait_for(lambda: "bonus" not in str(versions._applier.catalog.features[2]))


def with_former_connection(start, monkeypatch):
    """Return a cluster in which node 3 will not notice that node 2 restarts."""
    cluster = start(Shop2, 3)
    lead(cluster, 1)
    cluster.sync()
    versions = versions_of(cluster[3])
    cluster.wait_for(lambda: versions.code.of(2).features and 2 in versions.code._records())
    ignore_connections(monkeypatch, versions)
    return cluster, versions


def test_a_schema_does_not_move_by_the_connection_of_a_former_process(start, monkeypatch):
    cluster, versions = with_former_connection(start, monkeypatch)
    cluster.restart(2, Shop)
    cluster.wait_for(lambda: "bonus" not in str(versions._applier.catalog.features[2]))
    cluster.stop(2)
    asked, machine = [], versions._applier.default.machine
    monkeypatch.setattr(machine, "_raftd_next_command", lambda members, _: asked.append(members))
    lead(cluster, 3)
    cluster.wait_for(lambda: asked)
    assert {"bonus" in str(each) for each in asked[-1]} == {True, False}


def test_a_former_connection_does_not_replace_a_record_that_is_applied_later(start, monkeypatch):
    cluster, versions = with_former_connection(start, monkeypatch)
    node = versions._node
    monkeypatch.setattr(versions.code, "_unapplied_records", dict)  # Too much to search.
    with ThreadPoolExecutor() as pool, monkeypatch.context() as patch:
        stop_applying(patch, node)
        cluster.restart(2, Shop)
        records = versions_of(cluster[1])._applier.catalog
        cluster.wait_for(lambda: "bonus" not in str(records.features[2]))
        cluster.node(2).close()
        pool.submit(lead, cluster, 3)
        cluster.wait_for(lambda: node.leading_term == versions.code._latest_term)
        node.loop.call_soon_threadsafe(versions.code.lost, 2)
        cluster.wait_for(lambda: versions.code.of(2).features is None)
    cluster.node(3).ready()
    assert cluster[3].price() == 10


@pytest.fixture
def unrecorded(start, monkeypatch):
    """Return a cluster whose leader does not record that node 2 was rolled back."""
    cluster = start(Shop2, 3)
    lead(cluster, 1)
    cluster.sync()
    leader = versions_of(cluster[1]).code
    cluster.wait_for(lambda: 2 in leader._records())
    monkeypatch.setattr(MemberCode, "unrecorded", lambda _: ())
    monkeypatch.setattr("raftd.duties.versions._RECORD_ELECTIONS", 1000)
    cluster.restart(2, Shop)
    cluster.node(2).read_barrier(timeout=60)
    return cluster


def test_a_member_is_ready_once_its_rollback_is_recorded(unrecorded, monkeypatch):
    monkeypatch.undo()
    monkeypatch.setattr("raftd.duties.versions._RECORD_ELECTIONS", 1000)
    unrecorded.node(2).ready()
    assert "bonus" not in str(versions_of(unrecorded[2])._applier.catalog.features[2])


def test_ready_times_out_before_the_record(unrecorded):
    def names_the_record():
        with pytest.raises(TimeoutError) as caught:
            unrecorded.node(2).ready(timeout=0.1)
        return "not recorded" in str(caught.value)

    unrecorded.wait_for(names_the_record)


def test_ready_waits_only_once_for_each_leader_that_records_nothing(unrecorded, monkeypatch):
    monkeypatch.setattr("raftd.duties.versions._RECORD_ELECTIONS", 0.1)
    node, waits = versions_of(unrecorded[2])._node, set()
    until = node.until

    def note_wait(condition, deadline):
        waits.add((node.raft.term, deadline))
        return until(condition, deadline)

    monkeypatch.setattr(node, "until", note_wait)
    for _ in range(3):
        unrecorded.node(2).ready()
    assert len(waits) == len({term for term, _ in waits}) > 0


def test_a_member_that_is_removed_before_its_record_is_not_ready(unrecorded, monkeypatch):
    node = versions_of(unrecorded[2])._node
    monkeypatch.setattr(node, "until", Mock(wraps=node.until))
    with ThreadPoolExecutor() as pool:
        ready = pool.submit(unrecorded.node(2).ready, timeout=60)
        unrecorded.wait_for(lambda: node.until.called)
        with Client(unrecorded.socket(1)) as client:
            client.member_remove(2)
        with pytest.raises(raftd.AdminError, match="NOT_MEMBER"):
            ready.result()


class Stocked(Shop):
    name = "Shop"

    def __init__(self):
        super().__init__()
        self.stock = raftd.ReplicatedSet([1])


def test_ready_waits_for_initial_values_through_a_brief_doubt(start, monkeypatch):
    monkeypatch.setattr("raftd.embed.object_link._POSTPONE_ELECTIONS", 1000)
    cluster = start(Shop, 2)
    cluster.sync()
    refusals, propose = [changing_error("")] * 3, CommandChecks.propose
    monkeypatch.setattr(
        CommandChecks, "propose", lambda *args: refusals.pop() if refusals else propose(*args)
    )
    cluster.restart(2, Stocked)
    cluster.node(2).ready(timeout=60)
    assert not cluster[2]._raftd.state.unstored


class Priced(Shop):
    name = "Shop"

    def __init__(self):
        super().__init__()
        self.amount = id(self)

    @raftd.replicated
    def price(self):
        return self.amount


@pytest.mark.sample(1)
@pytest.mark.parametrize(("version", "size"), [(3, 3), (4, 3), (4, 1)])
def test_a_client_from_before_a_restart_waits_for_initial_values(start, monkeypatch, version, size):
    restarted = (1, 2)[:size]
    cluster, may_store = start(Shop, size, max_cluster_version=version), threading.Event()
    cluster.sync()

    async def delay(_):
        if not may_store.is_set():
            raise raftd.AdminError("NO_LEADER", "")

    def names_the_reason():
        with pytest.raises(raftd.AdminError) as caught:
            shop.price.options(timeout=0.3)()
        return caught.value.details.get("reason") == "code_changing"

    with raftd.ObjectClient(cluster.socket(restarted[-1])) as client:
        shop = client.connect(Shop())
        shop.price()
        cluster.sync()
        monkeypatch.setattr(NodeLink, "_wait_for_rows", delay)
        cluster.stop(size)  # Its record lacks the attribute, so no command is due.
        for node_id in restarted:
            cluster.restart(node_id, Priced)
        cluster.wait_for(names_the_reason)
        may_store.set()
        price = shop.price()
    cluster.sync()
    assert {cluster[node_id].amount for node_id in restarted} == {price}


@pytest.mark.parametrize("setting", ["max_entry_bytes", "max_pending_bytes"])
def test_a_start_does_not_wait_for_values_that_exceed_a_limit(start, caplog, setting):
    class Large(Shop):
        def __init__(self):
            super().__init__()
            self.text = "x" * 2**16

    assert start(Large, 1, **{setting: 2**16})[1].price() == 10
    assert f"exceed {setting}" in caplog.text


class Alike(raftd.Replicated):
    """All members announce the same features for it."""

    def __init__(self):
        self.amount = 10

    @raftd.replicated
    def price(self):
        return self.amount


def test_the_leader_decides_whether_a_doubting_follower_waits_for_values(start, monkeypatch):
    monkeypatch.setattr(NodeLink, "_initial_commands", lambda _: ())
    monkeypatch.setattr(Versions, "_propose_due", lambda _: None)
    # As leader, node 2 would wait for ever for the command that it takes to be due.
    monkeypatch.setattr(Raft, "promotable", lambda raft: raft.id == 1)
    cluster = start(Alike, 2)
    cluster.sync()
    leader, follower = (versions_of(cluster[k]).code for k in (1, 2))
    monkeypatch.setattr(follower, "unconfirmed", lambda: {1: {}})
    monkeypatch.setattr(follower, "due", lambda _: b"due")

    def names_the_reason():
        with pytest.raises(raftd.AdminError) as caught:
            cluster[2].price.options(timeout=0.3)()
        return caught.value.details.get("reason") == "code_changing"

    monkeypatch.setattr(leader, "due", lambda _: b"due")
    cluster.wait_for(names_the_reason)
    # The schemas of other tests' classes would stay due, since nothing proposes them here.
    monkeypatch.setattr(leader, "due", lambda _: None)
    assert cluster[2].price() == 10


@pytest.mark.long
def test_a_member_serves_while_its_initial_values_are_in_doubt(start, monkeypatch):
    monkeypatch.setattr("raftd.embed.object_link._POSTPONE_ELECTIONS", 0.1)
    cluster = start(Shop, 3)
    lead(cluster, 1)
    cluster.sync()
    with monkeypatch.context() as patch:
        patch.setattr(
            versions_of(cluster[1])._node.proposals,
            "vet",
            lambda _, data: changing_error("") if b"stock" in data else None,
        )
        patch.setattr(versions_of(cluster[1])._node.proposals, "confirm", lambda error, *_: error)
        cluster.restart(2, Stocked)
        cluster.node(2).ready(timeout=20)
        assert cluster[2].price() == 10
    cluster.wait_for(lambda: not cluster[2]._raftd.state.unstored)


def test_the_attempts_of_a_refused_due_command_do_not_multiply(start, monkeypatch):
    cluster = start(Shop, 1)
    cluster.sync()
    versions, propose = versions_of(cluster[1]), Mock(return_value=changing_error(""))
    loop = versions._node.loop
    monkeypatch.setattr(versions._node.proposals, "propose", propose)
    monkeypatch.setattr(versions.code, "due", lambda _: b"due")
    for _ in range(100):
        loop.call_soon_threadsafe(versions.reconsider)
    cluster.wait_for(lambda: propose.call_count > 100)
    assert len(loop._scheduled) < 50


def test_a_serving_follower_records_nothing_by_a_former_connection(start, monkeypatch):
    cluster = start(Shop2, 3, max_cluster_version=3)
    cluster.restart(3, max_cluster_version=4)
    cluster.sync()
    lead(cluster, 1)
    versions = versions_of(cluster[3])
    cluster.wait_for(lambda: versions.code.of(2).features)
    ignore_connections(monkeypatch, versions)
    cluster.restart(2, Shop, max_cluster_version=4)
    cluster.wait_for(versions.code.unconfirmed)
    due, propose = Mock(return_value=b"due"), AsyncMock()
    monkeypatch.setattr(versions.code, "due", due)
    monkeypatch.setattr(versions, "_propose_due", lambda: None)
    monkeypatch.setattr(cluster[3]._raftd.state.link.access, "propose", propose)
    lead(cluster, 2)
    cluster.restart(1, max_cluster_version=4)
    cluster.wait_for(lambda: due.call_count > 1)
    assert not propose.called
    monkeypatch.setattr(versions.code, "unconfirmed", dict)
    cluster.wait_for(lambda: propose.called)
