"""Without `automatic_changes`, the application ends a joint change and promotes learners."""

import pytest

from raft import Config, MemStorage, RawNode
from raft.eraftpb import AddLearnerNode, ConfChange, Message, MsgAppendResponse


def leader(automatic):
    """Return the only voter, and a function that lets a tick pass in which node 2 keeps up."""
    storage = MemStorage.new_with_conf_state(([1], []))
    node = RawNode(Config(id=1, automatic_changes=automatic), storage)
    node.campaign()

    def work(ticks):
        for _ in range(ticks):
            node.tick()
            while node.has_ready():
                ready = node.ready()
                with storage.wl() as writer:
                    writer.append(ready.entries)
                for entry in ready.committed_entries:
                    if entry.entry_type:
                        node.apply_conf_entry(entry)
                node.advance(ready)
            raft = node.raft
            if 2 in raft.prs.ids():
                answer = Message(msg_type=MsgAppendResponse, from_=2, to=1, term=raft.term)
                answer.index = raft.raft_log.last_index()
                node.step(answer)

    work(1)
    return node, work


@pytest.mark.parametrize("automatic", [True, False])
def test_a_learner_is_promoted_only_by_an_automatic_leader(automatic):
    node, work = leader(automatic)
    change = ConfChange(change_type=AddLearnerNode, node_id=2, promote_when_caught_up=True)
    node.propose_conf_change(b"", change)
    work(10)
    assert (2 in node.raft.prs.voter_ids()) == automatic


def test_a_joint_configuration_lasts_until_the_application_ends_it():
    node, work = leader(automatic=False)
    node.propose_membership_change(([2], []))
    work(10)
    assert (node.raft.prs.auto_leave, node.raft.membership_log) == (True, [])
    node.propose_finalize(hand_over=False)
    assert not node.raft.lead_transferee
    work(3)
    assert node.raft.prs.ids() == (2,)
