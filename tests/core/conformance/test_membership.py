"""Changes of membership one node at a time: what is refused, and the effect of the others (§6)."""

from __future__ import annotations

import pytest

from raft import (
    ConfChangeError,
    ConfChangeReason,
    ConfigInvalid,
    Exists,
    ProposalDropped,
)
from raft.eraftpb import (
    AddLearnerNode,
    AddNode,
    MsgAppend,
    MsgAppendResponse,
    RemoveNode,
)
from tests.core.conformance.members import change, refused, shape, shapes
from tests.harness.builders import (
    a_leader,
    a_member,
    change_entry,
    of_type,
    only,
    v1,
    v2,
)
from tests.harness.network import Loop, Network


def test_a_voter_is_added(loop: Loop) -> None:
    network = Network(1, 2, loop=loop)
    network.elect(1)
    network.add(3)
    change(network, v1(AddNode, 3))
    assert shapes(network) == {"(1 2 3)"}
    network.stop(2)
    network.propose(1, b"x")
    assert network[1].data == [b"x"]


def test_a_learner_is_added_and_promoted(loop: Loop) -> None:
    network = Network(1, 2, loop=loop)
    network.elect(1)
    network.add(3)
    change(network, v1(AddLearnerNode, 3))
    assert shapes(network) == {"(1 2 | 3)"}
    matched = network[1].raft.prs.progress[3].matched
    assert matched > 0
    change(network, v1(AddNode, 3))
    assert shapes(network) == {"(1 2 3)"}
    assert network[1].raft.prs.progress[3].matched >= matched


def test_a_removed_node_learns_of_its_removal() -> None:
    network = Network(1, 2, 3)
    network.elect(1)
    network.propose_change(1, v1(RemoveNode, 3))
    assert shape(network[3]) == "(1 2)"
    assert not network[3].raft.promotable()
    network.tick(times=40)
    assert network[1].leads
    assert network[1].term == 2


@pytest.mark.parametrize("held_back_by", ["a probe", "a full window"])
def test_a_paused_node_learns_of_its_removal(held_back_by: str) -> None:
    leader = a_leader(voters=[1, 2, 3], max_inflight_msgs=2)
    if held_back_by == "a probe":
        leader.raft.prs.progress[3].become_probe()
    else:
        leader.propose(b"x")
    leader.propose_change(v1(RemoveNode, 3))
    assert leader.raft.prs.progress[3].is_paused()
    sent = of_type(leader.receive(MsgAppendResponse, 2, index=leader.last_index), MsgAppend)
    assert shape(leader) == "(1 2)"
    last_append = only([m for m in sent if m.to == 3])
    # With what was sent before, node 3 has the whole change and knows that it is committed.
    assert last_append.index + len(last_append.entries) == leader.last_index
    assert last_append.commit == leader.committed == leader.last_index


def test_removing_a_node_can_commit_waiting_entries() -> None:
    leader = a_leader(voters=[1, 2, 3, 4])
    leader.propose_change(v1(RemoveNode, 4))
    for node_id in (2, 3):
        leader.receive(MsgAppendResponse, node_id, index=3)
    assert leader.committed == 3
    leader = a_leader(voters=[1, 2])
    leader.node.propose_conf_change(b"", v1(RemoveNode, 2))
    leader.propose(b"x")
    leader.receive(MsgAppendResponse, 2, index=3)
    assert leader.committed == leader.last_index == 4


def test_the_last_voter_cannot_be_removed() -> None:
    leader = a_leader(voters=[1], learners=[2])
    with pytest.raises(ConfigInvalid):
        leader.node.propose_conf_change(b"", v1(RemoveNode, 1))
    with pytest.raises(ConfigInvalid):
        leader.node.propose_conf_change(b"", v2((RemoveNode, 1)))
    with pytest.raises(ConfigInvalid):
        leader.node.propose_conf_change(b"", v2((AddLearnerNode, 1)))
    assert leader.last_index == 2


def test_a_member_cannot_be_added_again() -> None:
    leader = a_leader(learners=[4])
    for kind, node_id, where in (
        (AddNode, 2, "voters"),
        (AddLearnerNode, 4, "learners"),
        (AddLearnerNode, 2, "voters"),
    ):
        with pytest.raises(Exists) as caught:
            leader.node.propose_conf_change(b"", v1(kind, node_id))
        assert (caught.value.id, caught.value.set) == (node_id, where)


