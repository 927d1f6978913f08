"""Reads without a log entry: when they are confirmed, by which quorum, and at which index."""

from __future__ import annotations

from typing import Any

import pytest

from raft import (
    ConfigInvalid,
    DropReason,
    ProposalDropped,
    ReadOnlyOption,
)
from raft.eraftpb import (
    Entry,
    Message,
    MsgAppend,
    MsgAppendResponse,
    MsgHeartbeat,
    MsgHeartbeatResponse,
    MsgReadIndex,
    MsgReadIndexResp,
    MsgRequestVote,
    MsgTimeoutNow,
    RemoveNode,
)
from raft.read_only import ReadOnly
from tests.harness.builders import (
    a_config,
    a_leader,
    a_member,
    entries_of,
    of_type,
    only,
    to,
    v1,
)
from tests.harness.network import Loop, Member, Network

LEASE: dict[str, Any] = {"check_quorum": True, "read_only_option": ReadOnlyOption.LeaseBased}


def ask(leader: Member, context: bytes = b"r") -> bytes:
    """Request a read; return the context of the heartbeats that were sent for it."""
    leader.node.read_index(context)
    contexts = {m.context for m in of_type(leader.pump(), MsgHeartbeat)}
    assert len(contexts) <= 1
    return contexts.pop() if contexts else b""


def answers(member: Member) -> list[tuple[int, bytes]]:
    """Return the index and context of each confirmed read."""
    return [(r.index, r.request_ctx) for r in member.reads]


@pytest.mark.parametrize("loop", Loop)
@pytest.mark.parametrize("at", [1, 2, 3])
def test_a_read_is_confirmed_at_the_node_that_requested_it(loop: Loop, at: int) -> None:
    network = Network(1, 2, 3, loop=loop)
    network.elect(1)
    network.propose(1, b"x")
    network[at].node.read_index(b"ctx")
    network.run()
    assert answers(network[at]) == [(3, b"ctx")]
    assert all(not answers(network[i]) for i in (1, 2, 3) if i != at)


def test_a_single_voter_confirms_immediately() -> None:
    leader = a_leader(voters=[1], learners=[2])
    assert ask(leader) == b""
    assert answers(leader) == [(2, b"r")]
    leader.raft.step(Message(msg_type=MsgReadIndex, entries=[Entry(data=b"without a sender")]))
    leader.pump()
    assert answers(leader)[1:] == [(2, b"without a sender")]


def test_a_read_needs_a_quorum_of_answers_to_its_own_heartbeats() -> None:
    leader = a_leader(voters=[1, 2, 3, 4, 5])
    context = ask(leader)
    leader.heard(2)  # An answer to some other heartbeat.
    leader.heard(2, context)
    leader.heard(2, context)
    assert answers(leader) == []
    leader.heard(3, context)
    assert answers(leader) == [(2, b"r")]
    leader.heard(4, context)
    assert len(answers(leader)) == 1


def test_answers_of_learners_do_not_count() -> None:
    leader = a_leader(learners=[4, 5])
    context = ask(leader)
    for node_id in (4, 5):
        leader.heard(node_id, context)
    assert answers(leader) == []


def test_the_index_is_the_commit_index_when_the_read_arrived() -> None:
    leader = a_leader()
    context = ask(leader)
    leader.propose(b"x")
    leader.receive(MsgAppendResponse, 2, index=3)
    assert leader.committed == 3
    leader.heard(2, context)
    assert answers(leader) == [(2, b"r")]


def test_reads_with_the_same_context_are_confirmed_separately() -> None:
    # Two reads with the same context: an answer for the first confirms only the first.
    leader = a_leader()
    first = ask(leader, b"same")
    leader.propose(b"x")
    leader.receive(MsgAppendResponse, 3, index=3)
    second = ask(leader, b"same")
    assert first != second
    leader.heard(2, first)
    assert answers(leader) == [(2, b"same")]
    leader.heard(2, second)
    assert answers(leader) == [(2, b"same"), (3, b"same")]


def test_the_context_on_the_wire_is_a_counter() -> None:
    leader = a_leader()
    contexts = [ask(leader, b"r") for _ in range(3)]
    assert [len(c) for c in contexts] == [8, 8, 8]
    numbers = [int.from_bytes(c, "little") for c in contexts]
    assert numbers == sorted(set(numbers))


def test_a_later_round_confirms_the_earlier_ones() -> None:
    leader = a_leader()
    ask(leader, b"a")
    ask(leader, b"b")
    leader.heard(2, ask(leader, b"c"))
    assert [context for _, context in answers(leader)] == [b"a", b"b", b"c"]


