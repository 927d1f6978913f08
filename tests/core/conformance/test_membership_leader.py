"""Changes that remove the leader: its successor, and what its followers do."""

from __future__ import annotations

import pytest

from raft import (
    Progress,
    StateRole,
)
from raft.eraftpb import (
    AddNode,
    MsgAppend,
    MsgAppendResponse,
    MsgHeartbeat,
    MsgHeartbeatResponse,
    MsgTimeoutNow,
    RemoveNode,
)
from tests.harness.builders import (
    a_leader,
    a_member,
    change_entry,
    of_type,
    v1,
)


def test_the_removed_leader_is_forgotten_in_the_next_term() -> None:
    member = a_member()
    entry = change_entry(v1(RemoveNode, 2), 2, 2)
    member.receive(MsgAppend, 2, term=2, index=1, log_term=1, entries=[entry], commit=2)
    assert member.raft.removed_leader == 2
    member.receive(MsgHeartbeat, 3, term=3)
    assert member.raft.removed_leader == 0


def test_a_later_change_does_not_clear_the_removed_leader() -> None:
    member = a_member(voters=[1, 2, 3])
    entries = [change_entry(v1(RemoveNode, 2), 2, 2), change_entry(v1(AddNode, 4), 3, 2)]
    member.receive(MsgAppend, 2, term=2, index=1, log_term=1, entries=entries, commit=3)
    assert (member.raft.leader_id, member.raft.removed_leader) == (0, 2)
    assert member.raft.prs.voter_ids() == {1, 3, 4}
    member.receive(MsgTimeoutNow, 2)
    assert member.state is StateRole.Candidate


def test_an_inactive_voter_is_not_chosen_as_successor() -> None:
    leader = a_leader(voters=[1, 2, 3])
    leader.propose_members(([2, 3], []), auto_finalize=False)
    leader.receive(MsgAppendResponse, 2, index=3)
    progress = leader.raft.prs.progress
    assert progress[2].matched > progress[3].matched
    progress[2].recent_active = False
    assert leader.raft._best_voter([2, 3], may_lag=True) == 3


def test_a_removed_leader_sends_timeout_now_and_no_entries() -> None:
    leader = a_leader()
    leader.propose_change(v1(RemoveNode, 1))
    out = leader.receive(MsgAppendResponse, 2, index=3)
    assert leader.state is StateRole.Follower
    assert [m.to for m in of_type(out, MsgTimeoutNow)] == [2]
    assert not any(progress.is_paused() for _, progress in leader.raft.prs.iter())


def test_a_removed_leader_that_does_not_step_down_sends_no_timeout_now() -> None:
    leader = a_leader(step_down_on_removal=False)
    leader.propose_members(([2, 3], []))
    leader.receive(MsgAppendResponse, 2, index=3)
    leader.tick(20)  # The transfer before the Finalize fails.
    out = []
    for node_id in (2, 3):
        out += leader.receive(MsgAppendResponse, node_id, index=4)
    assert leader.leads
    assert not leader.raft.is_in_membership_change()
    assert 1 not in leader.raft.prs.progress
    assert of_type(out, MsgTimeoutNow) == []


def test_a_removed_leader_chooses_an_active_successor() -> None:
    leader = a_leader()
    leader.propose_change(v1(RemoveNode, 1))
    leader.applies = False
    for node_id in (2, 3):
        leader.receive(MsgAppendResponse, node_id, index=3)
    leader.raft.prs.progress[2].recent_active = False
    assert [m.to for m in of_type(leader.apply_now(), MsgTimeoutNow)] == [3]


