"""Membership changes of real clusters, by raftctl and by the client library."""

from __future__ import annotations

import json
import signal
from collections.abc import Iterator
from functools import partial
from typing import Any

import pytest

from raftctl.ports import free_port
from raftwire import AdminError, Client, Code
from raftwire.admin import MemberKind
from raftwire.errors import ExitCode, Outcome
from tests.daemon.membership.reshaping import (
    change,
    configuration,
    connected,
    ctl,
    history,
    join,
    lead,
    linked,
    member_status,
    role,
    same_configuration,
    start_ctl,
)
from tests.harness.ctl import Ran
from tests.harness.processes import Cluster, Node, Writers, check_written, running_cluster, wait_for


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with running_cluster() as running:
        yield running


@pytest.fixture
def patient() -> Iterator[Cluster]:
    """A cluster in which a busy machine causes no election."""
    with running_cluster(3, "--election-timeout", "10s") as running:
        yield running


def done(ran: Ran, *words: str) -> Ran:
    """Fail unless a command succeeded and printed these words."""
    assert ran.code == ExitCode.OK, (ran.out, ran.err)
    for word in words:
        assert word in ran.out, ran.out
    return ran


def refused(client: Client, code: Code, kind: MemberKind, **what: Any) -> AdminError:
    """Fail unless a change is refused with this code."""
    with pytest.raises(AdminError) as caught:
        change(client, kind, **what)
    assert (caught.value.code, caught.value.outcome) == (code, Outcome.NOT_APPLIED), caught.value
    return caught.value


@pytest.mark.parametrize("leader", [1, 2])
def test_begin_and_finalize_as_the_manual_writes_it(cluster: Cluster, leader: int) -> None:
    """{1, 2, 3} becomes ([1, 3], [4, 5, 6]): both majorities decide until the end."""
    join(cluster, 4, 5, 6)
    lead(cluster, leader)
    done(ctl(cluster, 3, "propose", "before"))
    begin = ("member", "begin", "--voters", "1,3", "--learners", "4,5,6")
    done(ctl(cluster, 1, *begin), "voters        1,2,3 -> 1,3", "JOINT at index")
    seen = member_status(cluster, 3, no_forward=False)
    assert [sorted(one.voters) for one in seen.majorities] == [[1, 3], [1, 2, 3]]
    assert ctl(cluster, 3, "member", "status").out.startswith("JOINT for")
    done(ctl(cluster, 3, "propose", "while joint"))
    second = ctl(cluster, 1, "member", "begin", "--voters", "1,2", "--json")
    assert (second.code, second.json["error"]["code"]) == (4, Code.ALREADY_JOINT)
    assert "raftctl member abort" in second.json["error"]["hint"]
    done(ctl(cluster, 3, "member", "finalize"), "FINALIZED at index")
    same_configuration(cluster, (1, 3, 4, 5, 6), voters=[1, 3])
    done(ctl(cluster, 5, "propose", "after"))
    wait_for("node 2 to know that it was removed", lambda: role(cluster, 2) == "removed")
    assert "warning: node 2 is not a member any more" in ctl(cluster, 2, "member", "list").out

    def refused_node_2() -> list[int]:
        counted = "refused_connection_removed_member"
        return [n for n in (1, 3) if (seen := cluster[n].status()) and seen.counters[counted]]

    wait_for("node 2 to be turned away", refused_node_2)
    assert "not a member connects" not in ctl(cluster, refused_node_2()[0], "doctor").out
    log = cluster.check_equal([1, 3, 4, 5, 6])
    data = [entry.data for entry in log if entry.type == "normal"]
    assert data == [b"before", b"while joint", b"after"]
    with cluster[1].client(30.0) as client:
        refused(client, Code.NOT_JOINT, "finalize")
        back = {"member": 2, "addr": cluster[2].address}
        assert "a new id" in refused(client, Code.REMOVED_MEMBER, "add", **back).hint


