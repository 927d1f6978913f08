"""The health of the cluster: state, cause and advice in each situation."""

from __future__ import annotations

from typing import Any

import pytest

from raft.eraftpb import ConfState
from raftd.consensus.causes import write_refusal
from raftd.consensus.facts import Facts, MemberStatus
from raftd.consensus.health import judge
from raftd.consensus.sync import Lag

THREE = ConfState(voters=[1, 2, 3], config_index=5)
JOINT = ConfState(voters=[1, 4, 5], voters_outgoing=[1, 2, 3], begin_index=9)
FULL = write_refusal("its disk is full", "free space")


def facts(**changes: Any) -> Facts:
    values: dict[str, Any] = {
        "node_id": 1,
        "term": 7,
        "status": MemberStatus.MEMBER,
        "config": THREE,
        "leader": 1,
    }
    return Facts(**(values | changes))


def missing(*ids: int) -> dict[int, str]:
    return dict.fromkeys(ids, "connection refused")


CASES: list[tuple[str, dict[str, Any], str, str, str]] = [
    ("one down", {"missing": missing(3)}, "degraded", "member_unreachable", "start node 3"),
    ("majority down", {"missing": missing(2, 3)}, "unhealthy", "no_quorum", "start nodes 2, 3"),
    ("no leader", {"leader": 0}, "unhealthy", "no_leader", "an election takes"),
    ("new leader", {"commits": False}, "unhealthy", "no_leader", "an election takes"),
    ("dead leader", {"leader": 2, "missing": missing(2)}, "unhealthy", "no_leader", "an election"),
    # It is not connected to a majority, but its leader is, as it would step down otherwise.
    ("cut off", {"config": ConfState(voters=[1, 2, 3, 4, 5]), "leader": 2,
                 "missing": missing(3, 4, 5)}, "degraded", "member_unreachable", "start node 3"),
    ("refused", {"missing": missing(3), "remedies": {3: "check the data"}}, "degraded",
     "member_unreachable", "check the data"),
    ("refused by the majority", {"leader": 0, "missing": missing(2, 3),
                                 "remedies": {3: "check the data"}},
     "unhealthy", "no_quorum", "check the data"),
    ("joint", {"config": JOINT}, "degraded", "joint", "raftctl member status"),
    ("torn logs, new majority dead",
     {"config": JOINT, "leader": 0, "missing": missing(4, 5), "incomplete": [1, 2, 3]},
     "unhealthy", "no_quorum", "accept the possible loss with `raftctl member abort`"),
    ("torn logs, of which one may have the Finalize",
     {"config": JOINT, "leader": 0, "missing": missing(4, 5), "incomplete": [2, 3]},
     "unhealthy", "no_quorum", "raftctl-recover(1)"),
    ("torn logs without a link",
     {"config": JOINT, "leader": 0, "missing": missing(4, 5), "incomplete": [1, 2, 3],
      "unreached": {2: {3}}}, "unhealthy", "no_quorum", "nodes 2 and 3"),
    ("one voter lacks another link in each half",
     {"config": ConfState(voters=[2, 5], voters_outgoing=[3, 5], learners=[1], begin_index=9),
      "leader": 0, "unreached": {5: [2, 3], 2: [5], 3: [5]}},
     "unhealthy", "no_leader", "between nodes 3 and 5"),
    ("new majority dead", {"config": JOINT, "leader": 0, "missing": missing(4, 5)},
     "unhealthy", "no_quorum", "raftctl member abort"),
    ("old majority dead", {"config": JOINT, "leader": 0, "missing": missing(2, 3)},
     "unhealthy", "no_quorum", "start nodes 2, 3"),
    ("full leader", {"refusals": {1: FULL}}, "read_only", "writes_refused", "free space"),
    ("full follower", {"refusals": {2: FULL}}, "degraded", "member_full", "free space"),
    ("full majority", {"refusals": {2: FULL, 3: FULL}}, "read_only", "writes_refused", "free"),
    ("removed", {"status": MemberStatus.REMOVED}, "unhealthy", "removed", "stop this node"),
    ("left out", {"status": MemberStatus.LEFT_OUT}, "unhealthy", "left_out", "member add 1"),
    ("waiting", {"status": MemberStatus.WAITING, "leader": 0}, "unhealthy", "joining",
     "member add 1"),
    ("added", {"status": MemberStatus.WAITING, "leader": 2}, "unhealthy", "joining",
     "member status"),
    ("added and full", {"status": MemberStatus.WAITING, "leader": 2, "refusals": {1: FULL}},
     "unhealthy", "joining", "free space"),
    ("old certificate", {"expiring": {"certificate": -2}}, "degraded", "certificate",
     "raftctl tls issue 1 --renew"),
    ("its certificate", {"missing": {3: "the certificate has expired"},
                         "remedies": {3: "check the clocks"}}, "degraded",
     "member_unreachable", "check the clocks"),
    ("old list", {"expiring": {"revocation list": 1}}, "degraded", "certificate",
     "raftctl tls revoke"),
    ("old client CA", {"expiring": {"client CA certificate": 2}}, "degraded", "certificate",
     "raftctl-tls(1)"),
    ("other data", {"differing": [3]}, "degraded", "data_differs", "raftctl verify"),
    ("lag", {"apply_lag": 9, "apply_lag_max": 8}, "degraded", "apply_lag", "catches up"),
]  # fmt: skip