def test_an_earlier_round_confirms_no_later_one() -> None:
    leader = a_leader()
    first = ask(leader, b"a")
    ask(leader, b"b")
    leader.heard(2, first)
    assert [context for _, context in answers(leader)] == [b"a"]


def test_answers_to_a_later_round_count_for_earlier_ones() -> None:
    # An answer to the later round counts for the earlier one, too.
    leader = a_leader(voters=[1, 2, 3, 4, 5])
    first = ask(leader, b"a")
    second = ask(leader, b"b")
    leader.heard(2, second)
    leader.heard(3, first)
    assert [context for _, context in answers(leader)] == [b"a"]


def test_reads_requested_together_share_their_heartbeats() -> None:
    leader = a_leader()
    for i in range(50):
        leader.node.read_index(b"%d" % i)
    sent = of_type(leader.pump(), MsgHeartbeat)
    assert len(sent) == 2
    leader.heard(2, sent[0].context)
    assert answers(leader) == [(2, b"%d" % i) for i in range(50)]


def test_a_regular_heartbeat_repeats_the_context_of_pending_reads() -> None:
    leader = a_leader()
    context = ask(leader)
    assert {m.context for m in of_type(leader.tick(), MsgHeartbeat)} == {context}
    leader.heard(2, context)
    assert {m.context for m in of_type(leader.tick(), MsgHeartbeat)} == {b""}


def test_answers_with_an_unknown_context_are_ignored() -> None:
    leader = a_leader()
    ask(leader)
    for context in (b"x", b"\0" * 8, b"\xff" * 8, b"\x01" * 9):
        leader.heard(2, context)
    assert answers(leader) == []


def test_a_read_waits_for_the_first_commit_of_the_leaders_term() -> None:
    leader = a_member().lead(acknowledged=False)
    assert ask(leader) == b""
    assert leader.raft.read_only.pending_read_count() == 1
    leader.acknowledge_all(2)
    context = leader.raft.read_only.last_pending_context()
    assert context
    leader.heard(2, context)
    assert answers(leader) == [(2, b"r")]


def test_heartbeats_for_waiting_reads_are_sent_after_the_first_commit() -> None:
    leader = a_member().lead(acknowledged=False)
    for i in range(3):
        ask(leader, b"%d" % i)
    sent = of_type(leader.receive(MsgAppendResponse, 2, index=2), MsgHeartbeat)
    assert len(sent) == 2
    leader.heard(3, sent[0].context)
    assert len(answers(leader)) == 3


def test_forwarded_reads_wait_for_the_first_commit_too() -> None:
    network = Network(1, 2, 3)
    network.ignore(MsgAppendResponse)
    network.elect(1)
    network[2].node.read_index(b"r")
    network.run()
    assert answers(network[2]) == []
    network.heal()
    network.tick(times=2)
    assert answers(network[2]) == [(2, b"r")]


def test_reads_of_a_leader_that_stepped_down_are_not_confirmed() -> None:
    leader = a_leader()
    context = ask(leader)
    leader.receive(MsgHeartbeat, 2, term=3)
    leader.receive(MsgHeartbeat, 2, term=3)
    assert leader.raft.read_only.pending_read_count() == 0
    leader.lead()
    # The number of the round is not used again.
    assert ask(leader) != context
    leader.heard(2, context)
    assert answers(leader) == []


def test_a_leader_in_a_minority_confirms_nothing() -> None:
    network = Network(1, 2, 3)
    network.elect(1)
    network.partition([1], [2, 3])
    network[1].node.read_index(b"r")
    network.run()
    network.elect(2)
    network.propose(2, b"new")
    network.tick(1, times=3)
    assert answers(network[1]) == []


def test_reads_without_a_leader_are_dropped() -> None:
    for member in (a_member(), a_member(pre_vote=True)):
        with pytest.raises(ProposalDropped):
            member.node.read_index(b"r")
        member.campaign()
        with pytest.raises(ProposalDropped):
            member.node.read_index(b"r")


def test_too_many_reads_are_refused() -> None:
    leader = a_leader(max_pending_reads=2)
    ask(leader)
    ask(leader)
    with pytest.raises(ProposalDropped, match="max_pending_reads") as caught:
        ask(leader)
    assert caught.value.reason is DropReason.TOO_MANY_READS
    assert "proposal" not in str(caught.value)
    postponing = a_member(max_pending_reads=2).lead(acknowledged=False)
    ask(postponing)
    ask(postponing)
    with pytest.raises(ProposalDropped, match="max_pending_reads"):
        ask(postponing)
    postponing.acknowledge_all()
    postponing.heard(2, postponing.raft.read_only.last_pending_context())
    assert len(answers(postponing)) == 2


