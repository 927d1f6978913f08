"""An abort by the old majority after the new one was lost in the joint state."""

from __future__ import annotations

import pytest

from raftwire.proto.admin_pb2 import Majority
from tests.daemon.membership.reshaping import (
    change,
    ctl,
    join,
    lead,
    member_status,
    phases,
    role,
    same_configuration,
)
from tests.harness.processes import Cluster, Writers, check_written, running_cluster, wait_for


def by_name(majorities: list[Majority]) -> dict[str, Majority]:
    return {item.name: item for item in majorities}


def leaderless(cluster: Cluster, node_id: int) -> bool:
    status = cluster[node_id].status()
    return status is not None and status.leader == 0


@pytest.mark.long
def test_abort_at_a_node_whose_log_is_too_short_to_be_elected() -> None:
    with running_cluster() as cluster:
        join(cluster, 4, 5)
        lead(cluster, 2)
        with cluster[1].client(30.0) as client:
            change(client, "begin", voters=[1, 4, 5])
            wait_for("node 3 to be joint", lambda: phases(cluster, 3) == {"joint"})
            cluster[3].kill()
            client.propose(b"node 3 lacks this", "key")
        for node_id in 4, 5, 2:
            cluster[node_id].kill()
        cluster[3].start()
        wait_for("no leader", lambda: leaderless(cluster, 1) and leaderless(cluster, 3))
        ran = ctl(cluster, 3, "member", "abort", "--campaign", "--timeout", "60s")
        assert ran.code == 0, ran.err
        assert "node 1 campaigned" in ran.out + ran.err
        same_configuration(cluster, (1, 3), voters=[1, 2, 3])


@pytest.mark.sample(1)
@pytest.mark.parametrize("leader_dies", [False, True])
def test_abort_when_the_new_majority_is_dead(leader_dies: bool) -> None:
    with running_cluster() as cluster:
        join(cluster, 4, 5)
        lead(cluster, 2)
        with Writers(cluster, per_node=1, ids=(1, 3)) as writers:
            writers.wait_for_progress()
            with cluster[3].client(30.0) as client:
                begun = change(client, "begin", voters=[1, 4, 5])
            writers.wait_for_progress()
            wait_for("the new nodes to be joint", lambda: phases(cluster, 4, 5) == {"joint"})
            for node_id in (4, 5, 2) if leader_dies else (4, 5):
                cluster[node_id].kill()
            wait_for(
                "the loss of the leader", lambda: leaderless(cluster, 1) and leaderless(cluster, 3)
            )

            seen = member_status(cluster, 3)
            assert seen.phase == "joint"
            assert seen.config.begin_index == begun.index
            new, old = (by_name(list(seen.majorities))[n] for n in ("incoming", "outgoing"))
            assert (list(new.voters), new.needed, list(new.acked)) == ([1, 4, 5], 2, [1])
            assert (list(new.missing), new.satisfied) == ([4, 5], False)
            assert (old.needed, old.satisfied) == (2, True)
            assert "raftctl member abort" in seen.advice
            shown = ctl(cluster, 3, "member", "status").out
            assert "JOINT for" in shown
            assert "4,5" in shown

            lost = ctl(cluster, 3, "propose", "x", "--timeout", "3s", "--json").json["error"]
            old_voters = 2 if leader_dies else 3
            assert (
                f"1 of 3 new voters and {old_voters} of 3 old voters reachable" in lost["message"]
            )
            assert "raftctl member abort" in lost["hint"]
            for node_id in (1, 3):
                planned = ctl(cluster, node_id, "member", "abort", "--campaign", "--dry-run")
                assert planned.code == 0, planned.err
                assert "dry run: nothing was changed" in planned.out
            # A real abort would campaign at once.
            assert member_status(cluster, 3).phase == "joint"

            campaign = ["--campaign"] if leader_dies else []
            ran = ctl(cluster, 3, "member", "abort", *campaign, "--timeout", "20s")
            assert ran.code == 0, ran.err
            assert "ABORTED at index" in ran.out
            writers.wait_for_progress()
            if leader_dies:
                cluster[2].start()
                cluster.settle([1, 2, 3])
            before = cluster[1].status()
            assert before is not None

            # The new nodes return, and are learners as before the change.
            for node_id in (4, 5):
                cluster[node_id].start()
            same_configuration(cluster, (1, 2, 3, 4, 5), voters=[1, 2, 3])
            assert {role(cluster, 4), role(cluster, 5)} == {"learner"}
            writers.wait_for_progress(100)
            written = writers.finish()
        after = cluster[1].status()
        assert after is not None
        assert (after.term, after.leader) == (before.term, before.leader)
        check_written(written, cluster.check_equal([1, 2, 3]))
        with cluster[3].client(30.0) as client:
            again = change(client, "change", voters=[1, 4, 5])
            assert list(again.after.voters) == [1, 4, 5]
        same_configuration(cluster, (1, 2, 3, 4, 5), voters=[1, 4, 5])
        assert {role(cluster, 2), role(cluster, 3)} == {"removed"}


def test_an_abort_while_the_newcomer_becomes_a_learner_is_final() -> None:
    with running_cluster() as cluster:
        join(cluster, 4)
        lead(cluster, 1)
        with cluster[1].client(30.0) as client:
            change(client, "replace", member=3, new_member=4, no_wait=True)
            aborted = client.member_abort()
            client.propose(b"after the abort", "key")
            assert list(aborted.after.voters) == [1, 2, 3]
        seen = member_status(cluster, 1)
        assert (seen.phase, list(seen.config.voters)) == ("stable", [1, 2, 3])