@pytest.mark.parametrize(
    ("changes", "state", "cause", "advice"), [c[1:] for c in CASES], ids=[c[0] for c in CASES]
)
def test_each_situation(changes: dict[str, Any], state: str, cause: str, advice: str) -> None:
    found = judge(facts(**changes))
    assert found.state == state
    assert found.reasons[0].cause == cause
    assert advice in found.reasons[0].advice
    assert found.ready == (state == "degraded")
    assert bool(found.leader) == (state != "unhealthy")


def test_all_missing_nodes_are_named() -> None:
    reason = judge(facts(config=JOINT, leader=0, missing=missing(2, 3, 4, 5))).reasons[0]
    assert "1 of 3 new voters and 1 of 3 old voters reachable" in reason.text
    assert "unreachable: 2 (connection refused);\nunreachable: 3 (" in reason.text
    assert reason.advice.startswith("start nodes 2, 3, 4, 5 if")


def test_a_healthy_cluster_and_its_tolerance() -> None:
    found = judge(facts())
    assert (found.state, found.reasons, found.tolerance, found.ready) == ("healthy", (), 1, True)
    assert judge(facts(missing=missing(3))).tolerance == 0
    assert judge(facts(config=ConfState(voters=[1]))).tolerance == 0


def test_the_worst_reason_comes_first() -> None:
    found = judge(facts(missing=missing(3), refusals={1: FULL}))
    assert [reason.cause for reason in found.reasons] == ["writes_refused", "member_unreachable"]


def test_a_refused_snapshot_is_listed_once_and_alike_on_every_node() -> None:
    refusal = write_refusal("its snapshot was not installed: no space", "free space")
    stuck = Lag(f"cannot catch up: {refusal.text}", failure=refusal)
    on_leader = judge(facts(lagging={3: stuck}, refusals={3: refusal}))
    on_follower = judge(facts(node_id=2, lagging={3: Lag("is behind")}, refusals={3: refusal}))
    assert [one.text for one in on_leader.reasons] == [f"node 3 takes no writes: {refusal.text}"]
    assert on_follower.reasons == on_leader.reasons
    # A node of an earlier release does not report it, so only the leader knows.
    (reason,) = judge(facts(lagging={3: stuck})).reasons
    assert refusal.text in reason.text


def test_a_follower_believes_a_leader_that_reports_no_majority() -> None:
    """The leader steps down only after up to two election timeouts."""
    lost = {"config": JOINT, "leader": 3, "missing": missing(4, 5)}
    health = judge(facts(**lost, unreached={3: {4, 5}}))
    assert (health.state, health.leader, health.reasons[0].cause) == ("unhealthy", 0, "no_quorum")
    assert judge(facts(**lost, unreached={3: {4}})).state == "degraded"
