"""Every combination of an only old voter, a Rollback that it lacks, and torn or lost logs.

The checker requires all committed entries of each leader, whichever nodes run. Once all run, the
cluster must serve without a command. The old voter loses only entries that a new voter has too.
"""

from itertools import product
from typing import NamedTuple

import pytest

from raftwire.proto.admin_pb2 import MemberChangeRequest as Change
from tests.harness.disk import KEEP_ALL
from tests.simulation.combined.hosts import cut_power
from tests.simulation.operating.commands import ask
from tests.simulation.test_combined import apart, change, cluster, done, heal, lose_sector
from tests.simulation.test_final_answers import withhold_commits

__all__ = ["cluster"]

OVERRULED = {
    "overruled": None,
    "repeated": Change.ABORT,
    "finalizing": Change.FINALIZE,
    "finalized": Change.FINALIZE,
}
"""A later leader takes a write. It may then end the change; only "finalized" commits that."""

LOSSES = {
    "old": ("intact", "torn", "write", "commit", "begin"),
    "new": ("intact", "torn", "write", "term"),
    "successor": ("write", "commit", "begin"),
    "reelected": ("intact", "torn"),
    **dict.fromkeys(OVERRULED, ("intact", "torn", "write", "term")),
}
"""For each author of the Rollback, the first record that the old voter can have lost.

A successor is elected after that loss, and a reelected leader inherits an unacknowledged write.
Neither commits anything. "commit" is the commit index of Begin; "term" is all after the last vote.
"""


class Case(NamedTuple):
    """One combination. Node 1 is the old voter."""

    author: str
    loss: str
    voters: str  # The ids of the new voters.
    joined: str  # As "learners", or "forced": by Begin, so that the Rollback leaves them out.
    holders: str  # "one", "two" or "all" of the other nodes have the Rollback, or a "learner".
    others: str  # Their logs are "intact" or "torn".
    # "together", "holder_last" or "holder_first"; or together, and "twice" (a power cut at the
    # election), with an "abort" at once, or with a "learner" that has all that the leaders sent.
    restart: str

    def __str__(self):
        return "-".join(self)

    def is_possible(self):
        if self.author in OVERRULED:
            return len(self.voters) == 3 and self.holders in ("one", "learner")
        if self.holders == "learner":
            return self.restart != "learner"
        if self.holders == "two":
            return self.voters == "234"
        return len(self.voters) == 3 or (self.holders == "one" and self.restart != "holder_first")


CASES = [
    case
    for author, losses in LOSSES.items()
    for rest in product(
        losses,
        ("2", "12", "123", "234"),
        ("learners", "forced"),
        ("one", "two", "all", "learner"),
        ("intact", "torn"),
        ("together", "holder_last", "holder_first", "twice", "abort", "learner"),
    )
    if (case := Case(author, *rest)).is_possible()
]


