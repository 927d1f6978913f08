"""A leader with little free space appends only a few entries at a time."""

import pytest

from raftd.consensus.append_window import AppendWindow
from raftd.consensus.pending import CallbackClient
from raftwire.envelope import PROPOSAL, pack_origin
from raftwire.errors import AdminError, Code
from raftwire.limits import MIB
from raftwire.proto.peer_pb2 import Forward, ForwardRefused
from tests.unit.raftd.consensus.test_conditional_proposals import Leader


@pytest.mark.parametrize(
    ("free", "used", "reserve", "size"),
    [(10, 1, 64, 4), (224, 100, 64, 10), (224, 30, 64, 0), (3000, 9000, 64, 0), (10, 100, 0, 0)],
)
def test_the_size_follows_the_free_space(free, used, reserve, size):
    window = AppendWindow(None)
    window.adapt(free * MIB, used * MIB, reserve * MIB)
    assert window.size == size


@pytest.fixture
def leader():
    """Return a leader with a window of four, and six proposals of its own and of a follower."""
    made, forward = Leader(), Forward()
    made.window.size, made.raft.raft_log.applied = 4, len(made.log)
    for n in range(6):
        made.propose(b"a%d" % n)
        forward.entries.add(term=2, context=pack_origin(PROPOSAL, 2, 7, n + 1), data=b"b%d" % n)
    made.proposals.forwarded.receive(2, forward)
    return made


def test_both_kinds_share_the_window_and_keep_their_order(leader):
    for expected in b"b0 b1 a0 a1", b"b2 b3 a2 a3", b"b4 b5 a4 a5":
        leader.proposals.turn()
        leader.proposals.turn()
        assert leader.log[leader.raft.raft_log.applied :] == expected.split()
        leader.raft.raft_log.applied = len(leader.log)
    assert leader.proposals.waiting.held_bytes == 0


def test_those_that_wait_too_long_are_refused_as_not_applied(leader):
    leader.proposals.turn()
    leader.context.loop.time = lambda: 5.0
    leader.proposals._cluster.unknown_error = lambda: AdminError(Code.TIMEOUT_UNKNOWN, "")
    leader.proposals.expire(5.0)
    leader.proposals.turn()
    assert leader.refusals() == [Code.OVERLOADED] * 4
    (refused,) = (frame.refused for frame in leader.sent)
    assert (refused.code, refused.sequences) == (Code.OVERLOADED, [3, 4, 5, 6])


def test_an_end_of_a_lease_overtakes_both_kinds_and_a_full_window(leader):
    leader.proposals.turn()
    leader.proposals.append_ahead(lambda: leader.propose(b"end"))
    leader.raft.raft_log.applied = len(leader.log)
    leader.proposals.turn()
    assert leader.log[9:] == b"b0 b1 a0 a1 end b2 b3 a2 a3".split()
    assert leader.proposals.waiting.held_bytes == len(b"a4a5")


def test_an_end_that_cannot_be_appended_is_refused_and_the_others_stay(leader):
    leader.raft.lead_transferee = 2
    leader.proposals.append_ahead(lambda: leader.propose(b"end"))
    assert leader.refusals() == [Code.NO_LEADER]
    assert (leader.log[9:], leader.proposals.held) == ([], 6)


def test_forwarded_proposals_wait_only_up_to_the_limit_of_bytes(leader):
    for sequence in range(7, 37):
        forward = Forward()
        forward.entries.add(term=2, context=pack_origin(PROPOSAL, 2, 7, sequence), data=bytes(100))
        leader.proposals.forwarded.receive(2, forward)
    leader.raft.raft_log.applied -= 4
    leader.proposals.turn()
    kept = len(leader.proposals.forwarded.frames)
    assert kept == leader.context.config.max_pending_bytes // forward.ByteSize() + 1
    refused = [frame.refused for frame in leader.sent]
    assert {each.code for each in refused} == {Code.OVERLOADED}
    assert [n for each in refused for n in each.sequences] == list(range(1, 37 - kept))


def test_the_leaders_own_commands_pass_a_full_window_in_their_order(leader):
    leader.proposals.turn()
    for data, urgent in (b"deadline", True), (b"noop", False), (b"renewal", True):
        leader.proposals.propose_control(CallbackClient(), 0, data, 5.0, local=True, urgent=urgent)
    leader.proposals.waiting.give_back(leader.proposals.waiting.take_urgent())
    leader.proposals.turn()
    assert leader.log[9:] == b"b0 b1 a0 a1 deadline renewal".split()
    assert leader.proposals.waiting.held_bytes == len(b"a2a3a4a5noop")


@pytest.mark.parametrize(("term", "expected"), [(2, 3), (4, 0)])
def test_the_leaders_own_commands_take_no_place_in_their_term(leader, term, expected):
    leader.proposals.turn()
    for _ in range(10):
        leader.proposals.propose_control(CallbackClient(), 0, b"renewal", 5.0, local=True)
    leader.proposals.turn()
    assert leader.window.available() == 0
    leader.raft.raft_log.applied += 3
    leader.raft.term = term
    assert leader.window.available() == expected
    leader.raft.raft_log.applied = len(leader.log)
    assert leader.window.available() == 4


def test_a_follower_keeps_the_order_of_writes_that_are_refused_frame_by_frame():
    node = Leader()
    node.raft.leader_id, node.context.config.heartbeat = 2, 0.0
    node.context.network.send_frame = lambda peer, frame: True
    for n in range(4):
        node.propose(b"a%d" % n)
        node.proposals.turn()
    assert not node.proposals.held
    node.propose(b"a4")
    for sequences in [1], [2, 3], [4]:
        refused = ForwardRefused(incarnation=9, term=2, code="NOT_LEADER", sequences=sequences)
        node.proposals.receive_refusal(refused)
    node.raft.leader_id = 1
    node.proposals.turn()
    assert node.log[9:] == b"a0 a1 a2 a3 a4".split()
