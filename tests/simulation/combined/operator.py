"""The operator's commands at any step, and what their answers promise. The checks, by their ids:

``abort_final``
    After ABORTED the voters are the old ones, and no step of that change is taken.
``abort_refused``
    An abort is refused only if the change has ended, or its Finalize is in some log. While a
    majority of the old voters runs, one abort is enough. Only a single old voter with an
    incomplete log may refuse because of a longer one; following its advice must then be enough.
``done_final``
    After DONE the removed nodes may be deleted at once. The others then survive the loss of a
    minority and a power cut, and serve again by themselves.

These need a command that runs alone. `tests.simulation.operating.answers` checks all answers.
"""

from __future__ import annotations

import re
from functools import partial
from itertools import cycle
from typing import NamedTuple

from raft import majority
from raftd.storage.entry_text import change_in_words
from raftd.storage.incomplete import SIDE_INCOMPLETE
from raftwire.errors import Code, Outcome
from raftwire.proto.admin_pb2 import MemberChangeRequest as Change
from tests.harness.checkers import FINALIZE, Conf, read_change
from tests.simulation.combined.hosts import cut_power
from tests.simulation.combined.mechanism import Mechanism
from tests.simulation.operating.commands import draw_command, draw_variant

_NODES_MAX = 9
_COMMAND_SECONDS = (1.0, 6.0)
"""A command that has timed out no longer helps the cluster along."""
_HASTY_SECONDS = (0.02, 0.1, 1.0, 6.0, 6.0, 6.0)
"""The short ones end while the command's entry is in flight."""
_PROBE_SECONDS = (0.0, 0.02, 0.2, 1.0)
_POLL_MS = 5.0
_RIVALS = (0, 0, 4, 12)
"""Commands in a storm that a second operator sends just after those of the first."""
_TOO_LATE = (Code.CONF_PENDING, Code.NOT_JOINT, Code.CANCELLED, Code.ALREADY_JOINT)
_REFUSALS = (*_TOO_LATE, Code.UNKNOWN_MEMBER, Code.INVALID_CONFIG)
"""The last two are the core's refusals of a campaign."""


class _Before(NamedTuple):
    """The cluster when a command was sent."""

    conf: Conf
    plan: Change | None
    nearly_timed_out_at: float


