"""Computes the configuration that a membership request asks for."""

from collections.abc import Iterable
from dataclasses import dataclass

from raft.eraftpb import ConfState, member_ids
from raftwire.errors import AdminError, Code
from raftwire.limits import MEMBERS_MAX, NUMBER_MAX
from raftwire.proto.admin_pb2 import MemberChangeRequest

Kind = MemberChangeRequest


@dataclass(frozen=True, slots=True)
class Target:
    """The configuration that a change leads to."""

    voters: frozenset[int]
    learners: frozenset[int]
    # Learners that become voters when they have caught up.
    promotable: frozenset[int] = frozenset()
    hold: bool = False  # Stay in the joint state until an operator ends it.

    @property
    def ids(self) -> frozenset[int]:
        """All members."""
        return self.voters | self.learners

    def voters_after(self, request: MemberChangeRequest) -> frozenset[int]:
        """Return the voters once ``request``, which has this target, is complete."""
        return self.voters | {request.id} if request.kind == Kind.ADD else self.voters

    def state(self) -> ConfState:
        """Return the target as a ConfState."""
        return ConfState(
            voters=sorted(self.voters),
            learners=sorted(self.learners),
            awaiting_promotion=sorted(self.promotable),
        )


def addresses_in(request: MemberChangeRequest) -> dict[int, str]:
    """Return the addresses in a request, by node id."""
    addresses = dict(request.addrs)
    if request.addr:
        addresses[request.new_id or request.id] = request.addr
    return addresses


def learners_in(request: MemberChangeRequest, now: ConfState) -> frozenset[int]:
    """Return a CHANGE or BEGIN request's learners; by default the current ones stay."""
    return _learners_after(request, now.learners_outgoing if now.voters_outgoing else now.learners)


def _learners_after(request: MemberChangeRequest, present: Iterable[int]) -> frozenset[int]:
    if request.learners or request.no_learners:
        return frozenset(request.learners)
    return frozenset(present) - {*request.voters}


def kept_as_learners(request: MemberChangeRequest | None, now: ConfState) -> frozenset[int]:
    """Return the learners awaiting promotion that a request would remove if they were voters."""
    if request is None or request.kind not in (Kind.BEGIN, Kind.CHANGE):
        return frozenset()
    return _learners_after(request, now.awaiting_promotion) - {*request.learners}


def left_out(request: MemberChangeRequest, now: ConfState) -> frozenset[int]:
    """Return the members that a request removes by not naming them."""
    if request.kind not in (Kind.BEGIN, Kind.CHANGE):
        return frozenset()
    return frozenset(member_ids(now)) - {*request.voters, *_learners_after(request, now.learners)}


def holds(request: MemberChangeRequest) -> bool:
    """Return whether a request asks for a joint configuration that only an operator ends."""
    return request.kind == Kind.BEGIN and not request.auto_finalize


def leads_to(request: MemberChangeRequest, now: ConfState) -> bool:
    """Return whether ``now``, or its incoming half if joint, has the request's members."""
    listed = {*now.voters} == {*request.voters}
    return listed and {*now.learners, *now.learners_next} == learners_in(request, now)


def reached(request: MemberChangeRequest, now: ConfState, was_learner: bool) -> bool:
    """Return whether the configuration ``now`` already satisfies the request.

    A learner counts as a replacement only if the member that has left ``was_learner``.
    """
    voters, learners = {*now.voters}, {*now.learners, *now.learners_next}
    kind, node_id = request.kind, request.id
    if holds(request):
        return leads_to(request, now)
    if now.voters_outgoing:
        return False
    if kind in (Kind.BEGIN, Kind.CHANGE):
        return leads_to(request, now)
    if kind == Kind.FINALIZE:
        return True
    if kind == Kind.REMOVE:
        return node_id in now.removed
    if kind == Kind.REPLACE:
        replacements = voters | learners if was_learner else voters
        return node_id in now.removed and request.new_id in replacements
    if kind == Kind.ADD and not request.wait:
        return node_id in voters or node_id in now.awaiting_promotion
    if kind in (Kind.ADD, Kind.ADD_VOTER, Kind.PROMOTE):
        return node_id in voters
    stays_learner = node_id in learners and node_id not in now.awaiting_promotion
    return kind in (Kind.ADD_LEARNER, Kind.DEMOTE) and stays_learner


def will_reach(request: MemberChangeRequest, now: ConfState) -> bool:
    """Return whether ``now`` is joint, and will satisfy the request once it is finalized."""
    after = ConfState(
        voters=now.voters,
        learners=[*now.learners, *now.learners_next],
        awaiting_promotion=now.awaiting_promotion,
    )
    after.removed.extend(member_ids(now) - member_ids(after))
    was_learner = request.id in now.learners_outgoing
    return bool(now.voters_outgoing) and reached(request, after, was_learner)


