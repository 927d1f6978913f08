"""Bugs that the simulator found, each reduced to a few steps."""

from __future__ import annotations

import random
from functools import partial
from typing import cast

import pytest

from raft.eraftpb import (
    ConfState,
    Message,
    MsgAppend,
    MsgAppendResponse,
    MsgHeartbeat,
    MsgHeartbeatResponse,
    MsgSnapshot,
)
from raftd.consensus.cluster_view import ClusterView
from raftd.consensus.facts import MemberStatus
from raftd.consensus.pending import Proposal
from raftwire import kv
from raftwire.envelope import CONTROL, PROPOSAL, pack_origin
from raftwire.errors import AdminError, Code
from raftwire.peer import Hello, make_hello
from raftwire.proto.peer_pb2 import ControlCommand, ForwardRefused, PeerFrame, VerifyAt
from tests.harness.builders import a_member, a_snapshot, entries_of, of_type, only
from tests.harness.cluster import World
from tests.harness.network import Network
from tests.simulation.engine.engine import EngineNode
from tests.simulation.engine.outsider import WORDS, speak
from tests.simulation.engine.run import Run
from tests.simulation.engine.swarm import Settings


def test_an_answer_to_a_message_from_before_a_crash_is_valid() -> None:
    # A leader lost an entry that it had sent in a crash, and restarted in the same term.
    member = a_member(term=2, vote=1)
    assert member.receive(MsgAppendResponse, 2, term=2, index=5) == []
    assert member.raft.term == 2


def test_a_requested_snapshot_removes_no_acknowledged_entries() -> None:
    member = a_member()
    sent = member.receive(
        MsgAppend, 2, term=2, index=1, log_term=1, entries=entries_of([2, 2, 2]), commit=2
    )
    assert only(sent).index == 4
    member.node.request_snapshot(2)
    asked = of_type(member.pump(), MsgAppendResponse)
    assert asked[-1].request_snapshot == 4
    # This snapshot was sent before. The leader may have counted entries 3 and 4 of this node.
    member.receive(MsgSnapshot, 2, snapshot=a_snapshot(2, 2))
    assert member.last_index == 4
    member.receive(MsgSnapshot, 2, snapshot=a_snapshot(4, 2))
    assert member.raft.raft_log.first_index() == 5


def test_a_node_that_waits_for_a_snapshot_acknowledges_its_entries() -> None:
    # The snapshot waits for the commit, and the commit for the lost acknowledgement of this node.
    member = a_member()
    member.receive(MsgAppend, 2, term=2, index=1, log_term=1, entries=entries_of([2]), commit=1)
    member.node.request_snapshot(2)
    member.pump()
    answers = member.receive(MsgHeartbeat, 2, term=2)
    assert not of_type(answers, MsgHeartbeatResponse)
    assert [(m.reject, m.index) for m in answers] == [(False, 2), (True, 1)]


def test_a_request_for_a_snapshot_ends_although_an_acknowledgement_was_lost() -> None:
    network = Network(1, 2, 3)
    network.elect(1)
    network.isolate(3)
    network[1].node.propose(b"", b"x")
    network.collect()
    assert network.deliver_one() is not None
    network.queue.clear()
    network[2].node.request_snapshot(network[2].last_index)
    network.run()
    network.tick(times=4)
    assert network[2].raft.pending_request_snapshot == 0
    assert network[1].committed == network[2].committed == network[1].last_index


def test_a_learner_of_a_later_term_tells_the_leader() -> None:
    # The vote request of a removed node raised the term of the learner. Learners do not campaign,
    # so without PreVote and CheckQuorum the leader learns the term from this answer only.
    learner = a_member(3, (1, 2), (3,), term=5)
    answers = learner.receive(MsgAppend, 1, term=4, index=1, log_term=1)
    assert [(m.msg_type, m.term, m.to) for m in answers] == [(MsgAppendResponse, 5, 1)]


def test_a_learner_that_is_being_removed_accepts_a_snapshot() -> None:
    # In the joint state only learners_outgoing contains it; after a rollback it is a member.
    state = ConfState(
        voters=[1, 2], voters_outgoing=[1], learners_outgoing=[3], begin_index=4, config_index=4
    )
    learner = a_member(3, (1, 2), (3,))
    learner.receive(MsgSnapshot, 1, term=2, snapshot=a_snapshot(5, 2, state, b"x"))
    assert learner.raft.raft_log.last_index() == 5


