"""A node's view of its cluster: whether it is a member, and which others it can reach.

A node that a change leaves out while it is down is sent no more entries, so by its own log it would
be a member permanently, and campaign. Therefore members answer the hello of a node that is not in
their configuration with that configuration, and refuse the ids of removed members. That counts if
it is later than the configuration that this node has applied.
"""

from collections.abc import Callable, Collection, Container, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final, NamedTuple, Protocol

from raft import Progress, StateRole
from raft.eraftpb import ConfState, Message, MsgHeartbeat, member_ids
from raftd.consensus.causes import Cause, Problem
from raftd.consensus.context import NodeContext
from raftd.consensus.facts import Facts, MemberStatus
from raftd.consensus.health import (
    outvoted_reason,
    removed_advice,
    voters_after_leaving,
    why_no_leader,
    with_missing,
)
from raftd.consensus.sync import Sync
from raftd.consensus.tolerance import ids_in_prose
from raftd.storage.log_store import BOOTSTRAP_INDEX
from raftwire.errors import AdminError, Code, Outcome

REMOVED_EVENT: Final = "removed from the cluster"

OUTSIDE: Final = frozenset({MemberStatus.LEFT_OUT, MemberStatus.REMOVED})
"""A node with one of these has no part in the cluster any more: it neither campaigns nor serves."""

_DOUBT_SECONDS: Final = 1.0
"""More than a client pauses before its last attempt, which has only the rest of its timeout."""

_ROLES: Final = {
    StateRole.Leader: "leader",
    StateRole.Follower: "follower",
    StateRole.Candidate: "candidate",
    StateRole.PreCandidate: "pre_candidate",
}
ROLES: Final = (*_ROLES.values(), "learner", "joining", "removed")
"""Every role that `ClusterView.role` returns."""


class Position(NamedTuple):
    """The figures of the Raft core at one moment, for readers that must not touch the core."""

    term: int
    first_index: int
    last_index: int
    committed: int
    applied: int
    uncommitted_bytes: int
    read_rounds: int  # Heartbeat rounds made for reads since the start.


class Members(Protocol):
    """The part of `raft.ProgressSet` that only reads; progress is kept on the leader alone."""

    @property
    def awaiting_promotion(self) -> frozenset[int]:
        """The learners that become voters once they have caught up."""

    def ids(self) -> tuple[int, ...]:
        """Return all members in ascending order."""

    def voter_ids(self) -> frozenset[int]:
        """Return the voters, of both halves if the configuration is joint."""

    def learner_ids(self) -> frozenset[int]:
        """Return the members that do not vote."""

    def get(self, node_id: int) -> Progress | None:
        """Return the progress of a member; None if it is none."""

    def iter(self) -> Iterator[tuple[int, Progress]]:
        """Yield each member with its progress."""

    def to_conf_state(self) -> ConfState:
        """Return the configuration as a message."""


class Reports(Protocol):
    """The members' reports of their own condition; see `raftd.duties.conditions`."""

    def refusals(self) -> dict[int, Problem]:
        """Return the members that refuse writes."""

    def unreached(self) -> dict[int, set[int]]:
        """Return for each member the others that it does not reach."""

    def applied(self) -> dict[int, int]:
        """Return the last entry that each other member has reported as applied."""

    def heard_of(self, member: int, since: float) -> bool:
        """Return whether another member has reported after ``since`` that it reaches ``member``."""

    def report_soon(self) -> None:
        """Report to the other members soon: something has changed."""

    def call_roll(self) -> None:
        """As leader, have all members test their links now."""

    def roll_answers(self) -> dict[int, set[int]]:
        """Return for each member that has answered the roll call the others that it has heard."""


class Comparisons(Protocol):
    """The comparisons of the members' data; see `raftd.duties.witnesses`."""

    def differing(self) -> list[int]:
        """Return the members that differ from this node without a majority on either side."""

    def outvoted(self) -> dict[int, int]:
        """Return the outvoted members, this node included, each with the index of a difference."""


