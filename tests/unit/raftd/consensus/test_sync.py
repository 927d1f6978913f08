"""Who keeps up with the leader, and what follows from it for health."""

from types import SimpleNamespace

import pytest

from raft import Config, MemStorage, Progress, ProgressState, RawNode, StateRole
from raft.eraftpb import ConfState
from raftd.consensus.causes import write_refusal
from raftd.consensus.facts import Facts, MemberStatus
from raftd.consensus.health import judge, why_no_leader
from raftd.consensus.sync import Lag, Sync


class Bench:
    """Node 1 of three, with indexes and a clock that the test sets."""

    def __init__(self, leader):
        prs = RawNode(Config(id=1), MemStorage.new_with_conf_state(([1, 2, 3], []))).raft.prs
        self.now = 100.0
        self.log = SimpleNamespace(committed=10, applied=10, last=10)
        self.log.last_index = lambda: self.log.last
        self.log.last_term = lambda: 1
        self.log.match_term = lambda index, term: (
            index <= self.log.last_index() and term == self.log.last_term()
        )
        state = StateRole.Leader if leader == 1 else StateRole.Follower
        self.raft = SimpleNamespace(
            id=1,
            term=1,
            leader_id=leader,
            removed_leader=0,
            state=state,
            prs=prs,
            raft_log=self.log,
        )
        loop, config = SimpleNamespace(time=lambda: self.now), SimpleNamespace(election_timeout=1.0)
        self.linked = {2, 3}
        network = SimpleNamespace(reachable=self.linked.__contains__)
        self.sync = Sync(SimpleNamespace(raft=self.raft, loop=loop, config=config, network=network))

    def second(self, own, **applied):
        """Let a second pass, in which this node gets to ``own`` and the others report."""
        self.now += 1
        self.log.committed = self.log.applied = self.log.last = own
        self.sync.sample()
        for name, index in applied.items():
            self.raft.prs.progress[int(name[1:])].matched = index
            self.sync.heard(int(name[1:]), index)
        return sorted(self.sync.lagging(()))


@pytest.mark.parametrize("leader", [1, 2])
@pytest.mark.parametrize("rate", [1, 1_000_000])
def test_lag_is_measured_in_time_at_any_rate(leader, rate):
    bench = Bench(leader)
    assert bench.second(10, n2=10, n3=10) == []
    for step in range(1, 9):  # Node 3 is a second behind.
        index = 10 + step * rate
        assert bench.second(index, n2=index, n3=index - rate) == []
    stuck = index
    found = [bench.second(index + n * rate, n2=index + n * rate, n3=stuck) for n in (1, 2, 3)]
    assert found == [[], [], [3]]
    assert bench.second(index + 3 * rate, n2=index + 3 * rate, n3=index + 3 * rate) == []


@pytest.mark.parametrize("leader", [1, 2])
def test_a_member_that_returns_must_catch_up_first(leader):
    bench = Bench(leader)
    bench.second(10, n2=10, n3=10)
    bench.sync.forget(3)
    assert bench.second(50, n2=50) == [3]
    assert bench.second(50, n2=50, n3=49) == [3]
    assert bench.second(50, n2=50, n3=50) == []


def test_a_node_that_starts_is_not_in_sync_before_it_has_the_leaders_position():
    bench = Bench(leader=2)
    assert 1 in bench.second(10)
    assert 1 in bench.second(10, n2=900, n3=900)
    assert bench.second(900, n2=900, n3=900) == []


@pytest.mark.parametrize("leader", [0, 2])
@pytest.mark.parametrize(
    ("reported", "lags"),
    [([10], False), ([10, 50], False), ([50], True), ([10, 50, 50, 50, 50], True)],
)
def test_the_other_members_tell_the_lag_when_the_leader_is_dead(leader, reported, lags):
    bench = Bench(leader)
    bench.linked.remove(2)
    for index in reported:
        bench.second(10, n3=index)
    assert (bench.sync.own_lag() is not None) == lags


