"""Conditions of proposals are checked when the entry gets its index, not when it is taken."""

from types import SimpleNamespace

import pytest

from raftd.consensus.append_window import AppendWindow
from raftd.consensus.context import Counters
from raftd.consensus.pending import CallbackClient
from raftd.consensus.proposals import Proposals
from raftd.consensus.throttle import Throttle
from raftwire.envelope import PROPOSAL, pack_origin
from raftwire.errors import AdminError, Code, Outcome
from raftwire.proto.peer_pb2 import Forward


class Leader:
    def __init__(self):
        self.log, self.sent, self.results = [b"old"] * 9, [], []
        self.raft = SimpleNamespace(
            id=1,
            term=2,
            leader_id=1,
            lead_transferee=0,
            is_leader=lambda: self.raft.leader_id == 1,
            raft_log=SimpleNamespace(last_index=lambda: len(self.log)),
            prs=SimpleNamespace(progress=dict.fromkeys((1, 2, 3))),
        )
        context = SimpleNamespace(
            id=1,
            incarnation=9,
            config=SimpleNamespace(
                election_timeout=1.0,
                max_entry_bytes=100,
                max_pending=100,
                max_pending_bytes=1000,
                max_apply_lag=0,
            ),
            raw=SimpleNamespace(propose_batch=lambda items: self.log.extend(d for _, d in items)),
            raft=self.raft,
            network=SimpleNamespace(
                reachable=lambda peer: True, send_frame=lambda peer, frame: self.sent.append(frame)
            ),
            loop=SimpleNamespace(time=lambda: 1.0),
            counters=Counters(),
            schedule=lambda: None,
            failed=False,
            closing=False,
            owner=SimpleNamespace(frees_space=lambda data, machine: data == b"delete"),
        )
        context.throttle = Throttle(context.raw, context.loop.time)
        context.append_window = self.window = AppendWindow(SimpleNamespace(raft=self.raft))
        self.context = context
        self.proposals = Proposals(
            context, SimpleNamespace(outside=False, outvoted_at=0, quorum_linked=True)
        )

    def propose(self, data, expect_index=0):
        client = CallbackClient(self.results.append)
        assert self.proposals.propose(client, 0, data, "", 5.0, "", expect_index) is None

    def refusals(self):
        assert all(error.outcome is Outcome.NOT_APPLIED for error in self.results)
        return [error.code for error in self.results]


def test_a_forwarded_proposal_takes_the_expected_index():
    leader = Leader()
    leader.propose(b"mine", expect_index=10)
    forward = Forward()
    forward.entries.add(term=2, context=pack_origin(PROPOSAL, 2, 7, 1), data=b"theirs")
    leader.proposals.forwarded.receive(2, forward)
    leader.proposals.turn()
    assert leader.log[9:] == [b"theirs"]
    assert leader.refusals() == [Code.PRECONDITION]


def test_proposals_of_one_turn_keep_their_order():
    leader = Leader()
    for data, index in ((b"a", 0), (b"b", 11), (b"c", 11), (b"d", 12), (b"e", 0)):
        leader.propose(data, index)
    leader.proposals.turn()
    assert leader.log[9:] == [b"a", b"b", b"d", b"e"]
    assert leader.refusals() == [Code.PRECONDITION]


@pytest.mark.parametrize("next_leader", [1, 2])
def test_a_proposal_lost_with_its_term_is_not_repeated_unchecked(next_leader):
    leader = Leader()
    leader.propose(b"mine", expect_index=10)
    client = CallbackClient(leader.results.append)
    leader.proposals.propose_control(client, 0, b"checked", 5.0, local=True)
    leader.proposals.turn()
    leader.log[9:] = [b"of another leader"]
    leader.raft.term, leader.raft.leader_id = 4, next_leader
    leader.proposals.retry_from_old_terms(4)
    leader.proposals.turn()
    assert (leader.log[10:], leader.sent) == ([], [])
    assert leader.refusals() == [Code.NOT_LEADER] * 2


@pytest.mark.parametrize("was_sent", [False, True])
def test_a_new_leader_without_free_space_refuses_its_earlier_writes(was_sent):
    leader = Leader()
    leader.propose(b"put")
    leader.propose(b"delete")
    leader.proposals.propose_control(CallbackClient(), 0, b"control", 5.0)
    if was_sent:
        leader.proposals.turn()
        del leader.log[9:]
    leader.raft.term, leader.proposals.refusal = 4, AdminError(Code.QUOTA, "full")
    leader.proposals.check_again()
    leader.proposals.retry_from_old_terms(4)
    leader.proposals.turn()
    assert (leader.log[9:], leader.refusals()) == ([b"delete", b"control"], [Code.QUOTA])


@pytest.mark.parametrize("limit", ["_CHECKS_PER_TURN", "_BATCH_BYTES"])
def test_a_turn_checks_only_some_held_proposals_again(monkeypatch, limit):
    monkeypatch.setattr(f"raftd.consensus.proposals.{limit}", 2)
    leader = Leader()
    for data in (b"a", b"b", b"c"):
        leader.propose(data)
    leader.proposals.check_again()
    leader.propose(b"d")
    for appended in (b"ab", b"abcd"):
        leader.proposals.turn()
        assert b"".join(leader.log[9:]) == appended