@pytest.mark.long
def test_no_request_makes_a_dead_node_a_voter(cluster: Cluster) -> None:
    """A new voter must run and hold the log, for every kind of request."""
    nowhere = f"127.0.0.1:{free_port()}"
    with cluster[1].client(30.0) as client:
        new = {"addrs": {4: nowhere}}
        refused(client, Code.UNSAFE_RECONFIG, "replace", member=3, new_member=4, addr=nowhere)
        refused(client, Code.UNSAFE_RECONFIG, "change", voters=[1, 2, 4], **new)
        refused(client, Code.UNSAFE_RECONFIG, "begin", voters=[1, 2, 3, 4], **new)
        refused(client, Code.UNSAFE_RECONFIG, "add_voter", member=4, addr=nowhere)
        # Other changes that are refused, or have no effect.
        no = partial(refused, client)
        addrs = {7: "127.0.0.1:1", 8: "127.0.0.1:1"}
        assert "--join" in no(Code.UNKNOWN_MEMBER, "begin", voters=[1, 2, 7]).hint
        error = no(Code.UNSAFE_RECONFIG, "begin", voters=[1, 7, 8], addrs=addrs)
        summary, *causes = error.message.splitlines()
        assert "1 of 3 new voters answer, 2 are needed" in summary
        assert [line.split(":")[0] for line in causes] == [
            f"node {k} does not answer" for k in addrs
        ]
        no(Code.INVALID_CONFIG, "begin", voters=[1, 2], learners=[2])
        no(Code.INVALID_CONFIG, "begin", voters=[])
        no(Code.NOT_JOINT, "abort")
        no(Code.PRECONDITION, "begin", voters=[1, 2], expect_config=99)
        assert change(client, "begin", voters=[1, 2], dry_run=True).dry_run
        assert change(client, "promote", member=3).unchanged
        assert sorted(client.status().config.voters) == [1, 2, 3]
        # The change waits for a node that does not follow.
        join(cluster, 4)
        client.member_add_learner(4, cluster[4].address)
        cluster[4].signal(signal.SIGSTOP)
        with pytest.raises(AdminError) as caught:
            client.member_replace(3, 4, cluster[4].address, timeout=3.0)
        assert caught.value.outcome is Outcome.UNKNOWN
        assert "the cluster continues it" in caught.value.message
        status = client.member_status()
        assert (status.phase, list(status.waits_for)) == ("preparing", [4])
        assert (list(status.config.voters), list(status.planned.voters)) == ([1, 2, 3], [1, 2, 4])
        assert "change --voters" not in refused(client, Code.CONF_PENDING, "remove", member=2).hint
        done(ctl(cluster, 2, "member", "abort"), "voters 1,2,3")
        cluster[4].signal(signal.SIGCONT)
        assert client.member_status().phase == "stable"
        lead(cluster, 1)
        cluster[3].kill()

        def reachable() -> int:
            return change(client, "remove", member=3, dry_run=True).quorum_before.reachable

        wait_for("a plan to know that node 3 is down", lambda: reachable() == 2)
        client.member_replace(3, 4, cluster[4].address, timeout=30.0)
        same_configuration(cluster, (1, 2, 4), voters=[1, 2, 4])


@pytest.mark.long
def test_a_change_survives_its_leader_and_its_caller(cluster: Cluster) -> None:
    join(cluster, 4)
    lead(cluster, 2)
    with Writers(cluster, per_node=1, ids=[1, 3]) as writers:
        writers.wait_for_progress()
        cluster[4].signal(signal.SIGSTOP)
        with cluster[1].client(30.0) as client:
            client.member_replace(3, 4, cluster[4].address, no_wait=True)
            wait_for("4 to be a learner", lambda: 4 in client.status().config.learners)
            # The same request again does not begin another change.
            client.member_replace(3, 4, cluster[4].address, no_wait=True)
        cluster[2].kill()
        cluster[4].signal(signal.SIGCONT)
        same_configuration(cluster, (1, 4), voters=[1, 2, 4])
        cluster[2].start()
        same_configuration(cluster, (1, 2, 4), voters=[1, 2, 4])
        written = writers.finish()
    check_written(written, history(cluster, 1))