def test_pending_reads_are_confirmed_when_the_quorum_becomes_smaller() -> None:
    leader = a_leader(voters=[1, 2, 3, 4, 5])
    context = ask(leader)
    leader.heard(2, context)
    assert answers(leader) == []
    for node_id, index in ((5, 3), (4, 4)):
        leader.propose_change(v1(RemoveNode, node_id))
        for peer in (2, 3, 4):
            if peer in leader.raft.prs.progress:
                leader.receive(MsgAppendResponse, peer, index=index)
    assert leader.raft.prs.voter_ids() == {1, 2, 3}
    assert answers(leader) == [(2, b"r")]


def test_a_read_in_the_joint_state_needs_both_quorums() -> None:
    leader = a_leader(voters=[1, 2, 3])
    leader.propose_members(([1, 4, 5], []), auto_finalize=False)
    leader.receive(MsgAppendResponse, 2, index=3)
    assert leader.raft.is_in_membership_change()
    context = ask(leader)
    leader.heard(2, context)
    leader.heard(3, context)
    assert answers(leader) == []
    leader.heard(4, context)
    assert len(answers(leader)) == 1


def test_a_read_response_advances_the_commit_index_of_the_follower() -> None:
    member = a_member()
    # It has the entry and has not heard that it is committed.
    member.receive(MsgAppend, 2, term=2, index=1, log_term=1, entries=entries_of([2]), commit=1)
    assert member.committed == 1
    member.receive(MsgReadIndexResp, 2, index=2, entries=[Entry(data=b"r")])
    assert member.committed == 2
    assert answers(member) == [(2, b"r")]


def test_a_forwarded_read_is_answered_to_its_sender() -> None:
    leader = a_leader()
    out = leader.step(Message(msg_type=MsgReadIndex, from_=3, to=1, entries=[Entry(data=b"r")]))
    context = of_type(out, MsgHeartbeat)[0].context
    sent = only(to(of_type(leader.heard(2, context), MsgReadIndexResp), 3))
    assert (sent.index, sent.entries[0].data) == (2, b"r")


def test_a_candidate_ignores_read_responses() -> None:
    member = a_member()
    member.campaign()
    member.receive(MsgReadIndexResp, 2, index=1, entries=[Entry(data=b"r")])
    assert answers(member) == []


# Leases.


def test_leases_need_check_quorum() -> None:
    with pytest.raises(ConfigInvalid):
        a_config(read_only_option=ReadOnlyOption.LeaseBased).validate()


def renew(leader: Member, *ids: int) -> None:
    """Send heartbeats, and receive answers of these nodes."""
    context = of_type(leader.tick(), MsgHeartbeat)[0].context
    for node_id in ids:
        leader.heard(node_id, context)


def test_a_read_is_confirmed_immediately_during_a_lease() -> None:
    leader = a_leader(**LEASE)
    renew(leader, 2)
    assert ask(leader) == b""
    assert answers(leader) == [(2, b"r")]


def test_a_lease_starts_when_its_heartbeats_were_sent() -> None:
    leader = a_leader(**LEASE)
    context = of_type(leader.tick(), MsgHeartbeat)[0].context
    sent_at = leader.raft.ticks
    leader.tick(5)
    leader.heard(2, context)
    assert leader.raft.read_only.lease_until == sent_at + 10 - 2
    while leader.raft.ticks < sent_at + 7:
        leader.tick()
    ask(leader, b"live")
    assert answers(leader) == [(2, b"live")]
    leader.tick()
    # The lease has ended: a quorum must confirm, as without leases.
    context = ask(leader, b"over")
    assert len(answers(leader)) == 1
    leader.heard(3, context or leader.raft.read_only.last_pending_context())
    assert len(answers(leader)) == 2


def test_a_lease_needs_a_quorum() -> None:
    leader = a_leader(voters=[1, 2, 3, 4, 5], **LEASE)
    renew(leader, 2)
    ask(leader)
    assert answers(leader) == []


def test_a_lease_ends_when_check_quorum_is_disabled() -> None:
    leader = a_leader(**LEASE)
    renew(leader, 2)
    leader.node.set_check_quorum(False)
    ask(leader)
    assert answers(leader) == []


