"""Describes a membership change in its reply: the configurations, and what they tolerate."""

from collections.abc import Set
from typing import Final

from raft import majority
from raft.eraftpb import ConfState
from raftd.consensus.facts import Facts
from raftd.consensus.tolerance import assess
from raftd.membership.findings import record_findings
from raftd.membership.reach import unreachable_lines
from raftwire.proto.admin_pb2 import Configuration, MemberChangeReply, Quorum

_DISPUTED: Final = (
    "the members' data differs, and no majority has decided: a node that leaves or loses its vote "
    "may have the only correct copy; save a backup on each, and follow raftctl-repair(1)"
)


def configuration_message(state: ConfState) -> Configuration:
    """Convert a ConfState to the admin protocol's Configuration."""
    return Configuration(
        joint=bool(state.voters_outgoing),
        voters=sorted(state.voters),
        learners=sorted(state.learners),
        voters_outgoing=sorted(state.voters_outgoing),
        learners_next=sorted(state.learners_next),
        auto_leave=state.auto_leave,
        index=state.config_index,
        promotable=sorted(state.awaiting_promotion),
        removed=sorted(state.removed),
        learners_outgoing=sorted(state.learners_outgoing),
        begin_index=state.begin_index,
        successor=state.successor,
    )


def quorum_of(facts: Facts, voters: Set[int], awaited: Set[int] = frozenset()) -> Quorum:
    """Return what ``voters`` tolerate. The ``awaited`` ones count: the change waits for them."""
    needed = majority(len(voters))
    in_sync = len(assess(facts, voters - awaited).counted) + len(voters & awaited)
    return Quorum(
        voters=len(voters),
        needed=needed,
        reachable=len({*voters} - facts.missing.keys()),
        in_sync=in_sync,
        tolerance=max(0, in_sync - needed),
    )


def judge_outcome(
    reply: MemberChangeReply, facts: Facts, voters: Set[int], awaited: Set[int] = frozenset()
) -> None:
    """Put into ``reply`` what the new ``voters`` tolerate, and the warnings about them."""
    reply.quorum_after.CopyFrom(quorum_of(facts, voters, awaited))
    record_findings(reply, facts, voters - awaited)
    if facts.differing and _removes_or_demotes(reply):
        reply.disputed = True  # Never reset: a removal erases the evidence.
    reply.warnings[:] = dispute_warnings(reply)
    count = len(voters)
    if count == majority(count):
        plural = "s" if count > 1 else ""
        reply.warnings.append(f"{count} voter{plural}: the new configuration tolerates no failure")
    elif count % 2 == 0:
        reply.warnings.append(f"{count} voters tolerate no more failures than {count - 1} would")
    if reply.leader_leaves:
        reply.warnings.append("the leader leaves: leadership moves to another voter")
    reply.warnings.extend(_code_warnings(reply, facts, {*voters, *reply.after.learners}))
    # That a new voter has yet to catch up, and to learn whom to connect to, needs no warning.
    starting = {k for k, lag in facts.lagging.items() if k in awaited and not lag.failure}
    problems = assess(facts, voters - (starting - facts.refusals.keys())).problems
    reply.warnings.extend(
        f"node {member} does not answer: {facts.missing[member]}"
        if member in facts.missing
        else problem.text
        for member, problem in problems.items()
    )


def _removes_or_demotes(reply: MemberChangeReply) -> bool:
    before, after = reply.before, reply.after
    voters = {*before.voters, *before.voters_outgoing}
    learners = {*before.learners, *before.learners_outgoing}
    return not (voters <= {*after.voters} and learners <= {*after.voters, *after.learners})


def dispute_warnings(reply: MemberChangeReply) -> list[str]:
    """Return the warning of a dispute, if the change has met one."""
    return [_DISPUTED] if reply.disputed else []


def _code_warnings(reply: MemberChangeReply, facts: Facts, members: Set[int]) -> list[str]:
    # The reply keeps what a new node lacks: the leader compares that only until it is a member.
    lacking = dict(reply.lacking_code) | dict(facts.lacking_code)
    known = [
        f"node {node} lacks {what}: calls that need it are refused while it is a member"
        for node, what in sorted(lacking.items())
        if node in members
    ]
    return known + [
        f"the code of node {node} was not checked: it has not announced it to this leader"
        for node in reply.unchecked_code
        if node not in lacking
    ]


def learner_warnings(reply: MemberChangeReply) -> list[str]:
    """Return the warnings about the new learners that did not answer the leader."""
    return unreachable_lines(reply.silent_learners)
