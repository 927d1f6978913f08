"""The membership methods of the Rust crate, called directly."""

from __future__ import annotations

import pytest

from raft import (
    ConfigInvalid,
    Configuration,
    Exists,
    NotExists,
    ProgressSet,
    ViolatesContract,
)
from raft.eraftpb import (
    AddNode,
    BeginMembershipChange,
    ConfChange,
    ConfState,
    FinalizeMembershipChange,
    MsgAppend,
    MsgAppendResponse,
)
from tests.core.conformance.members import Call, shape
from tests.harness.builders import (
    a_leader,
    a_member,
    change_entry,
    v1,
)
from tests.harness.network import Network


def test_begin_and_finalize_called_directly() -> None:
    leader = a_leader(voters=[1, 2])
    begin = v1(
        BeginMembershipChange, configuration=ConfState(voters=[1, 3], learners=[4]), start_index=7
    )
    leader.raft.begin_membership_change(begin)
    assert shape(leader) == "(1 2)&(1 3 | 4)"
    assert leader.raft.prs.begin_index == 7
    pending = leader.raft.pending_membership_change()
    assert pending is not None
    assert pending.begin_index == 7
    leader.raft.finalize_membership_change(v1(FinalizeMembershipChange), index=8)
    assert shape(leader) == "(1 3 | 4)"
    assert leader.raft.prs.removed == {2}


@pytest.mark.parametrize(
    ("begin", "error"),
    [
        (v1(AddNode, 2), ViolatesContract),
        (v1(BeginMembershipChange, start_index=5), ViolatesContract),
        (v1(BeginMembershipChange, configuration=ConfState(voters=[1])), ViolatesContract),
        (
            v1(
                BeginMembershipChange,
                configuration=ConfState(voters=[1], learners=[1]),
                start_index=5,
            ),
            Exists,
        ),
        (
            v1(BeginMembershipChange, configuration=ConfState(learners=[1]), start_index=5),
            ConfigInvalid,
        ),
    ],
)
def test_an_invalid_begin_is_refused_and_changes_nothing(
    begin: ConfChange, error: type[Exception]
) -> None:
    leader = a_leader()
    with pytest.raises(error):
        leader.raft.begin_membership_change(begin)
    assert not leader.raft.is_in_membership_change()
    assert not leader.raft.has_pending_conf()
    leader.node.propose_membership_change(([1, 2], []))


def test_a_second_begin_is_refused_and_changes_nothing() -> None:
    leader = a_leader()
    begin = v1(BeginMembershipChange, configuration=ConfState(voters=[1, 2]), start_index=5)
    leader.raft.begin_membership_change(begin)
    other = v1(BeginMembershipChange, configuration=ConfState(voters=[1, 9]), start_index=6)
    with pytest.raises(ViolatesContract):
        leader.raft.begin_membership_change(other)
    assert shape(leader) == "(1 2 3)&(1 2)"
    assert 9 not in leader.raft.prs.progress


def test_an_invalid_finalize_is_refused() -> None:
    leader = a_leader()
    for wrong in (
        v1(AddNode, 2),
        v1(FinalizeMembershipChange, configuration=ConfState(voters=[1])),
    ):
        with pytest.raises(ViolatesContract):
            leader.raft.finalize_membership_change(wrong)


def test_single_nodes_added_and_removed_directly() -> None:
    leader = a_leader(voters=[1, 2])
    leader.raft.add_learner(3)
    leader.raft.add_node(3)
    leader.raft.add_node(4)
    assert shape(leader) == "(1 2 3 4)"
    leader.raft.remove_node(2)
    assert shape(leader) == "(1 3 4)"
    cases: tuple[tuple[Call, type[Exception]], ...] = (
        (lambda: leader.raft.add_node(3), Exists),
        (lambda: leader.raft.add_learner(3), Exists),
        (lambda: leader.raft.remove_node(9), NotExists),
    )
    for call, error in cases:
        with pytest.raises(error):
            call()
    leader.raft.begin_membership_change(
        v1(BeginMembershipChange, configuration=ConfState(voters=[1]), start_index=5)
    )
    with pytest.raises(ViolatesContract):
        leader.raft.add_node(9)
    single = a_leader(voters=[1])
    with pytest.raises(ConfigInvalid):
        single.raft.remove_node(1)


def test_finalize_by_apply_conf_change_without_an_index() -> None:
    network = Network(1, 2)
    network.elect(1)
    network[1].applies = False
    network.propose_members(1, ([1], []))
    raft = network[1].raft
    raft.apply_conf_change(v1(BeginMembershipChange, configuration=ConfState(voters=[1])))
    assert raft.prs.begin_index == 3
    raft.apply_conf_change(v1(FinalizeMembershipChange))
    assert shape(network[1]) == "(1)"