def test_addresses_are_checked_and_a_wrong_one_is_corrected(cluster: Cluster) -> None:
    nowhere, leader = f"127.0.0.1:{free_port()}", cluster.leader()
    with cluster[2].client(30.0) as client:
        for owner in (1, 2, 3):
            for address in (
                cluster[owner].address,
                cluster[owner].address.replace("127.0.0.1", "localhost"),
            ):
                error = refused(client, Code.WRONG_NODE, "add", member=4, addr=address)
                assert f"node {owner}" in error.message
                refused(client, Code.WRONG_NODE, "replace", member=3, new_member=4, addr=address)
        # A node that does not run yet may become a learner; its address can be corrected.
        tried = done(ctl(cluster, 1, "member", "add", "4", nowhere, "--no-wait"), "does not answer")
        assert "if it does not run yet, start it with: raftd --id 4" in tried.err
        join(cluster, 4)
        done(ctl(cluster, 1, "member", "add", "4", cluster[4].address, "--timeout", "20s"))
        same_configuration(cluster, (1, 2, 3, 4), voters=[1, 2, 3, 4])
        # The address of a reachable member is not replaced by a wrong one.
        refused(client, Code.MEMBER_UNREACHABLE, "set_addr", member=leader, addr=nowhere)
        refused(client, Code.WRONG_NODE, "set_addr", member=leader, addr=cluster[4].address)
        change(client, "set_addr", member=leader, addr=cluster[leader].address)
        moved = next(i for i in (1, 2, 3) if i != leader)
        refused(client, Code.MEMBER_UNREACHABLE, "set_addr", member=moved, addr=nowhere)
        refused(client, Code.WRONG_NODE, "set_addr", member=moved, addr=cluster[4].address)
        change(client, "set_addr", member=moved, addr=nowhere, unsafe=True)
        with cluster[moved].client(30.0) as at_moved:
            at_moved.wait("applied", index=client.propose(b"after").index)
        change(client, "set_addr", member=moved, addr=cluster[moved].address)
    assert linked(cluster, leader)
    # A machine whose disk was replaced: a new node listens where the dead one did.
    address = cluster[moved].address
    with cluster[leader].client(30.0) as client:
        cluster[moved].kill()
        refused(client, Code.WRONG_NODE, "replace", member=moved, new_member=5, addr=address)
        new = cluster.join(5, leader)
        new.kill()
        new.arguments = [address if one == new.address else one for one in new.arguments]
        new.start()
        wait_for("node 5 to answer", lambda: new.status() is not None)
        client.member_replace(moved, 5, address)
    rest = {1, 2, 3, 4, 5} - {moved}
    same_configuration(cluster, rest, voters=rest)
    assert linked(cluster, leader)


@pytest.mark.long
def test_a_learner_that_lags_is_not_promoted_before_it_has_caught_up(cluster: Cluster) -> None:
    join(cluster, 4)
    done(ctl(cluster, 1, "member", "add-learner", "4"), "ADDED 4 as a learner")
    cluster[4].signal(signal.SIGSTOP)
    with cluster[1].client() as client:
        client.propose(b"one entry is enough")
    lags = ctl(cluster, 2, "member", "promote", "4", "--json")
    assert lags.json["error"]["code"] == Code.LEARNER_LAGGING
    assert "promote 4 --wait" in lags.json["error"]["hint"]
    cluster[4].signal(signal.SIGCONT)
    done(ctl(cluster, 2, "member", "promote", "4", "--wait"), "PROMOTED 4")
    done(ctl(cluster, 2, "member", "demote", "4"), "DEMOTED 4")
    same_configuration(cluster, (1, 2, 3, 4), voters=[1, 2, 3])


@pytest.mark.long
def test_one_to_five_to_others_and_back_to_one() -> None:
    with running_cluster(1) as cluster:
        join(cluster, 2, 3, 4, 5, contacts=(1,))
        with Writers(cluster, per_node=1, ids=(1, 2, 4)) as writers:
            writers.wait_for_progress()
            done(ctl(cluster, 1, "member", "change", "--voters", "1,2,3,4,5"))
            writers.wait_for_progress()
            join(cluster, 6, contacts=(1, 2))
            # One change demotes 3 and 4, adds 6 and removes 5.
            done(ctl(cluster, 2, "member", "change", "--voters", "1,2,6", "--learners", "3,4"))
            same_configuration(cluster, (1, 2, 3, 4, 6), voters=[1, 2, 6])
            writers.wait_for_progress()
            join(cluster, 7, contacts=(1, 2))
            # No voter stays, the learners become voters, and one is named as the next leader.
            whole = ("member", "change", "--voters", "3,4,7", "--successor", "4")
            done(ctl(cluster, 4, *whole))
            same_configuration(cluster, (3, 4, 7), voters=[3, 4, 7])
            assert cluster.settle([3, 4, 7]) == 4
            done(ctl(cluster, 4, *whole), "nothing to do")
            writers.wait_for_progress()
            done(ctl(cluster, 4, "member", "change", "--voters", "4"))
            same_configuration(cluster, (4,), voters=[4])
            writers.wait_for_progress()
            written = writers.finish()
        check_written(written, history(cluster, 4))
        assert {role(cluster, gone) for gone in (1, 2, 3, 5, 6, 7)} == {"removed"}


