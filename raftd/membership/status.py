"""Says how far a membership change has come, and what the operator should do next."""

from collections.abc import Container

from raftd.consensus.causes import Problem, in_text
from raftd.consensus.facts import Facts, MemberStatus
from raftd.consensus.health import can_roll_back, judge
from raftd.consensus.loop import RaftLoop
from raftd.consensus.tolerance import obstacles, own_problems, repairs
from raftd.membership.planned import PlannedChange
from raftwire.errors import in_lines


def phase_of(node: RaftLoop, planned: PlannedChange) -> str:
    """Return the phase of the current change, as in ``MemberStatusReply``."""
    raft, reported = node.raft, node.cluster.reported_config
    if reported is not None:
        return "joint" if reported.voters_outgoing else "stable"
    # Further entries belong to later changes.
    kinds = [change.kind.name for change in raft.membership_log[:1]]
    if raft.prs.is_in_membership_change():
        if "ROLLBACK" in kinds or raft.campaigns_for_rollback:
            return "aborting"
        return "leaving" if "FINALIZE" in kinds or raft.leave_joint.requested else "joint"
    if kinds:
        return "entering"
    # A removed node never receives the end of the change that removed it.
    member = node.cluster.status is MemberStatus.MEMBER
    return "preparing" if member and planned.request is not None else "stable"


def next_step(node: RaftLoop, planned: PlannedChange) -> tuple[str, str]:
    """Return what stands in the way, and the advice. Each is empty if there is none."""
    facts = node.cluster.facts()
    health = judge(facts)
    if not health.ready:
        return health.reasons[0].text, health.reasons[0].advice
    why, advice, named = _step_of_change(facts, phase_of(node, planned), planned)
    others = {k: problem for k, problem in _stuck(facts).items() if k not in named}
    repair = repairs(others)
    also = f"also, {repair}" if advice and repair else repair
    return in_lines(why, in_text(others.values())), in_lines(advice, also)


def _stuck(facts: Facts) -> dict[int, Problem]:
    """Return the members that do not recover by themselves, whether or not a change needs them."""
    lagging = {member for member, lag in facts.lagging.items() if lag.failure}
    stuck = lagging.union(facts.missing, facts.refusals, facts.differing, facts.outvoted)
    return {k: problem for k, problem in sorted(own_problems(facts).items()) if k in stuck}


def _step_of_change(
    facts: Facts, phase: str, planned: PlannedChange
) -> tuple[str, str, Container[int]]:
    """Return the obstacle to the current change, the advice, and the members that they name."""
    undo = "undo it with `raftctl member abort`" if can_roll_back(facts) else ""
    if phase == "joint" and not facts.config.auto_leave and planned.request is None:
        blocked = obstacles(facts, facts.voter_sets[0])
        if not blocked:
            return "", _either("finish it with `raftctl member finalize`", undo), ()
        why = f"the change cannot be finished yet: {in_text(blocked.values())}"
        return why, _either(repairs(blocked), undo), blocked
    waits = planned.waits_for()
    if not waits and phase == "preparing" and facts.leader in facts.differing:
        return "", "", ()  # The leader counts other members than this node does.
    if not waits or phase in ("entering", "leaving", "aborting"):
        advice = {
            "preparing": "the change is about to begin; wait for it",
            "entering": "the change has begun; wait for it",
            "joint": "the change is being finished; wait for it",
            "leaving": "the change is being finished; wait for it",
            "aborting": "the change is being undone; wait for it",
        }.get(phase, "")
        return "", advice, ()
    if phase == "preparing":
        undo = "give it up with `raftctl member abort`"
    elif phase == "stable":
        learners = facts.config.awaiting_promotion
        learner = min(waits.keys() & learners or learners)
        undo = f"give it up with `raftctl member remove {learner}`"
    return f"the change waits: {in_text(waits.values())}", _either(repairs(waits), undo), waits


def _either(step: str, other: str) -> str:
    return in_lines(step, f"or {other}") if other else step
