"""Lease reads and clocks that differ: every tick has an explicit time, with the worst phases.

An isolated leader may answer from its lease only while no other leader can have been elected.
Times are exact (fractions); a tick of the leader takes 1.
"""

from __future__ import annotations

from collections.abc import Iterator
from fractions import Fraction
from typing import Any

import pytest

from raft import ConfigInvalid, ProposalDropped, ReadOnlyOption
from raft.eraftpb import (
    MsgHeartbeat,
    MsgReadIndex,
    MsgRequestPreVoteResponse,
    MsgRequestVoteResponse,
    RemoveNode,
)
from tests.harness.builders import a_config, a_leader, a_member, of_type, v1
from tests.harness.network import Member, Network

E = 10
LEASE: dict[str, Any] = {
    "check_quorum": True,
    "read_only_option": ReadOnlyOption.LeaseBased,
    "election_tick": E,
}
SOON = Fraction(1, 1000)
SLOWEST = Fraction(E - 2, E - 1)
"""The shortest tick of a follower that is safe: it gains one tick in an election timeout."""


def reads_by_lease(leader: Member) -> bool:
    """Return whether the leader answers a read from its lease, without asking a quorum."""
    before = len(leader.reads)
    try:
        leader.node.read_index(b"r")
    except ProposalDropped:
        return False
    leader.pump()  # Its messages are lost: it is isolated.
    return len(leader.reads) > before


def times(first: Fraction, length: Fraction, node_id: int) -> Iterator[tuple[Fraction, int]]:
    """Yield the times when a node ticks, from `first` on."""
    at = first
    while True:
        yield at, node_id
        at += length


def last_lease_read_and_first_commit_of_next_leader(
    length: Fraction, phase: Fraction, pre_vote: bool
) -> tuple[Fraction, Fraction]:
    """Isolate the leader from followers whose ticks take `length`, the first at `phase`.

    Reads and elections are tried just before and just after each tick.

    Returns:
        When the leader last answered from its lease, and when another leader had committed.
    """
    network = Network(1, 2, 3, pre_vote=pre_vote, **LEASE)
    network.elect(1)
    network.isolate(3)
    network.tick(3, times=2 * E)  # 3 is elected as soon as 2 votes for it.
    network.tick(1)  # Time 0: heartbeats, which 2 answers.
    network.heal()
    network.isolate(1)
    assert reads_by_lease(network[1])
    moments = []
    for ticks in (times(Fraction(1), Fraction(1), 1), times(phase, length, 2)):
        for at, node_id in ticks:
            if at > 3 * E:
                break
            # Of two ticks at the same time, the follower's is first: that order is worse.
            moments.append((at, node_id != 2, node_id))
    last_read = won = Fraction(0)
    for at, _, node_id in sorted(moments):
        if reads_by_lease(network[1]):
            last_read = at
        network[node_id].node.tick()
        network.run()
        if not won:
            network[3].node.campaign()
            network.run()
            if network[3].leads:
                network.propose(3, b"new")
                assert network[3].data == [b"new"]
                won = at
        if won and reads_by_lease(network[1]):
            last_read = at + SOON
    assert won, "no other leader was elected, so this run proves nothing"
    assert b"new" not in network[1].data
    return last_read, won


@pytest.mark.parametrize("pre_vote", [False, True])
@pytest.mark.parametrize("phase", [SOON, Fraction(1, 2), Fraction(1) - SOON])
@pytest.mark.parametrize(
    "length", [Fraction(2), Fraction(101, 100), Fraction(1), Fraction(99, 100), SLOWEST]
)
def test_a_lease_ends_before_another_leader_is_elected(
    length: Fraction, phase: Fraction, pre_vote: bool
) -> None:
    last_read, won = last_lease_read_and_first_commit_of_next_leader(
        length, min(phase, length), pre_vote
    )
    assert 0 < last_read <= won
    assert last_read >= E - 3, "the lease is shorter than necessary"


def test_clocks_may_drift_by_one_tick_in_an_election_timeout_at_most() -> None:
    # The documented bound is exact: with faster followers the lease is unsafe.
    length = SLOWEST - Fraction(1, 50)
    last_read, won = last_lease_read_and_first_commit_of_next_leader(length, SOON, pre_vote=False)
    assert won < last_read