@pytest.mark.parametrize(
    ("successor", "checks", "answers", "chosen"),
    [(2, 1, [], 2), (2, 1, [3], 2), (None, 1, [3], 3), (2, 2, [], 3)],
    ids=["no answer yet", "another answers first", "none is named", "silent for a whole period"],
)
def test_the_choice_of_a_successor_just_after_a_check_of_the_quorum(
    successor: int | None, checks: int, answers: list[int], chosen: int
) -> None:
    leader = a_leader(voters=[1, 2, 3, 4], check_quorum=True)
    leader.propose_members(([2, 3, 4], []), auto_finalize=False, successor=successor)
    leader.acknowledge_all(2, 3, 4)
    for _ in range(checks):
        leader.acknowledge_all(3, 4)
        leader.tick(leader.raft.config.election_tick)
    for node_id in answers:
        leader.receive(MsgHeartbeatResponse, node_id)
    leader.node.propose_finalize()
    assert [m.to for m in of_type(leader.pump(), MsgTimeoutNow)] == [chosen]


def test_a_leader_that_is_removed_just_after_a_check_of_the_quorum_hands_over() -> None:
    leader = a_leader(check_quorum=True)
    leader.propose_change(v1(RemoveNode, 1))
    leader.applies = False
    leader.acknowledge_all(3)
    leader.tick(leader.raft.config.election_tick)
    assert [m.to for m in of_type(leader.apply_now(), MsgTimeoutNow)] == [3]


@pytest.mark.parametrize("check_quorum", [True, False])
@pytest.mark.parametrize("successor", [None, 2])
@pytest.mark.parametrize("removed", [False, True], ids=["before Finalize", "on removal"])
def test_a_voter_that_is_silent_for_an_election_timeout_is_not_chosen_for_its_longer_log(
    check_quorum: bool, successor: int | None, removed: bool
) -> None:
    leader = a_leader(voters=[1, 2, 3, 4], check_quorum=check_quorum)
    leader.propose_members(([2, 3, 4], []), auto_finalize=False, successor=successor)
    leader.acknowledge_all(2, 3, 4)
    if removed:
        leader.applies = False
        leader.node.propose_finalize(hand_over=False)
        leader.pump()
        leader.acknowledge_all(2, 3, 4)
    leader.node.propose(b"", b"x")
    leader.pump()
    leader.acknowledge_all(2)
    for _ in range(leader.raft.config.election_tick + 1):
        leader.tick(1)
        for node_id in (3, 4):
            leader.receive(MsgHeartbeatResponse, node_id)
    if removed:
        assert [m.to for m in of_type(leader.apply_now(), MsgTimeoutNow)] == [3]
    else:
        leader.node.propose_finalize()
        assert leader.raft.lead_transferee == 3


@pytest.mark.parametrize(("has_log", "told"), [((2, 3), {3}), ((2,), {2})])
def test_a_leader_that_is_removed_during_a_transfer_tells_only_one_voter_to_campaign(
    has_log: tuple[int, ...], told: set[int]
) -> None:
    leader = a_leader()
    leader.propose_change(v1(RemoveNode, 1))
    leader.applies = False
    leader.acknowledge_all(*has_log)
    leader.node.transfer_leader(3)
    assert {m.to for m in of_type(leader.pump() + leader.apply_now(), MsgTimeoutNow)} == told


@pytest.mark.parametrize("check_quorum", [True, False])
@pytest.mark.parametrize(
    ("action", "chosen"),
    [("sets", 3), ("set once", 2), ("clears", 2), ("builds", 3), ("checks", 2)],
)
def test_a_program_that_tracks_activity_itself_decides_the_successor(
    check_quorum: bool, action: str, chosen: int
) -> None:
    leader = a_leader(voters=[1, 2, 3, 4], check_quorum=check_quorum)
    leader.propose_members(([2, 3, 4], []), auto_finalize=False, successor=3)
    leader.acknowledge_all(2, 3, 4)
    progress = leader.raft.prs.progress
    if action == "builds":
        progress[3] = Progress(progress[3].next_idx, 256)
    progress[3].recent_active = action != "clears"
    if action == "checks":
        for _ in range(2):
            assert leader.raft.prs.quorum_recently_active(1)
            leader.acknowledge_all(2, 4)
    elif action in ("sets", "set once"):
        for _ in range(2 * leader.raft.config.election_tick):
            for node_id in (2, 3, 4) if action == "sets" else (2, 4):
                progress[node_id].recent_active = True
            leader.tick(1)
    leader.node.propose_finalize()
    assert leader.raft.lead_transferee == chosen
