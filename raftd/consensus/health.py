"""Evaluates the cluster's health as one node sees it, with causes and advice.

`judge` is the only place that decides this. `raftctl status`, `health`, `wait`, `top` and `doctor`,
the member commands, the probes, the metrics and the live page all show its result.

"Tolerates N failures" is a promise: whichever N voters stop now, the others still accept writes. So
a member counts only if it is connected, is in sync (``raftd.consensus.sync``), has free space, and
reaches the other voters that count.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, StrEnum

from raft import majority
from raft.eraftpb import ConfState, member_ids
from raftd.consensus.sync import Lag
from raftd.transport.tls import RENEWAL, time_left


class MemberStatus(Enum):
    """Whether this node is a member of its cluster."""

    MEMBER = "member"
    WAITING = "waiting"  # It has not been added yet.
    LEFT_OUT = "left out"
    """A later configuration, which this node has not applied, does not contain it. It can be added
    again."""
    REMOVED = "removed"  # It was removed. Its id cannot be used again.


class State(StrEnum):
    """How healthy the cluster is, from best to worst."""

    HEALTHY = "healthy"
    DEGRADED = "degraded"  # It serves reads and writes, but something needs attention.
    READ_ONLY = "read_only"  # It serves reads and refuses writes.
    UNHEALTHY = "unhealthy"
    """It serves neither: no quorum, no leader, or this node lags or is not a member."""


_ORDER = tuple(State)

_INCOMPLETE = "may have lost acknowledged entries from the end of its log"


@dataclass(frozen=True, slots=True)
class Refusal:
    """Why a member refuses writes, and how to fix that."""

    text: str
    advice: str


@dataclass(frozen=True, slots=True)
class Reason:
    """One problem. ``cause`` is its stable name, such as ``no_quorum``."""

    cause: str
    state: State
    text: str
    advice: str


@dataclass(frozen=True, slots=True)
class Health:
    """The result of `judge`."""

    state: State
    tolerance: int  # How many more voters may fail.
    leader: int  # The leader, if it is reachable and commits entries; else 0.
    reasons: tuple[Reason, ...]  # The problems, worst first; empty if healthy.
    in_sync: tuple[int, ...] = ()  # The members that count towards the tolerance.

    @property
    def ready(self) -> bool:
        """Whether the node serves reads and writes."""
        return self.state in (State.HEALTHY, State.DEGRADED)


@dataclass(frozen=True, slots=True)
class Facts:
    """One node's knowledge of the cluster: the input of `judge`."""

    node_id: int
    term: int
    status: MemberStatus
    config: ConfState  # The latest known configuration.
    leader: int = 0  # 0 if unknown.
    commits: bool = True  # If this node leads: whether it has committed an entry of its term.
    # Disconnected members, each with the reason.
    missing: Mapping[int, str] = field(default_factory=dict)
    # The connected members that do not keep up with the leader, this node included.
    lagging: Mapping[int, Lag] = field(default_factory=dict)
    # For each other member, the members that it reports as unreachable.
    unreached: Mapping[int, Collection[int]] = field(default_factory=dict)
    stalled_index: int = 0  # An entry that has been uncommitted for too long; 0 if none.
    changing: bool = False  # An unapplied entry in the log will change the majorities.
    # Advice for disconnected members whose handshake is refused by either side.
    remedies: Mapping[int, str] = field(default_factory=dict)
    # The first members that a new cluster waits for; empty if it has started.
    unmet: tuple[int, ...] = ()
    # The connected members whose log may lack acknowledged entries; their votes are restricted.
    incomplete: Sequence[int] = ()
    # The members that refuse writes.
    refusals: Mapping[int, Refusal] = field(default_factory=dict)
    # The members whose data differs from this node's.
    differing: Sequence[int] = ()
    # The number of committed but unapplied entries, and its limit (0 for none).
    apply_lag: int = 0
    apply_lag_max: int = 0
    # Seconds left of the TLS files whose renewal is overdue; see `RENEWAL`.
    expiring: Mapping[str, int] = field(default_factory=dict)


