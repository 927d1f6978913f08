"""Checks the properties of Raft after every step of a simulated cluster.

The checks do not rely on the code under test. They compare what nodes write, commit, apply and send
with a log of all committed entries (the golden log), a history of configurations, and a model of
the key-value store, which are kept here. The ids of the checks:

I1 one leader in each term. I2 a leader only appends. I3 logs with the same (index, term) are equal.
I4 a leader has all entries committed in earlier terms. I5 all nodes apply the same entries in
order. I6 the commit index never decreases, and committed entries are on the disks of a quorum. I7 a
leader commits only entries of its own term by counting. I8 messages promise only what is on the
disk of the sender; one vote in each term. I9 the match index of a follower is on its disk. I10
configurations: both majorities, one change at a time, the same on all nodes. I11 reads see all
writes acknowledged before. I12 a client key is applied once. I13 snapshots have the golden state.
I14 only documented errors, all limits, valid messages. I15 liveness. I16 replay.
Others have names: no lease expires early; only members lead, raise terms and transfer leadership.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from struct import Struct
from typing import TYPE_CHECKING, Any, Final
from zlib import crc32

from raft import NO_LIMIT, Progress, ProgressState, Raft, RawNode, StateRole
from raft.eraftpb import (
    AddLearnerNode,
    AddNode,
    BeginMembershipChange,
    ConfChange,
    ConfChangeV2,
    ConfState,
    Entry,
    EntryConfChange,
    FinalizeMembershipChange,
    Message,
    MessageType,
    MsgAppend,
    MsgAppendResponse,
    MsgHeartbeat,
    MsgRequestPreVote,
    MsgRequestPreVoteResponse,
    MsgRequestVote,
    MsgRequestVoteResponse,
    MsgSnapshot,
    MsgTimeoutNow,
    RollbackMembershipChange,
)

if TYPE_CHECKING:
    from tests.simulation.engine.node import SimNode

_LEADER: Final = StateRole.Leader
_ORIGIN: Final = Struct(">QQQ")
_CANDIDATE: Final = StateRole.Candidate
_FROM_LEADER: Final = frozenset({MsgAppend, MsgHeartbeat, MsgSnapshot, MsgTimeoutNow})
_EXPLICIT: Final = 2


class Violation(AssertionError):
    """A property was violated."""

    def __init__(self, check: str, text: str) -> None:
        super().__init__(f"{check}: {text}")
        self.check = check
        self.text = text

    def __reduce__(self) -> tuple[type[Violation], tuple[str, str]]:
        return Violation, (self.check, self.text)


# -- Configurations --------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Conf:
    """A configuration: C_old (or the only one), and C_new while joint."""

    voters: frozenset[int]
    learners: frozenset[int]
    new_voters: frozenset[int] | None = None
    new_learners: frozenset[int] = frozenset()
    begin: int = 0
    marked: frozenset[int] = frozenset()
    """Learners that are promoted when they have caught up; while joint, those of C_new."""
    marked_before: frozenset[int] = frozenset()
    """While joint: those of C_old, which a rollback restores."""

    @property
    def joint(self) -> bool:
        """Whether two configurations are in force."""
        return self.new_voters is not None

    def members(self) -> frozenset[int]:
        """Return all members."""
        return self.voters | self.learners | (self.new_voters or frozenset()) | self.new_learners

    def canonical(self) -> tuple[tuple[int, ...], ...]:
        """Return the expected fields of this configuration's `ConfState`."""
        groups: tuple[Iterable[int], ...]
        if self.new_voters is None:
            groups = (self.voters, self.learners, (), (), ())
        else:
            groups = (
                self.new_voters,
                self.new_learners - self.voters,
                self.voters,
                self.new_learners & self.voters,
                self.learners,
            )
        marks = (self.marked, self.marked_before)
        return tuple(tuple(sorted(group)) for group in (*groups, *marks))

    def quorums(self, old_alone: bool = False) -> tuple[frozenset[int], ...]:
        """Return the sets of voters that each need a majority."""
        if self.new_voters is None or old_alone:
            return (self.voters,)
        return (self.voters, self.new_voters)


def canonical_of(state: ConfState) -> tuple[tuple[int, ...], ...]:
    """Return a `ConfState` in the form of `Conf.canonical`."""
    return (
        tuple(state.voters),
        tuple(state.learners),
        tuple(state.voters_outgoing),
        tuple(state.learners_next),
        tuple(state.learners_outgoing),
        tuple(state.awaiting_promotion),
        tuple(state.awaiting_promotion_outgoing),
    )


def has_majority(quorums: Sequence[frozenset[int]], ids: frozenset[int] | set[int]) -> bool:
    """Return whether `ids` has a majority of each set."""
    return all(2 * len(voters & ids) > len(voters) for voters in quorums)


BEGIN, FINALIZE, ROLLBACK, SIMPLE = "begin", "finalize", "rollback", "simple"


