"""Evaluates the cluster's health as one node sees it, with causes and advice.

`judge` is the only place that decides this. `raftctl status`, `health`, `wait`, `top` and `doctor`,
the member commands, the probes, the metrics and the live page all show its result.

`why_not_serving` says whether this node may take clients at all.

`raftd.consensus.tolerance` decides which members count, here and before a membership change.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Final

from raft import majority
from raft.eraftpb import ConfState, member_ids
from raftd.consensus.causes import Cause, Problem, State, in_text
from raftd.consensus.facts import Facts, MemberStatus
from raftd.consensus.tolerance import (
    DISPUTE_ADVICE,
    INCOMPLETE,
    assess,
    broken_links,
    ids_in_prose,
    incomplete_problem,
    lag_advice,
    link_problem,
    outvoted_problem,
    own_problems,
    repairs,
)
from raftwire.errors import in_lines
from raftwire.expiry import RENEWAL, time_left

_ORDER = tuple(State)

_REMOVED_ADVICE: Final = (
    "stop this node, and keep its data directory unless you know that the cluster has all its "
    "writes; to use the host again, add a node with a new id and a new data directory"
)
"""A node that was replaced because its log contradicted the leader's has writes of its own."""

_REMOVED_DIFFERING_ADVICE: Final = (
    "its data differed from that of other members, and may be the only correct copy: save it with "
    "`raftctl snapshot save --stale --force NEW_FILE`, then stop this node, keep its data "
    "directory, and follow raftctl-repair(1)"
)

_START_ALL: Final = (
    "start all voters; only if one is lost permanently, accept the possible loss: stop the nodes "
    "with such a log, remove incomplete.json from their data directories, and start them again"
)

_RECOVER_ALL: Final = (
    "start all old and new voters; if one is lost permanently, or they all run and elect no "
    "leader, stop all nodes and follow raftctl-recover(1), including removed nodes and learners"
)


@dataclass(frozen=True, slots=True)
class Health:
    """The result of `judge`."""

    state: State
    tolerance: int  # How many more voters may fail.
    leader: int  # The leader, if it is reachable and commits entries; else 0.
    reasons: tuple[Problem, ...]  # The problems, worst first; empty if healthy.
    in_sync: tuple[int, ...] = ()  # The members that count towards the tolerance.

    @property
    def ready(self) -> bool:
        """Whether the node serves reads and writes."""
        return self.state in (State.HEALTHY, State.DEGRADED)


def judge(facts: Facts) -> Health:
    """Return the health of the cluster."""
    if facts.failure:
        what, advice = f"has failed: {facts.failure}", "remove the cause, and start it again"
        failed = Problem(Cause.FAILED, State.UNHEALTHY, what, advice, facts.node_id)
        return Health(State.UNHEALTHY, 0, 0, (failed,))
    if facts.status is not MemberStatus.MEMBER:
        return Health(State.UNHEALTHY, 0, 0, (why_no_leader(facts),))
    leader = _working_leader(facts)
    reasons = sorted(_reasons(facts, leader), key=lambda r: _ORDER.index(r.state), reverse=True)
    state = reasons[0].state if reasons else State.HEALTHY
    voters = assess(facts, *facts.voter_sets)
    in_sync = member_ids(facts.config) - own_problems(facts).keys() - voters.problems.keys()
    serves = state in (State.HEALTHY, State.DEGRADED)
    tolerance = max(0, voters.spare) if serves and not facts.differing and not facts.changing else 0
    return Health(state, tolerance, leader, tuple(reasons), tuple(sorted(in_sync)))


def why_not_serving(facts: Facts) -> Problem | None:
    """Return why this node may not serve data; None if it may.

    It may not if it holds no data yet, has left, is catching up with a cluster that serves without
    it, or is outvoted. A member that merely lacks a quorum may: it still answers stale reads.
    """
    if facts.node_id in facts.outvoted:
        return outvoted_reason(facts.node_id, facts.outvoted[facts.node_id], facts.status)
    if facts.status is not MemberStatus.MEMBER or facts.unmet:
        return why_no_leader(facts)
    # With a majority, calls wait for the first election as for any other.
    if not facts.has_data and any(len(up) < majority(len(of)) for of, up in _majorities(facts)):
        reason = why_no_leader(facts)
        text = f"node {facts.node_id} has received no data yet; {reason.text}"
        return replace(reason, cause=Cause.FIRST_START, what=text)
    return _catching_up(facts)


