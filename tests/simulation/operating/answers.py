"""Checks every answer to a membership command, however the commands overlap.

An answer must be true of some committed state between the request and the answer. An unknown
outcome claims nothing. The checks, by their ids:

``answer_done``
    After a success, the members were as requested; after "nothing to do", with no plan against it.
    After ABORTED no change was in progress, and the last one was given up. After FINALIZED the
    last joint configuration was finalized. The reply shows the members of that moment, or later
    ones.
``answer_refused``
    Each plan, cancellation and Rollback comes from a command that is never answered "not applied",
    except that a plan which was given up may be CANCELLED. A leader says that of a change in
    progress only once it was given up. After NOT_JOINT there was nothing to end. A Rollback ends
    the configuration that its command expects.
``plan_kept``
    A plan is recorded in the configuration that it expects, replaces no other change, and does not
    follow its own Begin. No Begin comes without a plan, or removes a member that the plan did not
    name or leave out when it was recorded. A held change is finalized only after a command.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from itertools import dropwhile

from raftd.storage.entry_text import change_in_words
from raftwire.errors import Code, Outcome
from raftwire.proto.admin_pb2 import MemberChangeRequest as Change
from tests.harness.checkers import BEGIN, FINALIZE, ROLLBACK
from tests.simulation.operating.history import CANCEL, RECORD, State, is_same

_GIVEN_UP = (ROLLBACK, CANCEL)


@dataclass
class _Sent:
    """A command; ``first`` and ``last`` are the positions of the states during it."""

    command: Change
    first: int
    at_informed_leader: bool
    last: int = 0
    refusal: str = ""  # The code of an answer with the outcome "not applied".


class AnswerChecker:
    """Compares the commands of a run with its golden log."""

    def __init__(self, run):
        self._run, self._checker = run, run.world.checker
        self._states = [State(self._checker.conf)]
        self._read_to = self._checker.committed
        self._sent = []
        self._may_leave = set()  # By the plan, when it was first recorded.

    def catch_up(self):
        """Check the entries that were committed since the last call; return the present state."""
        while self._read_to < self._checker.committed:
            self._read_to += 1
            before = self._states[-1]
            if state := before.after(self._checker.golden_entries[self._read_to]):
                self._states.append(state)
                plan = state.plan and change_in_words(state.plan)
                self._run.tell(f"entry {state.index}: {state.event}; plan: {plan}")
                # A frozen leader records a command long after its timeout.
                self._run.forced |= bool(state.plan and state.plan.unsafe)
                self._check_step(before, state)
                self._check_author(len(self._states) - 1)
        return self._states[-1]

    def sent(self, node, command):
        """Note a command; return the argument for `answered`."""
        state = self.catch_up()
        is_informed = node.raft.is_leader() and node.applier.index >= state.index
        self._sent.append(_Sent(command, len(self._states) - 1, is_informed))
        return self._sent[-1]

    def answered(self, sent, answer):
        """Check the answer to a command."""
        self.catch_up()
        sent.last, error = len(self._states) - 1, answer.error
        if sent.command.dry_run or sent.command.kind == Change.SET_ADDR:
            return
        if sent is not self._sent[-1]:
            self._checker.count("answer_overlapped")
        words, states = change_in_words(sent.command), self._states[sent.first :]
        if error is None:
            reply = answer.response.member_change
            if self._admits_unknown_role(sent.command, reply):
                gone = {sent.command.id}
                states = [replace(one, removed_voters=one.removed_voters - gone) for one in states]
            since = [*dropwhile(lambda state: not _is_done(sent.command, reply, state), states)]
            if not since:
                told = "nothing to do" if reply.unchanged else "done"
                raise self._run.violation("answer_done", f"{words}: {told}, which was never true")
            # Without the wait, the reply is a preview.
            if not (sent.command.no_wait or any(_shows(reply, state) for state in since)):
                raise self._run.violation("answer_done", f"{words}: done, with wrong members")
        elif error.outcome is Outcome.NOT_APPLIED:
            sent.refusal = error.code
            if not _is_rightly_refused(sent, states):
                raise self._run.violation("answer_refused", f"{words}: untrue: {error}")
            for position in range(sent.first + 1, sent.last + 1):
                self._check_author(position)

    def _admits_unknown_role(self, command, reply):
        """Return whether a reply warns of a removed member's role, which a leader cannot know."""
        loaded = (one for one in self._states if one.index <= self._checker.leader_loaded_at)
        warns = any(f"if node {command.id} was a voter" in text for text in reply.warnings)
        return reply.unchanged and warns and any(command.id in one.removed for one in loaded)

    def _check_step(self, before, state):
        plan, fault = state.plan, ""
        if state.event == RECORD and before.plan is not None:
            if not is_same(plan, before.plan):
                fault = "replaces another plan"
        elif state.event == RECORD:
            self._may_leave = before.left_out_by(plan)
            if plan.expect_config not in (0, before.conf_index):
                fault = f"expects configuration {plan.expect_config}"
            elif before.conf.joint != (plan.kind == Change.FINALIZE):
                fault = "records a plan too late"
        elif state.event == BEGIN:
            leaving = before.conf.members() - state.conf.new_voters - state.conf.new_learners
            if before.plan is None:
                fault = "begins a change without a plan"
            elif unasked := leaving - self._may_leave:
                fault = f"removes {sorted(unasked)}, which no command has asked for"
        elif state.event == FINALIZE and before.is_held and before.plan is None:
            fault = "finalizes a held change without a command"
        if fault:
            raise self._run.violation("plan_kept", f"entry {state.index} {fault}")

    def _check_author(self, position):
        state = self._states[position]
        if state.event in (RECORD, *_GIVEN_UP) and not any(
            self._may_have_caused(sent, position) for sent in self._sent if sent.first < position
        ):
            told = f"entry {state.index} ({state.event}) comes from a command that was refused"
            raise self._run.violation("answer_refused", f"{told}, or expects another configuration")

    def _may_have_caused(self, sent, position):
        state, command = self._states[position], sent.command
        ended = self._states[position - 1].conf_index
        if state.event == ROLLBACK and command.expect_config not in (0, ended):
            return False
        if state.event != RECORD:
            return command.kind == Change.ABORT and not sent.refusal
        finalizes = command.kind == Change.CHANGE and {*command.voters} == state.conf.new_voters
        if not (finalizes or is_same(command, state.plan)):
            return False
        later = self._states[position + 1 : sent.last + 1]
        end = next((one for one in later if one.is_idle()), None)
        was_given_up = end is not None and end.event in _GIVEN_UP
        return not sent.refusal or (sent.refusal == Code.CANCELLED and was_given_up)


def _is_done(command, reply, state):
    if command.kind == Change.ABORT:
        return state.is_idle() and state.last_end in _GIVEN_UP
    if reply.unchanged:
        return state.satisfies(command) and not state.is_about_to_undo(command)
    if command.no_wait and (not state.is_idle() or command.id in state.conf.marked):
        return True
    if command.kind == Change.FINALIZE:
        return not state.conf.joint and state.last_joint_end == FINALIZE
    return state.satisfies(command)


def _shows(reply, state):
    after, conf = reply.after, state.conf
    if state.conf_index not in (0, after.index):  # 0: the first configuration.
        return False
    groups = after.voters, after.learners, after.voters_outgoing, after.learners_next
    return tuple(tuple(sorted(group)) for group in groups) == conf.canonical()[: len(groups)]


def _is_rightly_refused(sent, states):
    if sent.refusal == Code.NOT_JOINT:
        aborts = sent.command.kind == Change.ABORT
        return any(state.is_idle() if aborts else not state.conf.joint for state in states)
    repeats = sent.at_informed_leader and states[0].works_on(sent.command)
    if sent.refusal == Code.CANCELLED and repeats and not states[0].is_idle():
        return any(state.event in _GIVEN_UP and state.is_idle() for state in states[1:])
    return True
