"""An operator changes the members of a cluster that has handicaps. The checks, by their ids:

``change_done``
    After a change that is reported done, a write succeeds within two election timeouts, and as many
    voters may stop as the reply has promised. A cluster that did not serve before ``begin`` need
    not serve until ``finalize``, nor after a change that keeps the voters and promises no
    tolerance.
``change_serves``
    A cluster that served before a command serves after it, whether the change is done or not.
``change_advice``
    Following ``member status`` makes a cluster serve, and ends its change. No command that it
    advises is refused, and no node that it says to start is known to run.
``change_rollback``
    No Finalize is appended before a majority of the new voters has stored its Begin.

The first two are not promised after ``--force``, or if a fault follows the command. Below cluster
version 3 that includes a fault that the members' regular reports cannot have shown yet.
"""

from __future__ import annotations

from itertools import permutations

from raft import majority
from raftd.consensus.facts import MemberStatus
from raftd.storage.entry_text import change_in_words
from raftwire.errors import Outcome
from raftwire.proto.admin_pb2 import MemberChangeRequest as Change, MemberStatusRequest
from tests.harness.advice import read_advice
from tests.harness.checkers import Violation
from tests.harness.cluster import Op
from tests.simulation.operating.answers import AnswerChecker
from tests.simulation.operating.commands import ask, draw_command
from tests.simulation.operating.network import HandicappedRun

_COMMAND_SECONDS = 3.0
_NOTICE_MS = 4500.0
"""After this time every node has noticed a handicap, and has reported it."""
_REPORTED_MS = 2100.0
"""A node checks its disk once a second, and reports once a second."""
_ELECTIONS_MAX = 15
"""Election timeouts that a majority may need, after a failure, until a write succeeds."""
_ADVICE_MAX = 8
"""How often the operator asks for advice. One piece of advice need not name every handicap."""