def judge(facts: Facts) -> Health:
    """Return the health of the cluster."""
    if facts.status is not MemberStatus.MEMBER:
        return Health(State.UNHEALTHY, 0, 0, (why_no_leader(facts),))
    leader = _working_leader(facts)
    reasons = sorted(_reasons(facts, leader), key=lambda r: _ORDER.index(r.state), reverse=True)
    state = reasons[0].state if reasons else State.HEALTHY
    counted = in_sync(facts)
    spare = min(
        len(counted & {*voters}) - majority(len(voters)) for voters, _ in _majorities(facts)
    )
    serves = state in (State.HEALTHY, State.DEGRADED)
    tolerance = max(0, spare) if serves and not facts.differing and not facts.changing else 0
    return Health(state, tolerance, leader, tuple(reasons), tuple(sorted(counted)))


def in_sync(facts: Facts) -> set[int]:
    """Return the members that a majority can rely on."""
    return {*member_ids(facts.config)} - out_of_sync(facts).keys()


def out_of_sync(facts: Facts) -> dict[int, str]:
    """Return the members that a majority cannot rely on, each with the reason."""
    found = {member: f"takes no writes: {why.text}" for member, why in facts.refusals.items()}
    found |= dict.fromkeys(facts.incomplete, _INCOMPLETE)
    found |= {member: lag.text for member, lag in facts.lagging.items()}
    found |= {member: f"is not reachable: {why}" for member, why in facts.missing.items()}
    # Voters that cannot reach each other may be unable to elect the next leader.
    while broken := [link for link in _broken_links(facts) if found.keys().isdisjoint(link)]:
        counts = Counter(member for link in broken for member in link)
        worst = max(counts, key=lambda member: (counts[member], member != facts.leader, member))
        other = next(a + b - worst for a, b in broken if worst in (a, b))
        found[worst] = f"has no link with node {other}"
    return found


def _broken_links(facts: Facts) -> list[tuple[int, int]]:
    """Return the pairs of connected voters that cannot reach each other."""
    voters = {*facts.config.voters, *facts.config.voters_outgoing} - facts.missing.keys()
    # A lagging member may not know about the other one yet.
    reporters = voters - facts.lagging.keys()
    return sorted(
        {
            (min(member, other), max(member, other))
            for member in reporters & facts.unreached.keys()
            for other in voters.intersection(facts.unreached[member])
        }
    )


def _majorities(facts: Facts) -> list[tuple[list[int], list[int]]]:
    """Return (all voters, connected voters) for the configuration, or both halves if joint."""
    return [
        (sorted(voters), [v for v in sorted(voters) if v not in facts.missing])
        for voters in (facts.config.voters, facts.config.voters_outgoing)
        if voters
    ]


def _working_leader(facts: Facts) -> int:
    """Return the leader if, as far as this node can tell, it commits entries."""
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


def _commit_blocker(facts: Facts) -> Reason | None:
    """Return why a leader that is connected to a majority cannot commit; None if it can."""
    behind = {member: lag.text for member, lag in facts.lagging.items() if lag.blocks_commits}
    # The leader may reach members that this node does not.
    lost = facts.missing.keys() & facts.unreached.get(facts.leader, facts.missing)
    for voters, _ in _majorities(facts):
        lagging = [voter for voter in voters if voter in behind and voter != facts.leader]
        available, needed = len({*voters} - lost - {*lagging}), majority(len(voters))
        if lagging and available < needed:
            why = [f"node {voter} {behind[voter]}" for voter in lagging]
            why += [f"node {voter} is not reachable" for voter in voters if voter in lost]
            return Reason(
                "no_quorum",
                State.UNHEALTHY,
                f"no quorum: {available} of {len(voters)} voters in sync, {needed} needed; "
                + "; ".join(why),
                "writes wait until a majority has caught up: stop no member, start those that are "
                "down, and follow it with `raftctl progress`",
            )
    if facts.stalled_index:
        return Reason(
            "commit_stalled",
            State.UNHEALTHY,
            f"leader {facts.leader} has not committed entry {facts.stalled_index} for seconds",
            "a majority is connected but does not store entries: `raftctl progress` shows which "
            "members; check their disks and links",
        )
    return None


