"""Keeps the loss of acknowledged entries on one disk from spreading to the cluster.

Raft assumes that a voter still has every entry that it acknowledged. A node that has dropped the
unreadable end of its WAL cannot know that: a lost sector looks like a torn write. Its log is
*incomplete* until it has caught up with a leader. Until then it follows as usual, but helps to
elect a candidate, itself included, only if

* the candidate's log ends after all that can have been dropped, or
* all the candidate's voters have reported where their logs end, and none ends after the
  candidate's. Then every entry that any of them still has is kept, so a cluster whose members
  are all incomplete after a power cut elects a leader.

The only voter has no peer to ask, so it records when it lets others vote (`storage.growth`). The
node also commits no entry on a heartbeat's word alone: it may have lost the entries that replaced
that one.

A loss that nothing reveals can still elect a leader without committed entries. A member that has
them stops, instead of acknowledging that leader's log or answering reads by its indexes. Members
with old copies of their data count the terms again, so entries of equal terms are compared too.
"""

from collections.abc import Iterable, Iterator, Set
from contextlib import contextmanager
from typing import Final, NamedTuple

from raft import Compacted, MessageRefused
from raft.eraftpb import (
    AddNode,
    ConfChange,
    Message,
    MsgAppend,
    MsgHeartbeat,
    MsgReadIndexResp,
    MsgRequestPreVote,
    MsgRequestPreVoteResponse,
    MsgRequestVote,
    MsgRequestVoteResponse,
    MsgSnapshot,
)
from raftd.consensus.cluster_view import ClusterView
from raftd.consensus.context import NodeContext
from raftd.consensus.reads import is_own_request
from raftd.storage.growth import Growth, load_growth, save_growth
from raftd.storage.identity import IdentityError
from raftd.storage.incomplete import SIDE_INCOMPLETE, load_incomplete, mark_incomplete
from raftd.storage.kvstore import KeyValueStore
from raftwire.errors import SORT_OUT, in_lines
from raftwire.limits import MEMBERS_MAX
from raftwire.proto.peer_pb2 import LogReport

_REQUESTS: Final = frozenset({MsgRequestVote, MsgRequestPreVote})
_VOTES: Final = frozenset({MsgRequestVoteResponse, MsgRequestPreVoteResponse})
_FROM_LEADER: Final = frozenset({MsgAppend, MsgSnapshot, MsgReadIndexResp})

_NO_TERM: Final = -1


class LogsDiverged(IdentityError):
    """The leader has committed other entries than this node has."""


class _Place(NamedTuple):
    """A place in a log. The greater of two ends is the more up to date (Raft 5.4.1)."""

    term: int
    number: int