def _lacks_entries(facts: Facts) -> bool:
    lag = facts.lagging.get(facts.node_id)
    return lag is not None and lag.blocks_commits


def _catching_up(facts: Facts) -> Problem | None:
    """Return this node's lag, if the cluster serves without it."""
    if _lacks_entries(facts) and (
        facts.led_by_later_voters or _working_leader(facts) not in (0, facts.node_id)
    ):
        return next(one for one in _lag_reasons(facts) if one.cause is Cause.CATCHING_UP)
    return None


def knows_its_lag(facts: Facts) -> bool:
    """Return whether this node has a leader that commits entries, and knows its position."""
    lag = facts.lagging.get(facts.node_id)
    return bool(_working_leader(facts)) and (lag is None or lag.blocks_commits)


def removed_advice(*, differs: bool) -> str:
    """Return the advice for a removed node. The cluster forgets that its data ``differs``."""
    return _REMOVED_DIFFERING_ADVICE if differs else _REMOVED_ADVICE


def outvoted_reason(
    node_id: int, index: int, status: MemberStatus = MemberStatus.MEMBER
) -> Problem:
    """Return why this node serves nothing, after a majority has contradicted it at ``index``."""
    problem = outvoted_problem(node_id, index)
    if status is MemberStatus.REMOVED:
        problem = replace(problem, advice=f"this node was removed; {_REMOVED_DIFFERING_ADVICE}")
    return replace(problem, cause=Cause.OUTVOTED, state=State.UNHEALTHY)


def can_roll_back(facts: Facts) -> bool:
    """Return whether `raftctl member abort` would undo a joint configuration, and then serve."""
    facts = facts.later or facts
    if not facts.config.voters_outgoing or facts.rolling_back:
        return False
    if facts.finalizing and _reaches_leader(facts):
        return False  # The leader refuses it.
    # A member whose data differs still votes, and stores entries.
    judged = replace(_for_election(facts), differing=(), outvoted={})
    old = facts.voter_sets[-1]
    return len(assess(judged, old.difference(facts.finalizing)).counted) >= majority(len(old))


def _reaches_leader(facts: Facts) -> bool:
    return bool(facts.leader) and facts.leader not in facts.missing


def _for_election(facts: Facts) -> Facts:
    """Return the facts that matter without a leader: nobody can catch up, but everyone can vote."""
    if _reaches_leader(facts):
        return facts
    return replace(facts, lagging={}, outvoted={})


def _way_out(facts: Facts) -> str:
    """Return how to get a majority of voters that can serve; empty if there is one."""
    facts = facts.later or facts
    judged = _for_election(facts)
    halves = [assess(judged, voters) for voters in facts.voter_sets]
    short = [one for one in halves if one.spare < 0]
    if not short and (both := assess(judged, *facts.voter_sets)).spare < 0:
        short = [both]
    if not short:
        return ""
    # A voter of both halves may have another problem in each.
    problems = {member: problem for one in short for member, problem in one.problems.items()}
    repair = repairs(dict(sorted(problems.items())))
    if can_roll_back(facts):
        return f"undo the change with `raftctl member abort`, or {repair}"
    if any(len(up) < majority(len(voters)) for voters, up in _majorities(facts)):
        return in_lines(repair, _last_resort(judged))
    return repair


def _last_resort(facts: Facts) -> str:
    """Return the advice for a majority that will not come back."""
    old = facts.voter_sets[-1]
    all_vote = len(old) > 1 and old.isdisjoint({*facts.missing, *facts.finalizing})
    if not (all_vote and can_roll_back(replace(facts, incomplete=()))):
        return "only if a majority is lost permanently, follow raftctl-recover(1)"
    # Incomplete logs elect the longest of them once each has heard of all the others.
    return in_lines(
        *(link_problem(*link).advice for link in broken_links(facts, old)),
        "the old voters may have lost the last writes; only if a majority of the new voters is "
        "lost permanently, follow raftctl-recover(1) with all old and new survivors, or accept the "
        "possible loss with `raftctl member abort`",
    )


def _majorities(facts: Facts) -> list[tuple[list[int], list[int]]]:
    """Return (all voters, connected voters) for the configuration, or both halves if joint."""
    return [(sorted(voters), sorted(voters - facts.missing.keys())) for voters in facts.voter_sets]


