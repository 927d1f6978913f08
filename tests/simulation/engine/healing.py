"""The second phase of a run: a majority without faults must elect, commit and finish changes."""

from __future__ import annotations

from itertools import combinations
from typing import TYPE_CHECKING

from tests.harness.checkers import Violation, has_majority, held, next_conf, promoted_later
from tests.harness.disk import KEEP_ALL
from tests.simulation.engine.engine import EngineNode
from tests.simulation.engine.events import FLUSH
from tests.simulation.engine.port import WATCHED

if TYPE_CHECKING:
    from tests.simulation.engine.run import Run


def _with_promoted(voters: frozenset[int], marked: frozenset[int]) -> list[frozenset[int]]:
    """Return the possible sets of voters after the leader has promoted some `marked` learners.

    It may promote those that had caught up before they were excluded from the second phase.
    """
    return [
        voters.union(some)
        for count in range(1, len(marked) + 1)
        for some in combinations(sorted(marked), count)
    ]


class Healing:
    """The second phase of a run."""

    def __init__(self, run: Run) -> None:
        self.run = run
        self.world = run.world
        self.rng = run.rng
        self.settings = run.settings
        self.leaderless = 0

    def heal_and_wait(self) -> None:
        """End the faults of a majority of every relevant configuration, and wait until it works."""
        world, settings = self.world, self.settings
        self.run.without_faults = True
        self._start_all()
        chosen = self._choose_survivors()
        all_ids = list(world.nodes)
        self.run.excluded = frozenset(all_ids) - chosen
        self.run.cut = {
            (a, b)
            for a in all_ids
            for b in all_ids
            if b not in chosen or (a not in chosen and not settings.deaf)
        }
        self.run.loss, self.run.delay = 0.0, (0.5, 2.0)
        self.run.lost_types = {}
        self.run.slow.clear()
        for node_id in all_ids:
            node = world.nodes[node_id]
            self.run.periods[node_id] = settings.tick_ms
            if node_id not in chosen and not settings.deaf:
                if node.up:
                    world.crash(node_id, KEEP_ALL)
                self.run.paused.pop(node_id, None)
                continue
            self.run.resume(node_id)
            world.operate(node_id, "disarm")
            if not node.up:
                world.start(node_id)
            world.operate(node_id, "priority", 0)
            if settings.group_commit:
                world.operate(node_id, "group_commit", False, [])
            self.run.after_step()
        if settings.flush_ms[1]:
            for node_id in chosen:
                node = world.nodes[node_id]
                if node.flushing:
                    self.run.at(0.01, FLUSH, node_id, node.incarnation)
        self.run.quiet = True
        self.run.links_change()
        floor = world.checker.committed
        stored = self.run.stored
        max_timeout = 2 * settings.election_tick * settings.tick_ms
        deadline = self.run.now + 60 * max_timeout + 3000.0
        self._converge(chosen, floor, stored, deadline)
        leader = world.leader()
        if isinstance(leader, EngineNode) and "remote" in settings.faults:
            self._watch(leader)
        # With two voters, both must have free space.
        if settings.fills and isinstance(leader, EngineNode) and len(world.checker.conf.voters) > 2:
            self._fill(leader)

    def _start_all(self) -> None:
        """Start the stopped nodes, to see what they still have after the crash.

        The commit index is not flushed separately. A node that had applied a Finalize may be in the
        joint state again, and then needs a majority of C_old, which all others have left.
        """
        for node_id, node in self.world.nodes.items():
            if not node.up:
                self.world.operate(node_id, "disarm")
                self.world.start(node_id)

    def _choose_survivors(self) -> frozenset[int]:
        world, rng = self.world, self.rng
        all_ids = frozenset(world.nodes)
        if self.settings.heal_all:
            return all_ids
        needed: list[frozenset[int]] = []
        checker = world.checker
        # A node that lags needs the majorities of the configuration that it knows.
        oldest = min(
            (checker.views[i].applied for i in all_ids if checker.views[i].applied), default=1
        )
        first = checker.confs.index(checker.conf_at(oldest)[1])
        for conf in checker.confs[first:]:
            needed.extend(conf.quorums())
        needed.extend(self._quorums_to_come())
        needed.extend(world.planned)
        for node in world.nodes.values():
            promotable = frozenset(node.conf_state.awaiting_promotion)
            for voters in checker.conf.quorums():
                needed += _with_promoted(voters, promotable)
        order = sorted(all_ids)
        rng.shuffle(order)
        chosen = set(all_ids)
        for node_id in order:
            if has_majority(needed, chosen - {node_id}) and rng.random() < 0.8:
                chosen.discard(node_id)
        return frozenset(chosen)

    def _quorums_to_come(self) -> list[frozenset[int]]:
        """Return the majorities that uncommitted membership entries may require.

        Those of an explicit Begin are left out sometimes, as the others can roll it back.
        """
        checker = self.world.checker
        found: list[frozenset[int]] = []
        for node_id in sorted(self.world.nodes):
            conf = checker.conf
            node = self.world.nodes[node_id]
            # The core may have appended entries that are not written yet.
            entries = node.raft.raft_log.all_entries() if node.up else node.disk.view.entries
            for entry in entries:
                if not entry.entry_type or entry.index <= checker.committed:
                    continue
                try:
                    conf = next_conf(conf, entry)
                except Violation:
                    break  # This log cannot be committed.
                if conf.joint and held(entry) and self.rng.random() < 0.5:
                    break
                found.extend(conf.quorums())
                found += _with_promoted(conf.quorums()[-1], promoted_later(entry))
        return found

    def _converge(self, chosen: frozenset[int], floor: int, stored: int, deadline: float) -> None:
        check_at = self.run.now
        stable_since = 0.0
        stable_term = 0

        def done() -> bool:
            nonlocal check_at, stable_since, stable_term
            if self.run.now < check_at:
                return False
            check_at = self.run.now + 2 * self.settings.tick_ms
            why = self._why_not_converged(chosen, floor, stored)
            if why:
                stable_since = 0.0
                if self.run.now > deadline:
                    raise Violation("liveness", f"after {self.run.now:.0f} ms: {why}")
                self._help_along()
                return False
            leader = self.world.leader()
            assert leader is not None
            if not stable_since or leader.raft.term != stable_term:
                if self.run.now > deadline:
                    raise Violation("liveness", "the leader keeps changing without faults")
                stable_since, stable_term = self.run.now, leader.raft.term
            window = 4 * self.settings.election_tick * self.settings.tick_ms
            return self.run.now - stable_since > window

        self.run.loop(done)

    def _why_not_converged(self, chosen: frozenset[int], floor: int, stored: int) -> str:
        world = self.world
        leader = world.leader()
        if leader is None:
            return "no leader"
        conf = world.checker.conf
        if conf.joint:
            return f"still in the joint state: {conf}"
        if leader.id not in conf.voters:
            return f"leader {leader.id} is no voter"
        if not leader.raft.committed_in_own_term():
            return f"leader {leader.id} has committed nothing of its term {leader.raft.term}"
        # No client has proposed anything: the empty entry of the leader is enough (section 8).
        self.run.quiet = False
        if leader.raft.raft_log.committed <= floor:
            return f"nothing was committed after {floor}"
        if self.run.stored <= stored:
            return "nothing was stored"
        for node_id in sorted(chosen & conf.members()):
            node = world.nodes[node_id]
            if not node.up:
                return f"node {node_id} stopped"
            if node.raft.leader_id != leader.id or node.raft.term != leader.raft.term:
                return f"node {node_id} does not follow {leader.id}"
            if node.applied < leader.raft.raft_log.committed - 30:
                return f"node {node_id} applied {node.applied} of {leader.applied}"
            if leader.raft.prs.awaiting_promotion & chosen:
                return f"learners {sorted(leader.raft.prs.awaiting_promotion)} were not promoted"
        if isinstance(leader, EngineNode) and (planned := leader.planned.request) is not None:
            voters = {*planned.voters}
            if voters <= chosen:
                return f"the planned change to voters {sorted(voters)} is not finished"
        if isinstance(leader, EngineNode):
            if world.checker.model.leases:
                return "leases without a client have not expired"
            # Followers correct the address of the leader, so a single node keeps the old one.
            alone = conf.members() & chosen == {leader.id}
            for node_id, agreed in leader.applier.addresses.items() if not alone else ():
                node = world.nodes[node_id]
                if node_id in chosen and isinstance(node, EngineNode) and agreed != node.address:
                    return f"node {node_id} is not at {agreed}, the address that the members have"
        return ""

    def _watch(self, leader: EngineNode) -> None:
        """Check that the watchers receive all changes."""
        world, run = self.world, self.run
        for number in range(len(WATCHED)):
            world.operate(leader.id, "remote", "watch", number)
        end, last = run.now + 10_000.0, len(world.checker.model.revisions)

        def seen() -> bool:
            if run.now > end:
                told = (
                    f"the watchers at node {leader.id} have {world.remote.seen} of {last} revisions"
                )
                raise Violation("liveness", told)
            return min(world.remote.seen) >= last

        run.loop(seen)

    def _fill(self, leader: EngineNode) -> None:
        """Fill the disk of the leader: it must transfer leadership to a member with free space."""
        world, run = self.world, self.run
        world.operate(leader.id, "free_space", 0)
        stored, end = run.stored, run.now + 10_000.0

        def served() -> bool:
            if run.now > end:
                raise Violation(
                    "liveness", f"node {leader.id} is still the leader, with a full disk"
                )
            return world.leader() is not leader and run.stored > stored + 1

        run.loop(served)

    def _running(self) -> frozenset[int]:
        up = {node.id for node in self.world.nodes.values() if node.up}
        return frozenset(up - self.run.excluded)

    def _roll_back(self) -> None:
        """Let a member of C_old campaign for rollback, because no node can be elected."""
        world = self.world
        candidates = [
            node
            for node in map(world.nodes.__getitem__, sorted(self._running()))
            if node.raft.is_in_membership_change()
            and node.id in world.checker.views[node.id].conf.voters
        ]
        if candidates:
            best = max(
                candidates,
                key=lambda n: (n.raft.raft_log.last_term(), n.raft.raft_log.last_index()),
            )
            world.operate(best.id, "campaign_for_rollback")
            self.run.after_step()

    def _help_along(self) -> None:
        """Finish changes as an operator does, if they are explicit or cannot be finished."""
        world = self.world
        if not self.settings.pre_vote and not self.settings.check_quorum:
            self._stop_removed_nodes()
            for node_id in sorted(
                (world.nodes.keys() - self.run.excluded) & world.checker.conf.members()
            ):
                if not world.nodes[node_id].up:
                    # It was stopped too early: it is a member again.
                    world.start(node_id)
        leader = world.leader()
        if leader is None or leader.raft.raft_log.committed < world.checker.committed:
            self.leaderless += 1
            if self.leaderless % 40 == 0:
                self._roll_back()
            return
        self.leaderless = 0
        view = world.checker.views[leader.id]
        if (
            view.conf.joint
            and view.conf.new_voters is not None
            and not has_majority((view.conf.new_voters,), self._running())
        ):
            world.operate(leader.id, "rollback")
            self.run.after_step()
        elif view.conf.joint and not leader.raft.prs.auto_leave:
            world.operate(leader.id, "finalize")
            self.run.after_step()
        elif isinstance(leader, EngineNode) and not view.conf.joint and self._blocks(leader):
            world.operate(leader.id, "abort_plan")
            self.run.after_step()

    def _blocks(self, leader: EngineNode) -> bool:
        """Return whether a promotion is postponed for a change that waits for a lost node."""
        planned, lost = leader.planned.request, self.run.excluded
        if planned is None or lost.isdisjoint(planned.voters):
            return False
        return bool(leader.raft.prs.awaiting_promotion - {*planned.learners, *lost})

    def _stop_removed_nodes(self) -> None:
        """Stop removed nodes, which could disturb the cluster without PreVote and CheckQuorum.

        They are needed until a majority of the new voters has applied the change.
        """
        world, checker = self.world, self.world.checker
        conf = checker.conf
        if conf.joint:
            return
        knowing = {
            node_id
            for node_id in conf.voters
            if world.nodes[node_id].up and checker.views[node_id].conf == conf
        }
        if not has_majority(conf.quorums(), knowing):
            return
        removed = frozenset().union(*(old.members() for old in checker.confs)) - conf.members()
        for node_id in sorted(removed):
            if world.nodes[node_id].up:
                world.crash(node_id, KEEP_ALL)