class ClusterView:
    """The cluster as one node sees it."""

    def __init__(self, context: NodeContext) -> None:
        self._context = context
        self._raft = context.raft
        self.turned_away = False  # Whether a member has refused this node as a removed one.
        self.has_had_leader = False  # See `Facts.has_had_leader`.
        self.id = context.id
        self.reachable = context.network.reachable
        # A configuration that another member reported, later than the applied one and without this
        # node; None once this node has applied it, or if there is none.
        self.reported_config: ConfState | None = None
        self.outside = False  # Whether `status` is one of `OUTSIDE`, as of the last `update`.
        # On the first start of a cluster, the members that have not accepted this node yet. Until
        # all have, it takes no part: if its disk was lost, one of them knows.
        self.unmet: set[int] = set()
        self.incomplete: set[int] = set()  # Members whose log may lack acknowledged entries.
        self.lost_voters: Sequence[int] = ()  # See `Facts.lost_voters`.
        self.longer_logs: Sequence[int] = ()  # See `Facts.longer_logs`.
        self.quorum_linked = True  # Whether a majority is connected, as of the last `update_links`.
        self.sync = Sync(context)
        self.reports: Reports | None = None
        self.comparisons: Comparisons | None = None
        self.lacking_code: Callable[[], Mapping[int, str]] = dict  # See `CommandChecks`.
        self.is_code_unchecked: Callable[[int], bool] = lambda _: False  # The same.
        self.outvoted_at = 0  # An index at which a majority has contradicted this node; 0: none.
        self.times_outvoted = 0  # Since its start.
        self.future_voters: Collection[int] = ()  # The nodes that a recorded change makes voters.
        # For each voter, the index of the first configuration in which this node saw it vote.
        self.voter_since: dict[int, int] = {}
        self._refusal_named_members = False  # If not, `reported_config` may predate the removal.
        self._linked: set[int] = set()
        self._doubts_leader_until = 0.0  # It has failed a request that gave it enough time.
        self._ignored_leader_until = 0.0  # Until then, an ignored heartbeat shows a live leader.

    @property
    def status(self) -> MemberStatus:
        """Whether this node is a member, by its own log and the reports of others."""
        prs = self._raft.prs
        member = self.id in prs.ids()
        if self.turned_away or (self.id in prs.removed and not member):
            return MemberStatus.REMOVED
        if self.reported_config is not None:
            return MemberStatus.LEFT_OUT
        return MemberStatus.MEMBER if member else MemberStatus.WAITING

    @property
    def has_data(self) -> bool:
        """False while this node waits to be added, or for the first entry of its cluster."""
        if self.unmet or self.applied <= BOOTSTRAP_INDEX:
            return False
        return self.status is not MemberStatus.WAITING

    @property
    def role(self) -> str:
        """This node's role, one of `ROLES`."""
        raft, status = self._raft, self.status
        if status is MemberStatus.REMOVED:
            return "removed"
        role = _ROLES[raft.state]
        if role == "leader":
            return role
        follows = role == "follower"
        if status is MemberStatus.LEFT_OUT or (follows and status is MemberStatus.WAITING):
            return "joining"
        return "learner" if follows and raft.is_learner else role

    @property
    def leader(self) -> int:
        """The leader that this node knows and is connected to; 0: there is none.

        A leader that has died is known by the core until the next election.
        """
        leader_id = self._raft.leader_id
        return leader_id if leader_id == self.id or self.reachable(leader_id) else 0

    @property
    def term(self) -> int:
        """This node's current term."""
        return self._raft.term

    @property
    def last_leader(self) -> int:
        """The leader of that term, connected or not; 0: none is known."""
        return self._raft.leader_id

    @property
    def vote(self) -> int:
        """The node that this one voted for in that term; 0: none."""
        return self._raft.vote

    @property
    def transferee(self) -> int:
        """The node to which this leader is transferring its leadership; 0: none."""
        return self._raft.lead_transferee

    @property
    def promotable(self) -> bool:
        """Whether this node may stand for election."""
        return self._raft.promotable()

    @property
    def applied(self) -> int:
        """The index of the last applied entry."""
        return self._raft.raft_log.applied

    @property
    def applied_in_own_term(self) -> bool:
        """Whether an entry of the current term is applied, and so all those of earlier leaders."""
        log = self._raft.raft_log
        return log.match_term(log.applied, self._raft.term)

    @property
    def members(self) -> Members:
        """The members of the applied configuration."""
        return self._raft.prs

    def unapplied_changes(self) -> list[int]:
        """Return the indexes of the membership changes that are in the log but not applied."""
        return [change.index for change in self._raft.membership_log]

    def configuration(self) -> ConfState:
        """Return the latest configuration that this node has applied or received from a member."""
        return self.reported_config or self._raft.prs.to_conf_state()

    @property
    def lacks_new_members(self) -> bool:
        """Whether this node was refused as removed, but only by nodes that name no members."""
        is_applied = self.id in self._raft.prs.removed
        return self.turned_away and not (self._refusal_named_members or is_applied)

    def position(self) -> Position:
        """Return the term and the indexes of this node's log."""
        raft, log = self._raft, self._raft.raft_log
        return Position(
            term=raft.term,
            first_index=log.first_index(),
            last_index=log.last_index(),
            committed=log.committed,
            applied=log.applied,
            uncommitted_bytes=raft.uncommitted_size,
            read_rounds=raft.read_only.rounds_made,
        )

    def summary(self) -> str:
        """Return role, leader and term in one line, for the service manager's status."""
        raft, role = self._raft, self.role
        if role == "leader":
            what = f"leader of {len(raft.prs.voter_ids())} voters"
        elif raft.leader_id:
            what = f"{role}, node {raft.leader_id} leads"
        else:
            what = f"{role}, no leader"
        joint = ", between two configurations" if raft.prs.is_in_membership_change() else ""
        return f"{what}, term {raft.term}{joint}"

    def removed_by_peer(self, config: ConfState | None) -> bool:
        """A member has refused this node as a removed one; return whether that was not known."""
        if config is not None and self._is_later(config):
            self.reported_config, self._refusal_named_members = config, True
        new, self.turned_away = self.status is not MemberStatus.REMOVED, True
        if new:
            self._warn_removed()
        return new

    def left_out_by_peer(self, config: ConfState) -> bool:
        """A member's configuration does not contain this node; return whether that was not known.

        A node that waits to be added is in no configuration, and knows it.
        """
        if self.id not in self._raft.prs.ids() or not self._is_later(config):
            return False
        self.reported_config = config
        if self.turned_away:
            return False  # That member lags: this node cannot be added again.
        self._context.log.warning(
            "left out of the cluster",
            voters=sorted(config.voters),
            index=config.config_index,
            advice="the change that added it was aborted, or ended without it; add it again",
        )
        return True

    def _is_later(self, config: ConfState) -> bool:
        reported = 0 if self.reported_config is None else self.reported_config.config_index
        return config.config_index > max(self._raft.prs.config_index, reported)

    def configuration_applied(self) -> None:
        """This node has applied a configuration: it may have caught up with the reported one."""
        prs = self._raft.prs
        self.voter_since = {k: self.voter_since.get(k, prs.config_index) for k in prs.voter_ids()}
        if (
            self.reported_config is not None
            and self._raft.prs.config_index >= self.reported_config.config_index
        ):
            self.reported_config = None
        if self.status is MemberStatus.REMOVED and not self.turned_away:
            self._warn_removed()
        if self.reports is not None:
            self.reports.report_soon()

    def _warn_removed(self) -> None:
        differs = bool(self.outvoted_at or self._differing())
        self._context.log.warning(REMOVED_EVENT, advice=removed_advice(differs=differs))

    def _differing(self) -> Sequence[int]:
        return () if self.comparisons is None else self.comparisons.differing()

    def update(self) -> bool:
        """Update `outside`; return whether it has just become true."""
        was, self.outside = self.outside, self.status in OUTSIDE
        return self.outside and not was

    def update_links(self) -> None:
        """Update `quorum_linked`: a majority (of both halves, if joint) must be connected."""
        state = self._raft.prs.to_conf_state()
        self.quorum_linked = all(
            2 * sum(1 for member in voters if member == self.id or self.reachable(member))
            > len(voters)
            for voters in (state.voters, state.voters_outgoing)
            if voters
        )
        linked = {*filter(self.reachable, self._raft.prs.ids())}
        for member in self._linked - linked:
            self.sync.forget(member)
        if linked != self._linked and self.reports is not None:
            self.reports.report_soon()
        self._linked = linked

    def ignored(self, messages: Sequence[Message]) -> None:
        """Note the ignored messages of a non-member: it may lead a later configuration."""
        if any(one.msg_type == MsgHeartbeat and one.term >= self.term for one in messages):
            context = self._context
            self._ignored_leader_until = context.loop.time() + context.config.election_timeout

    def _hears_other_leader(self) -> bool:
        if self.leader:
            return self.leader != self.id
        return self._context.loop.time() < self._ignored_leader_until

    def missing(self) -> dict[int, str]:
        """Return the members that are not connected, each with the reason."""
        return self._disconnected(self._raft.prs.ids())

    def _disconnected(self, among: Collection[int]) -> dict[int, str]:
        return {
            member: self._context.network.why_unreachable(member)
            for member in sorted(among)
            if member != self.id and not self.reachable(member)
        }

    def missing_voters(self) -> dict[int, str]:
        """Return the voters that are not connected, each with the reason."""
        state = self._raft.prs.to_conf_state()
        voters = {*state.voters, *state.voters_outgoing}
        return {member: why for member, why in self.missing().items() if member in voters}

    def reported_applied(self) -> dict[int, int]:
        """Return the last entry that each other member has reported as applied, at any time."""
        return {} if self.reports is None else self.reports.applied()

    def facts(self) -> Facts:
        """Return this node's view of leader and majority, for the health check."""
        missing, reports = self.missing(), self.reports
        pending = {change.kind.name for change in self._raft.membership_log}
        incomplete = self.incomplete.intersection(self._raft.prs.ids()) - missing.keys()
        # A member that has missed the addition of its leader cannot list it as missing.
        names_lost_leader = self.last_leader in missing or self.status is MemberStatus.WAITING
        facts = Facts(
            node_id=self.id,
            term=self._raft.term,
            status=self.status,
            config=self.configuration(),
            leader=self.last_leader if names_lost_leader else self.leader,
            led_by_later_voters=self._hears_other_leader() and self.sync.missed_voters(),
            has_had_leader=self.has_had_leader,
            commits=not self._raft.is_leader() or self._raft.committed_in_own_term(),
            missing=missing,
            lagging=self.sync.lagging(missing),
            unreached={} if reports is None else reports.unreached(),
            refusals={} if reports is None else reports.refusals(),
            differing=self._differing(),
            outvoted=self.outvoted(),
            lacking_code=self.lacking_code(),
            failure=self._context.failure,
            stalled_index=self.sync.stalled_index(),
            # The end of a joint state needs no majority that is not needed already.
            changing=not pending <= {"FINALIZE", "ROLLBACK"},
            finalizing=self.sync.finalizing(),
            rolling_back=self.sync.rolling_back(),
            future_voters=self.future_voters,
            remedies=self._remedies(missing),
            lost_voters=self.lost_voters,
            longer_logs=self.longer_logs,
            only_copies=() if self.leader else self.sync.only_copies(incomplete),
            unmet=tuple(sorted(self.unmet)),
            has_data=self.has_data,
            incomplete=sorted(incomplete),
        )
        halves = self.sync.later_voters()
        return replace(facts, later=self._with_voters(facts, *halves)) if halves else facts

    def _with_voters(self, facts: Facts, new: Collection[int], old: Collection[int] = ()) -> Facts:
        # This node has no links to the voters that it does not know, so the others' links count.
        unheard = (k for k in (*new, *old) if not (self.reports and self.reports.heard_of(k, 0.0)))
        missing = self._disconnected({*facts.missing, *unheard})
        unknown = missing.keys() - facts.missing.keys()
        # An earlier report may omit the new voters only because its sender did not know them yet.
        voters = self.members.voter_ids()
        unreached = {
            k: unknown.union(known) if self.sync.is_furthest(k) else voters.intersection(known)
            for k, known in facts.unreached.items()
        }
        return replace(
            facts,
            config=ConfState(voters=sorted(new), voters_outgoing=sorted(old)),
            missing=missing,
            unreached=unreached,
            remedies=self._remedies(missing),
        )

    def _remedies(self, missing: Collection[int]) -> dict[int, str]:
        return {k: text for k in missing if (text := self._context.network.remedy(k))}

    def outvoted(self) -> dict[int, int]:
        """Return the outvoted members, this node included, each with the index of a difference."""
        return {} if self.comparisons is None else self.comparisons.outvoted()

    def best_successor(self, among: Container[int] | None = None, *, old: bool = False) -> int:
        """Return the sound, connected voter with the longest log, to hand over to; 0 if none.

        Silent voters come last, but count: a leader that was just elected has heard nobody.
        ``among``: only one of these members. If joint, it is a new voter, or an ``old`` one.
        """
        prs = self._raft.prs
        # With a Rollback in the log only the old voters decide, and a new one would not campaign.
        voters = prs.quorum_rule[0 if old else -1] - self.outvoted().keys()
        told = self._raft.lead_transferee  # A second candidate would split the votes.
        candidates = [
            (not progress.is_active, -progress.matched, peer_id != told, peer_id)
            for peer_id, progress in prs.iter()
            if peer_id != self.id
            and peer_id in voters
            and self.reachable(peer_id)
            and (among is None or peer_id in among)
        ]
        return min(candidates)[-1] if candidates else 0

    def not_member_error(self) -> AdminError:
        """Return the refusal of requests that only a member can serve."""
        state = self.configuration()
        voters = ids_in_prose(state.voters)
        return AdminError(
            Code.NOT_MEMBER,
            f"node {self.id} is not a member any more: {voters_after_leaving(self.id, state)}; "
            "the request was not passed on",
            hint="ask a member" if self.id in member_ids(state) else f"ask a member: {voters}",
            details={"voters": voters},
        )

    def outvoted_error(self, outcome: Outcome = Outcome.NOT_APPLIED) -> AdminError:
        """Return the refusal of requests that need this node's data."""
        return outvoted_error(self.id, self.outvoted_at, self.status, outcome)

    def expired_error(self, timeout: float, now: float) -> AdminError:
        """Return the refusal of a request that no leader has received within its timeout."""
        error, leader = self.no_leader_error(), self._raft.leader_id
        is_linked = leader == self.id or (leader and self.reachable(leader))
        heartbeat = self._context.config.heartbeat  # Less is too short to doubt the leader.
        if error.code == Code.NO_LEADER and is_linked:
            if timeout >= heartbeat:
                self._doubts_leader_until = now + heartbeat + _DOUBT_SECONDS
            elif now >= self._doubts_leader_until:
                words = f"the timeout ended before leader {leader} could take the request"
                return AdminError(Code.TIMEOUT, words)
        return error

    def no_leader_error(self) -> AdminError:
        """Return the refusal of a request that no leader has received."""
        facts = self.facts()
        reason = why_no_leader(facts)
        code = (
            Code.NO_QUORUM
            if reason.cause in (Cause.NO_QUORUM, Cause.FIRST_START)
            else Code.NO_LEADER
        )
        text = reason.text
        if reason.cause is Cause.NO_LEADER and self.leader:
            if self.id in facts.lagging:
                text = f"node {self.id} {facts.lagging[self.id].text}"
            elif self.leader == self.id:
                text = f"node {self.id} leads, but could not serve the request in time"
            else:
                text = f"node {self.id} could not pass the request to leader {self.leader}"
        return AdminError(code, text, hint=reason.advice, details=_unreachable(facts.missing))

    def unknown_error(self) -> AdminError:
        """Return the failure of a proposal that a leader has received, with unknown outcome."""
        missing = self.missing_voters()
        text = "the proposal was sent to a leader, but was not applied here in time"
        text = with_missing(text, f"unreachable from node {self.id}", missing)
        return AdminError(Code.TIMEOUT_UNKNOWN, text, details=_unreachable(missing))


def outvoted_error(
    node_id: int,
    index: int,
    status: MemberStatus = MemberStatus.MEMBER,
    outcome: Outcome = Outcome.NOT_APPLIED,
) -> AdminError:
    """Return the refusal of a node that a majority has contradicted at ``index``."""
    reason = outvoted_reason(node_id, index, status)
    return AdminError(
        Code.OUTVOTED,
        reason.text,
        hint=f"ask another member; {reason.advice}",
        outcome=outcome,
        details={"reason": reason.cause, "index": index},
    )


def _unreachable(missing: Mapping[int, str]) -> dict[str, str]:
    return {f"unreachable_{member}": why for member, why in missing.items()}