def test_a_new_progress_set_is_empty_and_not_joint() -> None:
    prs = ProgressSet()
    assert prs.to_conf_state() == ConfState()
    assert (prs.config_index, prs.begin_index, prs.successor) == (0, 0, 0)
    assert (prs.auto_leave, prs.group_commit) == (False, False)


def test_a_configuration_is_compared_with_configurations_only() -> None:
    assert (Configuration([1], []) == object()) is False
    assert Configuration([1], []) == Configuration([1], [])


def test_changes_applied_without_an_index_take_theirs_from_the_log() -> None:
    changes = [v1(AddNode, 4), v1(AddNode, 5)]
    member = a_member()
    member.applies = False
    entries = [change_entry(one, index, 2) for index, one in enumerate(changes, 2)]
    member.receive(MsgAppend, 2, term=2, index=1, log_term=1, entries=entries, commit=3)
    for index, one in enumerate(changes, 2):
        member.node.apply_conf_change(one)
        assert member.raft.prs.config_index == index
    assert member.raft.prs.voter_ids() == {1, 2, 3, 4, 5}


def test_a_finalize_called_directly_takes_its_index_from_the_log() -> None:
    leader = a_leader()
    leader.propose_members(([1, 2], []))
    leader.applies = False
    for index in (3, 4):
        leader.receive(MsgAppendResponse, 2, index=index)
        entry = leader.raft.raft_log.entries(index)[0]
        change = ConfChange.FromString(entry.data)
        if index == 3:
            leader.raft.begin_membership_change(change)
            leader.raft.commit_apply(3)
            leader.pump()
        else:
            leader.raft.finalize_membership_change(change)
    assert leader.raft.prs.config_index == 4


def test_a_repeated_finalize_does_not_end_the_next_change():
    first, second = (
        v1(BeginMembershipChange, configuration=ConfState(voters=voters))
        for voters in ([1, 2, 3, 4], [1, 2, 3, 5])
    )
    finalize, member = v1(FinalizeMembershipChange), a_member()
    member.applies = False
    entries = [change_entry(one, at, 2) for at, one in enumerate((first, finalize, second), 2)]
    member.receive(MsgAppend, 2, term=2, index=1, log_term=1, entries=entries, commit=4)
    member.raft.begin_membership_change(first, 2)
    member.raft.finalize_membership_change(finalize)
    member.raft.begin_membership_change(second, 4)
    member.raft.finalize_membership_change(finalize)
    assert shape(member) == "(1 2 3 4)&(1 2 3 5)"

    entries = [change_entry(finalize, 5, 2)]
    member.receive(MsgAppend, 2, term=2, index=4, log_term=2, entries=entries, commit=5)
    member.raft.finalize_membership_change(finalize)
    assert shape(member) == "(1 2 3 5)"


def test_the_index_of_a_begin_is_not_taken_from_another_kind_of_change() -> None:
    begin = v1(BeginMembershipChange, configuration=ConfState(voters=[1, 2, 3, 4]))
    member = a_member()
    member.applies = False
    entries = [change_entry(v1(AddNode, 5), 2, 2), change_entry(begin, 3, 2)]
    member.receive(MsgAppend, 2, term=2, index=1, log_term=1, entries=entries, commit=3)
    member.node.apply_conf_change(begin)
    assert member.raft.prs.config_index == 3


def test_begin_membership_change_refuses_other_changes() -> None:
    leader = a_leader()
    target = ConfState(voters=[1, 2, 3, 4])
    change = v1(AddNode, 4, configuration=target, start_index=3)
    with pytest.raises(ViolatesContract):
        leader.raft.begin_membership_change(change)
    assert not leader.raft.is_in_membership_change()


def test_the_index_of_a_begin_can_be_an_argument() -> None:
    leader = a_leader()
    change = v1(BeginMembershipChange, configuration=ConfState(voters=[1, 2, 3, 4]))
    leader.raft.begin_membership_change(change, 2)
    assert leader.raft.prs.begin_index == 2


def test_the_index_of_a_finalize_can_be_an_argument() -> None:
    leader = a_leader()
    leader.propose_members(([1, 2], []), auto_finalize=False)
    leader.receive(MsgAppendResponse, 2, index=3)
    leader.raft.finalize_membership_change(v1(FinalizeMembershipChange), 7)
    assert leader.raft.prs.config_index == 7


def test_remove_node_and_add_node_update_the_removed_ids() -> None:
    raft = a_leader().raft
    raft.remove_node(3)
    assert raft.prs.removed == {3}
    raft.add_node(4)
    assert raft.prs.removed == {3}
    raft.add_node(3)
    assert raft.prs.removed == frozenset()


def test_configurations_differ_by_their_voters_too() -> None:
    assert Configuration([1, 2], [3]) != Configuration([1], [3])
    assert Configuration([1], [3]) != Configuration([1], [2])
