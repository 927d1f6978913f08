"""Compares this node's state with the other members', and finds out who is outvoted.

The digest is a chain, so two members that agree at an index agree at all earlier ones, and two that
differ will differ at all later ones. Therefore comparisons in pairs are enough:

* A state is *confirmed* up to the highest index at which a majority of the voters is known to have
  had its digest; see `raftd.consensus.majority` for who counts.
* A member is *outvoted* if it differs from another at an index that is confirmed for that one, or
  if a majority, whose members may not reach each other, reports one other digest to it.
* Any other difference is a *dispute*: nobody is outvoted, and a person decides. A copy of a
  disputed state inherits the dispute, since it may have no digest in common with the opponent.

A restart, a snapshot or a repair can give a member other digests. So a comparison counts only for
the state that it was made with; only a dispute lasts until the two members agree, or a majority
confirms this one.
"""

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final, NamedTuple

from raft import ProgressState, majority
from raftd.consensus.facts import MemberStatus
from raftd.consensus.loop import RaftLoop
from raftd.consensus.majority import is_majority
from raftd.consensus.tolerance import outvoted_problem
from raftd.state_machine.applier import Applier
from raftd.state_machine.digests import checkpoint_before
from raftd.storage.kvstore import Batch, StoreError
from raftd.storage.standing import ANY_MEMBER, Standing, load_standing, put_standing, save_standing
from raftwire.limits import MEMBERS_MAX
from raftwire.proto.peer_pb2 import Condition, Dispute, Testimony

_HANDOVER_ELECTIONS: Final = 10
"""Election timeouts before a failed transfer is repeated. Each holds up writes for one."""


class _Handover(NamedTuple):
    """The last attempt to let an opponent lead."""

    disputes: Mapping[int, int]
    term: int
    at: float  # Loop time.


@dataclass(slots=True)
class _Witness:
    """Another member: what it has last reported, and how that compared with this node's state."""

    applied: int = 0
    testifies: bool = False  # False if it runs an earlier release, which reports one digest only.
    sources: tuple[int, ...] = (ANY_MEMBER,)
    confirmed: int = 0
    outvoted_at: int = 0
    agreed: int = 0  # The highest index at which its digest was this node's.
    differs_at: int = 0  # The lowest index at which it has another digest; 0: none.
    # The same, but only between the present states of both members.
    contradicts_at: int = 0
    is_wrong: bool = False  # This node knows that a majority contradicts it.
    is_disputed: bool = False  # It reports a dispute, so no majority has its present state.
    still_stores: bool = False  # Its refusal of writes does not keep it from storing entries.
    state_id: int = 0
    digests: Mapping[int, bytes] = field(default_factory=dict)  # Of its last report, by index.

    def contradicts(self, other: "_Witness") -> bool:
        """Return whether the last reports of two members show different states."""
        return any(other.digests.get(at, digest) != digest for at, digest in self.digests.items())

    def is_original(self) -> bool:
        """Return whether its state may be its own result, and not a copy that is still in doubt."""
        is_new = self.testifies and not self.applied
        # An earlier release has kept no record, so the state that it has left may be either.
        return not is_new and self.sources in ((), (ANY_MEMBER,))

    def state_replaced(self, state_id: int) -> None:
        """Forget the comparisons with its former state, except for a dispute."""
        if self.is_wrong or self.outvoted_at:
            self.differs_at = 0
        self.state_id, self.agreed, self.contradicts_at, self.is_wrong = state_id, 0, 0, False


