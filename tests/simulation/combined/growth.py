"""Enumerates the power cuts that lose synced sectors while voters are added.

Random seeds rarely reach these states, which last for one message or one flush. A `Schedule` is run
once without a fault, to list its steps: the moments at which a disk changes. It is then repeated
for each `Case`. The usual checkers judge it, and the cluster must serve again without a command.
There are millions of cases, so a seed draws one schedule, and some of its cases.

Usage: python -m tests.simulation.combined.growth --help
"""

from __future__ import annotations

import argparse
import logging
import random
import sys
from contextlib import closing, nullcontext
from functools import cache
from itertools import count, product
from typing import NamedTuple
from unittest.mock import patch

from raft.eraftpb import MsgAppend
from raftwire.proto.admin_pb2 import MemberChangeRequest as Change
from tests.harness.checkers import Violation
from tests.harness.cluster import Op
from tests.mutation.planted.all_mutants import MUTANTS
from tests.simulation.combined.hosts import cut_power
from tests.simulation.combined.run import CombinedRun
from tests.simulation.engine.swarm import draw

SIZES = (1, 2, 3, 4)
CHANGES = ("add", "add_two", "promote", "grow", "force", "force_two", "replace", "move", "abort")
CHANGES += ("add_then_abort", "promote_then_abort")  # The abort is that of a second change.
RESTARTS = ("slow", "absent", "compacted", "torn", "running")
"""After the cut, the nodes with the newest log neither apply nor campaign at first; or they start
late; or both, after the others have compacted their logs; or all logs are torn; or only the nodes
that lose entries have stopped at all."""

_CHANGE_MS = 700.0
_LATE_ELECTIONS = 3
_CASES_PER_SEED = 4


class Schedule(NamedTuple):
    """A change under the leader 1, with writes after each membership entry and its application."""

    voters: int
    change: str
    # After so many appends, half of the old voters hear no more; beside one, the second new voter.
    others_hear: int | None = None
    new_hears: int | None = None  # The same for the first new voter.
    new_applies: int | None = None  # A backlog: it applies only so many entries of the change.
    election: int | None = None  # At this step the leader steps down, and campaigns again.
    slow_disks: tuple[int, ...] = ()  # A flush of these nodes takes several round trips.


class Case(NamedTuple):
    """At ``step``, the ``losers`` lose all that they have written since the step ``back_to``."""

    schedule: Schedule
    step: int
    losers: tuple[int, ...]
    back_to: int
    restart: str


class _Disk(NamedTuple):
    vote: tuple[int, int]  # The term, and the vote in it.
    end: tuple[int, int]  # The term and the index of the last entry.
    commit: int
    applied: int

    @classmethod
    def of(cls, state):
        end = state.term_at(state.last), state.last
        return cls((state.term, state.vote), end, state.commit, state.applied)


class _Step(NamedTuple):
    written: dict[int, _Disk]
    synced: dict[int, _Disk]
    committed: int
    holders: frozenset[int]  # The voters that have all committed entries.