def test_after_a_transfer_has_started_there_is_no_lease_in_the_same_term() -> None:
    leader = a_leader(**LEASE)
    renew(leader, 2)
    leader.node.transfer_leader(3)
    assert of_type(leader.pump(), MsgTimeoutNow)
    ask(leader, b"during")
    assert answers(leader) == []
    # The TimeoutNow may still arrive after the transfer was aborted.
    for _ in range(12):
        renew(leader, 2, 3)
    assert leader.raft.lead_transferee == 0
    reads = len(answers(leader))
    ask(leader, b"after")
    assert len(answers(leader)) == reads


def test_expire_lease_ends_the_lease() -> None:
    leader = a_leader(**LEASE)
    renew(leader, 2)
    leader.node.expire_lease()
    ask(leader)
    assert answers(leader) == []


def test_a_restarted_node_does_not_vote_for_the_time_of_a_lease() -> None:
    # It may have confirmed a lease just before the restart, which its vote could break.
    member = a_member(term=3, **LEASE)
    vote = {"term": 9, "index": 9, "log_term": 8}
    assert member.receive(MsgRequestVote, 2, **vote) == []
    member.tick(10)
    assert not only(member.receive(MsgRequestVote, 2, **vote)).reject


def test_the_number_of_lease_rounds_is_bounded() -> None:
    # No heartbeat is answered, and the leader does not step down.
    leader = a_leader(**LEASE)
    waiting = ask(leader)
    leader.node.set_check_quorum(False)
    leader.tick(1000)
    assert len(leader.raft.read_only.rounds()) == 1
    leader.heard(2, waiting)
    assert len(answers(leader)) == 1


@pytest.mark.parametrize("loop", Loop)
def test_lease_reads_in_a_cluster(loop: Loop) -> None:
    network = Network(1, 2, 3, loop=loop, **LEASE)
    network.tick_until(lambda: network.leader() is not None)
    network.tick()
    for at in (1, 2, 3):
        network[at].node.read_index(b"%d" % at)
        network.run()
        assert answers(network[at]) == [(2, b"%d" % at)]


def test_forget_leader_is_ignored_with_leases() -> None:
    member = a_member(**LEASE)
    member.receive(MsgHeartbeat, 2, term=2)
    member.node.forget_leader()
    assert member.raft.leader_id == 2


def test_a_read_is_confirmed_once() -> None:
    leader = a_leader()
    context = ask(leader)
    leader.heard(2, context)
    leader.raft.recheck_reads()
    assert len(answers(leader)) == 1


def test_a_committed_membership_entry_raises_the_read_index() -> None:
    leader = a_leader()
    leader.propose_change(v1(RemoveNode, 3))
    leader.receive(MsgAppendResponse, 2, index=3)
    leader.heard(2, ask(leader))
    assert answers(leader) == [(3, b"r")]


def test_waiting_reads_are_dropped_when_the_leader_steps_down() -> None:
    leader = a_member().lead(acknowledged=False)
    leader.node.read_index(b"r")
    assert leader.raft.read_only.pending_read_count() == 1
    leader.receive(MsgHeartbeat, 2, term=leader.term + 1)
    assert leader.raft.read_only.pending_read_count() == 0
    leader.lead()
    leader.tick()
    for m in of_type(leader.tick(), MsgHeartbeat):
        leader.heard(m.to, m.context)
    assert leader.reads == []


def test_a_read_response_is_not_reused_for_an_append() -> None:
    """It also has one entry, and may have the index that the next append follows."""
    leader = a_leader()
    out = leader.receive(MsgReadIndex, 2, term=0, entries=[Entry(data=b"r")])
    context = of_type(out, MsgHeartbeat)[0].context
    leader.node.step(
        Message(msg_type=MsgHeartbeatResponse, to=1, from_=3, term=2, context=context, commit=2)
    )
    assert [m.msg_type for m in leader.raft.msgs] == [MsgReadIndexResp]
    leader.node.propose(b"", b"x")
    out = leader.pump()
    assert only(of_type(out, MsgReadIndexResp)).index == 2
    assert [(m.to, m.index) for m in of_type(out, MsgAppend)] == [(2, 2), (3, 2)]


def test_at_the_start_there_is_no_read_round_and_no_lease() -> None:
    read_only = ReadOnly(ReadOnlyOption.LeaseBased)
    assert (read_only.rounds_made, read_only.lease_until, read_only.lease_usable) == (0, 0, True)


def test_there_is_no_lease_before_the_first_tick() -> None:
    leader = a_leader(check_quorum=True, read_only_option=ReadOnlyOption.LeaseBased)
    leader.node.read_index(b"r")
    leader.pump()
    assert leader.reads == []


