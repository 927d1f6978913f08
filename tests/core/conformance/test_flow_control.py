"""Flow control: how much is in flight to a follower, and how sending resumes."""

from __future__ import annotations

from typing import Any

import pytest

from raft import (
    NO_LIMIT,
    ConfigInvalid,
    Inflights,
    Progress,
    ProgressState,
)
from raft.eraftpb import (
    Entry,
    MsgAppend,
    MsgAppendResponse,
)
from raft.util import entry_size
from tests.harness.builders import (
    a_config,
    a_leader,
    a_member,
    of_type,
    only,
    to,
)
from tests.harness.network import Member

ENTRY = entry_size(Entry(term=2, index=100, data=b"x" * 100))


def sent_entries(leader: Member, count: int = 1, node_id: int = 2) -> list[int]:
    """Propose entries of equal size; return how many of them each message to a node has."""
    messages = []
    for _ in range(count):
        messages += leader.propose(b"x" * 100)
    return [len(m.entries) for m in to(of_type(messages, MsgAppend), node_id)]


def test_a_full_window_stops_sending() -> None:
    leader = a_leader(max_inflight_msgs=3)
    assert sent_entries(leader, 6) == [1, 1, 1]
    ins = leader.raft.prs.progress[2].ins
    assert (ins.count, ins.full()) == (3, True)


def test_an_acknowledgement_frees_the_window_up_to_its_index() -> None:
    leader = a_leader(max_inflight_msgs=3)
    sent_entries(leader, 6)
    sent = to(of_type(leader.receive(MsgAppendResponse, 2, index=4), MsgAppend), 2)
    # Two places are freed, and filled with all waiting entries.
    assert [e.index for m in sent for e in m.entries][:1] == [6]
    assert sum(len(m.entries) for m in sent) == 3


def test_a_late_acknowledgement_frees_nothing() -> None:
    leader = a_leader(max_inflight_msgs=3)
    sent_entries(leader, 3)
    leader.receive(MsgAppendResponse, 2, index=4)
    assert leader.raft.prs.progress[2].ins.count == 1
    assert leader.receive(MsgAppendResponse, 2, index=3) == []
    assert leader.raft.prs.progress[2].ins.count == 1


def test_a_heartbeat_response_frees_one_place_of_a_full_window() -> None:
    leader = a_leader(max_inflight_msgs=3, max_size_per_msg=0)
    sent_entries(leader, 6)
    for expected in (6, 7, 8):
        sent = only(to(of_type(leader.heard(2), MsgAppend), 2))
        assert [e.index for e in sent.entries] == [expected]
        assert leader.raft.prs.progress[2].ins.full()
    # No entries are left to send. The next append asks for the follower's last index.
    assert only(to(of_type(leader.heard(2), MsgAppend), 2)).index == 8


def test_heartbeat_responses_recover_a_window_whose_messages_were_lost() -> None:
    leader = a_leader(max_inflight_msgs=2)
    sent_entries(leader, 4)
    follower = a_member(2, terms=[2], term=2, commit=2)
    # All messages were lost. The follower rejects the next one with the index to continue from.
    for _ in range(10):
        for m in to(of_type(leader.heard(2), MsgAppend), 2):
            answers = follower.step(m)
            while answers:
                more = [x for a in answers for x in leader.step(a) if x.to == 2]
                answers = [y for x in more for y in follower.step(x)]
    assert follower.last_index == leader.last_index == 6


def test_the_window_is_bounded_by_bytes_too() -> None:
    leader = a_leader(max_inflight_bytes=2 * ENTRY, max_size_per_msg=ENTRY)
    assert sent_entries(leader, 5) == [1, 1]
    ins = leader.raft.prs.progress[2].ins
    assert ins.bytes >= 2 * ENTRY - 4
    leader.receive(MsgAppendResponse, 2, index=5)
    leader.receive(MsgAppendResponse, 2, index=7)
    assert leader.raft.prs.progress[2].ins.bytes == 0
    assert sent_entries(leader, 5) == [1, 1]


def test_one_message_may_exceed_the_bound_of_bytes() -> None:
    leader = a_leader(max_inflight_bytes=50, max_size_per_msg=50)
    assert sent_entries(leader, 3) == [1]


def test_freeing_the_first_message_frees_its_bytes() -> None:
    leader = a_leader(max_inflight_bytes=ENTRY, max_size_per_msg=ENTRY)
    sent_entries(leader, 3)
    for _ in range(20):
        leader.heard(2)
        assert leader.raft.prs.progress[2].ins.bytes <= 2 * ENTRY


def test_bounds_that_contradict_each_other_are_refused() -> None:
    with pytest.raises(ConfigInvalid):
        a_config(max_inflight_bytes=10, max_size_per_msg=100).validate()
    with pytest.raises(ConfigInvalid):
        a_config(max_inflight_msgs=0).validate()


@pytest.mark.parametrize(
    ("limit", "expected"), [(0, [1] * 6), (ENTRY, [1] * 6), (2 * ENTRY, [2, 2, 2]), (NO_LIMIT, [6])]
)
def test_messages_respect_the_size_limit(limit: int, expected: list[int]) -> None:
    leader = a_leader(max_size_per_msg=limit)
    leader.raft.prs.progress[2].become_probe()
    leader.raft.prs.progress[2].pause()
    sent_entries(leader, 6)
    sent = to(of_type(leader.receive(MsgAppendResponse, 2, index=2), MsgAppend), 2)
    assert [len(m.entries) for m in sent if m.entries] == expected