def test_a_member_that_has_the_log_and_does_not_apply_it_lags_without_blocking():
    bench = Bench(leader=1)
    for _ in range(4):
        bench.second(50, n2=50, n3=10)
        bench.raft.prs.progress[3].matched = 50
    assert not bench.sync.lagging(())[3].blocks_commits


def test_a_snapshot_counts_at_once_and_silence_after_a_while():
    bench = Bench(leader=1)
    bench.second(10, n2=10, n3=10)
    bench.raft.prs.progress[3].state = ProgressState.Snapshot
    assert bench.second(11) == [3]
    bench.raft.prs.progress[2].matched = 11
    assert [bench.second(11) for _ in range(3)] == [[3], [3], [2, 3]]


def test_a_failed_snapshot_is_the_reason_until_the_member_gets_further():
    bench = Bench(leader=1)
    bench.second(10, n2=10, n3=1)
    bench.sync.snapshot_failed(3, "the disk has 5 free")
    bench.raft.prs.progress[3].state = ProgressState.Snapshot
    assert bench.sync.lagging(())[3].text.endswith("not installed: the disk has 5 free")
    bench.sync.snapshot_accepted(3)
    assert bench.sync.lagging(())[3].text.startswith("is receiving a snapshot")
    bench.sync.snapshot_failed(3, "the peer closed the connection")
    bench.second(10, n2=10, n3=10)
    assert bench.sync.snapshot_failure(3) is None


def test_a_failed_snapshot_is_forgotten_when_catching_up_shortens_the_log():
    bench = Bench(leader=2)
    bench.log.committed, bench.log.last = 10, 50
    bench.sync.snapshot_failed(1, "the disk has 5 free")
    assert bench.sync.snapshot_failure(1) is not None
    bench.log.committed = bench.log.last = 20
    assert bench.sync.snapshot_failure(1) is None


@pytest.mark.parametrize("member", [1, 3])
def test_only_a_nodes_own_failed_snapshot_outlasts_the_term(member):
    bench = Bench(leader=1)
    bench.second(10, n2=10, n3=1)
    bench.sync.snapshot_failed(member, "the disk has 5 free")
    bench.raft.term, bench.raft.prs.progress[3].matched = 3, 0
    assert (bench.sync.snapshot_failure(member) is not None) == (member == 1)


def test_a_failed_snapshot_is_forgotten_when_its_member_leaves():
    bench = Bench(leader=1)
    bench.sync.snapshot_failed(3, "the disk has 5 free")
    bench.second(10, n2=10)
    assert bench.sync.snapshot_failure(3) is not None
    bench.raft.prs.remove(3)
    bench.second(10, n2=10)
    bench.raft.prs.insert_learner(3, Progress(1, 8))
    assert bench.sync.snapshot_failure(3) is None


def test_a_new_node_forgets_its_failed_snapshot_when_no_leader_wants_it():
    bench = Bench(leader=2)
    bench.raft.prs.remove(1)
    bench.sync.snapshot_failed(1, "the disk has 5 free")
    bench.second(10)
    assert bench.sync.snapshot_failure(1) is not None
    bench.raft.leader_id = 0
    bench.second(10)
    assert bench.sync.snapshot_failure(1) is None


@pytest.mark.parametrize(("term", "reported", "stalled"), [(1, 0, 11), (2, 0, 0), (2, 11, 11)])
def test_entries_of_an_earlier_term_do_not_show_that_the_leader_stalls(term, reported, stalled):
    bench = Bench(leader=2)
    bench.raft.term, bench.log.last = term, 30
    for _ in range(4):
        bench.now += 1
        bench.sync.heard(2, 10, reported)
    assert bench.sync.stalled_index() == stalled