def test_removing_a_node_that_is_no_member_changes_nothing() -> None:
    network = Network(1, 2, 3)
    network.elect(1)
    change(network, v1(RemoveNode, 9))
    assert shapes(network) == {"(1 2 3)"}


def test_a_change_of_node_0_changes_nothing() -> None:
    network = Network(1, 2, 3)
    network.elect(1)
    change(network, v1(AddNode, 0))
    assert shapes(network) == {"(1 2 3)"}
    assert network[1].raft.prs.config_index == 0


def test_a_change_takes_effect_when_it_is_applied() -> None:
    leader = a_leader(voters=[1, 2])
    leader.applies = False
    leader.propose_change(v1(AddNode, 3))
    assert shape(leader) == "(1 2)"
    leader.receive(MsgAppendResponse, 2, index=3)
    assert leader.committed == 3
    assert shape(leader) == "(1 2)"
    leader.apply_now()
    assert shape(leader) == "(1 2 3)"


def test_a_new_node_is_probed_immediately() -> None:
    leader = a_leader(voters=[1, 2])
    leader.propose_change(v1(AddNode, 3))
    sent = leader.receive(MsgAppendResponse, 2, index=3)
    assert 3 in {m.to for m in of_type(sent, MsgAppend)}
    assert leader.raft.prs.progress[3].recent_active


def test_a_second_change_is_refused_until_the_first_is_applied() -> None:
    leader = a_leader(voters=[1, 2])
    leader.propose_change(v1(AddNode, 3))
    assert refused(leader, v1(AddNode, 4)) is ConfChangeReason.CONF_PENDING
    leader.receive(MsgAppendResponse, 2, index=3)
    leader.node.propose_conf_change(b"", v1(AddNode, 4))


def test_two_changes_in_one_batch_are_refused() -> None:
    leader = a_leader()
    entries = [change_entry(v1(AddNode, 4)), change_entry(v1(AddNode, 5))]
    with pytest.raises(ConfChangeError):
        leader.raft.propose_entries(entries)
    assert leader.last_index == 2


def test_a_new_leader_refuses_changes_until_inherited_entries_are_applied() -> None:
    member = a_member(terms=[1, 1]).lead(acknowledged=False)
    assert refused(member, v1(AddNode, 4)) is ConfChangeReason.CONF_PENDING
    member.acknowledge_all()
    member.node.propose_conf_change(b"", v1(AddNode, 4))


def test_an_unapplied_change_in_the_log_is_pending() -> None:
    leader = a_leader()
    leader.raft.pending_conf_index = 0
    leader.raft.membership_log = list(leader.raft.membership_log)
    leader.node.propose_conf_change(b"", v1(AddNode, 4))
    leader.raft.pending_conf_index = 0
    assert refused(leader, v1(AddNode, 5)) is ConfChangeReason.UNAPPLIED


def test_a_change_is_forwarded_to_the_leader() -> None:
    network = Network(1, 2)
    network.elect(1)
    network.add(3)
    change(network, v1(AddNode, 3), at=2)
    assert shapes(network) == {"(1 2 3)"}


def test_a_forwarded_change_that_is_refused_is_not_appended() -> None:
    network = Network(1, 2)
    network.elect(1)
    network.propose_change(2, v1(AddNode, 1))
    assert isinstance(network.refused[0][1], Exists)
    assert network[1].last_index == 2


def test_removed_ids_cannot_be_added_again() -> None:
    network = Network(1, 2, 3)
    network.elect(1)
    change(network, v1(RemoveNode, 3))
    assert network[2].raft.prs.removed == {3}
    assert refused(network[1], v1(AddNode, 3)) is ConfChangeReason.REMOVED_ID
    assert refused(network[1], v1(AddLearnerNode, 3)) is ConfChangeReason.REMOVED_ID
    assert refused(network[1], v2((AddNode, 3))) is ConfChangeReason.REMOVED_ID
    with pytest.raises(ConfChangeError):
        network[1].node.propose_membership_change(([1, 2, 3], []))


def test_removed_ids_can_be_added_again_if_allowed() -> None:
    network = Network(1, 2, 3, allow_removed_ids=True)
    network.elect(1)
    change(network, v1(RemoveNode, 3))
    change(network, v1(AddNode, 3))
    assert shapes(network) == {"(1 2 3)"}
    assert network[1].raft.prs.removed == frozenset()