def read_change(entry: Entry) -> tuple[str, ConfChange | ConfChangeV2]:
    """Return the kind of a membership entry, and its change."""
    if entry.entry_type == EntryConfChange:
        change = ConfChange.FromString(entry.data)
        kind = {
            int(BeginMembershipChange): BEGIN,
            int(FinalizeMembershipChange): FINALIZE,
            int(RollbackMembershipChange): ROLLBACK,
        }.get(int(change.change_type), SIMPLE)
        return kind, change
    change_v2 = ConfChangeV2.FromString(entry.data)
    if not change_v2.changes:
        return FINALIZE, change_v2
    if change_v2.transition == 0 and len(change_v2.changes) == 1:
        return SIMPLE, change_v2
    return BEGIN, change_v2


def held(entry: Entry) -> bool:
    """Return whether the membership `entry` is a Begin that is not finalized automatically."""
    kind, change = read_change(entry)
    if kind != BEGIN:
        return False
    return change.hold if isinstance(change, ConfChange) else change.transition == _EXPLICIT


def promoted_later(entry: Entry) -> frozenset[int]:
    """Return the learners that the membership `entry` marks for promotion."""
    kind, change = read_change(entry)
    if not isinstance(change, ConfChange):
        return frozenset()
    if kind == BEGIN:
        return frozenset(change.configuration.awaiting_promotion)
    return frozenset((change.node_id,)) if change.promote_when_caught_up else frozenset()


def next_conf(conf: Conf, entry: Entry) -> Conf:
    """Return the configuration after the committed membership `entry`.

    Raises:
        Violation: I10, if no correct leader can have proposed the entry.
    """
    kind, change = read_change(entry)
    if kind in (FINALIZE, ROLLBACK):
        if conf.new_voters is None:
            raise Violation("I10", f"{kind} committed at {entry.index} without a joint state")
        if kind == FINALIZE:
            return Conf(conf.new_voters, conf.new_learners, marked=conf.marked & conf.new_learners)
        return Conf(conf.voters, conf.learners, marked=conf.marked_before)
    if conf.joint:
        raise Violation("I10", f"{kind} committed at {entry.index} while joint")
    if kind == BEGIN and isinstance(change, ConfChange):
        target = change.configuration
        voters, learners = frozenset(target.voters), frozenset(target.learners)
    else:
        singles = change.changes if isinstance(change, ConfChangeV2) else [change]
        now_voters, now_learners = set(conf.voters), set(conf.learners)
        for single in singles:
            now_voters.discard(single.node_id)
            now_learners.discard(single.node_id)
            if single.change_type == AddNode:
                now_voters.add(single.node_id)
            elif single.change_type == AddLearnerNode:
                now_learners.add(single.node_id)
        voters, learners = frozenset(now_voters), frozenset(now_learners)
    if not voters or voters & learners:
        return conf
    marked = (conf.marked | promoted_later(entry)) & learners
    if kind == BEGIN:
        return Conf(conf.voters, conf.learners, voters, learners, entry.index, marked, conf.marked)
    if len(voters ^ conf.voters) > 1:
        raise Violation("I10", f"simple change at {entry.index} replaced more than one voter")
    return Conf(voters, learners, marked=marked)


# -- The model of the key-value store --------------------------------------------------------------


REFUSED: Final = b"refused"
UNKNOWN: Final = b""
"""A result that the model does not know: all nodes must have that of the first one."""
Spec = tuple[str, bytes, bytes, bytes]
"""An operation: kind, key, value, and a further argument.

``put`` and ``cas`` set a key, ``cas`` only if its value is the argument; an empty value deletes it.
``txn`` sets several keys, if the value of the first is the argument. ``grant`` creates a lease with
the key as its name, ``hold`` sets a key with the lease in the argument, ``end`` ends a lease, only
in the term in the argument. ``compact`` deletes history, which only watchers notice.
"""