class Story:
    """Takes a cluster through a case."""

    def __init__(self, run, case):
        self.run, self.case, self.nodes = run, case, run.world.nodes
        self.voters = [*map(int, case.voters)]
        self.new = sorted({*self.voters} - {1})
        self.learners = [5] if "learner" in (case.holders, case.restart) else []
        self.unused = self.nodes.keys() - {1, *self.new, *self.learners}
        for node_id in self.unused:
            run.kill(node_id)

    def before(self, record):
        if self.case.loss == record:
            self.nodes[1].note_end()

    def begin(self):
        run, old, addrs = self.run, self.nodes[1], {k: f"host{k}" for k in self.new}
        for node_id in self.learners + (self.new if self.case.joined == "learners" else []):
            done(run, 1, kind=Change.ADD_LEARNER, id=node_id, addr=f"host{node_id}")
        run.wait(1000.0)
        self.before("begin")

        def note_once_stored(place, point=old.point):
            if place == "after_write" and old.engine.unapplied("BEGIN"):
                self.before("commit")
                del old.point
            point(place)

        old.point = note_once_stored
        target = {"voters": self.voters, "learners": self.learners, "addrs": addrs}
        done(run, 1, kind=Change.BEGIN, unsafe=True, **target)
        assert run.wait(5000.0, lambda: all(self.nodes[k].applied == old.applied for k in self.new))

    def write(self):
        self.run.wait(300.0)
        self.before("write")
        assert self.run.serves(5000.0)

    def await_vote(self):
        disk, term = self.nodes[1].disk, self.nodes[1].raft.term
        assert self.run.wait(15_000.0, lambda: disk.platter.term > term and disk.platter.vote)
        self.before("term")

    def damage_old_voter(self):
        if self.case.loss in ("intact", "torn"):
            cut_power(self.run, self.nodes[1], KEEP_ALL, torn=self.case.loss == "torn")
        else:
            lose_sector(self.run, 1)

    def propose(self, leader):
        engine = self.nodes[leader].engine
        engine.call(lambda: engine.raw.propose(b"", b""))
        self.run.wait(20.0)

    def end_change(self, leader, kind):
        """Return when the entry is in the leader's log."""
        request = Change(kind=kind, unsafe=kind == Change.FINALIZE)
        ask(self.run.world, leader, 5.0, no_forward=True, member_change=request)
        assert self.run.wait(5000.0, lambda: self.nodes[leader].raft.membership_log)

    def elect_new_voter(self):
        """Start the old voter for its vote alone; return the winner."""
        run = self.run
        assert run.wait(10_000.0, lambda: not run.world.leader())
        run.mend_all(but=self.unused)
        assert run.wait(20_000.0, run.world.leader)
        run.sever(apart([1], self.new))
        return run.world.leader().id

    def strand(self):
        """Return a node that has the Rollback. An unacknowledged write precedes that entry."""
        run, author, leader = self.run, self.case.author, 1
        if author not in ("old", "successor"):
            leader = 2
            ask(run.world, 1, 3.0, transfer_leader={"id": leader})
            self.await_vote()
        self.write()
        run.wait(20.0)
        if author == "old":
            self.nodes[1].engine._flush = lambda: None  # Its entries leave before the flush.
        elif author == "successor":
            self.damage_old_voter()
            leader = self.elect_new_voter()
        elif author == "reelected":
            run.kill(1)
            self.propose(leader)
            leader = self.elect_new_voter()
        else:
            run.sever(apart([1], [leader]))
            self.nodes[1].raft.promotable = lambda: False  # So that a new voter leads next.
        self.propose(leader)
        if self.case.holders == "learner":
            holder, receivers = 5, 0
            self.nodes[leader].engine._flush = lambda: None
            run.sever(apart([holder], {1, *self.new} - {leader}))
        else:
            holder, receivers = max(leader, 2), ("one", "two", "all").index(self.case.holders)
        run.sever(apart([leader], sorted({*self.new} - {holder})[receivers:]))
        self.end_change(leader, Change.ABORT)
        run.wait(150.0)
        assert self.nodes[holder].engine.unapplied("ROLLBACK")
        if author in OVERRULED:
            self.await_vote()
            self.write()
            if kind := OVERRULED[author]:
                self.end_change(run.world.leader().id, kind)
                if author != "finalized":
                    run.sever(apart([1], self.new))
                run.wait(150.0)
        return holder

    def cut_all(self):
        for node_id in self.new + self.learners:
            cut_power(self.run, self.nodes[node_id], torn=self.case.others == "torn")
        cut_power(self.run, self.nodes[1], torn=self.case.loss != "intact")
        heal(self.run)

    def play(self):
        run, case = self.run, self.case
        self.begin()
        holder = self.strand()
        self.cut_all()
        if case.author != "successor":
            self.damage_old_voter()
        late = {"holder_last": {holder}, "holder_first": {*self.new} - {holder}}
        if case.restart in late:
            run.mend_all(but=self.unused | late[case.restart])
            if case.restart == "holder_first" and case.author not in OVERRULED:
                assert run.serves(20_000.0)
            else:
                run.serves(6000.0)
        elif case.restart == "twice":
            run.mend_all(but=self.unused)
            assert run.wait(20_000.0, run.world.leader)
            self.cut_all()
        run.mend_all(but=self.unused)
        if case.restart == "abort":
            change(run, 1, kind=Change.ABORT)  # The checker of answers examines the outcome.
        assert run.serves(20_000.0)
        members = [self.nodes[k] for k in run.world.checker.conf.members()]
        assert run.wait(10_000.0, lambda: not any(node.marked for node in members))


class LaggingStory(Story):
    """Node 3 has not applied the demotion that left one old voter, until all nodes run again."""

    def begin(self):
        run = self.run
        for node_id in self.new[1:] + self.learners:
            done(run, 1, kind=Change.ADD_LEARNER, id=node_id, addr=f"host{node_id}")
        assert run.wait(5000.0, lambda: self.nodes[3].applied == self.nodes[1].applied)
        self.stop_applying()
        done(run, 1, kind=Change.DEMOTE, id=2)
        done(run, 1, kind=Change.BEGIN, unsafe=True, voters=self.voters, learners=self.learners)

    def write(self):
        """Keep the commit of the write from the followers, so that a successor inherits it."""
        assert self.run.serves(5000.0)
        leader = self.run.world.leader().raft
        term, last = leader.term, leader.raft_log.last_index()
        for node_id in self.new if self.case.author == "successor" else ():
            raft = self.nodes[node_id].raft

            def step(message, step=raft.step):
                if message.term != term or message.commit <= last:
                    step(message)

            raft.step = step
        super().write()

    def stop_applying(self):
        applied = self.nodes[3].applied
        self.nodes[3].raft.raft_log.applied_index_upper_bound = lambda: applied

    def play(self):
        run = self.run
        self.begin()
        holder = self.strand()
        self.cut_all()
        if self.case.author != "successor":
            self.damage_old_voter()
        run.mend_all(but=self.unused | {holder})
        self.stop_applying()
        assert self.nodes[3].raft.prs.configuration.voters == {1, 2}
        run.serves(6000.0)
        del self.nodes[3].raft.raft_log.applied_index_upper_bound
        run.world.perform(3, lambda node: node.engine.schedule())
        run.mend_all(but=self.unused)
        assert run.serves(20_000.0)