def test_a_late_refusal_is_ignored_if_the_proposal_was_sent_to_a_later_leader() -> None:
    # The proposal was forwarded in term 3 and again in term 4. The late refusal of term 3 must not
    # be reported to the client.
    world = World(Settings(mode="engine", voters=3), random.Random(0))
    node = world.nodes[1]
    assert isinstance(node, EngineNode)
    proposals = node.engine.proposals.waiting
    proposal = Proposal(7, b"", b"x", node.waiter, 1, 9.0, 9.0, 0.0)
    proposals.sent([proposal], 4)
    refused = ForwardRefused(incarnation=node.incarnation, sequences=[7], code="NOT_LEADER", term=3)
    node.engine.proposals.receive_refusal(refused)
    assert proposals.pending == {7: proposal}
    refused.term = 4
    node.engine.proposals.receive_refusal(refused)
    assert not proposals.pending
    assert list(proposals.held) == [proposal]


def test_a_leader_finds_a_successor_immediately_after_a_check_of_its_quorum() -> None:
    node = _a_leader()
    for progress in node.raft.prs.progress.values():
        progress.recent_active = False  # As after `tick_heartbeat`.
    assert node.engine.cluster.best_successor() not in (0, node.id)


def test_a_node_that_is_no_member_cannot_forward_commands_of_the_daemon() -> None:
    node = _a_leader()
    last = node.raft.raft_log.last_index()
    speak(node, WORDS - 1)
    node.turn(node.world.time)
    assert node.raft.raft_log.last_index() == last


def _a_leader() -> EngineNode:
    run = Run(1, Settings(mode="engine", steps=300))
    run.run_with_faults()
    node = run.world.leader()
    assert isinstance(node, EngineNode)
    return node


@pytest.mark.parametrize("node_id", [3, 4], ids=["voter", "learner"])
def test_time_passes_for_a_node_that_was_left_out(node_id: int) -> None:
    # A former leader that lost the commit of the change in a crash may need its vote. And a leader
    # that it does not know may add it again.
    world = World(Settings(mode="engine", voters=3, learners=1), random.Random(0))
    node = world.nodes[node_id]
    assert isinstance(node, EngineNode)
    node.raft.leader_id, node.raft.election_elapsed = 1, 0
    assert node.raft.in_lease()
    assert node.raft.ignores(9)
    node.engine.cluster.outside = True
    node.engine._ticks(node.raft.config.election_tick)
    assert not node.raft.in_lease()
    node.engine._ticks(5 * node.raft.config.election_tick)
    assert not node.raft.ignores(9)
    assert not node.raft.msgs, "it must not campaign"


def test_a_full_leader_accepts_forwarded_commands_of_the_daemon() -> None:
    # They correct addresses and change the membership, which may be needed to end the alarm.
    node = _a_leader()
    node.engine.proposals.refusal = AdminError(Code.QUOTA, "full")
    last, peer = node.raft.raft_log.last_index(), 1 + node.id % 3
    command = ControlCommand(verify_at=VerifyAt(nonce=b"1"))
    frame = PeerFrame()
    for kind, data in ((CONTROL, command.SerializeToString()), (PROPOSAL, kv.put("k", "v"))):
        context = pack_origin(kind, peer, 1, 1)
        frame.forward.entries.add(term=node.raft.term, context=context, data=data)
    node.receive_frame(peer, frame.SerializeToString())
    node.turn(node.world.time)
    assert [e.context[0] for e in node.raft.raft_log.entries(last + 1)] == [CONTROL]


def test_a_removed_node_helps_members_that_have_forgotten_the_removal(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    # They lost the end of the change in a crash, and need a majority of the former members.
    world = World(Settings(mode="engine", voters=3), random.Random(0))
    node, member = cast("EngineNode", world.nodes[1]), cast("EngineNode", world.nodes[2])
    monkeypatch.setattr(ClusterView, "status", MemberStatus.REMOVED)
    node.peers.update_links()
    node.turn(5000.0)
    assert node.outbound.link(2) is not None  # It may have moved, and they do not know where to.
    node.engine.turned_away(None)
    node.peers.update_links()
    node.turn(10000.0)
    assert node.outbound.link(2) is None
    node.greeted(make_hello(member.peers.mine(), 1, Hello.RAFT))
    assert node.outbound.link(2) is not None


def test_committed_entries_are_not_written_again_when_later_ones_are_replaced() -> None:
    # A storage that truncates and then appends would be without entry 2 for a moment.
    node = a_member().node
    append = partial(Message, msg_type=MsgAppend, to=1, commit=2)
    node.step(append(from_=2, term=2, index=1, log_term=1, entries=entries_of([2, 2])))
    ready = node.ready()
    with node.store.wl() as store:
        store.append(ready.entries)
    node.step(append(from_=3, term=3, index=2, log_term=2, entries=entries_of([2, 3])[1:]))
    node.advance_append_async(ready)
    assert [(entry.index, entry.term) for entry in node.ready().entries] == [(3, 3)]