class LostEntries:
    """Examines messages before the core steps them; see the module."""

    def __init__(self, context: NodeContext, cluster: ClusterView) -> None:
        self._context = context
        self._cluster = cluster
        self._raft = context.raft
        self._kv: KeyValueStore
        self.settled_term = _NO_TERM
        """Messages of this term need no `admits`: the log is complete, and is that leader's."""
        self._continued_term = _NO_TERM  # Its leader's appends have reached the commit index.
        self._committed_at_start = self._raft.raft_log.committed
        self._lost_term = 0  # The last term of which entries may be missing.
        # A log that reaches this place has all that may be missing; None if this log is complete.
        self._enough: _Place | None = None
        # While this log is incomplete: where the peers' logs end, and the voters that they report.
        self._ends: dict[int, _Place] = {}
        self._voters_of: dict[int, set[int]] = {}
        self._last_entries: dict[int, _Place] = {}  # As members report them, also if complete.
        # While it is incomplete: the last heartbeat's term, and the commit index that it claims.
        self._claimed = _Place(0, 0)
        self._disproof = ""  # Why this log is known to differ from that leader's up to there.
        self._growth: Growth | None = None
        self._was_only_voter = False  # In the last configuration that `note_growth` has seen.
        self._aborts = 0  # How many callers are within `without_new_voters`.
        self._raft.may_lead_alone = self._may_lead_alone

    def load(self, kv: KeyValueStore) -> None:
        """Read whether the stored log is incomplete, before the node starts. Blocks."""
        self._kv, self._growth = kv, load_growth(kv)
        self._was_only_voter = self._raft.prs.configuration.voters == {self._context.id}
        term = load_incomplete(kv, self._raft.term)
        if term is not None:
            self._lost_term, self._enough = term, _Place(term + 1, 0)
            self._cluster.incomplete.add(self._context.id)
            self._show_lost_voters()
            self._context.log.warning("log may be incomplete", term=term)

    def proven_lost(self, term: int) -> None:
        """The leader of ``term`` has shown that entries are missing: remember it for a restart."""
        mark_incomplete(self._kv, term)

    def tick(self) -> None:
        """End the restriction once the durable log has all that may have been missing."""
        raft, log = self._raft, self._raft.raft_log
        if self._enough is not None:
            installing = log.persisted < log.first_index() - 1
            if installing or self._place(log.persisted) < self._enough:
                self._show_lost_voters()
                return
            self._kv.side_delete(SIDE_INCOMPLETE)
            self._enough, self._cluster.lost_voters, self._cluster.longer_logs = None, (), ()
            self._cluster.incomplete.discard(self._context.id)
            self._context.log.info("log is complete", index=log.persisted)
            if self._cluster.reports is not None:
                self._cluster.reports.report_soon()
        is_compared = raft.term == self._continued_term or raft.leader_id == self._context.id
        if self.settled_term != raft.term and is_compared and raft.committed_in_own_term():
            self.settled_term = raft.term

    def note_growth(self, flushed: int = 0) -> None:
        """Record the entry by which other nodes vote, if this one has voted alone. Blocks.

        Call it before a Finalize is acknowledged, before a peer is told that a change is committed,
        and before a configuration is used.

        Args:
            flushed: The last index of a finished flush that the core does not know of yet.
        """
        raft, own = self._raft, {self._context.id}
        is_only_voter = raft.prs.configuration.voters == own
        may_grow, self._was_only_voter = self._was_only_voter or is_only_voter, is_only_voter
        if not may_grow or self._lost_voters():
            return
        added = {index: ids for index, ids in self._committed_additions().items() if ids != own}
        voters = set(raft.prs.voter_ids()).union(*added.values())
        if voters == own:
            return
        # A Finalize that a power cut tears was never acknowledged, and must not prevent an abort.
        durable = max(flushed, raft.raft_log.persisted)
        ends = [index for index in self._context.unapplied("FINALIZE") if index <= durable]
        committed = max(raft.prs.config_index, raft.raft_log.first_index() - 1, *added)
        last = self._place(max([committed, *ends]))
        growth = Growth(*last, sorted(voters), *self._place(committed))
        # A node that catches up passes earlier growths again.
        if self._growth is None or growth[:2] > self._growth[:2]:
            self._growth = growth
            save_growth(self._kv, growth)

    def _committed_additions(self) -> dict[int, frozenset[int]]:
        """Return the voters that committed, unapplied entries name, by index."""
        log, found = self._raft.raft_log, {}
        for change in self._raft.membership_log:
            voters = change.ids - change.learners - {0}
            if voters and change.index <= log.committed:
                (entry,) = log.slice(change.index, change.index + 1)
                is_begin = change.kind.name == "BEGIN"
                if is_begin or ConfChange.FromString(entry.data).change_type == AddNode:
                    found[change.index] = voters
        return found

    def _lost_growth(self) -> _Place | None:
        """Return the recorded entry if this incomplete log does not reach it."""
        if self._enough is None or self._growth is None:
            return None
        place = _Place(self._growth.term, self._growth.entry)
        return place if self._place(self._raft.raft_log.last_index()) < place else None

    def _named_growth(self) -> _Place | None:
        """Return the committed entry of the record if this incomplete log has it, or has lost it.

        A new voter may lack its commit even after this node has learned that again. After a
        compaction the last compacted entry stands for it: every longer log has that one too.
        """
        log, growth = self._raft.raft_log, self._growth
        if self._enough is None or growth is None:
            return None
        place = _Place(growth.committed_term, growth.committed_entry)
        if place.number < log.first_index():
            return self._place(log.first_index() - 1)
        is_lost = self._place(log.last_index()) < place
        return place if is_lost or log.match_term(place.number, place.term) else None

    def _lost_voters(self) -> list[int]:
        """Return the voters of a recorded entry that this incomplete log does not reach."""
        return self._growth.voters if self._growth and self._lost_growth() else []

    def _commit_growth(self, peer_id: int, growth: _Place) -> None:
        """Commit an entry whose commit the only voter has lost: no leader can tell of it."""
        if peer_id in self._raft.prs.progress:
            # This also ends a campaign, whose votes were admitted for the former voters.
            self._raft.maybe_commit_by_vote(Message(commit=growth.number, commit_term=growth.term))
            self._context.schedule()

    def _reported_end(self, peer_id: int, report: LogReport) -> _Place:
        """Return the end of a peer's log that a candidate must reach."""
        end, growth = _Place(report.term, report.index), self._named_growth()
        last = _Place(report.last_term, report.last_index)
        if not (self._growth and growth and end < growth <= last):
            return end
        if end.number >= self._growth.committed_entry:
            return end  # It knows of the growth, and lacks only the commit of compacted entries.
        if last.term > growth.term and self._place(self._raft.raft_log.last_index()) < growth:
            return end  # That term may have replaced the entry.
        # A voter can be elected once it has heard of the commit.
        return last if peer_id in self._growth.voters else growth

    def _show_lost_voters(self) -> None:
        """Tell health which nodes an election waits for, beyond the voters that it knows."""
        self._cluster.longer_logs = self.longer_logs() if self.aborts_alone() else ()
        named = self._voters() - self._raft.prs.voter_ids()
        self._cluster.lost_voters = sorted(named.union(self._lost_voters()) - {self._context.id})

    def awaits_new_voters(self) -> bool:
        """Return whether electing this node may need the voters of a Begin that is not applied."""
        kinds = [change.kind.name for change in self._raft.membership_log]
        return kinds == ["BEGIN"] and bool(self._cluster.incomplete)

    def aborts_alone(self) -> bool:
        """Return whether an abort would elect this incomplete log without any other vote."""
        is_only_voter = self._raft.prs.configuration.voters == {self._context.id}
        return self._enough is not None and is_only_voter

    def longer_logs(self) -> list[int]:
        """Return the peers that have reported a log with writes that this one may have lost."""
        own = self._place(self._raft.raft_log.last_index())
        return sorted(peer_id for peer_id, end in self._ends.items() if end > own)

    def has_longer_rival(self) -> bool:
        """Return whether this incomplete log must leave an election to a connected old voter."""
        if self._enough is None:
            return False
        own = self._place(self._raft.raft_log.last_index())
        rivals = filter(self._cluster.reachable, self._raft.prs.configuration.voters)
        return own < self._enough and any(self._ends.get(rival, own) > own for rival in rivals)

    def longest_first(self, members: Iterable[int]) -> list[int]:
        """Sort members by the ends of their logs; an unknown one counts as equal to this log."""
        own = self._place(self._raft.raft_log.last_index())
        return sorted(members, key=lambda member: self._last_entries.get(member, own), reverse=True)

    def risks_writes(self, term: int) -> bool:
        """Return whether finishing a peer's Rollback of ``term`` here could discard lost writes."""
        if not self.aborts_alone():
            return False
        return bool(self.longer_logs() or self._possible_holders(term) - self._ends.keys())

    def _possible_holders(self, term: int) -> set[int]:
        """Return the peers whose logs the only old voter compares with a Rollback of ``term``.

        Absent voters count only if a later leader may have overruled it, and taken writes.
        """
        voters = self._voters() | self._raft.prs.voter_ids() if term < self._lost_term else ()
        return {*voters, *self._ends} - {self._context.id}

    @contextmanager
    def without_new_voters(self) -> Iterator[None]:
        """Let the old voters decide this node's election alone, because it will roll back."""
        self._aborts += 1
        self.voters_changed()
        try:
            yield
        finally:
            self._aborts -= 1
            self.voters_changed()

    def voters_changed(self) -> None:
        """This node has begun to count by other voters; incomplete peers go by its report."""
        if self._cluster.incomplete and self._cluster.reports is not None:
            self._cluster.reports.report_soon()

    # --- reports ------------------------------------------------------------------------------

    def report(self) -> LogReport:
        """Build this node's report."""
        log = self._raft.raft_log
        # Uncommitted entries of a node that cannot be elected must not block all candidates.
        end = self._place(log.last_index() if self._is_electable() else log.committed)
        ends = self._context.unapplied("ROLLBACK")
        rollback = self._place(ends[-1]) if ends else _Place(0, 0)
        # Several old voters have the writes themselves, and those of 0.3.0 would wait for this log.
        if ends and len(self._voters_after(rollback)) == 1:
            # Its leader can have committed any earlier entry since it sent the Rollback.
            end = max(end, self._place(rollback.number - 1))
        growth = self._named_growth() or _Place(0, 0)
        config = self._raft.prs.to_conf_state()
        finalize_term, finalize_index = self._cluster.sync.own_finalize()
        return LogReport(
            finalize_term=finalize_term,
            finalize_index=finalize_index,
            applied_voters=config.voters,
            applied_voters_outgoing=config.voters_outgoing,
            growth_term=growth.term,
            growth_index=growth.number,
            last_term=log.last_term(),
            last_index=log.last_index(),
            rollback_term=rollback.term,
            rollback_index=rollback.number,
            term=end.term,
            index=end.number,
            voters=sorted(self._voters()),
            incomplete=self._enough is not None,
        )

    def _is_electable(self) -> bool:
        """Return whether this node may campaign, now or once it has applied its addition.

        The leader counts a new voter's acknowledgements however far that node lags in applying.
        """
        has_left = self._cluster.outside and not self._holds_removal()
        if self._context.id in self._raft.prs.deciding_voters() and not has_left:
            return True
        return any(
            self._context.id in voters and self._kind_after(index) != "ROLLBACK"
            for index, voters in self._committed_additions().items()
        )

    def _holds_removal(self) -> bool:
        """Return whether this node was refused as removed, and may have helped to commit that."""
        return self._cluster.turned_away and bool(self._context.unapplied("FINALIZE"))

    def must_finish_removal(self) -> bool:
        """Return whether this removed node campaigns, because the voters may wait for its log.

        Those that accept its connection have not applied the removal. Without a quorum of them it
        could only raise the term.
        """
        prs = self._raft.prs
        linked = {self._context.id, *filter(self._cluster.reachable, prs.voter_ids())}
        return self._holds_removal() and prs.has_quorum(linked)

    def _commit_removal(self) -> None:
        """As a remaining voter, commit a Finalize that former voters have applied.

        They do not campaign, and their votes name no commit. They also refuse the connections of a
        removed voter, whose longer log could then block the election for good.
        """
        raft, sync = self._raft, self._cluster.sync
        term, index = sync.own_finalize()
        if index <= raft.raft_log.committed or not (former := sync.former_voters(index)):
            return
        if self._enough is not None and self._may_regain_entries(former.keys()):
            return
        latest = _Place(*max(former.values()))
        if raft.raft_log.match_term(latest.number, latest.term):
            raft.maybe_commit_by_vote(Message(commit=index, commit_term=term))
            self._context.schedule()

    def _may_regain_entries(self, former: Set[int]) -> bool:
        """Return whether a leaving voter may still bring back what this incomplete log has lost."""
        prs = self._raft.prs
        if prs.has_quorum(prs.voter_ids() - former):
            return True  # The others may have committed the lost entries, and can elect a holder.
        # The former voters refuse only a removed holder. One that stays as a learner gets votes.
        demoted = set(prs.to_conf_state().learners_next) - {self._context.id}
        if not demoted <= self._ends.keys():
            return True
        # Voters with incomplete logs, and those of 0.3.0, vote for no shorter one than this.
        longest = max((self._ends[k] for k in prs.voter_ids() & self._ends.keys()), default=None)
        return any(self._ends[k] == longest for k in demoted.intersection(self.longer_logs()))

    def _kind_after(self, index: int) -> str:
        """Return the kind of the next unapplied membership entry; "" if there is none."""
        return next((one.kind.name for one in self._raft.membership_log if one.index > index), "")

    def _voters_after(self, rollback: _Place) -> frozenset[int]:
        """Return the voters that a Rollback restores. The changes before it are committed."""
        prs, added = self._raft.prs, self._committed_additions()
        old, new = prs.configuration.voters, (prs.next_configuration or prs.configuration).voters
        for change in self._raft.membership_log:
            if change.index >= rollback.number:
                break
            if change.kind.name == "BEGIN":
                new = change.ids - change.learners - {0}
            elif change.kind.name == "FINALIZE":
                old = new
            elif change.kind.name == "SIMPLE":
                old = old | change.ids if change.index in added else old - change.ids
        return old

    def heard(self, peer_id: int, report: LogReport) -> None:
        """Record a peer's report."""
        # The election does not wait for a learner, so its copy may still be replaced.
        if report.growth_term and self._context.id in report.voters:
            self._commit_growth(peer_id, _Place(report.growth_term, report.growth_index))
        if peer_id in self._raft.prs.progress:
            self._last_entries[peer_id] = _Place(report.term, report.index)
            self._cluster.sync.heard_log(peer_id, report)
            self._commit_removal()
        if self._has_space_for(peer_id):
            self._ends[peer_id] = self._reported_end(peer_id, report)
            self._voters_of[peer_id] = set(report.voters[: 2 * MEMBERS_MAX])
        if self._enough is not None and peer_id == self._raft.leader_id:
            self._compare_with_claim(report.term, _Place(report.term, report.index))
        if report.incomplete and peer_id in self._raft.prs.progress:
            self._cluster.incomplete.add(peer_id)
        else:
            self._cluster.incomplete.discard(peer_id)

    def _has_space_for(self, peer_id: int) -> bool:
        """Return whether to remember a peer's log. A peer can claim any id."""
        if self._enough is None:
            return False
        is_known = peer_id in self._ends or peer_id in self._raft.prs.progress
        return is_known or len(self._ends) < MEMBERS_MAX

    def _voters(self) -> set[int]:
        """Return the nodes whose acknowledgements can have committed entries of this log."""
        # Learners may be down for good. One that votes until the change is among the other ids.
        named = [change.ids - change.learners for change in self._raft.membership_log]
        if self._aborts and self.awaits_new_voters():
            named = []
        # In a rollback only the old voters decide: each quorum so far has had a majority of them.
        # An entry that ends a joint change names no node, which reads as 0.
        return set(self._raft.prs.deciding_voters()).union(*named, self._lost_voters()) - {0}

    def _place(self, index: int) -> _Place:
        return _Place(self._raft.raft_log.term(index), index)

    # --- messages -----------------------------------------------------------------------------

    def withhold_appends(self, messages: Iterable[Message]) -> list[Message]:
        """Return the messages that may leave, and let the core await no answer to the others."""
        allowed = []
        for message in messages:
            if self.may_send(message):
                allowed.append(message)
            elif progress := self._raft.prs.get(message.to):
                progress.ins.reset()  # A heartbeat would free only one message of a full window.
                progress.resume()
        return allowed

    def may_send(self, message: Message) -> bool:
        """Return False for entries that follow a learner's promotion, but come without its commit.

        Their acknowledgement could commit them, while the learner would still leave them out of
        its reports. The core sends them again. After a Begin, the old voters have them too.
        """
        if message.msg_type != MsgAppend or message.to in self._raft.prs.voter_ids():
            return True
        last = message.index + len(message.entries)
        return not any(
            change.kind.name == "SIMPLE" and message.commit < change.index < last
            for change in self._raft.membership_log
            if message.to in change.ids
        )

    def admits(self, message: Message) -> bool:
        """Return whether the core may step a message.

        Raises:
            LogsDiverged: The node must stop.
        """
        kind, raft = message.msg_type, self._raft
        if kind in _FROM_LEADER:
            is_current = message.term > raft.term or (
                message.term == raft.term and raft.leader_id in (0, message.from_)
            )
            return not is_current or self._admits_from_leader(message)
        if self._enough is None:
            return True
        if kind == MsgHeartbeat:
            self._withhold_commit(message)
            return True
        own = self._place(raft.raft_log.last_index())
        if kind in _VOTES:
            return message.reject or self._may_lead(self._context.id, own, self._enough)
        if kind in _REQUESTS:
            return self._admits_request(message, own, self._enough)
        return True

    def _admits_request(self, request: Message, own: _Place, enough: _Place) -> bool:
        """Return whether the core may answer a candidate. A rejection carries the commit index."""
        end = _Place(request.log_term, request.index)
        # Earlier releases send no reports, but their requests say where their logs end.
        if request.from_ not in self._voters_of and self._has_space_for(request.from_):
            self._ends[request.from_] = end
        if end < own or self._may_lead(request.from_, end, enough):
            return True  # The core rejects a log that ends before its own.
        if request.commit < self._raft.prs.config_index:
            # The candidate still counts voters that have left, and those may never report here.
            request.log_term = request.index = 0  # So that the core rejects it.
            return True
        return False

    def _withhold_commit(self, heartbeat: Message) -> None:
        """Take the commit index out of a heartbeat, unless that entry is surely the leader's.

        The leader sends the index alone, because this node has acknowledged that entry.
        """
        log, commit = self._raft.raft_log, heartbeat.commit
        if heartbeat.term < self._raft.term or not log.committed < commit <= log.last_index():
            return
        if self._disproof and heartbeat.term == self._claimed.term:
            raise MessageRefused(self._disproof, data_lost=True)
        if log.term(commit) != heartbeat.term:
            self._claimed, self._disproof = _Place(heartbeat.term, commit), ""
            heartbeat.commit = log.committed

    def _compare_with_claim(self, term: int, place: _Place) -> None:
        """Note if the leader of ``term`` counts an entry as stored here that differs."""
        log = self._raft.raft_log
        is_claimed = term == self._claimed.term and place.number <= self._claimed.number
        if (
            is_claimed
            and place.number > log.committed
            and not log.match_term(place.number, place.term)
        ):
            self._disproof = (
                f"it has entry {place.number} of term {place.term}, which this node once"
                " acknowledged, but this log has an earlier one in its place"
            )

    def _may_lead_alone(self) -> bool:
        if self._enough is None:
            return True
        own = self._place(self._raft.raft_log.last_index())
        return self._may_lead(self._context.id, own, self._enough)

    def _may_lead(self, candidate: int, end: _Place, enough: _Place) -> bool:
        if end >= enough:
            return True
        # The dropped entries may have changed the voters, so those of the candidate count.
        voters = self._voters_of.get(candidate) or self._voters()
        if voters == {self._context.id} and candidate not in voters:  # It has a stranded Rollback.
            voters = self._possible_holders(end.term)
        if (growth := self._lost_growth()) and end < growth:  # The candidate lacks it too.
            voters = voters.union(self._lost_voters())
        others = voters - {candidate, self._context.id}
        return all(voter in self._ends and self._ends[voter] <= end for voter in others)

    def _admits_from_leader(self, message: Message) -> bool:
        places = list(_places(message))
        if not all(each.number and 0 < each.term <= message.term for each in places):
            return True  # It names the start of the log, or the core refuses it.
        place = next(filter(self._contradicts, places), None) or self._other_entry(message)
        if place is not None:
            if message.msg_type != MsgAppend or place.number <= message.commit:
                raise self._diverged(message.from_, place)
            # A deposed leader may send this too, so it proves nothing. But the core would
            # acknowledge it without comparing.
            return False
        if message.msg_type == MsgReadIndexResp and self._misses_committed(message):
            raise self._diverged(message.from_, places[0], "no more than entry")
        if message.msg_type == MsgAppend and places[-1].number >= self._raft.raft_log.committed:
            self._continued_term = message.term
        if self._enough is not None and message.msg_type == MsgAppend:
            self._compare_with_claim(message.term, places[0])
        same_leader = message.term == self._lost_term and message.msg_type != MsgReadIndexResp
        if self._enough is not None and same_leader:
            # It continues after all that it counts as acknowledged by this node.
            self._enough = min(self._enough, _Place(message.term, places[-1].number))
        return True

    def _contradicts(self, place: _Place) -> bool:
        """Return whether a log with this entry cannot contain this node's committed entries."""
        log = self._raft.raft_log
        if place.number > log.committed:
            return place.term < log.term(log.committed)
        try:
            return place.term != log.term(place.number)
        except Compacted:
            return place.term > log.term(log.first_index() - 1)

    def _other_entry(self, message: Message) -> _Place | None:
        """Return the last entry of a message that is committed here, if its proposer differs."""
        log = self._raft.raft_log
        for entry in reversed(message.entries):
            if log.first_index() <= entry.index <= log.committed:
                (own,) = log.slice(entry.index, entry.index + 1)
                return None if own.context == entry.context else _Place(entry.term, entry.index)
        return None

    def _misses_committed(self, answer: Message) -> bool:
        """Return whether a read's index is below what was committed before it was requested.

        A leader whose log is compacted sends no entry to compare. An answer to an earlier process
        proves nothing.
        """
        return answer.index < self._committed_at_start and any(
            is_own_request(self._context, entry.data) for entry in answer.entries
        )

    def _diverged(self, leader: int, place: _Place, what: str = "entry") -> LogsDiverged:
        committed = self._place(self._raft.raft_log.committed)
        return LogsDiverged(
            in_lines(
                f"leader {leader} has committed {what} {place.number} in term {place.term}, which"
                f" contradicts this node's log, committed up to entry {committed.number} of term"
                f" {committed.term}: other members have lost acknowledged writes, and this node"
                " may have the only copy",
                SORT_OUT,
            )
        )


def _places(message: Message) -> Iterator[_Place]:
    """Yield the entries of a leader's log that one of its messages reveals, in order."""
    if message.msg_type == MsgSnapshot:
        yield _Place(message.snapshot.metadata.term, message.snapshot.metadata.index)
    elif message.msg_type == MsgReadIndexResp:
        # A leader confirms reads only once its commit index is in its own term.
        yield _Place(message.term, message.index)
    else:
        yield _Place(message.log_term, message.index)
        for entry in message.entries:
            yield _Place(entry.term, entry.index)