def test_a_probe_sends_one_message_at_a_time() -> None:
    leader = a_leader()
    leader.raft.prs.progress[2].become_probe()
    assert sent_entries(leader, 4) == [1]
    assert leader.raft.prs.progress[2].paused
    assert leader.raft.prs.progress[2].next_idx == 3
    leader.raft.prs.progress[2].resume()
    assert sent_entries(leader, 4) == [5]


def test_an_acknowledgement_ends_probing() -> None:
    leader = a_leader()
    leader.raft.prs.progress[2].become_probe()
    sent_entries(leader, 2)
    sent = to(of_type(leader.receive(MsgAppendResponse, 2, index=3), MsgAppend), 2)
    assert leader.raft.prs.progress[2].state.name == "Replicate"
    assert [e.index for m in sent for e in m.entries] == [4]


def test_an_acknowledgement_of_known_entries_ends_probing() -> None:
    leader = a_leader()
    leader.node.report_unreachable(2)
    leader.heard(2)
    leader.receive(MsgAppendResponse, 2, index=2)
    assert leader.raft.prs.progress[2].state.name == "Replicate"


def test_the_window_is_filled_when_probing_ends() -> None:
    leader = a_leader(max_inflight_msgs=2, max_size_per_msg=0)
    sent_entries(leader, 10)
    sent = to(of_type(leader.receive(MsgAppendResponse, 2, index=4), MsgAppend), 2)
    assert [m.entries[0].index for m in sent] == [5, 6]


def test_replication_continues_after_the_last_entry_sent() -> None:
    leader = a_leader()
    sent_entries(leader, 3)
    assert leader.raft.prs.progress[2].next_idx == 6
    leader.receive(MsgAppendResponse, 2, index=4)
    assert leader.raft.prs.progress[2].next_idx == 6
    assert sent_entries(leader, 1) == [1]


def test_shrinking_the_window_drops_nothing() -> None:
    leader = a_leader(max_inflight_msgs=4)
    sent_entries(leader, 4)
    leader.raft.adjust_max_inflight_msgs(2, 1)
    assert leader.raft.prs.progress[2].ins.full()
    leader.receive(MsgAppendResponse, 2, index=5)
    assert sent_entries(leader, 2) == []
    leader.receive(MsgAppendResponse, 2, index=6)
    assert leader.raft.prs.progress[2].ins.count == 1


def test_the_commit_index_reaches_a_follower_whose_window_was_full() -> None:
    leader = a_leader(max_inflight_msgs=1)
    sent_entries(leader, 1)
    leader.receive(MsgAppendResponse, 3, index=3)  # Committed; the window of 2 is full.
    assert leader.committed == 3
    sent = to(leader.receive(MsgAppendResponse, 2, index=3), 2)
    assert sent[-1].commit == 3


def test_a_learner_has_its_own_window() -> None:
    leader = a_leader(learners=[4], max_inflight_msgs=2)
    assert sent_entries(leader, 5, node_id=4) == [1, 1]
    leader.acknowledge_all(4)
    assert leader.raft.prs.progress[4].matched == 7


def a_leader_probing(node_id: int, **settings: Any) -> tuple[Member, Progress]:
    """Return a leader that probes the follower `node_id`, which has all entries."""
    leader = a_leader(**settings)
    progress = leader.raft.prs.progress[node_id]
    progress.become_probe()
    return leader, progress


def test_only_one_empty_append_is_sent_to_a_probed_follower() -> None:
    leader, progress = a_leader_probing(2)
    leader.raft.send_append(2)
    leader.raft.send_append(2)
    assert len(to(of_type(leader.pump(), MsgAppend), 2)) == 1
    assert progress.is_paused()


def test_an_empty_append_does_not_pause_replication() -> None:
    leader = a_leader()
    leader.raft.send_append(2)
    leader.raft.send_append(2)
    assert len(to(of_type(leader.pump(), MsgAppend), 2)) == 2
    progress = leader.raft.prs.progress[2]
    assert (progress.state, progress.paused) == (ProgressState.Replicate, False)


def test_a_window_of_one_byte_is_full_with_one_byte() -> None:
    window = Inflights(10, 1)
    assert not window.full()
    window.add(1, 1)
    assert window.full()


def test_a_heartbeat_answer_frees_nothing_in_a_window_that_is_not_full() -> None:
    leader = a_leader(max_inflight_msgs=4)
    leader.propose(b"x")
    window = leader.raft.prs.progress[2].ins
    assert window.count == 1
    leader.heard(2)
    assert window.count == 1


def test_an_acknowledgement_at_the_match_index_resumes_sending() -> None:
    leader = a_leader()
    progress = leader.raft.prs.progress[2]
    progress.become_probe()
    progress.pause()
    leader.propose(b"x")
    progress.resume()
    sent = only(of_type(leader.receive(MsgAppendResponse, 2, index=2), MsgAppend))
    assert (sent.to, [entry.index for entry in sent.entries]) == (2, [3])