def _working_leader(facts: Facts) -> int:
    """Return the leader if, as far as this node can tell, it commits entries."""
    facts = facts.later or facts
    if facts.leader == facts.node_id:
        has_quorum = all(len(up) >= majority(len(voters)) for voters, up in _majorities(facts))
        works = facts.commits and has_quorum
    else:
        # The leader may reach a majority that this node does not. Without one it steps down, but
        # only after up to two election timeouts; until then its report tells.
        lost = facts.missing.keys() & facts.unreached.get(facts.leader, ())
        works = facts.leader not in facts.missing and all(
            len({*voters} - lost) >= majority(len(voters)) for voters, _ in _majorities(facts)
        )
    return facts.leader if works and _commit_blocker(facts) is None else 0


def _commit_blocker(facts: Facts) -> Problem | None:
    """Return why a leader that is connected to a majority cannot commit; None if it can."""
    facts = facts.later or facts
    behind = {member for member, lag in facts.lagging.items() if lag.blocks_commits}
    # The leader may reach members that this node does not.
    lost = facts.missing.keys() & facts.unreached.get(facts.leader, facts.missing)
    for voters in facts.voter_sets:
        lagging = (voters & behind) - {facts.leader}
        available, needed = len(voters - lost - lagging), majority(len(voters))
        if lagging and available < needed:
            problems = own_problems(facts)
            why = in_text(problems[k] for k in sorted(lagging | (voters & lost)))
            return Problem(
                Cause.NO_QUORUM,
                State.UNHEALTHY,
                in_lines(
                    f"no quorum: {available} of {len(voters)} voters in sync, {needed} needed", why
                ),
                _way_out(facts) or lag_advice(facts, min(lagging)),
            )
    if facts.stalled_index:
        return Problem(
            Cause.COMMIT_STALLED,
            State.UNHEALTHY,
            f"leader {facts.leader} has not committed entry {facts.stalled_index} for seconds",
            "a majority is connected but does not store entries: `raftctl progress` shows which "
            "members; check their disks and links",
        )
    return None


def _lag_reasons(facts: Facts) -> Iterator[Problem]:
    for member, lag in facts.lagging.items():
        own = member == facts.node_id
        refusal = facts.refusals.get(member)
        if refusal is not None and not own:
            continue  # `_refusal_reasons` names the cause of its lag.
        yield Problem(
            Cause.CATCHING_UP if own else Cause.MEMBER_LAGGING,
            State.UNHEALTHY if own else State.DEGRADED,
            lag.text,
            # A member that takes no writes does not catch up, however long one waits.
            lag_advice(facts, member) if refusal is None else refusal.advice,
            member,
        )


def _link_reasons(facts: Facts) -> Iterator[Problem]:
    voters = frozenset(facts.future_voters).union(*facts.voter_sets)
    for one, other in broken_links(facts, voters | {*facts.config.awaiting_promotion}):
        yield link_problem(other, one)


def voters_after_leaving(node_id: int, config: ConfState) -> str:
    """Name the voters in ``config``, the latest one that a former member knows."""
    if node_id in member_ids(config):  # Only other removed nodes have refused it.
        return "it does not know the present voters"
    return f"since entry {config.config_index} the voters are {ids_in_prose(config.voters)}"


def _non_member_reason(facts: Facts) -> Problem:
    node = facts.node_id
    since = voters_after_leaving(node, facts.config)
    if facts.status is MemberStatus.REMOVED:
        return Problem(
            Cause.REMOVED,
            State.UNHEALTHY,
            f"node {node} has been removed from the cluster: {since}",
            removed_advice(differs=bool(facts.differing) or node in facts.outvoted),
        )
    if facts.status is MemberStatus.LEFT_OUT:
        return Problem(
            Cause.LEFT_OUT,
            State.UNHEALTHY,
            f"node {node} is not a member any more: {since}",
            f"add it again, on a member: raftctl member add {node}; or stop it",
        )
    if refusal := facts.refusals.get(node):
        text = f"node {node} takes no writes: {refusal.text}"
        return Problem(Cause.JOINING, State.UNHEALTHY, text, refusal.advice)
    if facts.leader:  # A leader speaks only to its members.
        return Problem(
            Cause.JOINING,
            State.UNHEALTHY,
            f"node {node} has been added, and waits for a snapshot from leader {facts.leader}",
            "follow it on a member: raftctl member status",
        )
    if facts.has_had_leader:
        return Problem(
            Cause.JOINING,
            State.UNHEALTHY,
            f"node {node} was being added, but no longer hears from a leader",
            "on a member: `raftctl member status`; if the change was aborted: "
            f"`raftctl member add {node}`",
        )
    return Problem(
        Cause.JOINING,
        State.UNHEALTHY,
        f"node {node} waits to be added to a cluster",
        f"on a member: raftctl member add {node}",
    )


