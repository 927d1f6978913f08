"""Answers what a set of voters would tolerate now, be it the present one or a proposed one.

"Tolerates N failures" is a promise: whichever N voters stop now, the others still accept writes. So
a member counts only if it is connected, is in sync (``raftd.consensus.sync``), has free space and
the same data, and reaches the other voters that count.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Set
from typing import Final, NamedTuple

from raft import majority
from raftd.consensus.causes import Cause, Problem, State
from raftd.consensus.facts import Facts
from raftwire.errors import ONLY_COPY, in_lines

DISPUTE_ADVICE: Final = (
    "replace and delete nothing yet; start all voters, so that a majority can decide; if `raftctl "
    "verify` still finds none, save a backup on each member and follow raftctl-repair(1)"
)
INCOMPLETE: Final = "may have lost acknowledged entries from the end of its log"


class Assessment(NamedTuple):
    """The result of `assess`."""

    counted: frozenset[int]  # The voters that a majority can rely on.
    problems: dict[int, Problem]  # Of the other voters.
    spare: int  # How many of the counted ones may fail; negative if they are not a majority.


def assess(facts: Facts, *voter_sets: Set[int]) -> Assessment:
    """Judge voters that decide by a majority of each of ``voter_sets``."""
    voters = frozenset().union(*voter_sets)
    problems = {k: problem for k, problem in own_problems(facts).items() if k in voters}
    # Voters that cannot reach each other may be unable to elect the next leader.
    while broken := broken_links(facts, voters - problems.keys()):
        counts = Counter(member for link in broken for member in link)
        worst = max(counts, key=lambda m: (counts[m], m != facts.leader, m not in voter_sets[0], m))
        other = next(a + b - worst for a, b in broken if worst in (a, b))
        problems[worst] = link_problem(worst, other)
    counted = voters - problems.keys()
    spare = min(len(counted & one) - majority(len(one)) for one in voter_sets)
    return Assessment(counted, dict(sorted(problems.items())), spare)


def obstacles(facts: Facts, proposed: Set[int]) -> dict[int, Problem]:
    """Return what makes a change to the voters ``proposed`` unsafe now; empty if it is safe.

    The new voters must be able to serve. Each of them that does not vote yet must add to their
    strength, and the joint configuration must not be weaker than both of its halves. A smaller
    majority must not decide a dispute.
    """
    present = facts.voter_sets[-1]
    if proposed == present:
        return {}
    after = assess(facts, proposed)
    if after.spare < 0:
        return after.problems
    if opponents := _opponents_at_risk(facts, present, proposed):
        return opponents
    if facts.config.voters_outgoing:
        return {}  # The new voters alone tolerate at least as much as both halves together.
    staying = assess(facts, proposed & present)
    if len(after.counted) < len(staying.counted) + len(proposed - present):
        return {k: problem for k, problem in after.problems.items() if k not in staying.problems}
    joint = assess(facts, proposed, present)
    return joint.problems if joint.spare < min(after.spare, assess(facts, present).spare) else {}


def _opponents_at_risk(facts: Facts, present: Set[int], proposed: Set[int]) -> dict[int, Problem]:
    """Return the members that a change could outvote without a further witness.

    Not those whose votes it takes: that is how an operator decides a dispute.
    """
    if not 1 < majority(len(proposed)) < majority(len(present)):
        return {}
    what = (
        f"has data that differs from that of node {facts.node_id}, and a smaller majority could "
        "outvote it"
    )
    return {
        member: _of(member, Cause.DATA_DIFFERS, what, DISPUTE_ADVICE)
        for member in facts.differing
        if member not in present - proposed
    }


def own_problems(facts: Facts) -> dict[int, Problem]:
    """Return the members that no set of voters can rely on, each with its deepest cause.

    A disconnected member of which nothing more is known has no advice; see `repairs`.
    """
    found = {k: incomplete_problem(k) for k in facts.incomplete}
    for member, lag in facts.lagging.items():
        found[member] = _of(member, Cause.MEMBER_LAGGING, lag.text, lag_advice(facts, member))
    for member in facts.differing:
        what = f"has data that differs from that of node {facts.node_id}"
        found[member] = _of(member, Cause.DATA_DIFFERS, what, DISPUTE_ADVICE)
    found |= {k: outvoted_problem(k, index) for k, index in facts.outvoted.items()}
    for member, refusal in facts.refusals.items():
        what, advice = f"takes no writes: {refusal.text}", f"on node {member}: {refusal.advice}"
        found[member] = _of(member, Cause.MEMBER_FULL, what, advice)
    for member, why in facts.missing.items():
        what, advice = f"is not reachable: {why}", facts.remedies.get(member, "")
        found[member] = _of(member, Cause.MEMBER_UNREACHABLE, what, advice)
    return found


def broken_links(facts: Facts, among: Set[int]) -> list[tuple[int, int]]:
    """Return the pairs of connected members that cannot reach each other."""
    connected = {*among} - facts.missing.keys()
    # A lagging member may not know about the other one yet.
    reporters = connected - facts.lagging.keys()
    return sorted(
        {
            (min(member, other), max(member, other))
            for member in reporters & facts.unreached.keys()
            for other in connected.intersection(facts.unreached[member])
        }
    )


# --- problems and their repair in words -----------------------------------------------------------


def _of(member: int, cause: Cause, what: str, advice: str) -> Problem:
    return Problem(cause, State.DEGRADED, what, advice, member)


def incomplete_problem(member: int) -> Problem:
    """Return the problem of a member whose log is incomplete."""
    advice = (
        f"stop no other member until node {member} has caught up with a leader; if none is "
        f"elected, see `raftctl health` on node {member}"
    )
    return _of(member, Cause.LOG_INCOMPLETE, INCOMPLETE, advice)


def link_problem(member: int, other: int) -> Problem:
    """Return the problem of a running member that does not reach ``other``."""
    what = f"has no link with node {other}"
    return _of(member, Cause.LINK_DOWN, what, link_advice(member, other))


def outvoted_problem(member: int, index: int) -> Problem:
    """Return the problem of a member that a majority has contradicted at ``index``."""
    return _of(
        member,
        Cause.DATA_DIFFERS,
        f"is outvoted: after entry {index} its data differed from that of the majority",
        f"find out why it differs; {ONLY_COPY}; otherwise, on node {member}: raftctl repair",
    )


def lag_advice(facts: Facts, member: int) -> str:
    """Return the advice for a member that lags."""
    lag = facts.lagging[member]
    if lag.failure:
        return f"on node {lag.failure.member or member}: {lag.failure.advice}"
    if member == facts.leader != facts.node_id and not lag.blocks_commits:
        # Only its reports are late: on a thin link they wait after its entries.
        return (
            f"check the speed of the link from leader {member} to node {facts.node_id}, and run "
            "`raftctl health` on the leader"
        )
    return (
        f"stop no other member until node {member} has caught up; if `raftctl progress` shows no "
        "progress, read its error log, and check its disk, its link and --snapshot-rate on the "
        "leader"
    )


def link_advice(one: int, other: int) -> str:
    """Return the advice for two running members that do not reach each other."""
    one, other = sorted((one, other))
    return (
        f"check the firewall between nodes {one} and {other}, and their addresses; `raftctl "
        "status` on each shows its error"
    )


def repairs(problems: Mapping[int, Problem]) -> str:
    """Return the advice for all of ``problems``, each step once and on a line of its own."""
    steps = [problem.advice for problem in problems.values() if problem.advice]
    if unexplained := [member for member, problem in problems.items() if not problem.advice]:
        steps.insert(0, _start_advice(unexplained))
    return in_lines(*steps)


def _start_advice(members: Collection[int]) -> str:
    ids = ids_in_prose(members)
    if len(members) == 1:
        return f"start node {ids} if it is down, or check its address and the network"
    return f"start nodes {ids} if they are down, or check their addresses and the network"


def ids_in_prose(ids: Iterable[int]) -> str:
    """Return ``1, 2, 3``."""
    return ", ".join(map(str, sorted(ids)))
