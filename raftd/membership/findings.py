"""Carries the leader's findings about the voters to the member that completes a reply.

That member needs seconds to notice a frozen voter or a broken link that a roll call has found.
"""

import re
from collections.abc import Set
from dataclasses import replace
from typing import Final

from raftd.consensus.facts import Facts
from raftd.consensus.sync import Lag
from raftd.consensus.tolerance import broken_links, own_problems
from raftwire.proto.admin_pb2 import MemberChangeReply, MemberChangeRequest

_RELEASED_WARNING: Final = re.compile(
    r"node (\d+) (?:does not answer: (.+)|(has no link with node (\d+)|.+))", re.DOTALL
)
"""A warning of 0.3.0 about one node."""


def record_findings(reply: MemberChangeReply, facts: Facts, voters: Set[int]) -> None:
    """Put the problems of ``voters`` into ``reply``."""
    del reply.voter_problems[:]
    problems = own_problems(facts)
    for voter in sorted(problems.keys() & voters):
        reason = facts.missing.get(voter, problems[voter].what)
        reply.voter_problems.add(id=voter, unreachable=voter in facts.missing, reason=reason)
    # A link is not charged to one end: each of the two would blame the other.
    for voter, other in broken_links(facts, voters - problems.keys()):
        reply.voter_problems.add(id=voter, no_link_with=other)


def with_findings(facts: Facts, reply: MemberChangeReply) -> Facts:
    """Return ``facts`` with the problems that ``reply`` records."""
    missing, lagging, unreached = {**facts.missing}, {**facts.lagging}, {**facts.unreached}
    for problem in reply.voter_problems:
        if problem.no_link_with:
            unreached[problem.id] = {*unreached.get(problem.id, ()), problem.no_link_with}
        elif problem.unreachable:
            missing.setdefault(problem.id, problem.reason)
        else:
            lagging.setdefault(problem.id, Lag(problem.reason))
    return replace(facts, missing=missing, lagging=lagging, unreached=unreached)


def convert_released_warnings(
    request: MemberChangeRequest, reply: MemberChangeReply, own_id: int
) -> None:
    """Fill in the findings of a leader of 0.3.0, which sends them only as warnings."""
    quorum, after = reply.quorum_after, reply.after
    lacks_problems = quorum.in_sync < quorum.voters and not reply.voter_problems
    staying = {*reply.before.voters} & {*after.voters}
    learners = {*after.learners}
    if request.kind == MemberChangeRequest.ADD:
        learners.discard(request.id)  # It is judged as a voter.
    for match in filter(None, map(_RELEASED_WARNING.fullmatch, reply.warnings)):
        node, silence, reason, other = int(match[1]), match[2], match[3], match[4]
        if node in learners and silence:
            reply.silent_learners[node] = silence
        elif node in staying and lacks_problems:
            # A warning names only one of a voter's broken links, so it is charged to that voter.
            # Not to this node, which would blame the other end as well.
            if other and node == own_id:
                reply.voter_problems.add(id=node, no_link_with=int(other))
            else:
                reply.voter_problems.add(
                    id=node, unreachable=bool(silence), reason=silence or reason
                )