class KvModel:
    """The key-value store after all committed entries, with the history of each key."""

    def __init__(self) -> None:
        self.index = 1
        self.results: dict[int, bytes] = {}
        """The result of the proposal at each index."""
        self.first: dict[bytes, int] = {}
        """The index of the first entry with each idempotency key."""
        self.placed: dict[tuple[bytes, Spec], int] = {}
        """The same for each operation: clients may use a key for several."""
        self.revisions: list[tuple[int, dict[bytes, bytes]]] = [(0, {})]
        """For each revision, the index of its entry, and its changes; 1 is the empty store."""
        self.leases: dict[bytes, set[bytes]] = {}
        """The keys of each lease."""
        self.promised: dict[bytes, float] = {}
        """The time until which each lease lasts, as measured by its client."""
        self._ended: set[bytes] = set()
        self._times: dict[bytes, list[int]] = {}
        self._values: dict[bytes, list[bytes]] = {}

    def value(self, key: bytes, index: int) -> bytes:
        """Return the value of `key` after the entry at `index`; empty: none."""
        times = self._times.get(key)
        if times is None:
            return b""
        position = bisect_right(times, index)
        return self._values[key][position - 1] if position else b""

    def state(self, index: int) -> dict[bytes, bytes]:
        """Return all keys and values after the entry at `index`."""
        found = {key: self.value(key, index) for key in sorted(self._times)}
        return {key: value for key, value in found.items() if value}

    def sessions(self, index: int) -> dict[bytes, int]:
        """Return the index of the first entry of each idempotency key that is known at `index`."""
        return {key: first for key, first in self.first.items() if first <= index}

    def apply(self, index: int, term: int, session: bytes, op: Spec | None, now: float) -> None:
        """Apply an operation at `index`, unless it was applied before."""
        self.index = index
        if op is None:
            return
        if session:
            first = self.first.setdefault(session, index)
            placed = self.placed.setdefault((session, op), index)
            if first != index:
                # The operation is repeated, or the key was used for another operation.
                self.results[index] = self.results[first] if placed == first else REFUSED
                return
        self.results[index], changes = self._carry_out(term, op, now)
        # Deleting a key that does not exist changes nothing.
        changes = {key: value for key, value in changes.items() if value or self.value(key, index)}
        if changes:
            self.revisions.append((index, changes))
        for key, value in changes.items():
            self._times.setdefault(key, []).append(index)
            self._values.setdefault(key, []).append(value)

    def _carry_out(self, term: int, op: Spec, now: float) -> tuple[bytes, dict[bytes, bytes]]:
        kind, key, value, other = op
        if kind == "compact":
            return UNKNOWN, {}
        if kind == "grant":
            self.leases[key] = set()
            return b"yes", {}
        if kind == "hold":
            if other not in self.leases:
                return REFUSED, {}
        elif kind == "end":
            if key not in self.leases or int(other) not in (0, term):
                return REFUSED, {}
            self.check_lease(key, now, self.promised[key])
            self._ended.add(key)
            return b"yes", dict.fromkeys(self.leases.pop(key), b"")
        keys = key.split()
        if kind in ("cas", "txn") and self.value(keys[0], self.index) != other:
            return b"no", {}
        for held in self.leases.values():
            held.difference_update(keys)
        if kind == "hold":
            self.leases[other].add(key)
        return b"yes", dict.fromkeys(keys, value)

    def renewed(self, lease: bytes, now: float, until: float) -> None:
        """Note that a client was promised its lease `until` this time."""
        if lease in self._ended:
            self.check_lease(lease, now, until)
        self.promised[lease] = max(self.promised[lease], until)

    @staticmethod
    def check_lease(lease: bytes, now: float, until: float) -> None:
        """Check that a lease that ended `now` was not promised for longer."""
        if now < until:
            raise Violation("lease", f"lease {lease!r} ends {until - now:.0f} ms too early")


# -- One node --------------------------------------------------------------------------------------


class NodeView:
    """The checker's model of one node's log and role."""

    __slots__ = (
        "applied",
        "base",
        "chain",
        "committed",
        "conf",
        "conf_index",
        "confs",
        "lead_term",
        "loaded_at",
        "matched",
        "progress_states",
        "promised_term",
        "promised_vote",
        "state",
        "term",
        "terms",
        "transferee",
    )

    def __init__(self) -> None:
        # The entry at index i has chain[i - base]; chain[0] is the last entry of the snapshot.
        self.base = 0
        self.chain: list[int] = [0]
        self.terms: list[int] = [0]
        self.confs: list[tuple[int, str]] = []
        self.committed = 0
        self.applied = self.loaded_at = 0
        self.term = 0
        self.state = StateRole.Follower
        self.transferee = 0
        self.lead_term = 0
        self.matched: dict[int, tuple[Progress, int]] = {}
        self.progress_states: dict[int, ProgressState] = {}
        self.conf = Conf(frozenset(), frozenset())
        self.conf_index = 0
        # Term and vote in messages that were sent; kept across restarts.
        self.promised_term = 0
        self.promised_vote = 0

    @property
    def last(self) -> int:
        """Index of the last entry."""
        return self.base + len(self.chain) - 1

    def chain_at(self, index: int) -> int | None:
        """Return the chain value at `index`; None if it is not in the log."""
        position = index - self.base
        return self.chain[position] if 0 <= position < len(self.chain) else None

    def term_at(self, index: int) -> int:
        """Return the term at `index`; -1 if it is not in the log."""
        position = index - self.base
        return self.terms[position] if 0 <= position < len(self.terms) else -1


def _bucket(length: int) -> int:
    """Return the largest of 1, 2, 4 and 8 that is not above `length`."""
    return min(8, 1 << length.bit_length() - 1)


def mix(previous: int, entry: Entry) -> int:
    """Return the chain value of `entry`: a hash of it and of all entries before it."""
    return hash(
        (previous, entry.term, int(entry.entry_type), crc32(entry.data), crc32(entry.context))
    )


Decode = Callable[[Entry], tuple[bytes, Spec | None]]
"""Returns (client key, operation) of an entry; (b"", None) if it is not of a client."""


