"""How a leader tells its followers the commit index."""

from __future__ import annotations

from raft.eraftpb import (
    MsgAppend,
    MsgAppendResponse,
)
from tests.harness.builders import (
    a_leader,
    a_member,
    entries_of,
    of_type,
    only,
    to,
)


def test_the_sent_commit_index_is_not_beyond_the_entries_sent() -> None:
    leader = a_leader(max_size_per_msg=0)
    for _ in range(3):
        leader.propose(b"x")
    leader.receive(MsgAppendResponse, 3, index=5)
    assert leader.committed == 5
    progress = leader.raft.prs.progress[2]
    progress.become_probe()
    progress.matched, progress.next_idx, progress.sent_commit = 0, 2, 0
    leader.raft.send_append(2)
    sent = only(to(of_type(leader.pump(), MsgAppend), 2))
    assert [e.index for e in sent.entries] == [2]
    assert progress.sent_commit == 2


def test_acknowledgements_have_the_commit_index_of_the_follower() -> None:
    leader = a_leader()
    leader.propose(b"x")
    leader.receive(MsgAppendResponse, 2, index=3, commit=2)
    assert leader.raft.prs.progress[2].committed_index == 2
    leader.receive(MsgAppendResponse, 2, index=3, commit=3)
    assert leader.raft.prs.progress[2].committed_index == 3


def test_an_append_with_entries_is_acknowledged_even_if_marked_commit_only() -> None:
    # `commit_only` marks an append that only carries a commit index. With entries it has no effect.
    member = a_member()
    out = member.receive(
        MsgAppend, 2, term=2, index=1, log_term=1, entries=entries_of([2]), commit_only=True
    )
    assert only(of_type(out, MsgAppendResponse)).index == 2


def test_a_delayed_commit_index_is_sent_to_a_follower_with_all_entries() -> None:
    leader = a_leader(batch_append=True)
    leader.propose(b"x")
    leader.receive(MsgAppendResponse, 3, index=3)
    appends = to(of_type(leader.receive(MsgAppendResponse, 2, index=3, commit=2), MsgAppend), 2)
    appends += to(of_type(leader.pump(), MsgAppend), 2)
    assert leader.raft.prs.progress[2].sent_commit == 3
    assert all(not m.entries and m.commit == 3 for m in appends)


def test_appends_that_only_carry_a_commit_index_are_marked() -> None:
    leader = a_leader(batch_append=True)
    sent = of_type(leader.propose(b"x"), MsgAppend)
    assert [m.commit_only for m in sent] == [False, False]
    appends = of_type(leader.receive(MsgAppendResponse, 2, index=3, commit=2), MsgAppend)
    assert appends
    assert all(m.commit_only and not m.entries for m in appends)
    progress = leader.raft.prs.progress[2]
    progress.become_probe()
    leader.raft.bcast_append()
    assert [m.commit_only for m in to(of_type(leader.pump(), MsgAppend), 2)] == [False]


def test_an_append_that_only_carries_a_commit_index_is_not_answered() -> None:
    member = a_member()
    member.receive(MsgAppend, 2, term=2, index=1, log_term=1, entries=entries_of([2]))
    out = member.receive(MsgAppend, 2, index=2, log_term=2, commit=2, commit_only=True)
    assert member.committed == 2
    assert out == []