def awaits_promotion(request: MemberChangeRequest, now: ConfState) -> bool:
    """Return whether the request adds a node that is already a learner due for promotion."""
    return request.kind == Kind.ADD and request.id in now.awaiting_promotion


def prepares(plan: MemberChangeRequest | None, now: ConfState) -> bool:
    """Return whether ``now`` is the joint step that adds the new voters of ``plan`` as learners.

    A leader of 0.3.0 may also have recorded a plan again after its Begin.
    """
    if plan is None or plan.kind == Kind.ADD:
        return False
    return {*now.voters} == {*now.voters_outgoing} and not will_reach(plan, now)


def target_of(request: MemberChangeRequest, now: ConfState) -> Target:
    """Apply a request to the configuration ``now``; raise AdminError if that is impossible."""
    voters, learners = frozenset(now.voters), frozenset(now.learners)
    promotable = frozenset(now.awaiting_promotion)
    kind, node_id = request.kind, request.id
    one = frozenset((node_id,))
    if kind in (Kind.BEGIN, Kind.CHANGE):
        for name, ids in (("voters", request.voters), ("learners", request.learners)):
            if len(set(ids)) != len(ids):
                raise AdminError(Code.INVALID_CONFIG, f"an id is named twice among the {name}")
        listed = learners_in(request, now)
        target = Target(frozenset(request.voters), listed, promotable & listed, holds(request))
    elif kind in (Kind.ADD, Kind.ADD_LEARNER) or (
        kind == Kind.ADD_VOTER and node_id not in learners
    ):
        if node_id in voters | learners:
            role = "voter" if node_id in voters else "learner"
            raise AdminError(
                Code.MEMBER_EXISTS,
                f"node {node_id} is a member already, a {role}",
                hint=f"to make it a voter: raftctl member promote {node_id} --wait"
                if role == "learner"
                else f"to make it a learner: raftctl member demote {node_id}",
            )
        if kind == Kind.ADD_VOTER:
            target = Target(voters | one, learners, promotable)
        else:
            marked = promotable | one if kind == Kind.ADD else promotable
            target = Target(voters, learners | one, marked)
    elif kind in (Kind.PROMOTE, Kind.ADD_VOTER):
        _require(node_id, learners, "a learner")
        target = Target(voters | one, learners - one, promotable - one)
    elif kind == Kind.DEMOTE:
        _require(node_id, voters, "a voter")
        target = Target(voters - one, learners | one, promotable)
    elif kind == Kind.REMOVE:
        _require(node_id, voters | learners, "a member")
        target = Target(voters - one, learners - one, promotable - one)
    elif kind == Kind.REPLACE:
        if node_id in now.removed and request.new_id in learners:
            raise AdminError(
                Code.UNKNOWN_MEMBER,
                f"node {node_id} has already left, and node {request.new_id} is a learner",
                hint=f"if it is to be a voter: `raftctl member promote {request.new_id} --wait`",
            )
        _require(node_id, voters | learners, "a member")
        if request.new_id in voters or request.new_id == node_id:
            raise AdminError(Code.MEMBER_EXISTS, f"node {request.new_id} is a member already")
        # The new node may already be a learner.
        new = frozenset((request.new_id,))
        rest, promotable = learners - one - new, promotable - one - new
        if node_id in voters:
            target = Target(voters - one | new, rest, promotable)
        else:
            target = Target(voters, rest | new, promotable)
    else:
        raise AdminError(Code.INVALID_REQUEST, "unknown kind of change")
    _validate(target)
    if request.successor and request.successor not in target.voters:
        raise AdminError(
            Code.UNKNOWN_MEMBER, f"the successor {request.successor} is not a voter of the target"
        )
    return target


def _require(node_id: int, ids: Iterable[int], what: str) -> None:
    if node_id not in ids:
        raise AdminError(Code.UNKNOWN_MEMBER, f"node {node_id} is not {what} of the cluster")


def _validate(target: Target) -> None:
    if not target.voters:
        raise AdminError(Code.INVALID_CONFIG, "a cluster needs at least one voter")
    both = target.voters & target.learners
    if both:
        raise AdminError(Code.INVALID_CONFIG, f"node {min(both)} is named as voter and as learner")
    if len(target.ids) > MEMBERS_MAX:
        raise AdminError(Code.INVALID_CONFIG, f"a cluster has at most {MEMBERS_MAX} members")
    if not all(0 < node_id <= NUMBER_MAX for node_id in target.ids):
        raise AdminError(Code.INVALID_CONFIG, "ids go from 1 to 2^53-1")
