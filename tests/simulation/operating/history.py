"""The committed configurations and plans, and what a command means in them.

It is written from raftctl-member(1), and shares no code with `raftd.membership`.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from raftwire.envelope import CONTROL, ORIGIN_BYTES
from raftwire.peer import ControlCommand
from raftwire.proto.admin_pb2 import MemberChangeRequest as Change
from raftwire.proto.peer_pb2 import MemberInfo
from tests.harness.checkers import BEGIN, FINALIZE, ROLLBACK, Conf, held, next_conf, read_change

RECORD, CANCEL, CLEAR = "record", "cancel", "clear"
"""Entries that set the plan, give it up, and drop one that has nothing left to do."""
_LISTS = (Change.BEGIN, Change.CHANGE)


@dataclass(frozen=True)
class State:
    """The cluster after an entry that has changed its configuration or its plan."""

    conf: Conf
    index: int = 0
    event: str = ""
    conf_index: int = 0
    is_held: bool = False
    plan: Change | None = None
    begun: Change | None = None  # The plan that this joint configuration completes.
    removed: frozenset[int] = frozenset()
    removed_voters: frozenset[int] = frozenset()
    last_end: str = ""  # Of the last change that has ended: FINALIZE, ROLLBACK or CANCEL.
    last_joint_end: str = ""  # The same without CANCEL.

    def after(self, entry):
        """Return the state after a committed entry; None if it is the same."""
        if entry.entry_type:
            return self._after_step(entry)
        if not entry.context or entry.context[0] != CONTROL:
            return None
        command = ControlCommand.FromString(entry.data)
        if not command.HasField("plan_change"):
            return None
        state = replace(self, index=entry.index, event=CLEAR, plan=None)
        if request := command.plan_change.request:
            return replace(state, event=RECORD, plan=Change.FromString(request))
        return replace(state, event=CANCEL, last_end=CANCEL) if self.has_open_plan() else state

    def _after_step(self, entry):
        (event, change), conf = read_change(entry), next_conf(self.conf, entry)
        ends_plan = MemberInfo.FromString(change.context[ORIGIN_BYTES:]).ends_plan
        ends_change = event == ROLLBACK or (event == FINALIZE and self.begun is not None)
        leaving = self.conf.members() - conf.members() if event != ROLLBACK else frozenset()
        return State(
            conf=conf,
            index=entry.index,
            event=event,
            conf_index=entry.index,
            is_held=held(entry),
            plan=None if ends_plan else self.plan,
            begun=self.plan if event == BEGIN and ends_plan else None,
            removed=self.removed | leaving,
            removed_voters=self.removed_voters | (leaving & self.conf.voters),
            last_end=event if ends_change else self.last_end,
            last_joint_end=event if ends_change else self.last_joint_end,
        )

    def has_open_plan(self):
        return self.plan is not None and not self.satisfies(self.plan)

    def is_idle(self):
        return not self.conf.joint and not self.has_open_plan()

    def works_on(self, command):
        return any(is_same(command, plan) for plan in (self.plan, self.begun) if plan is not None)

    def satisfies(self, command):
        """Return whether the members are as the command asks."""
        conf, kind, node_id = self.conf, command.kind, command.id
        if conf.joint:
            return holds(command) and _is_listed(command, conf.new_voters, conf.new_learners)
        if kind in _LISTS:
            return _is_listed(command, conf.voters, conf.learners)
        if kind in (Change.REMOVE, Change.REPLACE):
            heirs = conf.voters if node_id in self.removed_voters else conf.members()
            return node_id in self.removed and command.new_id in {0, *heirs}
        if kind in (Change.ADD_LEARNER, Change.DEMOTE):
            return node_id in conf.learners - conf.marked
        is_enough = kind == Change.ADD and not command.wait and node_id in conf.marked
        return kind == Change.FINALIZE or node_id in conf.voters or is_enough

    def is_about_to_undo(self, command):
        """Return whether the plan changes a vote that the satisfied ``command`` is about."""
        plan, voters = self.plan, self.conf.voters
        if self.conf.joint:
            return plan is not None or not self.is_held
        if not self.has_open_plan() or plan.kind in (Change.ADD, Change.ADD_LEARNER):
            return False
        changing = voters ^ {*plan.voters} if plan.kind in _LISTS else {plan.id}
        if plan.kind in (Change.REMOVE, Change.REPLACE):
            changing &= voters
        if command.kind == Change.ADD:
            return command.id in changing & voters
        return bool(changing) if command.kind in _LISTS else command.id in changing

    def left_out_by(self, command):
        """Return the members that a command asks to remove from this stable configuration."""
        if command.kind not in _LISTS:
            return {command.id} if command.kind in (Change.REMOVE, Change.REPLACE) else set()
        learners = command.learners if _names_learners(command) else self.conf.learners
        return self.conf.members() - {*command.voters, *learners}


def holds(command):
    return command.kind == Change.BEGIN and not command.auto_finalize


def is_same(one, other):
    """Return whether two commands ask for one change, however patiently."""
    first, second = (
        (c.kind, c.id, c.new_id, {*c.voters}, {*c.learners}, _names_learners(c), holds(c))
        for c in (one, other)
    )
    return first == second


def _names_learners(command):
    return bool(command.learners or command.no_learners)


def _is_listed(command, voters, learners):
    has_learners = not _names_learners(command) or learners == {*command.learners}
    return voters == {*command.voters} and has_learners