class OperatorRun(HandicappedRun):
    """A few rounds, each of some faults, a command, and the checks."""

    def __init__(self, *args):
        super().__init__(*args)
        self.world.answers = AnswerChecker(self)
        self._story = []
        self._writes = 0
        self._cut_at = self._filled_at = -2 * _NOTICE_MS
        self.forced = False  # Whether a forced change may still be in progress.

    def elect(self, node_id):
        """Have a node of the new cluster campaign, and wait until the cluster serves."""
        self.wait(50.0)
        self.world.operate(node_id, "campaign")
        self.require_service("change_advice", _ELECTIONS_MAX, "in a new cluster")

    @property
    def _conf(self):
        return self.world.checker.conf

    def tell(self, words):
        self._story.append(f"{self.now / 1000:.2f} s: {words}")

    def violation(self, check, text):
        return Violation(check, "\n  ".join([text, *self._story]))

    # -- Rounds --------------------------------------------------------------------------------

    def careful_round(self):
        rng, world = self.rng, self.world
        if self._is_changing():
            # The faults below would follow that command, perhaps between a roll call and its step.
            self.wait(1000 * _COMMAND_SECONDS, lambda: not self._is_changing())
        first = len(world.nodes) + 1
        newcomers = list(range(first, first + rng.choice((0, 1, 1, 3, 3))))
        for node_id in newcomers:
            world.ensure_node(node_id)
        for _ in range(rng.choice((0, 1, 1, 1, 2, 3))):
            self._fault(newcomers)
            self.wait(rng.choice((0.0, 0.0, 0.0, 30.0, 700.0, _NOTICE_MS)))
        served = self.serves(200.0) and not self._majority_full()
        before = self._conf
        # Below cluster version 3 a full disk is known only from the members' regular reports.
        unreported = self.settings.holds_version and self.now - self._filled_at < _REPORTED_MS
        command, answer = self._command(newcomers)
        disturbed = rng.random() < 0.25
        if disturbed:
            self.wait(self.between((0.0, rng.choice((30.0, 300.0)))), answer.has_come)
            if rng.random() < 0.7:
                self._fault(newcomers)
            else:
                self._command(newcomers)
        self.wait(1000 * _COMMAND_SECONDS, answer.has_come)
        done = answer.response is not None
        self.tell("done" if done else f"not done: {answer.error}")
        world.checker.count(f"command_{'done' if done else getattr(answer.error, 'code', 'lost')}")
        if not (disturbed or unreported or self.forced):
            self.check_outcome(command, answer, before, served)
        if self._conf.joint and rng.random() < 0.5:
            self._lose_majority()
        self._check_advice()
        self._tidy_up()

    def check_outcome(self, command, answer, before, served):
        """Check the service after a command, given the configuration and the service before it."""
        quorums = self._conf.quorums()
        changed = quorums != before.quorums() or self._conf.members() != before.members()
        # A change of learners alone is joint too, with the same voters in both halves.
        has_new_voters = {*quorums} != {*before.quorums()}
        done = answer.response is not None
        tolerates = done and answer.response.member_change.quorum_after.tolerance > 0
        # `begin` keeps the old voters, so it cannot give back a service that they had lost.
        must_serve = served or ((has_new_voters or tolerates) and not self._conf.joint)
        if done and changed and must_serve and command.kind != Change.ABORT:
            self._check_done(answer.response.member_change)
        elif served:
            self.require_service("change_serves", 2, "after the command, but one did before")

    def _is_changing(self):
        """Return whether the leader is still carrying out the command of an earlier round."""
        leader = self.world.leader()
        if leader is None:
            return False
        state = leader.raft.prs.to_conf_state()
        return bool(leader.planned.request or state.auto_leave or state.awaiting_promotion)

    def _lose_majority(self):
        """Stop the old or the new voters from committing: the advice differs between the two."""
        voters = sorted(self.rng.choice(self._conf.quorums()))
        lost = self.rng.sample(voters, len(voters) - majority(len(voters)) + 1)
        self.tell(f"kill {lost}")
        for node_id in lost:
            self.kill(node_id)

    def _fault(self, newcomers):
        rng = self.rng
        ids = sorted({*self._conf.members(), *newcomers})
        node_id = rng.choice(ids)
        kind = rng.choice(("kill", "freeze", "fill", "slow_down", "backlog", "cut", "cut", "apart"))
        if kind in ("cut", "apart"):
            if kind == "cut":
                others = rng.sample(ids, rng.choice((1, 1, len(ids))) if len(ids) > 1 else 0)
                links = {(node_id, other) for other in others if other != node_id}
                back = {(other, node_id) for _, other in links}
                links = rng.choice((links, back, links | back))
            else:
                # Hosts that were set up together lack the same rule of a firewall.
                group = newcomers if len(newcomers) > 1 else rng.sample(ids, min(len(ids), 3))
                links = set(permutations(group, 2))
            self.tell(f"{kind} {sorted(links)}")
            self._cut_at = self.now
            self.sever(links)
            return
        self.tell(f"{kind} {node_id}")
        if kind == "fill":
            self._filled_at = self.now
        if kind == "backlog":
            self.slow_down(node_id)
            self.write_much()
        else:
            getattr(self, kind)(node_id)

    def _command(self, newcomers):
        rng, world = self.rng, self.world
        leader = world.leader()
        planned = leader is not None and leader.planned.request is not None
        addresses = world.nodes[1].where_all_are()
        command = draw_command(rng, self._conf, newcomers, addresses, planned=planned)
        self.forced |= command.unsafe
        node_id = rng.choice(self.responsive(self._conf.members()) or [0])
        self.tell(
            f"at node {node_id}, with leader {leader and leader.id}: {change_in_words(command)}"
            f"{' --force' * command.unsafe}{' --wait' * command.wait}"
        )
        return command, ask(world, node_id, _COMMAND_SECONDS, member_change=command)

    def _tidy_up(self):
        """Stop the nodes that are not members, and sometimes repair the others."""
        members, leader = self._conf.members(), self.world.leader()
        if leader is not None and not self._conf.joint and leader.planned.request is None:
            self.forced = False
            for node_id in sorted(self.world.nodes.keys() - members):
                self.kill(node_id)
        if self.rng.random() < 0.5:
            self.tell("repair all")
            for node_id in sorted(members):
                self.revive(node_id)
                self.free_space(node_id)
                self.speed_up(node_id)

    # -- Properties ----------------------------------------------------------------------------

    def serves(self, milliseconds):
        """Return whether some member acknowledges a new write within this time."""
        world, end, ops = self.world, self.now + milliseconds, []
        while self.now < end:
            leaders = [i for i in self.responsive(world.nodes) if world.nodes[i].raft.is_leader()]
            for node_id in leaders:
                self._writes += 1
                value = b"%d" % self._writes
                data = world.encode_op("put", b"k", value, b"")
                ops.append(Op(b"w" + value, "put", b"k", value, b"", 0, data))
                world.invoke(ops[-1], node_id)
            if self.wait(min(250.0, end - self.now), lambda: any(op.returned for op in ops)):
                return True
        return False

    def require_service(self, check, elections, when):
        if not self.serves(elections * self.election_ms):
            raise self.violation(check, f"no write succeeds {when}")

    def _majority_full(self):
        return any(len(v - self.full) < majority(len(v)) for v in self._conf.quorums())

    def _check_done(self, reply):
        self.require_service("change_done", 2, "after a change that is reported done")
        promised = reply.quorum_after.tolerance
        if reply.after.joint:
            promised = min(promised, reply.quorum_before.tolerance)
        # Below cluster version 3, links are known only from the members' regular reports.
        unnoticed = self.settings.holds_version and self.now - self._cut_at < 2 * _NOTICE_MS
        if not promised or unnoticed or reply.after.promotable:
            return
        handicapped = {*self.full, *self.rates, *(one for link in self.cut for one in link)}
        voters = self.responsive(frozenset().union(*self._conf.quorums()))
        self.rng.shuffle(voters)
        if self.rng.random() < 0.7:
            voters.sort(key=lambda voter: voter in handicapped)  # Losing the others hurts most.
        stopped = voters[:promised]
        self.tell(f"kill {stopped}")
        for node_id in stopped:
            self.kill(node_id)
        self.world.checker.count("promise_checked")
        when = f"after {promised} failures, which the reply promised to tolerate"
        self.require_service("change_done", _ELECTIONS_MAX, when)
        for node_id in stopped:
            self.world.start(node_id)

    def _check_advice(self):
        """Follow the advice until the cluster serves, and sometimes until there is no more."""
        if self.rng.random() < 0.2:
            self.settle(lambda: self.rng.random() < 0.5)
        for _ in range(_ADVICE_MAX):
            if self.serves(_NOTICE_MS):
                return
            self.follow(*self.advice(), by_command=self.rng.random() < 0.6)
        self.require_service("change_advice", _ELECTIONS_MAX, "although all advice was followed")

    def settle(self, by_command):
        """Follow the advice until the cluster serves and has no unfinished change."""
        for _ in range(2 * _ADVICE_MAX):
            if self.wait(_NOTICE_MS, self._is_stable) and self.serves(_NOTICE_MS):
                return
            self.follow(*self.advice(), by_command=by_command())
        raise self.violation("change_advice", "the advice does not lead to the end of the change")

    def _is_stable(self):
        leader = self.world.leader()
        stable = leader is not None and leader.membership.phase == "stable"
        return stable and not self._conf.joint and not self._conf.marked

    def advice(self):
        """Return some member that runs, and the advice of its ``member status``."""
        members = sorted(self._conf.members())
        if not self._informed(members):
            # A newcomer that has heard of no leader can only say to ask a member.
            for node_id in sorted(self._conf.quorums()[-1]) if self.responsive(members) else ():
                self.revive(node_id)
            self.revive(self.rng.choice(members))
            self.wait(_NOTICE_MS)
        node_id = self.rng.choice(self._informed(members) or self.responsive(members))
        answer = self.request(node_id, 2.0, member_status=MemberStatusRequest())
        if answer.response is None:
            raise self.violation("change_advice", f"member status fails: {answer.error}")
        return node_id, answer.response.member_status.advice

    def _informed(self, members):
        """Return the members that run, and know that they were added."""
        views = {i: self.world.nodes[i].engine.cluster for i in self.responsive(members)}
        return [i for i, view in views.items() if view.status is not MemberStatus.WAITING]

    def request(self, node_id, seconds, **body):
        """Send a request to a node, and wait for its answer."""
        answer = ask(self.world, node_id, seconds, **body)
        self.wait(1000 * seconds + 500.0, answer.has_come)
        return answer

    def follow(self, asked, text, *, by_command):
        """Do what the advice says. If it offers a choice, run a command or else repair nodes."""
        self.tell(f"node {asked} advises: {text}")
        advice, world = read_advice(text), self.world
        for node_id in advice.start:
            if world.nodes[node_id].up and self._known_to_run(node_id, asked):
                raise self.violation("change_advice", f"node {node_id} runs and is connected")
        if advice.commands and (by_command or not advice.repairs):
            self._run_advised(asked, self.rng.choice(advice.commands))
            return
        world.checker.count("advice_repair")
        for node_ids, repair in (
            (advice.start | advice.inspect, self.revive),
            (advice.reconnect, self.reconnect),
            (advice.free_space, self.free_space),
            (advice.wait_for, self.speed_up),
        ):
            for node_id in sorted(node_ids):
                repair(node_id)

    def _known_to_run(self, node_id, asked):
        """Return whether the advice of node ``asked`` must not suggest that a node is down.

        The advice is that of the leader. Members tell it whom they hear, but not whose connection
        is silent: that of a host without power is silent too.
        """
        node = self.world.nodes[asked]
        leader = self.world.nodes.get(node.raft.leader_id, node)
        if leader.up and not leader.outbound.connected(node_id):
            return node.engine.cluster.reachable(node_id)
        return node.outbound.connected(node_id)

    def _run_advised(self, asked, words):
        kind, _, node_id = words.partition(" ")
        self.world.checker.count(f"advice_{kind}")
        command = Change(kind=kind.upper(), id=int(node_id or 0))
        before = self._conf
        error = self.request(asked, 20.0, member_change=command).error
        self.tell(f"{words}: {error or 'done'}")
        # The change may have gone on by itself since the advice was given.
        if error is not None and error.outcome is Outcome.NOT_APPLIED and self._conf == before:
            raise self.violation("change_advice", "a command that was advised is refused")

    def _send(self, node, m):
        if any(entry.entry_type for entry in m.entries):
            self._check_finalize(node.raft)
        super()._send(node, m)

    def _check_finalize(self, raft):
        state = raft.prs.to_conf_state()
        if state.voters_outgoing and any(c.kind.name == "FINALIZE" for c in raft.membership_log):
            nodes = self.world.nodes
            begin = state.begin_index, self.world.checker.golden_term[state.begin_index]
            have = [v for v in state.voters if nodes[v].has_durably(*begin)]
            if len(have) < majority(len(state.voters)):
                raise self.violation(
                    "change_rollback",
                    f"node {raft.id} has appended Finalize, but of the new voters "
                    f"{sorted(state.voters)} only {have} have its Begin",
                )