def test_learners_that_a_change_does_not_name_stay(cluster: Cluster) -> None:
    with cluster.client(timeout=30.0) as client:
        client.member_change([1, 2], [3])
        client.member_change([1])
        now = client.member_list().config
        assert (list(now.voters), list(now.learners)) == ([1], [3])
        assert client.member_change([1]).unchanged
        done(ctl(cluster, 1, "member", "change", "--voters", "1"), "nothing to do")
        client.member_change([1], [])
        now = client.member_list().config
        assert (list(now.voters), list(now.learners)) == ([1], [])


@pytest.mark.sample(1)
@pytest.mark.parametrize("which", ["leader", "follower"])
def test_an_address_can_be_changed(patient: Cluster, which: str) -> None:
    """No connection breaks, so no write has an unknown outcome."""
    cluster = patient
    leader, asked = cluster.leader(), cluster.follower()
    moved = leader if which == "leader" else asked
    wait_for("all to be linked", lambda: all(linked(cluster, n) for n in (1, 2, 3)))
    before = {node.id: node.last_lines(10_000) for node in cluster.running()}
    port = cluster[moved].address.rpartition(":")[2]
    with Writers(cluster) as writers, cluster[asked].client(30.0) as client:
        for host in ("localhost", "127.0.0.1", "localhost"):
            writers.wait_for_progress(5)
            change(client, "set_addr", member=moved, addr=f"{host}:{port}")
    for node_id in {1, 2, 3} - {moved}:
        wait_for("the new address to be used", partial(connected, cluster, node_id, moved))
    assert not writers.written.unknown, writers.written.codes
    check_written(writers.written, cluster.check_equal())
    for node in cluster.running():
        said = node.last_lines(10_000).removeprefix(before[node.id])
        assert "peer unreachable" not in said, said


@pytest.mark.long
def test_a_node_that_lags_behind_a_change_votes_for_a_member_it_does_not_know(
    cluster: Cluster,
) -> None:
    """Its vote is needed, and it knows neither the candidate nor its address."""
    join(cluster, 4, contacts=(1, 2))
    with cluster.client(1, 2, timeout=30.0) as client:
        if cluster.leader() == 3:
            client.transfer_leader(1)
        client.propose(b"before")
        cluster[3].kill()
        change(client, "change", voters=[1, 3, 4])
        cluster[2].kill()
        client.transfer_leader(4)
        client.propose(b"led by 4")
        cluster[1].kill()
    cluster[3].start()
    with cluster.client(4, timeout=30.0) as client:
        client.propose(b"by 3 and 4 alone", "once")
    cluster[1].start()
    log = cluster.check_equal([1, 3, 4])
    data = [entry.data for entry in log if entry.type == "normal"]
    assert data == [b"before", b"led by 4", b"by 3 and 4 alone"]


def links(node: Node, peer_id: int) -> list[str]:
    """Return what a node has logged of its connection to a peer."""
    lines = [json.loads(line) for line in node.log_path.read_text().splitlines()]
    return [
        line["event"]
        for line in lines
        if line.get("peer") == peer_id and line["event"] in ("peer connected", "peer unreachable")
    ]


@pytest.mark.long
def test_an_interrupted_command_leaves_the_change_to_the_cluster(cluster: Cluster) -> None:
    join(cluster, 4)
    leader = cluster[cluster.leader()]

    def is_up() -> bool:
        # Half a second after a change, the connections of removed nodes are closed.
        status = cluster[4].status()
        return status is not None and status.uptime_ms > 1000

    wait_for("node 4 to have run for a second", is_up)
    assert links(leader, 4) == ["peer connected"], "it was disconnected before it was added"
    cluster[4].signal(signal.SIGSTOP)
    with leader.client(30.0) as client:
        client.member_change([1, 2, 4], no_wait=True)
    # Now a new change would be refused. The same one is continued.
    wait_for("node 4 to count as silent", lambda: "peer unreachable" in links(leader, 4))
    running = start_ctl(cluster, 1, "member", "change", "--voters", "1,2,4")
    try:
        assert running.stderr is not None
        assert any("catching up: node 4" in line for line in running.stderr)
    finally:
        running.send_signal(signal.SIGINT)
        _, errors = running.communicate(timeout=30)
    assert running.returncode == -signal.SIGINT
    assert "The cluster continues the change without this command" in errors
    assert member_status(cluster, 1, no_forward=False).phase == "preparing"
    cluster[4].signal(signal.SIGCONT)
    same_configuration(cluster, (1, 2, 4), voters=[1, 2, 4])
    found = configuration(cluster, 1)
    assert found is not None
    assert list(found.removed) == [3]