class _Run(CombinedRun):
    def __init__(self, schedule):
        fixed = {"learners": 0, "delay_ms": (10.0, 10.0), "flush_ms": (5.0, 5.0)}
        fixed |= {"voters": schedule.voters, "mechanisms": ("lost_sectors",)}
        super().__init__(0, draw(0, profile="combined", **fixed))
        self.schedule, self.new = schedule, schedule.voters + 1
        self.appends = {}  # How many each lagging node has been sent.
        self._first = 0  # The index of the first membership entry.
        self._has_second = not schedule.change.endswith("_then_abort")
        self._hears, self._written_for = {}, []

    def steps(self):
        """Carry out the change, and yield at each step."""
        self._start_change()
        end, step = self.now + _CHANGE_MS, None
        for number in count():
            if not self.wait(end - self.now, lambda last=step: self._step() != last):
                return
            yield (step := self._step())
            if number == self.schedule.election and self.world.nodes[1].raft.is_leader():
                self.world.perform(1, _lead_again)
            self._act()

    def _show_moment(self):
        """The case decides which end of a WAL is noted."""

    def _start_change(self):
        schedule, new = self.schedule, self.new
        old = [*range(1, new)]
        change = schedule.change.removesuffix("_then_abort")
        added = [new, new + 1] if change in ("add_two", "grow", "force_two", "move") else [new]
        self.containment.begin()
        self.elect(1)
        for node_id in added:
            self.world.ensure_node(node_id)
        self.wait(300.0)
        for node_id in added if change != "force" else ():
            kind = Change.ADD if change.startswith("add") else Change.ADD_LEARNER
            self.world.nodes[1].planned._promote = lambda *_: None
            request = Change(kind=kind, id=node_id, addr=f"host{node_id}", no_wait=True)
            assert self.request(1, 10.0, member_change=request).error is None
            self.wait(400.0)
        vars(self.world.nodes[1].planned).pop("_promote", None)
        request = {
            "promote": Change(kind=Change.PROMOTE, id=new),
            "grow": Change(kind=Change.CHANGE, voters=old + added),
            "force": Change(kind=Change.ADD_VOTER, id=new, addr=f"host{new}", unsafe=True),
            "force_two": Change(kind=Change.CHANGE, voters=old + added, unsafe=True),
            "replace": Change(kind=Change.CHANGE, voters=old[1:] + added),
            "move": Change(kind=Change.CHANGE, voters=[1, *added]),
            "abort": Change(kind=Change.BEGIN, voters=old + added),
        }.get(change)
        if request is not None:
            self.ask(1, 10.0, member_change=request)
        leader = self.world.nodes[1]
        assert self.wait(5000.0, lambda: leader.raft.membership_log)
        self._hears = dict.fromkeys(old[(len(old) + 1) // 2 :] or added[1:], schedule.others_hear)
        self._hears[new] = schedule.new_hears
        self.slow.update(schedule.slow_disks)
        self._first = leader.raft.membership_log[0].index
        if schedule.new_applies is not None:
            _apply_up_to(self.world.nodes[new], self._first - 1 + schedule.new_applies)

    def _step(self):
        checker, nodes = self.world.checker, self.world.nodes
        last = checker.committed, checker.golden_term[checker.committed]
        voters = frozenset().union(*checker.conf.quorums())
        return _Step(
            {i: _Disk.of(node.disk.view) for i, node in nodes.items()},
            {i: _Disk.of(node.disk.platter) for i, node in nodes.items()},
            checker.committed,
            frozenset(i for i in voters if nodes[i].disk.has_durably(*last)),
        )

    def _act(self):
        leader = self.world.leader()
        if leader is None:
            return
        raft = leader.raft
        phase = raft.term, raft.prs.config_index, *(change.index for change in raft.membership_log)
        # Two after the first entry, so that three logs can differ before it is committed.
        writes = 2 if self._first in phase[2:] else 1
        if self._written_for.count(phase) >= writes or raft.raft_log.unstable.entries:
            return
        self._written_for.append(phase)
        leader.engine._batch_may_wait = lambda: False  # As with large writes.
        key = b"g%d" % len(self._written_for)
        data = self.world.encode_op("put", key, b"v", b"")
        self.world.invoke(Op(key, "put", key, b"v", b"", 0, data), leader.id)
        if raft.membership_log:
            return
        if raft.is_in_membership_change():
            if not raft.prs.auto_leave:
                self.ask(leader.id, 10.0, member_change=Change(kind=Change.ABORT))
        elif not self._has_second:
            self._has_second = True
            second = Change(kind=Change.BEGIN, voters=[1], unsafe=True)
            self.ask(leader.id, 10.0, member_change=second)

    def _send(self, node, m):
        if m.to in self._hears:
            sent = self.appends[m.to] = self.appends.get(m.to, 0) + (m.msg_type == MsgAppend)
            if self._hears[m.to] is not None and sent > self._hears[m.to]:
                return
        super()._send(node, m)

    def cut_at(self, case):
        """Run the change up to the power cut; return False if a start would notice the loss."""
        nodes = self.world.nodes
        for number, _ in enumerate(self.steps()):
            for loser in case.losers if number == case.back_to else ():
                nodes[loser].note_end()
            if number == case.step:
                break
        self._hears = {}
        for node_id in case.losers if case.restart == "running" else nodes:
            cut_power(self, nodes[node_id], torn=node_id in case.losers or case.restart == "torn")
        return sum(nodes[loser].lose_sector(self.rng) for loser in case.losers) > 0

    def restart(self, how):
        """Give the older logs their chance to win an election; then mend all, and check."""
        nodes = self.world.nodes
        ends = {i: _Disk.of(node.disk.view).end for i, node in nodes.items()}
        newest = [i for i in nodes if ends[i] == max(ends.values())]
        self.mend_all(but=newest if how in ("absent", "compacted") else ())
        if how == "compacted":
            self.wait(_LATE_ELECTIONS * self.election_ms, self.world.leader)
            for node_id in sorted(nodes.keys() - {*newest}):
                self.world.operate(node_id, "compact", 0)
            self.mend_all()
        for node_id in newest if how in ("slow", "compacted") else ():
            _apply_up_to(nodes[node_id], nodes[node_id].applied)
            nodes[node_id].raft.hup = lambda **_: False
        self.wait(_LATE_ELECTIONS * self.election_ms, self.world.leader)
        for node in nodes.values():
            vars(node.raft).pop("hup", None)
            vars(node.raft.raft_log).pop("applied_index_upper_bound", None)
            self.world.perform(node.id, lambda node: node.engine.schedule())
        self._calm()


def _lead_again(node):
    node.engine.step_down()
    node.raft.hup(transfer=True)  # As after a transfer, the followers vote at once.


def _apply_up_to(node, index):
    log = node.raft.raft_log
    bound = log.applied_index_upper_bound
    log.applied_index_upper_bound = lambda: min(bound(), index)


@cache
def schedules(voters, change):
    """Return the schedules of a change: each way in which its members can lag."""
    with closing(_Run(Schedule(voters, change))) as run:
        list(run.steps())
    counts = run.appends.pop(run.new), max(run.appends.values(), default=0)
    new, others = ([None, *range(each)] for each in counts)
    return [Schedule(voters, change, *lag) for lag in product(others, new, (None, 0, 1))]


def cases(some_schedules, *, only_commits=False):
    """Yield the cases of one change that leave different disks, and a copy of each commit.

    With ``only_commits``, yield only those in which a committed entry is lost.
    """
    seen = set()
    for schedule in some_schedules:
        with closing(_Run(schedule)) as run:
            steps = [*run.steps()]
        groups = [(i,) for i in sorted({1, 2, run.new})] + [(1, 2)] * (schedule.voters > 3)
        # The last step first: of equal disks, those with the most commits are the hardest.
        for (number, step), losers in product(reversed([*enumerate(steps)]), groups):
            for back_to in range(number) if step.holders - {*losers} else ():
                left = {i: steps[back_to].written[i] for i in losers}
                disks = (losers, step.committed, *(step.synced | left).values())
                is_loss = all(
                    disk.vote == step.synced[i].vote and disk < step.synced[i]
                    for i, disk in left.items()
                )
                if only_commits and all(disk.end[1] >= step.committed for disk in left.values()):
                    continue
                if is_loss and disks not in seen:
                    seen.add(disks)
                    yield from (Case(schedule, number, losers, back_to, how) for how in RESTARTS)


def check(case):
    """Run a case; return whether it lost a sector.

    Raises:
        Violation: A promise is broken.
    """
    pauses = patch("raftd.membership.rollback.random", random.Random(0))
    with pauses, closing(_Run(case.schedule)) as run:
        has_lost = run.cut_at(case)
        run.restart(case.restart)
    return has_lost


def drawn(seed, sizes=SIZES, changes=CHANGES):
    """Return the cases of a seed; if there are any, those in which a committed entry is lost."""
    rng = random.Random(seed)
    schedule = rng.choice(schedules(rng.choice(sizes), rng.choice(changes)))
    # Early steps come before the first commit, so they are drawn more often.
    election = rng.choice([None, int(60 ** rng.random()) - 1])
    slow_disks = rng.choice([(), (1,), (1,), (2,), (schedule.voters + 1,)])
    schedule = schedule._replace(election=election, slow_disks=slow_disks)
    found = [*cases([schedule], only_commits=True)] or [*cases([schedule])]
    return rng.sample(found, min(len(found), _CASES_PER_SEED))


def main():
    """Run the cases of some seeds, and print those that fail as arguments of `check`."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--voters", type=int, nargs="+", default=SIZES)
    parser.add_argument("--changes", choices=CHANGES, nargs="+", default=CHANGES)
    parser.add_argument("--seeds", type=int, default=100)
    parser.add_argument("--start", type=int, default=0, help="the first seed")
    parser.add_argument("--mutant", choices=MUTANTS, metavar="NAME", help="plant this bug")
    options, total, lost, failures = parser.parse_args(), 0, 0, 0
    logging.disable()
    with MUTANTS[options.mutant]() if options.mutant else nullcontext():
        for seed in range(options.start, options.start + options.seeds):
            for case in drawn(seed, options.voters, options.changes):
                total += 1
                try:
                    lost += check(case)
                except Violation as violation:
                    failures += 1
                    reason = violation.text.splitlines()[0]
                    print(f"seed {seed}, {case}: {violation.check}: {reason}", flush=True)
    print(f"{total} cases, {lost} survived a lost sector, {failures} violations")
    return int(failures > 0)


if __name__ == "__main__":
    sys.exit(main())