def _lag_reasons(facts: Facts) -> Iterator[Reason]:
    for member, lag in facts.lagging.items():
        own = member == facts.node_id
        yield Reason(
            "catching_up" if own else "member_lagging",
            State.UNHEALTHY if own else State.DEGRADED,
            f"node {member} {lag.text}",
            "stop no other member until it has caught up; follow it with `raftctl progress`. If "
            "it makes no progress, check its disk and link, and --snapshot-rate on the leader",
        )


def _link_reasons(facts: Facts) -> Iterator[Reason]:
    for one, other in _broken_links(facts):
        yield Reason(
            "link_down",
            State.DEGRADED,
            f"nodes {one} and {other} do not reach each other",
            f"`raftctl status` on nodes {one} and {other} says why; check the firewall and their "
            "addresses",
        )


def _non_member_reason(facts: Facts) -> Reason:
    node, config = facts.node_id, facts.config
    voters = ", ".join(map(str, sorted(config.voters)))
    since = f"since entry {config.config_index} the voters are {voters}"
    if facts.status is MemberStatus.REMOVED:
        return Reason(
            "removed",
            State.UNHEALTHY,
            f"node {node} has been removed from the cluster: {since}",
            "stop this node; to use the host again, add a node with a new id and an empty data "
            "directory",
        )
    if facts.status is MemberStatus.LEFT_OUT:
        return Reason(
            "left_out",
            State.UNHEALTHY,
            f"node {node} is not a member any more: {since}",
            f"add it again, on a member: raftctl member add {node}; or stop it",
        )
    return Reason(
        "joining",
        State.UNHEALTHY,
        f"node {node} waits to be added to a cluster",
        f"on a member: raftctl member add {node}",
    )


def _reasons(facts: Facts, leader: int) -> Iterator[Reason]:
    if not leader:
        yield why_no_leader(facts)
    else:
        yield from _refusal_reasons(facts, leader)
        yield from _lag_reasons(facts)
        yield from _link_reasons(facts)
        for member in facts.incomplete:
            advice = "stop no other member until it has received them again from the leader"
            yield Reason("log_incomplete", State.DEGRADED, f"node {member} {_INCOMPLETE}", advice)
    for member in facts.differing:
        yield Reason(
            "data_differs",
            State.DEGRADED,
            f"the data of node {member} differs from that of node {facts.node_id}",
            "`raftctl verify` compares all members, and says which one to replace",
        )
    for member, why in sorted(facts.missing.items()):
        advice = _remedy(facts, [member]) or (
            f"start node {member}, or check its address and the network; if its data is lost: "
            f"raftctl member replace {member} NEW_ID=HOST:PORT"
        )
        if "certificate" in why:
            advice = (
                "check the clocks of both hosts, and the certificates with `raftctl tls show`; to "
                f"renew one, where the CA's key is: raftctl tls issue {member} --renew"
            )
        text = f"node {member} is not reachable: {why}"
        yield Reason("member_unreachable", State.DEGRADED, text, advice)
    if facts.config.voters_outgoing:
        yield Reason(
            "joint",
            State.DEGRADED,
            f"a membership change is not finished, since entry {facts.config.begin_index}",
            "`raftctl member status` says what it waits for, and how to finish or to undo it",
        )
    if 0 < facts.apply_lag_max < facts.apply_lag:
        yield Reason(
            "apply_lag",
            State.DEGRADED,
            f"{facts.apply_lag} entries are committed and not applied on node {facts.node_id}",
            "it catches up by itself, unless its disk or processor is too slow for the load",
        )
    for what, seconds in facts.expiring.items():
        when = f"expires in {time_left(seconds)}; after that" if seconds > 0 else "has expired:"
        yield Reason(
            "certificate",
            State.DEGRADED,
            f"the {what} of node {facts.node_id} {when} connections are refused",
            f"where the CA's key is: {RENEWAL[what].format(node=facts.node_id)}; copy the "
            "files to this host, then raftctl reload; no restart is needed",
        )