def test_removed_ids_are_kept_in_snapshots_and_across_restarts() -> None:
    network = Network(1, 2, 3)
    network.elect(1)
    change(network, v1(RemoveNode, 3))
    network[1].restart()
    assert network[1].raft.prs.removed == {3}
    assert list(network[1].storage.snapshot(0, 0).metadata.conf_state.removed) == [3]


def test_a_change_is_refused_if_the_expected_configuration_has_changed() -> None:
    network = Network(1, 2)
    network.elect(1)
    change(network, v1(AddLearnerNode, 3))
    made_at = network[1].raft.prs.config_index
    assert made_at == 3
    assert refused(network[1], v1(AddNode, 4, expected_config_index=2)) is (
        ConfChangeReason.CONFIG_CHANGED
    )
    with pytest.raises(ConfChangeError, match="look at it"):
        network[1].node.propose_membership_change(([1], []), expected_config_index=9)
    change(network, v1(AddNode, 4, expected_config_index=made_at))
    assert shape(network[1]) == "(1 2 4 | 3)"


def test_the_leader_steps_down_when_it_is_removed(loop: Loop) -> None:
    network = Network(1, 2, 3, loop=loop)
    network.elect(1)
    network.propose_change(1, v1(RemoveNode, 1))
    assert network[1].role == "Follower"
    assert shapes(network, (1, 2, 3)) == {"(2 3)"}
    network.tick_until(lambda: network[2].leads or network[3].leads)
    assert network[1].role == "Follower"


def test_a_removed_leader_of_two_still_votes_if_its_last_append_was_lost() -> None:
    network = Network(1, 2)
    network.elect(1)
    network.keep_if(lambda m: not (m.to == 2 and m.commit >= 3))
    network.propose_change(1, v1(RemoveNode, 1))
    assert network[1].role == "Follower"
    assert shape(network[2]) == "(1 2)"
    network.heal()
    # The removed node still votes, so the other one can be elected and commit the change.
    network.tick_until(lambda: shape(network[2]) == "(2)")
    network.tick_until(lambda: network[2].leads)


def test_stepping_down_on_removal_can_be_disabled() -> None:
    network = Network(1, 2, 3, step_down_on_removal=False)
    network.elect(1)
    network.propose_change(1, v1(RemoveNode, 1))
    assert network[1].leads
    with pytest.raises(ProposalDropped):
        network.propose(1)
    network[1].tick(30)


def test_followers_forget_a_removed_leader() -> None:
    member = a_member()
    entry = change_entry(v1(RemoveNode, 2), index=2, term=2)
    member.receive(MsgAppend, 2, term=2, index=1, log_term=1, entries=[entry])
    assert member.raft.leader_id == 2
    member.receive(MsgAppend, 2, index=2, log_term=2, commit=2)
    assert member.raft.leader_id == 0


def test_followers_keep_their_leader_when_another_node_is_added() -> None:
    member = a_member()
    entry = change_entry(v1(AddNode, 4), 2, 2)
    member.receive(MsgAppend, 2, term=2, index=1, log_term=1, entries=[entry], commit=2)
    assert member.raft.prs.voter_ids() == {1, 2, 3, 4}
    assert (member.raft.leader_id, member.raft.removed_leader) == (2, 0)


def test_commit_indexes_are_sent_immediately_while_members_change() -> None:
    """Otherwise the change and its new majority would wait for the next heartbeat."""
    leader = a_leader(skip_bcast_commit=True)
    leader.applies = False
    leader.propose(b"x")
    assert of_type(leader.receive(MsgAppendResponse, 2, index=3), MsgAppend) == []
    leader.applies = True
    leader.apply_now()
    leader.propose_change(v1(AddNode, 4))
    leader.applies = False
    appends = of_type(leader.receive(MsgAppendResponse, 2, index=4), MsgAppend)
    assert {m.to for m in appends} == {2, 3}
    assert {m.commit for m in appends} == {4}


def test_a_follower_sends_nothing_to_a_removed_node() -> None:
    member = a_member(voters=[1, 2, 3, 4])
    entry = change_entry(v1(RemoveNode, 4), 2, 2)
    out = member.receive(MsgAppend, 2, term=2, index=1, log_term=1, entries=[entry], commit=2)
    assert member.raft.prs.voter_ids() == {1, 2, 3}
    assert {m.msg_type for m in out} == {MsgAppendResponse}