def test_answers_to_heartbeats_from_before_a_suspension_give_no_lease() -> None:
    # The process was suspended after it sent heartbeats; the answers waited in the socket.
    leader = a_leader(**LEASE)
    context = of_type(leader.tick(), MsgHeartbeat)[0].context
    leader.node.expire_lease()
    for peer in (2, 3):
        leader.heard(peer, context)
    assert not reads_by_lease(leader)
    context = of_type(leader.tick(), MsgHeartbeat)[0].context
    leader.heard(2, context)
    assert reads_by_lease(leader)


def test_a_change_of_voters_ends_the_lease() -> None:
    # The voters that granted it may no longer be a quorum.
    leader = a_leader(**LEASE)
    leader.heard(2, of_type(leader.tick(), MsgHeartbeat)[0].context)
    assert reads_by_lease(leader)
    leader.propose_change(v1(RemoveNode, 2))
    leader.acknowledge_all()
    assert leader.raft.prs.voter_ids() == {1, 3}
    assert not reads_by_lease(leader)
    leader.heard(3, of_type(leader.tick(), MsgHeartbeat)[0].context)
    assert reads_by_lease(leader)


def test_a_read_that_waited_during_a_suspension_is_confirmed() -> None:
    leader = a_leader(**LEASE)
    leader.node.read_index(b"waits")
    context = of_type(leader.pump(), MsgHeartbeat)[0].context
    leader.node.expire_lease()
    leader.heard(2, context)
    assert [r.request_ctx for r in leader.reads] == [b"waits"]


@pytest.mark.parametrize("answer", [MsgRequestVoteResponse, MsgRequestPreVoteResponse])
def test_a_late_answer_of_a_later_term_does_not_end_the_wait_for_a_lease(answer: Any) -> None:
    # Node 2 confirmed the lease of 1. A late answer from 3, which has a later term, moves 2 into
    # that term without a leader. Its vote for 3 would still break the lease.
    network = Network(1, 2, 3, **LEASE)
    network.elect(1)
    network.isolate(3)
    network.tick(3, times=2 * E)
    assert network[3].term > network[1].term
    network.tick(1)
    network.heal()
    network.isolate(1)
    late = network[3].term
    network[2].receive(answer, 3, term=late, reject=True)
    assert (network[2].term, network[2].raft.leader_id) == (late, 0)
    for _ in range(E - 1):
        network.campaign(3)
        assert not network[3].leads
        network.tick(2)
    network.tick(2)
    network.campaign(3)
    assert network[3].leads


def test_a_node_that_confirmed_a_lease_refuses_to_campaign() -> None:
    network = Network(1, 2, 3, **LEASE)
    network.elect(1)
    network.isolate(3)
    network.tick(3, times=2 * E)
    network.tick(1)
    network.heal()
    network.isolate(1)
    network.campaign(2)
    assert (network[2].role, network[2].term) == ("Follower", 2)
    network.tick(2, times=E)
    network.campaign(2)
    assert network[2].term > 2


def test_followers_campaign_on_request_when_leases_are_disabled() -> None:
    network = Network(1, 2, 3, check_quorum=True)
    network.elect(1)
    network.isolate(1)
    network.tick(3, times=E)
    network.campaign(2)
    assert network[2].leads


def test_an_election_timeout_too_short_for_a_lease_is_refused() -> None:
    with pytest.raises(ConfigInvalid, match="two ticks shorter"):
        a_config(**{**LEASE, "election_tick": 2}).validate()
    a_config(**{**LEASE, "election_tick": 3}).validate()


def test_with_the_shortest_election_timeout_a_lease_lasts_one_tick() -> None:
    leader = a_leader(**{**LEASE, "election_tick": 3})
    context = of_type(leader.tick(), MsgHeartbeat)[0].context
    leader.heard(2, context)
    assert reads_by_lease(leader)
    leader.node.tick()
    assert not reads_by_lease(leader)


def test_a_follower_that_confirmed_a_lease_forwards_reads() -> None:
    member = a_member(**LEASE)
    member.receive(MsgHeartbeat, 2, term=2)
    member.node.read_index(b"r")
    assert [m.to for m in of_type(member.pump(), MsgReadIndex)] == [2]