def test_a_single_voter_confirms_its_own_lease() -> None:
    leader = a_leader(voters=[1], check_quorum=True, read_only_option=ReadOnlyOption.LeaseBased)
    leader.tick()
    assert leader.raft.read_only.lease_until > leader.raft.ticks


def test_a_context_of_another_length_confirms_no_read() -> None:
    leader = a_leader()
    leader.node.read_index(b"r")
    sent = of_type(leader.pump(), MsgHeartbeat)[0].context
    leader.heard(2, sent.rstrip(b"\0"))
    assert leader.reads == []
    leader.heard(2, sent)
    assert len(leader.reads) == 1


def test_expire_lease_ends_a_lease_at_tick_0() -> None:
    read_only = ReadOnly(ReadOnlyOption.LeaseBased)
    read_only.expire_lease()
    assert read_only.lease_until == 0


def test_a_read_confirmed_by_a_quorum_gives_no_lease() -> None:
    leader = a_leader(check_quorum=True)
    leader.node.read_index(b"first")
    context = of_type(leader.pump(), MsgHeartbeat)[0].context
    assert leader.raft.read_only.rounds_made == 1
    leader.heard(2, context)
    assert len(leader.reads) == 1
    leader.node.read_index(b"second")
    leader.pump()
    assert len(leader.reads) == 1
    assert leader.raft.read_only.rounds_made == 2


@pytest.mark.parametrize("term", [0, 1])
def test_only_a_node_with_a_term_waits_for_a_lease_after_its_start(term: int) -> None:
    member = a_member(check_quorum=True, read_only_option=ReadOnlyOption.LeaseBased)
    member.storage.wl().mut_hard_state().term = term
    member.storage.wl().mut_hard_state().commit = term
    assert member._start().raft.lease_granted_until == (10 if term else 0)


def test_a_given_lease_ends_by_election_ticks() -> None:
    member = a_member(**LEASE)
    member.receive(MsgHeartbeat, 2, term=2)
    for _ in range(2 * member.raft.config.election_tick):
        member.raft.tick_election()
    assert of_type(member.pump(), MsgRequestVote)


def test_a_held_lease_ends_by_heartbeat_ticks() -> None:
    leader = a_leader(**LEASE)
    leader.heard(2, ask(leader))
    assert not ask(leader, b"by lease")
    for _ in range(leader.raft.config.election_tick):
        leader.raft.tick_heartbeat()
    leader.pump()
    assert ask(leader, b"by quorum")


def test_time_passes_if_the_election_timer_is_replaced(monkeypatch: pytest.MonkeyPatch) -> None:
    raft = a_member(**LEASE).raft
    monkeypatch.setattr(raft, "tick_election", lambda: False)
    raft.tick()
    assert raft.ticks == 1


def test_a_replaced_timer_sees_the_present_tick(monkeypatch: pytest.MonkeyPatch) -> None:
    raft = a_member(**LEASE).raft
    monkeypatch.setattr(raft, "tick_election", lambda: raft.ticks == 1)
    assert raft.tick()


@pytest.mark.parametrize("timer", ["tick_election", "tick_heartbeat", "tick_without_campaign"])
def test_a_tick_that_the_program_has_counted_is_not_counted_again(timer: str) -> None:
    raft = (a_leader if timer == "tick_heartbeat" else a_member)(**LEASE).raft
    before = raft.ticks
    raft.ticks += 1
    getattr(raft, timer)()
    assert raft.ticks == before + 1
    extra = raft.config.election_tick if timer == "tick_election" else 0
    for _ in range(extra + 1):  # The program has stopped counting.
        getattr(raft, timer)()
    assert raft.ticks == before + 2


@pytest.mark.parametrize("pattern", ["inside tick", "after tick", "own count", "idle", "mixed"])
def test_a_faster_election_timer_does_not_shorten_a_given_lease(
    monkeypatch: pytest.MonkeyPatch, pattern: str
) -> None:
    raft = a_member(**LEASE).raft
    timer, before = raft.tick_election, raft.ticks
    if pattern == "inside tick":
        monkeypatch.setattr(raft, "tick_election", lambda: sum(timer() for _ in range(50)) > 0)
    for step in range(100):
        if pattern == "own count":
            raft.ticks += 1
            timer()
        elif pattern == "idle" or (pattern == "mixed" and step % 2):
            raft.tick_without_campaign()
        else:
            raft.tick()
        if pattern != "inside tick":
            timer()
    assert raft.ticks == before + 100