class Operator(Mechanism):
    """Changes the members, and aborts changes, whatever else happens."""

    weight = 3.0

    def __init__(self, run):
        super().__init__(run)
        self._changes = 0  # The number of commands other than aborts.
        self._latest = ""  # The last of them, in words.
        self._unanswered = {}  # Their nodes and incarnations, by number.
        self._unseen = {}  # The words of those whose plans may yet appear, by number.
        self._overlaps = False  # Whether the last of them came during another change.
        self._aborted = None  # The configuration at the last ABORTED.
        self._rivals = 0  # How many of `_RIVALS` are left.
        # Whether the next abort has --campaign. A draw would shift all later ones of a seed.
        self._campaigns = cycle((True, False))

    def _conf(self):
        return self.world.checker.conf

    def _plan(self):
        """Return the planned change, as the node that has applied most knows it."""
        return max(self.world.nodes.values(), key=lambda node: node.applier.index).planned.request

    def is_in_force(self):
        return self._conf().joint or self._plan() is not None

    def strike(self):
        run, rng, world, conf = self.run, self.rng, self.world, self._conf()
        members = run.responsive(conf.members() & world.nodes.keys())
        if not members:
            return
        node_id, chance = rng.choice(members), rng.random()
        if conf.joint and chance < 0.3:
            target = rng.choice(sorted(conf.new_voters))
            run.tell(f"transfer to {target}")
            run.ask(node_id, 2.0, transfer_leader={"id": target})
        elif self.is_in_force() and chance < 0.7:
            self._send(self.some_node().id, Change(kind=Change.ABORT))
        else:
            newcomers, planned = self._newcomers(), self._plan() is not None
            addresses = world.nodes[1].where_all_are()
            command = draw_command(rng, conf, newcomers, addresses, planned=planned)
            if len(conf.voters) == 1 and chance > 0.4:
                command = self._change_to(Change.CHANGE, {*conf.voters, *self._newcomers(2)})
            elif newcomers and chance > 0.75:
                command = self._move(rng.choice((Change.BEGIN, Change.CHANGE)), newcomers)
            if self._rivals and rng.random() < 0.3:
                command.expect_config = world.checker.conf_points[-1]
            self._send(node_id, command)

    def _send_rival(self, earlier):
        if (node := self.some_node()) is None:
            return
        if self.rng.random() < 0.25:
            self._send(node.id, Change(kind=Change.ABORT))
            self._plan_rivals(earlier)
        else:
            self._send(node.id, draw_variant(self.rng, earlier, self._conf()))

    def _plan_rivals(self, command):
        for _ in range(min(self._rivals, self.rng.choice((1, 2)))):
            self._rivals -= 1
            pause = self.rng.choice((10.0, 100.0, 300.0, 1500.0)) * self.rng.random()
            self.later(pause, partial(self._send_rival, command))

    def _add_absent_node(self, leader):
        """Leave a promotion pending until some time in the storm. Checks probe such a node."""
        run = self.run
        for node_id in self._newcomers(1):
            run.tell(f"kill {node_id}")
            run.kill(node_id)
            address = leader.where_all_are()[node_id]
            self._send(leader.id, Change(kind=Change.ADD, id=node_id, addr=address))
            run.wait(3000.0, lambda: self._conf().marked and not self.is_in_force())
            pause = run.between((0.0, 1500.0))
            self.later(pause, partial(run.mend, node_id))
            if pause < 400.0 and leader in self.running():
                self._race_the_promotion(leader, node_id)

    def _race_the_promotion(self, leader, node_id):
        """Send a command for the present configuration, alone: rivals would queue before it."""
        voters = {*self._conf().voters, node_id, *self._newcomers(1)}
        command = self._change_to(Change.CHANGE, voters)
        command.expect_config = self.world.checker.conf_points[-1]
        self.world.probe_seconds = max(_PROBE_SECONDS)
        self._send(leader.id, command)
        self.run.wait(3000.0, lambda: not self._unanswered)

    def before_storm(self):
        run, leader = self.run, self.world.leader()
        if rivals := self.rng.choice(_RIVALS):
            if leader in self.running() and self.rng.random() < 0.4:
                self._add_absent_node(leader)
            self._rivals, self.world.probe_seconds = rivals, self.rng.choice(_PROBE_SECONDS)
        if self.is_in_force() or leader not in self.running() or self.rng.random() < 0.55:
            self.later(run.between((0.0, 500.0)), self.strike)
        elif newcomers := self._newcomers(self.rng.choice((1, 2, 3))):
            # The faults meet a change that waits for its `member finalize`.
            self._send(leader.id, self._move(Change.BEGIN, newcomers))
            run.wait(3000.0, lambda: self._conf().joint and self._plan() is None)
            if self.rng.random() < 0.6:
                self._hand_over_to_a_newcomer()
                run.wait(500.0)

    def _move(self, kind, newcomers):
        """Return a change after which most voters are new: the majorities then differ most."""
        kept = self.rng.sample(sorted(self._conf().voters), self.rng.randrange(2))
        return self._change_to(kind, {*newcomers, *kept})

    def _change_to(self, kind, voters):
        addresses = self.world.nodes[1].where_all_are()
        return Change(kind=kind, voters=sorted(voters), addrs={i: addresses[i] for i in voters})

    def after_fault(self):
        """An operator often reacts to a fault during a change."""
        if self.is_in_force() and self.rng.random() < 0.7:
            abort = partial(self._send_to_the_leader, Change(kind=Change.ABORT))
            self.later(self.run.between((0.0, 300.0)), abort)

    def _send_to_the_leader(self, command):
        if (leader := self.world.leader()) in self.running():
            self._send(leader.id, command)

    def after_record(self, node):
        if node.raft.is_leader() and self.rng.random() < 0.4:
            self.later(self.run.between((0.0, 200.0)), self._hand_over_to_a_newcomer)

    def _hand_over_to_a_newcomer(self):
        conf, leader = self._conf(), self.world.leader()
        if conf.joint and leader in self.running() and (new := conf.new_voters - conf.voters):
            self.run.tell(f"transfer to {min(new)}")
            self.run.ask(leader.id, 2.0, transfer_leader={"id": min(new)})

    def _newcomers(self, wanted=None):
        world, wanted = self.world, wanted or self.rng.choice((0, 1, 1, 2, 3))
        used = frozenset().union(*(conf.members() for conf in world.checker.confs))
        spare = sorted(world.nodes.keys() - used - world.deleted)
        while len(spare) < wanted and len(world.nodes) < _NODES_MAX:
            spare.append(len(world.nodes) + 1)
            world.ensure_node(spare[-1])
        return spare[:wanted]

    def _send(self, node_id, command):
        if command.kind == Change.ABORT:
            command.campaign = next(self._campaigns)
        flags = " --force" * command.unsafe + " --wait" * command.wait
        flags += " --campaign" * command.campaign
        flags += " --no-wait" * command.no_wait + " --auto-finalize" * command.auto_finalize
        self.run.tell(f"at node {node_id}: {change_in_words(command)}{flags}")
        if command.kind != Change.ABORT:
            self._changes += 1
            self._latest = change_in_words(command)
            self._overlaps = self.is_in_force() or not self._is_only_change(self._changes)
            # `at_moment` could not tell the plan of an equal command from that of this one.
            self._overlaps |= self._latest in self._unseen.values()
            self._unseen[self._changes] = self._latest
            self._aborted = None
            self._unanswered[self._changes] = node_id, self.world.nodes[node_id].incarnation
            self.run.forced |= command.unsafe
            self._plan_rivals(command)
        seconds = self.rng.choice(_HASTY_SECONDS if self._rivals else _COMMAND_SECONDS)
        if not self.world.nodes[node_id].raft.is_leader():
            # Or it could reach the leader after its answer, and after a command that seems alone.
            seconds = max(seconds, min(_COMMAND_SECONDS))
        # A relayed request leaves the leader 77 % of its time; the rest is for the answer's way.
        before = _Before(self._conf(), self._plan(), self.run.now + 760 * seconds)
        then = partial(self._answered, command, self._changes, before)
        self.run.ask(node_id, seconds, then, member_change=command)
        chance = self.rng.random() if "handicaps" in self.run.mechanisms else 1.0
        if chance < 0.15:
            self.later(self.run.between((0.0, 60.0)), partial(self._lose_answer, node_id))
        elif chance < 0.3 and not self.world.nodes[node_id].raft.is_leader():
            self.later(_POLL_MS, partial(self._miss_steps, node_id, command))

    def _miss_steps(self, node_id, command):
        """The member that has passed a command on gets the answer, and then nothing for a while."""
        node = self.world.nodes[node_id]
        if node.up and node.relays._waiting:
            self.later(_POLL_MS, partial(self._miss_steps, node_id, command))
        elif node.up:
            self.run.tell(f"cut {node_id} off")
            self._cut_off(node_id)
            if self.rng.random() < 0.5:
                self._give_up_on(node_id, command)

    def _give_up_on(self, node_id, command):
        """Abort the change of a silent member, remove that member, and perhaps begin again."""
        steps, pause = [Change(kind=Change.ABORT), Change(kind=Change.REMOVE, id=node_id)], 0.0
        for step in steps + [command] * self.rng.randrange(2):
            self.later(pause, partial(self._send_to_the_leader, step))
            pause += self.run.between((20.0, 400.0))

    def _lose_answer(self, node_id):
        """The member that has passed a command on loses its connections, and so repeats it."""
        self.run.tell(f"freeze {node_id}, and cut it off")
        self.run.freeze(node_id)
        self._cut_off(node_id)
        self.after_fault()

    def _cut_off(self, node_id):
        run, others = self.run, self.world.nodes.keys() - {node_id}
        run.sever({link for other in others for link in ((node_id, other), (other, node_id))})
        self.later(run.between((1000.0, 4000.0)), partial(run.mend, node_id))

    def _is_only_change(self, number):
        """Return whether no other command than this one can begin or finish a change."""
        nodes = self.world.nodes
        return number == self._changes and not any(
            other != number and nodes[node_id].up and nodes[node_id].incarnation == incarnation
            for other, (node_id, incarnation) in self._unanswered.items()
        )

    def _answered(self, command, number, before, answer):
        run, error = self.run, answer.error
        run.tell(f"{change_in_words(command)}: {error or 'done'}")
        run.moment()
        if command.kind != Change.ABORT:
            self._unanswered.pop(number)
            if error is None or error.outcome is Outcome.NOT_APPLIED:
                self._unseen.pop(number, None)
        if not self._is_only_change(number):
            return
        if command.kind == Change.ABORT and self._overlaps and number in self._unanswered:
            return  # It may have met the other change, and this one may follow.
        if command.kind == Change.ABORT and error is None:
            self._check_aborted(answer.response.member_change)
        elif command.kind == Change.ABORT:
            refused = error.code in _REFUSALS and error.outcome is Outcome.NOT_APPLIED
            timed_out = run.now > before.nearly_timed_out_at
            if refused and not timed_out and self._can_be_aborted(before):
                raise run.violation("abort_refused", "an abort is refused, but is not too late")
        elif command.no_wait:
            return  # Its answer says only that the change is recorded.
        elif error is None and not self._conf().joint and self._conf().voters != before.conf.voters:
            reply = answer.response.member_change
            if {*reply.after.voters} == self._conf().voters and self.rng.random() < 0.5:
                run.end_storm_with(self._drill_after_done)

    # -- Aborts --------------------------------------------------------------------------------

    def _finalize_is_in_a_log(self):
        begin = self._conf().begin
        logs = (
            node.raft.raft_log.all_entries() if node.up else node.disk.view.entries
            for node in self.world.nodes.values()
        )
        changes = (entry for log in logs for entry in log if entry.entry_type)
        return any(e.index > begin and read_change(e)[0] == FINALIZE for e in changes)

    def _can_be_aborted(self, before):
        """Return whether the change that the abort was sent for is still short of its end."""
        conf, plan = self._conf(), self._plan()
        if plan is not None and plan.kind != Change.FINALIZE:
            return plan == before.plan
        is_same = before.conf == conf or (before.plan and before.plan.kind != Change.FINALIZE)
        return conf.joint and is_same and not self._finalize_is_in_a_log()

    def _check_aborted(self, reply):
        conf = self._conf()
        if conf.joint or {*reply.after.voters} - conf.voters or self._plan() is not None:
            told = f"aborted, with voters {reply.after.voters}; but now {conf}, {self._plan()}"
            raise self.run.violation("abort_final", told)
        self.world.checker.count("aborted")
        self._aborted = conf

    def at_moment(self):
        plan = self._plan()
        if plan and plan.kind != Change.FINALIZE:
            words = change_in_words(plan)
            self._unseen = {number: one for number, one in self._unseen.items() if one != words}
            if words != self._latest:
                self._overlaps = True  # Its entry has outlived its command.
        before, conf = self._aborted, self._conf()
        # Learners that an earlier `member add` has marked are still promoted.
        if before and (
            conf.joint or not before.voters <= conf.voters <= before.voters | before.marked
        ):
            raise self.run.violation("abort_final", f"a step after the abort has led to {conf}")

    def forget(self):
        """Other commands follow, of which this knows nothing."""
        self._changes += 1
        self._aborted = None

    def calm(self):
        self._rivals, self.world.probe_seconds = 0, 0.0
        conf = self._conf()
        if conf.joint and conf.new_voters - conf.voters and self.rng.random() < 0.5:
            self._drill_of_abort()

    def _undisturbed(self):
        nodes = self.world.nodes.values()
        return not self.world.has_gone_wrong and not any(node.has_lost for node in nodes)

    def _drill_of_abort(self):
        """The new voters die, and perhaps the power fails: one abort must lead back."""
        run, world, conf = self.run, self.world, self._conf()
        gone = conf.new_voters - conf.voters
        for node_id in sorted(gone):
            run.kill(node_id)
        if self.rng.random() < 0.5:
            self._cut_all(torn=True)
        run.tell(f"nodes {sorted(gone)} stay down")
        run.mend_all(but=gone)
        run.wait(5000.0 + 2 * run.election_ms)
        if self._conf() != conf or self._finalize_is_in_a_log() or not self._undisturbed():
            return
        node_id = self.rng.choice(sorted(conf.voters))
        abort = Change(kind=Change.ABORT, campaign=next(self._campaigns))
        answer = run.request(node_id, 30 * run.election_ms / 1000, member_change=abort)
        flags = " --campaign" * abort.campaign
        run.tell(f"abort{flags} at node {node_id}: {answer.error or 'done'}")
        if conf.voters == {node_id} and self._names_longer_log(answer.error, node_id, gone):
            run.tell(f"remove incomplete.json at node {node_id}, and abort again")
            run.kill(node_id)
            world.nodes[node_id].kv.side_delete(SIDE_INCOMPLETE)
            world.start(node_id)
            answer = run.request(node_id, 30 * run.election_ms / 1000, member_change=abort)
        if answer.response is None and self._conf().joint and not self._finalize_is_in_a_log():
            raise run.violation("abort_refused", "all old voters run, but the abort fails")
        world.checker.count("drill_of_abort")

    def _names_longer_log(self, error, node_id, gone):
        """Return whether a refusal rightly says that a dead node may have the only copy."""
        nodes = self.world.nodes
        if error is None or not nodes[node_id].marked or "remove incomplete.json" not in error.hint:
            return False

        def end(node):
            return node.raft.raft_log.last_term(), node.raft.raft_log.last_index()

        named = {*map(int, re.findall(r"\d+", error.message.partition("only copy")[2]))}
        longer = {k for k in named & gone if end(nodes[k]) > end(nodes[node_id])}
        return bool(named) and named == longer

    # -- Changes that are done -----------------------------------------------------------------

    def _cut_all(self, *, torn):
        self.run.tell(f"power cut of all{', torn' * torn}")
        for node in self.world.nodes.values():
            cut_power(self.run, node, torn=torn)

    def _drill_after_done(self):
        run, world, conf = self.run, self.world, self._conf()
        # After an answer during `before_storm`, the next change may need the learners as voters.
        if not self._undisturbed() or conf.marked or self.is_in_force():
            return
        removed = frozenset().union(*(old.members() for old in world.checker.confs))
        world.deleted |= removed - conf.members()
        voters = sorted(conf.voters)
        # A torn write is a failure too: the others then wait for every voter's report.
        spare = (
            0 if any(world.nodes[i].marked for i in voters) else len(voters) - majority(len(voters))
        )
        lost = self.rng.sample(voters, self.rng.choice((0, spare, spare)))
        run.tell(f"delete {sorted(removed - conf.members())}; {lost} stay down")
        for node_id in (*sorted(world.deleted), *lost):
            run.kill(node_id)
        if self.rng.random() < 0.6:
            self._cut_all(torn=not lost and self.rng.random() < 0.5)
        run.mend_all(but={*lost, *conf.learners})
        run.require_service("done_final", 20, "after the nodes that a change removed were deleted")
        world.checker.count("drill_after_done")
