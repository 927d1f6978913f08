"""Commit groups: an entry is committed when two groups have it."""

from __future__ import annotations

import pytest

from raft import (
    ProgressSet,
    ViolatesContract,
)
from raft.eraftpb import (
    ConfState,
    MsgAppend,
    MsgAppendResponse,
)
from raft.progress import Progress
from raft.progress.quorum import committed_by_groups
from tests.harness.builders import (
    a_leader,
    of_type,
)


def test_commit_groups_need_both_majorities_while_joint() -> None:
    prs = ProgressSet()
    prs.restore_conf_state(
        ConfState(voters=[4, 5], voters_outgoing=[1, 2], begin_index=2), lambda: Progress(1, 8)
    )
    prs.group_commit = True
    for node_id, matched in {1: 9, 2: 9, 4: 5, 5: 5}.items():
        prs.progress[node_id].matched = matched
        prs.progress[node_id].commit_group_id = node_id
    assert prs.maximal_committed_index() == (5, True)


def test_disabling_group_commit_sends_the_new_commit_index_immediately() -> None:
    leader = a_leader()
    leader.raft.assign_commit_groups([(1, 1), (2, 1), (3, 1)])
    leader.raft.enable_group_commit(True)
    leader.raft.assign_commit_groups([(3, 2)])
    leader.propose(b"x")
    leader.receive(MsgAppendResponse, 2, index=3)
    assert leader.committed == 2
    leader.raft.enable_group_commit(False)
    assert leader.committed == 3
    assert [m.commit for m in of_type(leader.pump(), MsgAppend)] == [3, 3]


def test_assigning_a_commit_group_sends_the_new_commit_index_immediately() -> None:
    leader = a_leader()
    leader.raft.assign_commit_groups([(1, 1), (2, 1), (3, 2)])
    leader.raft.enable_group_commit(True)
    leader.propose(b"x")
    leader.receive(MsgAppendResponse, 2, index=3)
    assert leader.committed == 2
    leader.raft.assign_commit_groups([(2, 3)])
    assert leader.committed == 3
    assert [m.commit for m in of_type(leader.pump(), MsgAppend)] == [3, 3]


def test_commit_group_0_cannot_be_assigned() -> None:
    leader = a_leader()
    with pytest.raises(ViolatesContract):
        leader.raft.assign_commit_groups([(1, 1), (2, 0)])
    assert leader.raft.prs.progress[1].commit_group_id == 0


def test_an_entry_committed_by_one_commit_group_is_not_consistent() -> None:
    leader = a_leader()
    leader.propose(b"x")
    leader.receive(MsgAppendResponse, 2, index=3)
    leader.raft.assign_commit_groups([(1, 1), (2, 1), (3, 2)])
    leader.raft.enable_group_commit(True)
    assert leader.raft.check_group_commit_consistent() is False
    leader.receive(MsgAppendResponse, 3, index=3)
    assert leader.raft.check_group_commit_consistent() is True


def test_while_joint_commit_groups_of_one_configuration_are_enough_to_be_reported() -> None:
    prs = ProgressSet()
    prs.restore_conf_state(
        ConfState(voters=[4, 5], voters_outgoing=[1, 2], begin_index=2), lambda: Progress(1, 8)
    )
    prs.group_commit = True
    for node_id, group in {1: 1, 2: 2, 4: 3, 5: 3}.items():
        prs.progress[node_id].matched = 5
        prs.progress[node_id].commit_group_id = group
    assert prs.maximal_committed_index() == (5, True)


def test_commit_groups_do_not_replace_the_majority() -> None:
    matched = {1: 9, 2: 8, 3: 7, 4: 6, 5: 5}
    group = {1: 1, 2: 2, 3: 1, 4: 1, 5: 1}
    assert committed_by_groups(frozenset(matched), matched.__getitem__, group.__getitem__) == (
        7,
        True,
    )