class Witnesses:
    """The comparisons of this node's state with those of the other members.

    Attributes:
        standing: What is stored of them.
        confirmed: The index up to which a majority is known to have this node's state.
        send_reports: Sends each member a report with `testify`, at once.
    """

    def __init__(self, node: RaftLoop, applier: Applier) -> None:
        self._node = node
        self._applier, self._store = applier, applier.log_store
        self.standing = load_standing(self._store)
        # Without a record of this opening, the next start must assume an earlier release's work.
        save_standing(self._store, self.standing)
        self.confirmed = 0
        self._state_id = node.incarnation
        self._witnesses = {k: _Witness(differs_at=at) for k, at in self.standing.disputes.items()}
        self.send_reports: Callable[[], None] = lambda: None
        # While the state is a copy: the other members, and an index at which they were those.
        self._others: set[int] = set()
        self._others_index = 0
        self._asking = False
        self._may_ask_at = 0.0
        self._handover = _Handover({}, 0, 0.0)
        node.cluster.comparisons = self
        node.set_outvoted(self.standing.outvoted_at)

    # --- reports ------------------------------------------------------------------------------

    def testify(self, peer_id: int) -> Testimony:
        """Build this node's part of a report for a member."""
        standing, theirs = self.standing, self._witnesses.get(peer_id, _Witness()).applied
        # Copies count as witnesses once all members agree, so not against a node that was removed.
        is_member = peer_id in self._node.cluster.members.ids()
        testimony = Testimony(
            sources=standing.sources if is_member else (ANY_MEMBER,),
            confirmed=self.confirmed if is_member else 0,
            outvoted_at=standing.outvoted_at,
            wants_reply=self._asking,
            state_id=self._state_id,
        )
        for member, index in standing.disputes.items():
            testimony.disputes.add(member=member, index=index)
        # The member cannot know this node's digests, if it lags, before it has applied as much.
        for index in {theirs, checkpoint_before(theirs), checkpoint_before(self._applier.index)}:
            if (digest := self._applier.digests.at(index)) is not None:
                testimony.digests.add(index=index, digest=digest)
        return testimony

    def ask(self) -> None:
        """Have all members report within a moment, instead of a second."""
        now = self._node.loop.time()
        if now >= self._may_ask_at:
            self._may_ask_at, self._asking = now + self._node.config.heartbeat, True
            self.send_reports()
            self._asking = False

    def heard(self, peer_id: int, report: Condition) -> None:
        """Compare the digests in a member's report, and draw the conclusions."""
        if self._is_removed() and self.standing.disputes:
            return  # The cluster forgets the dispute, so this is its only record.
        witness, testimony = self._witnesses.setdefault(peer_id, _Witness()), report.testimony
        if testimony.state_id != witness.state_id:
            witness.state_replaced(testimony.state_id)
        witness.applied, witness.testifies = report.applied, report.HasField("testimony")
        witness.sources = (
            (*testimony.sources[:MEMBERS_MAX],) if witness.testifies else (ANY_MEMBER,)
        )
        witness.confirmed, witness.outvoted_at = testimony.confirmed, testimony.outvoted_at
        witness.is_disputed, witness.still_stores = bool(testimony.disputes), report.still_stores
        digests = {one.index: one.digest for one in testimony.digests[:3]}
        witness.digests = digests | {report.applied: report.digest}
        differed_at = witness.differs_at
        self._compare(witness, witness.digests)
        if witness.differs_at and not differed_at:
            self._node.log.error("data differs", peer=peer_id, applied=witness.differs_at)
        before = self.standing
        self._confirm(witness)
        for dispute in testimony.disputes[:MEMBERS_MAX]:
            self._inherit(peer_id, witness, dispute)
        self._judge(witness)
        if self.standing is not before or (witness.differs_at and not differed_at):
            self.ask()

    def _compare(self, witness: _Witness, digests: Mapping[int, bytes]) -> None:
        for index in sorted(filter(None, digests)):
            own = self._applier.digests.at(index)
            if own is None:
                continue
            if own != digests[index]:
                witness.differs_at = min(witness.differs_at or index, index)
                witness.contradicts_at = min(witness.contradicts_at or index, index)
                # An earlier release does not say when it has replaced its state.
                witness.agreed = min(witness.agreed, index - 1)
                return
            witness.agreed = max(witness.agreed, index)
            if index >= witness.differs_at:
                witness.differs_at, witness.contradicts_at, witness.is_wrong = 0, 0, False

    def _inherit(self, reporter: int, witness: _Witness, dispute: Dispute) -> None:
        """Take over a reported dispute if this state is a copy of either side, or has lost it."""
        sources, index = self.standing.sources, dispute.index
        own = self._node.id
        may_be_lost = dispute.member == own and own in self._node.cluster.incomplete
        if not (sources or may_be_lost) or index <= self.confirmed:
            return
        is_uncompared = not witness.agreed and witness.applied < self._applier.index
        if may_be_lost:
            opponent = reporter
        elif witness.agreed >= index:
            opponent = dispute.member
        elif is_uncompared and dispute.member in sources and reporter not in sources:
            opponent = reporter  # The source may be down, and unable to tell.
        else:
            return
        if opponent != own and opponent in self._node.raft.prs.progress:
            one = self._witnesses.setdefault(opponent, _Witness())
            if not (one.differs_at or one.outvoted_at) and one.agreed < index:
                one.differs_at = index
                self._node.log.error("data differs", peer=opponent, applied=index)

    # --- conclusions --------------------------------------------------------------------------

    def _is_removed(self) -> bool:
        return self._node.cluster.status is MemberStatus.REMOVED

    def _members(self) -> dict[int, _Witness]:
        members = self._node.raft.prs.progress
        for gone in self._witnesses.keys() - members.keys():
            del self._witnesses[gone]
        return self._witnesses

    def _voter_sets(self) -> list[frozenset[int]]:
        prs = self._node.raft.prs
        halves = (prs.configuration, prs.next_configuration)
        return [frozenset(half.voters) for half in halves if half is not None and half.voters]

    def _confirm(self, reporter: _Witness) -> None:
        """Raise `confirmed` after a report."""
        if not reporter.differs_at or reporter.confirmed < reporter.differs_at:
            self.confirmed = max(self.confirmed, min(reporter.agreed, reporter.confirmed))
        counted = {k: one for k, one in self._members().items() if not one.outvoted_at}
        voter_sets = self._voter_sets()
        own = {} if self.standing.outvoted_at else {self._node.id: self.standing.sources}
        # Other members' reports have been counted when they came.
        for index in sorted({one.agreed for one in counted.values()}, reverse=True):
            if index <= self.confirmed:
                return
            agreeing = {k: one.sources for k, one in counted.items() if one.agreed >= index}
            if index <= reporter.agreed and is_majority(agreeing | own, voter_sets):
                self.confirmed = index

    def _judge(self, reporter: _Witness) -> None:
        """Update the standing after a report."""
        standing, witnesses = self.standing, self._members()
        for one in witnesses.values():
            one.is_wrong |= one.confirmed < one.contradicts_at <= self.confirmed
            if not one.contradicts_at and one.differs_at <= self.confirmed:
                one.differs_at = 0  # A dispute between former states; a majority has this one.
        if index := self._outvoted_by(reporter):
            standing = replace(standing, outvoted_at=standing.outvoted_at or index, repaired_at=0)
        elif self._is_repaired(reporter):
            standing = replace(standing, outvoted_at=0, repaired_at=0)
        disputes = {
            member: standing.disputes.get(member, one.differs_at)
            for member, one in witnesses.items()
            if one.differs_at and not (one.is_wrong or one.outvoted_at or standing.outvoted_at)
        }
        if disputes != standing.disputes:
            standing = replace(standing, disputes=disputes)
        if standing.sources and self._is_settled(standing):
            standing = replace(standing, sources=())
        if standing != self.standing:
            self._change_to(standing)

    def _is_repaired(self, reporter: _Witness) -> bool:
        """Return whether a sound member agrees with the state that a repair has brought."""
        if self._node.failed:
            return False  # Its program's objects may still have the former state.
        return 0 < self.standing.repaired_at <= reporter.agreed and not reporter.outvoted_at

    def _outvoted_by(self, reporter: _Witness) -> int:
        """Return an index at which a majority has the reporter's digest, not this node's; or 0."""
        if reporter.contradicts_at <= self.confirmed:
            return 0
        if reporter.contradicts_at <= reporter.confirmed:
            return reporter.contradicts_at
        for index, digest in sorted(reporter.digests.items()):
            if index > self.confirmed and self._applier.digests.at(index) not in (None, digest):
                agreeing = {
                    member: one.sources
                    for member, one in self._members().items()
                    if one.digests.get(index) == digest and not one.outvoted_at
                }
                if is_majority(agreeing, self._voter_sets()):
                    return index
        return 0

    def _is_settled(self, standing: Standing) -> bool:
        """Return whether the state that this node has copied can no longer be contradicted."""
        if self.confirmed >= standing.copied_at:
            return True
        # A learner that is down counts too: it may be the only sound member.
        others = {*self._node.cluster.members.ids()} - {self._node.id}
        if others != self._others:
            self._others, self._others_index = others, self._applier.index
        # All must know of a removal, or one of them would testify against the removed node.
        index = max(standing.copied_at, self._others_index)
        witnesses = [self._witnesses.get(k, _Witness()) for k in others]
        return not standing.disputes and all(one.agreed >= index for one in witnesses)

    def _change_to(self, standing: Standing) -> None:
        node, before, self.standing = self._node, self.standing, standing
        if standing.outvoted_at != before.outvoted_at:
            if standing.outvoted_at:
                advice = outvoted_problem(node.id, standing.outvoted_at).advice
                node.log.error("outvoted", applied=standing.outvoted_at, advice=advice)
            else:
                node.log.info("repaired", applied=self._applier.index)
            node.set_outvoted(standing.outvoted_at)
            self._may_ask_at = 0.0  # The others must hear of this before a client tells them.
        try:
            save_standing(self._store, standing)
        except StoreError as error:
            node.fail(error)

    def copied(self, batch: Batch, index: int, sources: Collection[int], *, repair: bool) -> None:
        """Note in ``batch``, which replaces the state by a snapshot, where that comes from."""
        self.standing = Standing(
            copied_at=index,
            sources=tuple(sorted(set(sources))),
            outvoted_at=self.standing.outvoted_at,
            repaired_at=max(index, self._applier.index) if repair else self.standing.repaired_at,
        )
        put_standing(batch, self._store, self.standing)
        self.confirmed = 0
        self._state_id = (self._state_id + 1) % 2**64
        for one in self._witnesses.values():
            one.agreed, one.differs_at, one.contradicts_at, one.is_wrong = 0, 0, 0, False

    # --- for health, snapshots and compaction -------------------------------------------------

    def outvoted(self) -> dict[int, int]:
        """Return the outvoted members, this node included, each with the index of a difference."""
        found = {
            member: one.outvoted_at or one.differs_at
            for member, one in self._members().items()
            if one.outvoted_at or one.is_wrong
        }
        own = self.standing.outvoted_at
        return found | {self._node.id: own} if own else found

    def is_older(self, member: int) -> bool:
        """Return whether a member is known to run a release that outvotes nobody."""
        witness = self._witnesses.get(member, _Witness())
        return bool(witness.digests) and not witness.testifies

    def is_contained(self, member: int) -> bool:
        """Return whether a member itself knows that it is outvoted."""
        if member == self._node.id:
            return bool(self.standing.outvoted_at)
        return bool(self._witnesses.get(member, _Witness()).outvoted_at)

    def differing(self) -> list[int]:
        """Return the members that differ from this node without a majority on either side."""
        opponents = self.standing.disputes.keys()
        if opponents and self._is_removed():
            return sorted(opponents)  # One that has left too may have passed its state on.
        return sorted(opponents & self._members())

    def sources_of(self, member: int) -> Collection[int]:
        """Return the members that a member's state was copied from, as far as it is in doubt."""
        if member == self._node.id:
            return self.standing.sources
        return self._witnesses.get(member, _Witness()).sources

    def lineage(self) -> list[int]:
        """Return the sources of a snapshot of this node's state."""
        return sorted({self._node.id, *self.standing.sources})

    def majority(self) -> list[int]:
        """Return the connected members whose state outvotes this node's; none unless a majority."""
        index, reachable = self.standing.outvoted_at, self._node.cluster.reachable
        sound = {
            member: one
            for member, one in self._members().items()
            if reachable(member)
            and one.confirmed >= index
            and not (one.outvoted_at or one.is_disputed)
        }
        # They agreed at that index, but may have come to differ since.
        for first in sound.values():
            alike = {k: one.sources for k, one in sound.items() if not one.contradicts(first)}
            if is_majority(alike, self._voter_sets()):
                return sorted(alike)
        return []

    def is_compared(self, index: int, but: int = 0) -> bool:
        """Return whether the state at ``index`` was compared with all members that keep up.

        If not, they are asked to report. ``but`` is a member that need not be waited for.
        """
        if self.confirmed >= index:
            return True
        facts = self._node.cluster.facts()
        unable = {but, *facts.missing, *facts.lagging, *facts.outvoted}
        if all(
            one.agreed >= index or one.differs_at or not one.testifies or not one.applied
            for member, one in self._members().items()
            if member not in unable
        ):
            return True
        self.ask()
        return False

    def may_send(self, index: int, to: int) -> bool:
        """Return whether this node's state at ``index`` may replace that of member ``to``."""
        if self.standing.outvoted_at:
            return False
        if self.confirmed >= index:
            return True
        receiver = self._witnesses.get(to, _Witness())
        if to in self.standing.disputes and receiver.is_original():
            # Replacing the other side's original would decide the dispute, and hide it.
            self._let_opponent_lead(again=self._quorum_needs(to) and not self._sends_snapshot())
            return False
        if not self.is_compared(index, but=to):
            # A member that is ahead can compare only after a commit, which may need this snapshot.
            return self._quorum_needs(to)
        if not self.differing():
            return True
        if not receiver.digests:
            return self._quorum_needs(to)  # Only its first report tells whether it is new.
        # This may be the wrong side of the dispute. A new node loses nothing by taking it.
        if not receiver.applied or self._quorum_needs(to):
            return True
        self._let_opponent_lead()
        return False

    def _sends_snapshot(self) -> bool:
        members = self._node.raft.prs.progress.values()
        return any(one.state is ProgressState.Snapshot for one in members)

    def _let_opponent_lead(self, *, again: bool = False) -> None:
        """Hand over, once in a dispute: the other side may have the log that a witness needs.

        With ``again`` also after that, because this leader cannot restore the quorum.
        """
        node, disputes, last = self._node, self.standing.disputes, self._handover
        now, term = node.loop.time(), node.raft.term
        has_failed = term == last.term  # While the term of an attempt lasts, nobody has taken over.
        pause = (_HANDOVER_ELECTIONS if has_failed else 1) * node.election_timeout
        if disputes == last.disputes and not ((has_failed or again) and now >= last.at + pause):
            return
        facts = node.cluster.facts()
        able = disputes.keys() - {*facts.lagging, *facts.refusals}
        if not node.raft.lead_transferee and (target := node.cluster.best_successor(able)):
            self._handover = _Handover(disputes, term, now)
            node.log.warning("handing leadership over", to=target, reason="the data differs")
            node.loop.call_soon(partial(node.hand_over, target))  # The core is calling.

    def _quorum_needs(self, member: int) -> bool:
        """Return whether nothing is committed without a member.

        Another one that lags may only have reconnected. It is counted on if the log has its
        entries, unless it stores none and reports why. Silence alone may be a lossy link.
        """
        facts, first = self._node.cluster.facts(), self._store.first_index()
        progress, sync = self._node.raft.prs.progress, self._node.cluster.sync
        without_log = (other for other in facts.lagging if progress[other].next_idx < first)
        storing = {other for other, one in self._witnesses.items() if one.still_stores}
        stuck = filter(sync.is_stuck, facts.refusals.keys() - storing)
        unable = {member, *facts.missing, *without_log, *stuck} - {self._node.id}
        return any(
            member in voters and len(voters - unable) < majority(len(voters))
            for voters in facts.voter_sets
        )

    def log_needed_from(self) -> int:
        """Return the first entry to keep because no snapshot may take its place; 0: none.

        A voter that catches up by the log is a witness, and can end a dispute.
        """
        if not (self.standing.outvoted_at or self.standing.disputes):
            return 0
        others = self._node.cluster.members.voter_ids() - {self._node.id}
        return min((self._witnesses.get(k, _Witness()).applied + 1 for k in others), default=0)