def _refusal_reasons(facts: Facts, leader: int) -> Iterator[Reason]:
    """Report members with a full disk, and whether they stop the cluster's writes."""
    full = facts.refusals
    stopped = leader in full or any(
        len(voters) - sum(v in full for v in voters) < majority(len(voters))
        for voters, _ in _majorities(facts)
    )
    for member, refusal in sorted(full.items()):
        if stopped:
            text = f"writes are refused: on node {member}, {refusal.text}"
            yield Reason("writes_refused", State.READ_ONLY, text, refusal.advice)
        else:
            text = f"node {member} takes no writes: {refusal.text}"
            yield Reason("member_full", State.DEGRADED, text, refusal.advice)


def in_words(missing: Mapping[int, str]) -> str:
    """Format disconnected members with their reasons."""
    return ", ".join(f"{member} ({why})" for member, why in missing.items())


def _remedy(facts: Facts, members: Iterable[int]) -> str:
    """Return the first advice known for any of ``members``; empty if none."""
    return next((facts.remedies[member] for member in members if member in facts.remedies), "")


def _waits_for_all_voters(facts: Facts) -> Reason | None:
    """Return a reason if every connected majority needs a member whose log is incomplete."""
    incomplete = set(facts.incomplete)
    for voters, up in _majorities(facts):
        absent = [voter for voter in voters if voter not in up]
        if absent and len({*up} - incomplete) < majority(len(voters)):
            restricted = [voter for voter in up if voter in incomplete]
            return Reason(
                "log_incomplete",
                State.UNHEALTHY,
                "no leader is elected: "
                + ", ".join(f"node {voter} {_INCOMPLETE}" for voter in restricted)
                + "; the only copy may be on "
                + ", ".join(f"node {voter}" for voter in absent),
                "start all voters; only if one is lost permanently, accept the possible loss: stop "
                "the nodes with such a log, remove incomplete.json from their data directories, "
                "and start them again",
            )
    return None


def why_no_leader(facts: Facts) -> Reason:
    """Return why this node has no leader that commits entries."""
    if facts.status is not MemberStatus.MEMBER:
        return _non_member_reason(facts)
    if facts.unmet:
        waits_for = {peer: facts.missing.get(peer, "connected") for peer in facts.unmet}
        return Reason(
            "first_start",
            State.UNHEALTHY,
            f"a new cluster starts when all its first members have met; missing: "
            f"{in_words(waits_for)}",
            _remedy(facts, facts.unmet)
            or "start the missing members; if this cluster existed before, the data of this node "
            "is lost, or its disk is not mounted: check --data-dir",
        )
    majorities = _majorities(facts)
    without_quorum = [(voters, up) for voters, up in majorities if len(up) < majority(len(voters))]
    if not without_quorum and facts.leader and facts.leader not in facts.missing:
        blocker = _commit_blocker(facts)
        if blocker is not None:
            return blocker
    if not without_quorum and (waiting := _waits_for_all_voters(facts)) is not None:
        return waiting
    if not without_quorum:
        text = f"there is no leader in term {facts.term}"
        if facts.leader in facts.missing:
            text = f"leader {facts.leader} is not reachable: {facts.missing[facts.leader]}"
        return Reason(
            "no_leader",
            State.UNHEALTHY,
            text,
            "an election takes a few seconds; if it does not end, check that every member can "
            "connect to every other: raftctl status on each",
        )
    missing = {
        member: why
        for member, why in sorted(facts.missing.items())
        if any(member in voters for voters, _ in without_quorum)
    }
    gone = ", ".join(map(str, missing))
    joint = len(majorities) == 2
    counts = " and ".join(
        f"{len(up)} of {len(voters)} {name}voters"
        for name, (voters, up) in zip(("new ", "old ") if joint else ("",), majorities, strict=True)
    )
    text = (
        f"no quorum: {counts} reachable, "
        f"{'a majority of each is' if joint else majority(len(without_quorum[0][0]))} needed; "
        f"unreachable: {in_words(missing)}"
    )
    if joint and without_quorum == majorities[:1]:
        return Reason(
            "no_quorum",
            State.UNHEALTHY,
            f"{text}; the new voters of a membership change are down",
            f"undo the change with `raftctl member abort`, or start nodes {gone}",
        )
    return Reason(
        "no_quorum",
        State.UNHEALTHY,
        text,
        _remedy(facts, missing)
        or f"start nodes {gone}; only if a majority is lost permanently, follow raftctl-recover(1)",
    )