def _data_reasons(facts: Facts) -> Iterator[Problem]:
    for member, index in sorted(facts.outvoted.items()):
        yield (outvoted_reason if member == facts.node_id else outvoted_problem)(member, index)
    for member in facts.differing:
        yield Problem(
            Cause.DATA_DIFFERS,
            State.DEGRADED,
            f"the data of node {member} differs from that of node {facts.node_id}, and neither has "
            "a majority",
            DISPUTE_ADVICE,
        )


def _reasons(facts: Facts, leader: int) -> Iterator[Problem]:
    yield from _data_reasons(facts)
    if not leader:
        yield why_no_leader(facts)
    else:
        yield from _refusal_reasons(facts, leader)
        yield from _lag_reasons(facts)
        yield from _link_reasons(facts)
        yield from map(incomplete_problem, facts.incomplete)
    yield from _missing_reasons(facts, leader)
    if facts.config.voters_outgoing:
        yield Problem(
            Cause.JOINT,
            State.DEGRADED,
            f"a membership change is not finished, since entry {facts.config.begin_index}",
            "`raftctl member status` says what it waits for, and how to finish or to undo it",
        )
    for member in sorted(facts.lacking_code.keys() & member_ids(facts.config)):
        yield Problem(
            Cause.CODE_MISSING,
            State.DEGRADED,
            f"calls are refused: the code of node {member} lacks {facts.lacking_code[member]}",
            f"start node {member} with code that has it, or stop making these calls; a member that "
            f"is not needed can leave: raftctl member remove {member}",
        )
    if 0 < facts.apply_lag_max < facts.apply_lag:
        yield Problem(
            Cause.APPLY_LAG,
            State.DEGRADED,
            f"{facts.apply_lag} entries are committed and not applied on node {facts.node_id}",
            "it catches up by itself, unless its disk or processor is too slow for the load",
        )
    for what, seconds in facts.expiring.items():
        when = f"expires in {time_left(seconds)}; after that" if seconds > 0 else "has expired:"
        yield Problem(
            Cause.CERTIFICATE,
            State.DEGRADED,
            f"the {what} of node {facts.node_id} {when} connections are refused",
            f"where the CA's key is: {RENEWAL[what].format(node=facts.node_id)}; copy the "
            "files to this host, then raftctl reload; no restart is needed",
        )


def _missing_reasons(facts: Facts, leader: int) -> Iterator[Problem]:
    problems = own_problems(facts)
    for member in sorted(facts.missing):
        problem = problems[member]
        advice = repairs({member: problem})
        # Without a leader, or during another change, the replacement would be refused.
        changing = facts.config.voters_outgoing or facts.future_voters
        if not problem.advice and leader and not changing:
            advice += f"; if its data is lost: raftctl member replace {member} NEW_ID=HOST:PORT"
        yield replace(problem, advice=advice)


def _refusal_reasons(facts: Facts, leader: int) -> Iterator[Problem]:
    """Report members with a full disk, and whether they stop the cluster's writes."""
    full = facts.refusals
    stopped = leader in full or any(
        len(voters) - sum(v in full for v in voters) < majority(len(voters))
        for voters, _ in _majorities(facts)
    )
    for member, refusal in sorted(full.items()):
        if stopped:
            text = f"writes are refused: on node {member}, {refusal.text}"
            yield Problem(Cause.WRITES_REFUSED, State.READ_ONLY, text, refusal.advice)
        else:
            yield replace(refusal, what=f"takes no writes: {refusal.text}", member=member)


def with_missing(text: str, label: str, missing: Mapping[int, str]) -> str:
    """Return ``text`` and a line for each disconnected member, with its reason."""
    return in_lines(text, *(f"{label}: {member} ({why})" for member, why in missing.items()))


def keep_longer_logs(node_id: int) -> str:
    """Return the advice for an only voter whose lost entries are on other nodes."""
    return (
        "start all old and new voters; if one is lost permanently, or they all run and elect no "
        f"leader, stop node {node_id} and follow raftctl-recover(1) with the other nodes alone"
    )


def election_waits(incomplete: list[int], awaited: list[int], advice: str = _START_ALL) -> Problem:
    """Return the problem that voters with incomplete logs wait for the ``awaited`` nodes."""
    return Problem(
        Cause.LOG_INCOMPLETE,
        State.UNHEALTHY,
        in_lines(
            "no leader is elected",
            *(f"node {voter} {INCOMPLETE}" for voter in incomplete),
            "the only copy may be on " + ", ".join(f"node {voter}" for voter in awaited),
        ),
        advice,
    )


