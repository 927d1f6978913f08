"""A node's view of the members: their configuration, joint or not, and their progress."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Set
from operator import attrgetter

from raft.eraftpb import ConfState
from raft.errors import (
    Exists,
    NoPendingMembershipChange,
    NotExists,
    ViolatesContract,
)
from raft.logger import Logger, WithLogger
from raft.progress.configuration import Configuration
from raft.progress.progress import Progress
from raft.progress.quorum import (
    CandidacyStatus,
    QuorumRule,
    all_have_quorum,
    committed_by,
    committed_by_groups,
    votes_decide,
)

_MATCHED = attrgetter("matched")


class ProgressSet:
    """The `Progress` of all members, and the one or two majorities that decide.

    While a membership change is joint, `configuration` is C_old and `next_configuration` is C_new;
    otherwise `next_configuration` is None.

    It logs nothing; `logger` is accepted because the crate takes one.

    Source: raft-rs ``ProgressSet``.
    """

    def __init__(self, logger: Logger | None = None) -> None:
        self.progress: dict[int, Progress] = {}
        """By id, in ascending order."""
        self.configuration = Configuration()
        self.next_configuration: Configuration | None = None
        self.auto_leave = False
        """Whether the leader ends the joint state by itself."""
        self.begin_index = 0
        """Index of the applied entry that made the cluster joint; 0 when it is not."""
        self.by_v2 = False
        """Whether a ConfChangeV2 made the cluster joint, so that an empty one has to end it."""
        self.config_index = 0
        """Index of the last entry that changed the configuration."""
        self.awaiting_promotion: frozenset[int] = frozenset()
        """Learners that are to become voters when they have caught up."""
        self.awaiting_promotion_outgoing: frozenset[int] = frozenset()
        """While joint: the learners of C_old that awaited promotion before the change began."""
        self.removed: frozenset[int] = frozenset()
        """Ids that have left and may not return: their log and vote may be gone."""
        self.successor = 0
        """The requested leader after the joint state; 0 for any."""
        self.group_commit = False
        self._old_alone = False
        self.quorum_rule: QuorumRule = (frozenset(),)
        """The voter sets of which each needs its own majority."""
        self._ids: tuple[int, ...] = ()

    @classmethod
    def with_capacity(cls, voters: int, learners: int) -> ProgressSet:
        """Return a new set."""
        return cls()

    @classmethod
    def new(cls) -> ProgressSet:
        """Return a new set."""
        return cls()

    with_logger = WithLogger(lambda progress_set, logger: None)

    # -- Members -----------------------------------------------------------------------------

    def ids(self) -> tuple[int, ...]:
        """Return all ids in ascending order."""
        return self._ids

    def voter_ids(self) -> frozenset[int]:
        """Return the voters; while joint, those of either configuration."""
        if self.next_configuration is None:
            return self.configuration.voters
        return self.configuration.voters | self.next_configuration.voters

    def learner_ids(self) -> frozenset[int]:
        """Return the members that vote in neither half of the configuration."""
        if self.next_configuration is None:
            return self.configuration.learners
        both = self.configuration.learners | self.next_configuration.learners
        return both - self.voter_ids()

    def voters(self) -> Iterator[tuple[int, Progress]]:
        """Return each voter's id and progress, by id."""
        return ((node_id, self.progress[node_id]) for node_id in sorted(self.voter_ids()))

    def learners(self) -> Iterator[tuple[int, Progress]]:
        """Return each learner's id and progress, by id."""
        return ((node_id, self.progress[node_id]) for node_id in sorted(self.learner_ids()))

    # Progress is mutable in Python: the crate's _mut twins are the same thing.
    voters_mut = voters
    learners_mut = learners

    def iter(self) -> Iterator[tuple[int, Progress]]:
        """Return the id and progress of all members, by id."""
        progress = self.progress
        return ((node_id, progress[node_id]) for node_id in self._ids)

    iter_mut = iter

    def get(self, node_id: int) -> Progress | None:
        """Return the progress of `node_id`; None if it is not a member."""
        return self.progress.get(node_id)

    get_mut = get

    # -- Changing one node at a time ---------------------------------------------------------

    def insert_voter(self, node_id: int, progress: Progress) -> None:
        """Add a voter that is not a member yet; as all changes of one node, not while joint."""
        self._insert(node_id, progress, voters={node_id})

    def insert_learner(self, node_id: int, progress: Progress) -> None:
        """Add a learner that is not a member yet."""
        self._insert(node_id, progress, learners={node_id})

    def _insert(
        self,
        node_id: int,
        progress: Progress,
        voters: Set[int] = frozenset(),
        learners: Set[int] = frozenset(),
    ) -> None:
        self._refuse_while_joint("add a node")
        now = self.configuration
        if now.contains(node_id):
            raise Exists(node_id, "voters" if node_id in now.voters else "learners")
        self.progress[node_id] = progress
        self.configuration = Configuration(now.voters | voters, now.learners | learners)
        self._changed()

    def remove(self, node_id: int) -> Progress | None:
        """Remove a node and return its progress; None if it was not a member."""
        self._refuse_while_joint("remove a node")
        gone = self.progress.pop(node_id, None)
        now = self.configuration
        self.configuration = Configuration(now.voters - {node_id}, now.learners - {node_id})
        self._changed()
        return gone

    def promote_learner(self, node_id: int) -> None:
        """Make a learner a voter."""
        self._refuse_while_joint("promote a learner")
        now = self.configuration
        if node_id in now.voters:
            raise Exists(node_id, "voters")
        if node_id not in now.learners:
            raise NotExists(node_id, "learners")
        self.configuration = Configuration(now.voters | {node_id}, now.learners - {node_id})
        self._changed()

    def _refuse_while_joint(self, what: str) -> None:
        if self.next_configuration is not None:
            raise ViolatesContract(f"cannot {what} while a membership change is joint")

    # -- Changing the configuration as a whole -----------------------------------------------

    def is_in_membership_change(self) -> bool:
        """Return whether the configuration is joint."""
        return self.next_configuration is not None

    def replace_configuration(self, target: Configuration, fresh: Callable[[], Progress]) -> None:
        """Make `target` the configuration in one step; new ids start with `fresh()`.

        The caller has checked that the majorities of both overlap (one voter's difference).
        """
        target.valid()
        self._refuse_while_joint("replace the configuration")
        self.configuration = target
        self._keep_exactly(target.ids(), fresh)

    def begin_membership_change(self, target: Configuration, fresh: Callable[[], Progress]) -> None:
        """Enter the joint state of the current configuration and `target`.

        Members of both keep their progress; new ids start with `fresh()`. Nothing is changed if
        this raises.
        """
        target.valid()
        self._refuse_while_joint("begin a membership change")
        self.awaiting_promotion_outgoing = self.awaiting_promotion
        self.next_configuration = target
        self._keep_exactly(self.configuration.ids() | target.ids(), fresh)

    def finalize_membership_change(self) -> frozenset[int]:
        """Leave the joint state for C_new; return the ids that have left."""
        if self.next_configuration is None:
            raise NoPendingMembershipChange
        return self._leave_joint(self.next_configuration)

    def rollback_membership_change(self) -> frozenset[int]:
        """Leave the joint state for C_old; return the ids that C_new would have added.

        `awaiting_promotion` is part of C_old, so it is again what it was before the change began.
        """
        if self.next_configuration is None:
            raise NoPendingMembershipChange
        self.awaiting_promotion = self.awaiting_promotion_outgoing
        return self._leave_joint(self.configuration)

    def _leave_joint(self, remaining: Configuration) -> frozenset[int]:
        assert self.next_configuration is not None
        everyone = self.configuration.ids() | self.next_configuration.ids()
        self.configuration, self.next_configuration = remaining, None
        self.auto_leave, self.begin_index, self.successor, self.by_v2 = False, 0, 0, False
        self.awaiting_promotion_outgoing = frozenset()
        self._old_alone = False
        self._keep_exactly(remaining.ids(), None)
        return everyone - remaining.ids()

    def _keep_exactly(self, ids: frozenset[int], fresh: Callable[[], Progress] | None) -> None:
        for node_id in ids - self.progress.keys():
            assert fresh is not None
            self.progress[node_id] = fresh()
        for node_id in self.progress.keys() - ids:
            del self.progress[node_id]
        self._changed()

    def restore_conf_state(self, conf_state: ConfState, fresh: Callable[[], Progress]) -> None:
        """Replace all members by those of `conf_state`, joint or not; all start with `fresh()`.

        Source: Raft §7 (a snapshot carries the configuration); raft-rs ``restore_snapmeta``.
        """
        incoming = Configuration.from_conf_state(conf_state)
        if conf_state.voters_outgoing:
            self.configuration = Configuration(
                conf_state.voters_outgoing, conf_state.learners_outgoing
            )
            self.next_configuration = incoming
        else:
            self.configuration, self.next_configuration = incoming, None
        self.auto_leave = conf_state.auto_leave
        self.begin_index = conf_state.begin_index
        # A joint state without `begin_index` comes from etcd's raft or from the crate's 0.7. They
        # know neither that field nor `by_v2`, and only ConfChangeV2.
        foreign = bool(conf_state.voters_outgoing) and not conf_state.begin_index
        self.by_v2 = conf_state.by_v2 or foreign
        self.config_index = conf_state.config_index
        self.awaiting_promotion = frozenset(conf_state.awaiting_promotion)
        self.awaiting_promotion_outgoing = frozenset(conf_state.awaiting_promotion_outgoing)
        self.removed = frozenset(conf_state.removed)
        self.successor = conf_state.successor
        self._old_alone = False
        self.progress.clear()
        everyone = self.configuration.ids()
        if self.next_configuration is not None:
            everyone |= self.next_configuration.ids()
        self._keep_exactly(everyone, fresh)

    def to_conf_state(self) -> ConfState:
        """Return the current configuration in the form that is stored and sent.

        While joint, `voters` are C_new's and `voters_outgoing` C_old's, as in etcd and the crate's
        0.7; `learners_outgoing` and `awaiting_promotion_outgoing` are what a rollback restores.
        """
        old, new = self.configuration, self.next_configuration
        conf_state = ConfState(
            config_index=self.config_index,
            awaiting_promotion=sorted(self.awaiting_promotion),
            removed=sorted(self.removed),
        )
        if new is None:
            conf_state.voters.extend(sorted(old.voters))
            conf_state.learners.extend(sorted(old.learners))
            return conf_state
        conf_state.voters.extend(sorted(new.voters))
        conf_state.voters_outgoing.extend(sorted(old.voters))
        conf_state.learners.extend(sorted(new.learners - old.voters))
        conf_state.learners_next.extend(sorted(new.learners & old.voters))
        conf_state.learners_outgoing.extend(sorted(old.learners))
        conf_state.awaiting_promotion_outgoing.extend(sorted(self.awaiting_promotion_outgoing))
        conf_state.auto_leave = self.auto_leave
        conf_state.begin_index = self.begin_index
        conf_state.by_v2 = self.by_v2
        conf_state.successor = self.successor
        return conf_state

    def _changed(self) -> None:
        self._ids = tuple(sorted(self.progress))
        for node_id in self._ids:
            self.progress[node_id] = self.progress.pop(node_id)
        new = self.next_configuration
        self.awaiting_promotion &= (new or self.configuration).learners
        self.awaiting_promotion_outgoing &= self.configuration.learners if new else frozenset()
        if new is None or self._old_alone:
            self.quorum_rule = (self.configuration.voters,)
        else:
            self.quorum_rule = (self.configuration.voters, new.voters)

    # -- Quorums -----------------------------------------------------------------------------

    def decide_by_old_alone(self, old_alone: bool) -> None:
        """While joint, choose whether C_old decides alone, as in a rollback, or both halves do."""
        self._old_alone = old_alone and self.next_configuration is not None
        self._changed()

    def deciding_voters(self) -> frozenset[int]:
        """Return all nodes whose vote counts under the current rule."""
        return frozenset().union(*self.quorum_rule)

    def maximal_committed_index(self) -> tuple[int, bool]:
        """Return the highest index that all majorities have, and whether groups decided it.

        While joint it is the lower one of both: an entry needs each (Raft §6).
        """
        if self.group_commit:
            return self._committed_by_groups()
        progress_of = self.progress.__getitem__
        indexes = []
        for voters in self.quorum_rule:
            indexes.append(committed_by(map(progress_of, voters), _MATCHED))
        return min(indexes), False

    def _committed_by_groups(self) -> tuple[int, bool]:
        progress = self.progress
        if not all(self.quorum_rule):
            return 0, False
        decided = [
            committed_by_groups(
                voters,
                lambda node_id: progress[node_id].matched,
                lambda node_id: progress[node_id].commit_group_id,
            )
            for voters in self.quorum_rule
        ]
        return min(index for index, _ in decided), any(grouped for _, grouped in decided)

    def candidacy_status(
        self, votes: Mapping[int, bool] | Iterable[tuple[int, bool]]
    ) -> CandidacyStatus:
        """Return the status of an election with `votes`; every majority must grant it."""
        votes = dict(votes)
        return votes_decide(self.quorum_rule, votes)

    def has_quorum(self, potential_quorum: Iterable[int]) -> bool:
        """Return whether `potential_quorum` holds every majority."""
        ids: Set[int] = (
            potential_quorum if isinstance(potential_quorum, Set) else frozenset(potential_quorum)
        )
        return all_have_quorum(self.quorum_rule, ids)

    def quorum_recently_active(self, perspective_of: int) -> bool:
        """Return whether a quorum, counting `perspective_of`, was active since the last call."""
        active = {node_id for node_id, p in self.progress.items() if p.recent_active}
        active.add(perspective_of)
        for node_id, progress in self.progress.items():
            # A member that has answered in this period can still become the successor.
            stays_active = progress.is_active and node_id in active
            progress.recent_active = node_id == perspective_of
            progress.is_active = stays_active
        return all_have_quorum(self.quorum_rule, active)