def test_a_write_survives_on_a_holder_that_still_counts_two_old_voters(cluster):
    case = Case("successor", "write", "123", "learners", "all", "intact", "holder_last")
    LaggingStory(cluster(2), case).play()


BACKLOGS = {
    "abort": (
        2,
        [{"kind": Change.BEGIN, "voters": [1], "learners": [2, 3, 4]}, {"kind": Change.ABORT}],
    ),
    "demotion": (2, [{"kind": Change.DEMOTE, "id": 2}]),
    "removal": (2, [{"kind": Change.REMOVE, "id": 2}]),
    "learner": (2, [{"kind": Change.ADD_LEARNER, "id": 5, "addr": "host5"}]),
    "addition": (1, [{"kind": Change.ADD, "id": 2, "addr": "host2", "wait": True}]),
}
"""The number of voters, and the requests that a holder has not applied."""


@pytest.mark.sample(1)
@pytest.mark.parametrize("backlog", BACKLOGS)
def test_a_lagging_holder_reports_the_same_end_as_a_current_one(cluster, backlog):
    """A shorter one would lose writes, and a longer one blocks old voters of 0.3.0."""
    voters, requests = BACKLOGS[backlog]
    run = cluster(voters)
    first, current, lagging = (run.world.nodes[k] for k in (1, 3, 4))
    for node_id in 3, 4:
        done(run, 1, kind=Change.ADD_LEARNER, id=node_id, addr=f"host{node_id}")
    assert run.wait(5000.0, lambda: lagging.applied == first.applied)
    applied = lagging.applied
    lagging.raft.raft_log.applied_index_upper_bound = lambda: applied
    for request in requests:
        done(run, 1, **request)
    done(run, 1, kind=Change.BEGIN, unsafe=True, voters=[1, 3, 4])
    run.wait(100.0)
    first.raft.maybe_commit = lambda: False
    assert not run.serves(50.0)
    first.engine.step_down()
    first.engine.call(lambda: first.raft.hup(transfer=True, rollback=True))
    run.wait(100.0)
    one, other = (node.engine.lost_entries.report() for node in (current, lagging))
    assert one.rollback_index == other.rollback_index > 0
    assert one.index == other.index


def test_a_rollback_that_one_member_has_applied_is_not_replaced(cluster):
    run = cluster(1)
    old, current, holder = (run.world.nodes[k] for k in (1, 2, 3))
    story = Story(run, Case("old", "write", "123", "learners", "all", "intact", "together"))
    story.begin()
    run.wait(3000.0)
    withhold_commits(holder.raft)
    old.note_end()
    done(run, 1, kind=Change.ABORT)
    assert run.wait(1000.0, lambda: current.applied == holder.disk.platter.last == old.applied)
    story.cut_all()
    story.damage_old_voter()
    run.mend_all(but=story.unused)
    holder.raft.hup = lambda **_: False  # So that the old voter has the first chance.
    run.wait(6000.0, run.world.leader)
    del holder.raft.hup
    assert run.serves(20_000.0)


def test_a_leader_with_a_rollback_hands_over_to_an_old_voter(cluster):
    run = cluster(2)
    leader = run.world.nodes[1]
    done(run, 1, kind=Change.BEGIN, voters=[3], addrs={3: "host3"})
    leader.raft.maybe_commit = lambda: False
    leader.engine.call(leader.raft.propose_rollback)
    assert run.request(1, 5.0, transfer_leader={}).error is None
    assert run.world.leader().id == 2


def test_an_overruled_rollback_does_not_hide_the_reports_of_a_later_one(cluster):
    case = Case("repeated", "intact", "234", "forced", "one", "intact", "holder_first")
    Story(cluster(1), case).play()


@pytest.mark.long
def test_a_longer_log_without_the_rollback_does_not_block_an_old_voter_before_begin(cluster):
    case = Case("successor", "commit", "234", "learners", "two", "intact", "together")
    Story(cluster(1), case).play()


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    "name",
    [
        "old-begin-12-forced-one-torn-twice",
        "old-torn-12-learners-learner-intact-holder_first",
        "successor-write-123-forced-learner-torn-holder_first",
        "reelected-torn-2-learners-one-intact-together",
        "repeated-term-123-forced-one-intact-holder_first",
    ],
)
def test_some_combinations_keep_the_writes_and_serve(cluster, name):
    Story(cluster(1), Case(*name.split("-"))).play()


@pytest.mark.long
@pytest.mark.parametrize("case", CASES, ids=str)
def test_every_combination_keeps_the_writes_and_serves(cluster, case):
    Story(cluster(1), case).play()