def _waits_for_all_voters(facts: Facts) -> Problem | None:
    """Return a reason if every connected majority needs a member whose log is incomplete."""
    if longer := [k for k in facts.longer_logs if k not in facts.missing]:
        return election_waits([facts.node_id], longer, keep_longer_logs(facts.node_id))
    incomplete = set(facts.incomplete)
    connected = member_ids(facts.config) - facts.missing.keys()  # A forced Begin names others too.
    # An incomplete log also waits for the other half of a joint configuration, except in an abort.
    may_abort = facts.rolling_back or can_roll_back(facts)
    majorities = _majorities(facts)
    others = [k for half, up in majorities for k in half if k not in up and not may_abort]
    for voters, up in majorities:
        absent = [voter for voter in voters if voter not in up]
        absent = absent or [k for k in facts.lost_voters if len(voters) == 1 or k not in connected]
        absent = absent or others
        if absent and len({*up} - incomplete) < majority(len(voters)):
            restricted = [voter for voter in up if voter in incomplete]
            return election_waits(restricted, absent)
    return None


def why_no_leader(facts: Facts) -> Problem:
    """Return why this node has no leader that commits entries, or cannot use it yet."""
    if facts.status is not MemberStatus.MEMBER:
        return _non_member_reason(facts)
    if facts.unmet:
        waits_for = {peer: facts.missing.get(peer, "connected") for peer in facts.unmet}
        remedies = (facts.remedies[peer] for peer in facts.unmet if peer in facts.remedies)
        return Problem(
            Cause.FIRST_START,
            State.UNHEALTHY,
            with_missing(
                "a new cluster starts when all its first members have met", "missing", waits_for
            ),
            next(remedies, "")
            or "start the missing members; if this cluster existed before, the data of this node "
            "is lost, or its disk is not mounted: check --data-dir",
        )
    if (lag := _catching_up(facts)) is not None:
        return lag
    if facts.only_copies:
        return election_waits([*facts.incomplete], [*facts.only_copies], _RECOVER_ALL)
    majorities = _majorities(facts)
    without_quorum = [(voters, up) for voters, up in majorities if len(up) < majority(len(voters))]
    if not without_quorum and _reaches_leader(facts):
        blocker = _commit_blocker(facts)
        if blocker is not None:
            return blocker
    if not without_quorum and (waiting := _waits_for_all_voters(facts)) is not None:
        return waiting
    if not without_quorum:
        text = f"there is no leader in term {facts.term}"
        if facts.leader in facts.missing:
            text = f"leader {facts.leader} is not reachable: {facts.missing[facts.leader]}"
        return Problem(
            Cause.NO_LEADER, State.UNHEALTHY, text, _way_out(facts) or _election_advice(facts)
        )
    missing = {
        member: why
        for member, why in sorted(facts.missing.items())
        if any(member in voters for voters, _ in without_quorum)
    }
    joint = len(majorities) == 2
    counts = " and ".join(
        f"{len(up)} of {len(voters)} {name}voters"
        for name, (voters, up) in zip(("new ", "old ") if joint else ("",), majorities, strict=True)
    )
    text = (
        f"no quorum: {counts} reachable, "
        f"{'a majority of each is' if joint else majority(len(without_quorum[0][0]))} needed"
    )
    if joint and without_quorum == majorities[:1]:
        text += "; the new voters of a membership change are missing"
    text = with_missing(text, "unreachable", missing)
    return Problem(
        Cause.NO_QUORUM, State.UNHEALTHY, text, _way_out(facts) or _election_advice(facts)
    )


def _election_advice(facts: Facts) -> str:
    """Return the advice when the voters that this node knows of could elect a leader."""
    facts = facts.later or facts
    # The others may have applied a later configuration, which needs other members.
    absent = facts.missing.keys() & member_ids(facts.config)
    repair = repairs({k: v for k, v in own_problems(facts).items() if k in absent})
    check = "check that every member can connect to every other: raftctl status on each"
    if can_roll_back(replace(facts, rolling_back=False)):
        # New voters that alone have a Rollback may not campaign, and refuse the shorter logs of the
        # old voters. Only a campaign by the old majority ends that.
        check = f"undo the change with `raftctl member abort`, or {check}"
    return f"an election takes a few seconds; if it does not end, {repair or check}"