def test_a_new_entry_in_the_place_of_a_truncated_one_has_not_waited():
    bench = Bench(leader=2)
    bench.raft.term, bench.log.last = 2, 30
    for _ in range(4):
        bench.now += 1
        bench.sync.heard(2, 10)
    bench.log.last, bench.log.last_term = 11, lambda: 2
    assert bench.sync.stalled_index() == 0
    for _ in range(4):
        bench.now += 1
        bench.sync.heard(2, 10)
    assert bench.sync.stalled_index() == 11


def test_an_entry_that_waits_a_window_for_its_commit_is_noticed():
    bench = Bench(leader=1)
    bench.log.last = 11
    bench.sync.sample()
    assert bench.sync.stalled_index() == 0
    bench.now += 2
    assert bench.sync.stalled_index() == 11


def test_an_entry_that_another_member_has_applied_is_not_stalled():
    bench = Bench(leader=2)
    bench.log.last_index = lambda: 11
    for _ in range(4):
        bench.second(10, n3=10)
    assert bench.sync.stalled_index() == 11
    bench.second(10, n3=11)
    assert bench.sync.stalled_index() == 0


def test_a_leader_whose_reports_are_late_is_not_told_to_catch_up():
    facts = Facts(1, 3, MemberStatus.MEMBER, FIVE, leader=2, lagging={2: UNKNOWN})
    assert "link from leader 2 to node 1" in judge(facts).reasons[0].advice


FIVE = ConfState(voters=[1, 2, 3, 4, 5])
JOINT = ConfState(voters=[1, 4, 5], voters_outgoing=[1, 2, 3])
BEHIND, UNKNOWN = Lag("is behind"), Lag("has not reported", False)


@pytest.mark.parametrize(
    ("changes", "state", "tolerance", "cause"),
    [
        ({"lagging": {5: BEHIND}}, "degraded", 1, "member_lagging"),
        ({"lagging": {1: BEHIND}, "leader": 2}, "unhealthy", 0, "catching_up"),
        ({"lagging": {4: BEHIND, 5: BEHIND}, "missing": {3: "down"}}, "unhealthy", 0, "no_quorum"),
        ({"lagging": dict.fromkeys((3, 4, 5), UNKNOWN)}, "degraded", 0, "member_lagging"),
        ({"refusals": {5: write_refusal("full", "free space")}}, "degraded", 1, "member_full"),
        ({"unreached": {2: {3}}}, "degraded", 1, "link_down"),
        ({"unreached": {2: {3, 4, 5}}}, "degraded", 1, "link_down"),
        ({"unreached": {2: {3}, 4: {5}}}, "degraded", 0, "link_down"),
        ({"stalled_index": 7}, "unhealthy", 0, "commit_stalled"),
        ({"config": JOINT}, "degraded", 1, "joint"),
        ({"config": JOINT, "lagging": {2: BEHIND}}, "degraded", 0, "member_lagging"),
        ({"config": JOINT, "lagging": {4: BEHIND}}, "degraded", 0, "member_lagging"),
        ({"config": JOINT, "lagging": {4: BEHIND, 5: BEHIND}}, "unhealthy", 0, "no_quorum"),
        ({"changing": True}, "healthy", 0, None),
    ],
)
def test_only_members_in_sync_count(changes, state, tolerance, cause):
    given = {"node_id": 1, "term": 3, "status": MemberStatus.MEMBER, "config": FIVE, "leader": 1}
    found = judge(Facts(**(given | changes)))
    first = found.reasons[0].cause if found.reasons else None
    assert (found.state, found.tolerance, first) == (state, tolerance, cause)


@pytest.mark.parametrize("rolling_back", [False, True])
def test_incomplete_old_voters_await_a_new_one_except_in_an_abort(rolling_back):
    config = ConfState(voters=[4, 5, 6], voters_outgoing=[1, 2, 3])
    facts = Facts(
        1,
        3,
        MemberStatus.MEMBER,
        config,
        missing={6: "down"},
        incomplete=[1, 2, 3],
        finalizing=set() if rolling_back else {1, 2, 3},
        rolling_back=rolling_back,
    )
    assert ("only copy may be on node 6" in why_no_leader(facts).text) != rolling_back