class Checker:
    """Checks a cluster step by step; raises `Violation`.

    Args:
        conf: The first configuration of the cluster, at index 1.
        decode: Returns the operation of an entry.
    """

    def __init__(self, conf: Conf, decode: Decode) -> None:
        self._decode = decode
        self.model = KvModel()
        self.nodes: dict[int, SimNode] = {}
        self.views: dict[int, NodeView] = {}
        self.leaders: dict[int, int] = {}
        self.leader_loaded_at = 0
        """The last entry that some leader had from its disk or a snapshot, and did not apply."""
        self.votes: dict[tuple[int, int], int] = {}
        # (index, term) -> chain: logs with the same entry are equal up to it.
        self._chains: dict[tuple[int, int], int] = {(1, 1): 1}
        # The golden log: all committed entries, from index 1.
        self.golden_chain: list[int] = [0, 1]
        self.golden_term: list[int] = [0, 1]
        self.golden_entries: list[Entry | None] = [None, None]
        self.golden_time: list[float] = [0.0, 0.0]
        """The time at which each entry was committed."""
        self._committed_in: dict[int, int] = {}
        self.conf_points: list[int] = [0]
        self.confs: list[Conf] = [conf]
        self._conf_states: dict[int, tuple[tuple[int, ...], ...]] = {0: conf.canonical()}
        self._digests: dict[int, bytes] = {}
        self._machines: dict[int, bytes] = {}
        # Origins of entries: of committed ones, and of those reported to clients as not applied.
        self._origins: set[bytes] = set()
        self._denied: set[bytes] = set()
        self._joint_since_term = 0
        self.forced: set[tuple[int, int]] = set()
        """(node, term) of campaigns for rollback, which need C_old only."""
        self.counters: dict[str, int] = {}
        self.caps_may_shrink = False
        """Whether the limit of a window may have been lowered below its content."""

    def count(self, name: str, by: int = 1) -> None:
        """Count an event that a campaign should cover."""
        self.counters[name] = self.counters.get(name, 0) + by

    # -- The golden log ------------------------------------------------------------------------

    @property
    def committed(self) -> int:
        """The highest index that any node has committed."""
        return len(self.golden_chain) - 1

    @property
    def conf(self) -> Conf:
        """The configuration after all committed entries."""
        return self.confs[-1]

    def conf_at(self, index: int) -> tuple[int, Conf]:
        """Return the configuration at `index`, after the index of the entry that created it."""
        position = bisect_right(self.conf_points, index) - 1
        return self.conf_points[position], self.confs[position]

    # -- Starts and crashes --------------------------------------------------------------------

    def started(self, node: SimNode, raw: RawNode[Any], applied: int) -> None:
        """Check a node that has started from its disk."""
        old = self.views.get(node.id)
        view = self.views[node.id] = NodeView()
        raft = raw.raft
        if old is not None:
            view.promised_term, view.promised_vote = old.promised_term, old.promised_vote
        if raft.term < view.promised_term or (
            raft.term == view.promised_term
            and view.promised_vote
            and raft.vote != view.promised_vote
        ):
            raise Violation(
                "I8",
                f"node {node.id} restarted in term {raft.term}, vote {raft.vote}, after it "
                f"had sent term {view.promised_term}, vote {view.promised_vote}",
            )
        log = raft.raft_log
        base = log.first_index() - 1
        view.base = base
        view.terms = [log.term(base)]
        view.chain = [self._chain_of(base, view.terms[0], node.id) if base else 0]
        if log.last_index() > base:
            self._extend(node.id, view, log.entries(base + 1))
        view.committed = log.committed
        if view.committed > self.committed or (
            view.committed
            and view.committed >= base
            and view.chain_at(view.committed) != self.golden_chain[view.committed]
        ):
            raise Violation(
                "I6",
                f"node {node.id} restarted with commit {view.committed}, "
                "which differs from the committed entries",
            )
        view.term = raft.term
        view.applied = view.loaded_at = applied
        if applied:
            view.conf_index, view.conf = self.conf_at(applied)
            self._compare_conf(node.id, view, raft.prs.to_conf_state())
        self._watch_elections(node, raft)

    def _watch_elections(self, node: SimNode, raft: Any) -> None:
        """Check every leader when it is elected, as it may be deposed in the same step.

        The loop of the daemon processes many messages at a time. The messages of such a leader are
        still sent, which is correct.
        """
        become_leader = raft.become_leader

        def seen() -> None:
            # Entries that are not written yet are unknown here. Only a single voter is elected so
            # early; it is checked after the step.
            known = not raft.raft_log.unstable_entries()
            become_leader()
            if known:
                self._became_leader(node, self.views[node.id])

        raft.become_leader = seen

    def _chain_of(self, index: int, term: int, node_id: int) -> int:
        chain = self._chains.get((index, term))
        if chain is None:
            raise Violation("I3", f"node {node_id} holds ({index}, {term}), which no leader wrote")
        return chain

    def stopped(self, node: SimNode) -> None:
        """Forget the entries that a node lost in a crash: it may write others in their place.

        If the term of an entry was not durable, no other node has seen the entry (I8 checks this).
        """
        view = self.views.get(node.id)
        if view is None:
            return
        term, _ = node.durable_vote()
        # It may have crashed in the step in which it was elected, before it was checked.
        for unseen in range(term + 1, max(view.term, view.lead_term) + 1):
            if self.leaders.get(unseen) == node.id:
                del self.leaders[unseen]
        for position in range(len(view.terms) - 1, 0, -1):
            if view.terms[position] <= term or self.leaders.get(view.terms[position]):
                break
            self._chains.pop((view.base + position, view.terms[position]), None)

    # -- Its log -------------------------------------------------------------------------------

    def persisted(
        self, node: SimNode, entries: Sequence[Entry], snapshot: tuple[int, int] | None
    ) -> None:
        """Check a `snapshot` (index, term) and `entries` that a node writes."""
        view = self.views[node.id]
        if snapshot is not None:
            index, term = snapshot
            if index > self.committed or self.golden_term[index] != term:
                raise Violation(
                    "I13", f"node {node.id} installs a snapshot at ({index}, {term}), not committed"
                )
            if index < view.applied:
                raise Violation(
                    "I13", f"node {node.id} applied {view.applied}, then a snapshot at {index}"
                )
            same = view.chain_at(index) == self.golden_chain[index]
            conflict = index <= view.last and not same
            self.count("snapshot_over_conflict" if conflict else "snapshot_to_lagging_node")
            view.base = index
            view.chain, view.terms = [self.golden_chain[index]], [term]
            view.confs = []
        if entries:
            raft = node.raft
            first = entries[0].index
            if first <= view.last:
                if view.lead_term == raft.term and raft.state is _LEADER:
                    raise Violation(
                        "I2", f"leader {node.id} of term {raft.term} replaces its entry {first}"
                    )
                if first <= view.committed:
                    raise Violation(
                        "I6", f"node {node.id} replaces entry {first}, commit {view.committed}"
                    )
                if first <= view.base:
                    raise Violation("I3", f"node {node.id} replaces entry {first} of its snapshot")
                self.count("conflict_truncated")
                self.count(f"conflict_length_{_bucket(view.last - first + 1)}")
                keep = first - view.base
                del view.chain[keep:]
                del view.terms[keep:]
                if view.confs and view.confs[-1][0] >= first:
                    view.confs = [found for found in view.confs if found[0] < first]
                    self.count("conf_entry_truncated")
            self._extend(node.id, view, entries)

    def _extend(self, node_id: int, view: NodeView, entries: Sequence[Entry]) -> None:
        chains, chain, terms = self._chains, view.chain, view.terms
        previous, index = chain[-1], view.last
        for entry in entries:
            index += 1
            if entry.index != index:
                raise Violation(
                    "I3", f"node {node_id} has entry {entry.index} at the place of {index}"
                )
            previous = mix(previous, entry)
            key = (index, entry.term)
            known = chains.setdefault(key, previous)
            if known != previous:
                raise Violation(
                    "I3", f"node {node_id}: another log ends with the same {key} (index, term)"
                )
            chain.append(previous)
            terms.append(entry.term)
            if entry.entry_type:
                view.confs.append((index, read_change(entry)[0]))

    # -- Its role and commit index -------------------------------------------------------------

    def observe(self, node: SimNode, stored_only: bool = False) -> None:
        """Compare the state of a node with its state at the last call.

        With `stored_only` the node has processed messages whose entries are not written yet. Their
        commit index is checked when the entries are written.
        """
        view = self.views[node.id]
        raft = node.raft
        state = raft.state
        if raft.term != view.term:
            if raft.term < view.term:
                raise Violation("I8", f"node {node.id} returns to term {raft.term}")
            view.term = raft.term
            view.matched, view.progress_states = {}, {}
            if state is _CANDIDATE and view.state is _CANDIDATE:
                self.count("split_vote")
        if raft.lead_transferee != view.transferee or state is not view.state:
            self._count_role(view, raft)
        log = raft.raft_log
        committed = log.committed
        if stored_only:
            unstable = log.unstable
            known = view.committed if unstable.snapshot is not None else unstable.offset - 1
            committed = max(view.committed, min(committed, known))
        if state is _LEADER:
            if view.lead_term != raft.term:
                self._became_leader(node, view)
            if committed != view.committed:
                self._committed(node, view, committed)
            self._check_progress(node, view)
            limited = raft.uncommitted.limit != NO_LIMIT
            if limited and not stored_only and node.world.settings.mode != "engine":
                self._check_uncommitted(node)
        elif committed != view.committed:
            self._committed(node, view, committed)

    def _count_role(self, view: NodeView, raft: Raft[Any]) -> None:
        state, before = raft.state, view.state
        if state is not before:
            self.count(f"role_{before.name}_{state.name}")
            if before is _LEADER:
                if view.last > view.committed:
                    self.count("leader_lost_with_uncommitted_tail")
                if raft.id not in view.conf.voters | (view.conf.new_voters or frozenset()):
                    self.count("leader_removed")
                if view.transferee:
                    self.count("transfer_done")
        elif raft.lead_transferee:
            self.count("transfer_begun")
        elif view.transferee:
            self.count("transfer_given_up")
        view.state, view.transferee = state, raft.lead_transferee

    def _became_leader(self, node: SimNode, view: NodeView) -> None:
        raft = node.raft
        term = raft.term
        view.lead_term = term
        self.leader_loaded_at = max(self.leader_loaded_at, view.loaded_at)
        view.matched = {}
        other = self.leaders.setdefault(term, node.id)
        if other != node.id:
            raise Violation("I1", f"nodes {other} and {node.id} both lead term {term}")
        self.count("leader_elected")
        need = max((last for won, last in self._committed_in.items() if won < term), default=0)
        if need > view.base and view.chain_at(need) != self.golden_chain[need]:
            raise Violation(
                "I4", f"node {node.id} leads term {term} without the entry {need} committed before"
            )
        voted = {node.id}
        for peer in self.views:
            if self.votes.get((peer, term)) == node.id:
                voted.add(peer)
        if not has_majority(self._quorums(node, view, term), voted):
            raise Violation(
                "I10" if view.conf.joint else "I1",
                f"node {node.id} leads term {term} by the votes of {sorted(voted)} in {view.conf}",
            )
        if view.conf.joint:
            self.count("elected_joint")

    def _quorums(self, node: SimNode, view: NodeView, term: int) -> tuple[frozenset[int], ...]:
        conf = view.conf
        if not conf.joint:
            return conf.quorums()
        # A rollback counts from when it is appended, which may be before it is written.
        unwritten = node.raft.raft_log.unstable_entries()
        old_alone = (
            any(kind == ROLLBACK and index > conf.begin for index, kind in view.confs)
            or any(e.entry_type and read_change(e)[0] == ROLLBACK for e in unwritten)
            or (node.raft.state is _LEADER and (node.id, term) in self.forced)
        )
        return conf.quorums(old_alone)

    def _committed(self, node: SimNode, view: NodeView, committed: int) -> None:
        if committed < view.committed:
            raise Violation(
                "I6", f"node {node.id} lowers its commit index from {view.committed} to {committed}"
            )
        if committed > view.last:
            raise Violation(
                "I6", f"node {node.id} commits {committed}, but its log ends at {view.last}"
            )
        golden = self.golden_chain
        known = len(golden) - 1
        low = max(view.committed, view.base)
        for index in range(low + 1, min(committed, known) + 1):
            if view.chain[index - view.base] != golden[index]:
                raise Violation("I5", f"node {node.id} commits another entry at {index}")
        if committed > known:
            if view.last < committed or view.base > known:
                raise Violation("I6", f"node {node.id} commits {committed}, which it does not have")
            self._extend_golden(node, view, known, committed)
        view.committed = committed

    def _extend_golden(self, node: SimNode, view: NodeView, known: int, committed: int) -> None:
        raft = node.raft
        if view.chain_at(known) != self.golden_chain[known]:
            raise Violation("I5", f"node {node.id} commits {committed} on another log")
        term = view.term_at(committed)
        # It may have been deposed in the same step, after the commit.
        led = view.lead_term
        if led not in (raft.term, term):
            raise Violation("I6", f"node {node.id} commits {committed} before any leader does")
        if term != led:
            raise Violation(
                "I7", f"leader {node.id} of term {led} commits {committed} of term {term}"
            )
        durable = {
            peer_id for peer_id, peer in self.nodes.items() if peer.has_durably(committed, term)
        }
        quorums = self._quorums(node, view, led)
        if not has_majority(quorums, durable):
            raise Violation(
                "I10" if view.conf.joint else "I6",
                f"leader {node.id} commits ({committed}, {term}), which only {sorted(durable)} "
                f"have on disk, in {view.conf}",
            )
        if view.term_at(known + 1) != term:
            self.count("commit_of_older_term")
        if view.conf.joint:
            self.count("commit_joint" if len(quorums) > 1 else "commit_by_old_alone")
        entries = node.log_entries(known + 1, committed)
        for entry in entries:
            index = entry.index
            self.golden_chain.append(view.chain[index - view.base])
            self.golden_term.append(entry.term)
            self.golden_entries.append(entry)
            self.golden_time.append(node.world.time)
            if entry.entry_type:
                self._golden_conf(entry, led)
                self.model.apply(index, led, b"", None, 0.0)
            else:
                self._golden_origin(entry)
                self.model.apply(index, entry.term, *self._decode(entry), node.world.time)
        self._committed_in[led] = max(self._committed_in.get(led, 0), committed)

    def _golden_origin(self, entry: Entry) -> None:
        origin = entry.context[1:25]
        if origin:
            if origin in self._denied:
                raise Violation(
                    "I12",
                    f"entry {entry.index} is committed, but was reported as not applied",
                )
            self._origins.add(origin)

    def denied(self, node_id: int, incarnation: int, sequence: int) -> None:
        """Check a proposal that was reported to its client as not applied."""
        origin = _ORIGIN.pack(node_id, incarnation, sequence)
        if origin in self._origins:
            raise Violation(
                "I12",
                f"node {node_id} reports proposal {sequence} as not applied, but it is",
            )
        self._denied.add(origin)

    def _golden_conf(self, entry: Entry, term: int) -> None:
        before = self.confs[-1]
        conf = next_conf(before, entry)
        self.count(f"conf_{read_change(entry)[0]}")
        if conf.joint:
            self._joint_since_term = term
        elif before.joint and term != self._joint_since_term:
            self.count("joint_left_by_another_leader")
        if conf != before:
            self.conf_points.append(entry.index)
            self.confs.append(conf)

    def _check_progress(self, node: SimNode, view: NodeView) -> None:
        raft = node.raft
        seen = view.matched
        states = view.progress_states
        for peer_id, progress in raft.prs.progress.items():
            matched = progress.matched
            now = progress.state
            if states.get(peer_id) is not now:
                if peer_id in states:
                    self.count(f"progress_{states[peer_id].name}_{now.name}")
                states[peer_id] = now
            known, before = seen.get(peer_id, (progress, 0))
            if matched and (matched != before or known is not progress):
                if matched < before and known is progress:
                    raise Violation(
                        "I9", f"leader {node.id}: match index of {peer_id} decreases to {matched}"
                    )
                seen[peer_id] = (progress, matched)
                self._check_matched(node, view, peer_id, matched)
            if progress.ins.count > progress.ins.cap and not self.caps_may_shrink:
                raise Violation("I14", f"leader {node.id}: window of {peer_id} above its limit")

    def _check_uncommitted(self, node: SimNode) -> None:
        """Check that uncommitted entries are within `Config.max_uncommitted_size`.

        The first proposal may have any size. Changes of membership do not count, as the leader
        proposes some itself. The daemon proposes several entries at once and is not checked.
        """
        raft, log = node.raft, node.raft.raft_log
        cap, sizes = raft.uncommitted.limit, []
        if log.last_index() > log.committed:
            sizes = [
                len(entry.data)
                for entry in log.entries(log.committed + 1, NO_LIMIT)
                if entry.term == raft.term and entry.data and not entry.entry_type
            ]
        if sum(sizes[1:]) > cap:
            raise Violation("I14", f"leader {node.id}: {sum(sizes)} uncommitted bytes, above {cap}")

    def _check_matched(self, node: SimNode, view: NodeView, peer_id: int, matched: int) -> None:
        peer = self.nodes.get(peer_id)
        if peer is None:
            raise Violation(
                "I9", f"leader {node.id}: match index of {peer_id}, which does not exist"
            )
        if peer.disk_term() > node.raft.term:
            return  # It follows a later leader, and may have truncated its log.
        if matched <= view.base:
            term = self.golden_term[matched] if matched <= self.committed else -1
        else:
            term = view.term_at(matched)
        if term < 0 or not peer.has_durably(matched, term):
            raise Violation(
                "I9",
                f"leader {node.id} of term {node.raft.term} has match index {matched} "
                f"for {peer_id}, whose disk does not have that entry",
            )

    # -- Applied entries -----------------------------------------------------------------------

    def applied(self, node: SimNode, entry: Entry, result: bytes | None) -> None:
        """Check an applied `entry`; `result`: that of the state machine for a proposal."""
        view = self.views[node.id]
        index = entry.index
        if index != view.applied + 1:
            raise Violation("I5", f"node {node.id} applies {index} after {view.applied}")
        if index > self.committed or index > view.committed:
            raise Violation("I5", f"node {node.id} applies {index}, which is not committed")
        if view.chain_at(index) != self.golden_chain[index]:
            raise Violation("I5", f"node {node.id} applies another entry at {index}")
        golden = self.golden_entries[index]
        assert golden is not None
        if entry is not golden and (entry.data != golden.data or entry.term != golden.term):
            raise Violation("I5", f"node {node.id} applies other bytes at {index}")
        view.applied = index
        if result is not None:
            self.result(node, index, result)

    def result(self, node: SimNode, index: int, result: bytes) -> None:
        """Check the result of the proposal at `index`."""
        if self.model.results.get(index) == UNKNOWN:
            self.model.results[index] = result
        if result != self.model.results.get(index):
            raise Violation(
                "I12",
                f"node {node.id} answers {result!r} at {index}, "
                f"the model {self.model.results.get(index)!r}",
            )

    def conf_applied(self, node: SimNode, index: int, state: ConfState) -> None:
        """Check the configuration `state` of a node after the membership entry at `index`."""
        view = self.views[node.id]
        conf_index, conf = self.conf_at(index)
        view.conf_index, view.conf = conf_index, conf
        self._compare_conf(node.id, view, state)
        known = self._conf_states.setdefault(index, canonical_of(state))
        if known != canonical_of(state):
            raise Violation("I10", f"nodes have different configurations at {index}")
        view.confs = [found for found in view.confs if found[0] > index]

    def _compare_conf(self, node_id: int, view: NodeView, state: ConfState) -> None:
        if canonical_of(state) != view.conf.canonical():
            raise Violation(
                "I10",
                f"node {node_id} is in {canonical_of(state)} after {view.conf_index}, "
                f"but should be in {view.conf.canonical()}",
            )
        if view.conf.joint and state.begin_index != view.conf.begin:
            raise Violation("I10", f"node {node_id} lost the index {view.conf.begin} of the Begin")

    def snapshot_installed(self, node: SimNode, index: int, state: ConfState) -> None:
        """Check a node that has installed a snapshot at `index`."""
        view = self.views[node.id]
        view.applied = view.loaded_at = index
        view.committed = max(view.committed, index)
        view.conf_index, view.conf = self.conf_at(index)
        self._compare_conf(node.id, view, state)
        self.count("snapshot_installed")

    def state_is(self, node_id: int, index: int, state: dict[bytes, bytes]) -> None:
        """Check the state machine of a node, or of a snapshot, at `index`."""
        if state != self.model.state(index):
            raise Violation(
                "I13",
                f"node {node_id}: the state at {index} is {state}, "
                f"it should be {self.model.state(index)}",
            )

    def sessions_are(self, node_id: int, index: int, known: set[bytes]) -> None:
        """Check the idempotency keys in the state of a node at `index`."""
        expected = self.model.sessions(index)
        if known != expected.keys():
            raise Violation(
                "I12",
                f"node {node_id}: the client keys at {index} differ from the model's by "
                f"{sorted(known ^ expected.keys())[:5]}",
            )

    def machine_is(self, node_id: int, index: int, digest: bytes) -> None:
        """Check that the digest of the state machine at `index` is the same on all nodes."""
        if self._machines.setdefault(index, digest) != digest:
            raise Violation(
                "I13", f"node {node_id}: its state at {index} differs from that of others"
            )

    def digest_is(self, node_id: int, index: int, digest: bytes) -> None:
        """Check that another digest of the state at `index` is the same on all nodes."""
        if self._digests.setdefault(index, digest) != digest:
            raise Violation(
                "I13", f"node {node_id}: its digest at {index} differs from that of others"
            )

    # -- Sent messages -------------------------------------------------------------------------

    def sent(self, node: SimNode, m: Message) -> None:
        """Check a message that a node sends."""
        msg_type = m.msg_type
        term = m.term
        if not term:
            return
        view = self.views[node.id]
        disk_term, disk_vote = node.durable_vote()
        if msg_type == MsgRequestPreVote or (
            msg_type == MsgRequestPreVoteResponse and not m.reject
        ):
            return  # These have a term that the node has not entered.
        if m.reject:
            self.count(f"rejected_{MessageType.Name(msg_type)}")
        if term > disk_term:
            raise Violation(
                "I8",
                f"node {node.id} sends term {term} (message type {msg_type} to {m.to}), "
                f"but has {disk_term} on disk",
            )
        if term > view.promised_term:
            view.promised_term, view.promised_vote = term, 0
        if msg_type == MsgRequestVote:
            self._vote(node.id, view, term, node.id, disk_term, disk_vote)
        elif msg_type == MsgRequestVoteResponse:
            if not m.reject:
                self._vote(node.id, view, term, m.to, disk_term, disk_vote)
        elif msg_type == MsgAppendResponse:
            if not m.reject and m.index:
                self._acknowledged(node, view, m)
        elif msg_type in _FROM_LEADER:
            if self.leaders.get(term) != node.id:
                raise Violation("I1", f"node {node.id} sends messages of a leader in term {term}")
            if msg_type == MsgTimeoutNow:
                self._handed_over(node, view, m.to)
            elif len(m.entries) > 1:
                self._check_size(node, m)

    def _check_size(self, node: SimNode, m: Message) -> None:
        """Check that a message of several entries is within `Config.max_size_per_msg`."""
        cap = node.raft.max_msg_size
        if cap != NO_LIMIT and sum(len(e.SerializeToString()) for e in m.entries) > cap:
            raise Violation(
                "I14", f"leader {node.id}: {len(m.entries)} entries to {m.to} above {cap} bytes"
            )

    def _handed_over(self, node: SimNode, view: NodeView, to: int) -> None:
        """Check that the target of a transfer is a voter with all entries (thesis 3.10)."""
        if node.raft.term != view.lead_term or node.raft.state is not _LEADER:
            return
        target = self.nodes.get(to)
        position = bisect_right(self.conf_points, view.conf_index) - 1
        # The next configuration may have been applied after the message was created.
        may = frozenset().union(
            *(
                voters
                for c in self.confs[max(0, position - 1) : position + 1]
                for voters in c.quorums()
            )
        )
        if target is None or to not in may:
            raise Violation(
                "I10", f"leader {node.id} transfers leadership to {to}, which is no voter"
            )
        if target.disk_term() <= node.raft.term and not target.has_durably(
            view.last, view.term_at(view.last)
        ):
            raise Violation(
                "I14", f"leader {node.id} transfers leadership to {to}, which lacks entries"
            )

    def _vote(
        self, node_id: int, view: NodeView, term: int, to: int, disk_term: int, disk_vote: int
    ) -> None:
        if disk_term == term and disk_vote != to:
            raise Violation(
                "I8", f"node {node_id} votes for {to} in term {term}, but has {disk_vote} on disk"
            )
        known = self.votes.setdefault((node_id, term), to)
        if known != to:
            raise Violation("I8", f"node {node_id} votes for {known} and {to} in term {term}")
        if view.promised_term == term:
            view.promised_vote = to

    def _acknowledged(self, node: SimNode, view: NodeView, m: Message) -> None:
        if node.raft.term != m.term:
            return  # The message was delayed, and the log may have been truncated since.
        term = view.term_at(m.index) if m.index > view.base else 0
        if m.index > view.base and (term < 0 or not node.has_durably(m.index, term)):
            raise Violation(
                "I8", f"node {node.id} acknowledges {m.index}, which its disk does not have"
            )
