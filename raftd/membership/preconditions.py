"""The conditions that several membership requests share; each raises AdminError."""

from raft.eraftpb import ConfState, member_ids
from raftd.consensus.loop import RaftLoop
from raftd.membership.target import Kind
from raftwire.errors import AdminError, Code
from raftwire.proto.admin_pb2 import MemberChangeRequest


def require_leader(node: RaftLoop) -> None:
    """Require that this node leads."""
    if not node.is_leader:
        raise AdminError(
            Code.NOT_LEADER,
            f"node {node.id} does not lead; the leader is {node.raft.leader_id or 'unknown'}",
        )


def require_term(node: RaftLoop, term: int) -> None:
    """Require that this node still leads the ``term`` in which it took a request.

    Another leader may have served an abort or a later request meanwhile. After this error a member
    repeats the request as one whose answer was lost, which cannot undo those.
    """
    if node.leading_term != term:
        raise AdminError(
            Code.LEADERSHIP_LOST_UNKNOWN,
            f"node {node.id} lost the leadership while it was checking the request",
            hint="see `raftctl member status`, and repeat the command if you want the change",
        )


def check_expected_config(request: MemberChangeRequest, now: ConfState) -> None:
    """Require the configuration that the request names, if it names one.

    A finalize or an abort that is repeated after a lost answer names the one of its first attempt:
    that may have succeeded, and another change may have begun since.
    """
    is_same = now.voters_outgoing and now.config_index <= request.repeats_after
    if request.repeats_after and request.kind in (Kind.FINALIZE, Kind.ABORT) and not is_same:
        raise AdminError(
            Code.CANCELLED,
            "the leader's answer was lost, and the change in progress may be a later one, so it "
            "was left as it is",
            hint="see `raftctl member status`, and repeat the command if you mean this change",
        )
    if request.expect_config not in (0, now.config_index):
        raise AdminError(
            Code.PRECONDITION,
            f"the configuration was made by entry {now.config_index}, not {request.expect_config}",
        )


def require_joint(request: MemberChangeRequest, now: ConfState) -> ConfState:
    """Require that ``now`` is joint and expected, and return it."""
    if not now.voters_outgoing:
        raise not_joint(request, now)
    check_expected_config(request, now)
    return now


def not_joint(request: MemberChangeRequest, now: ConfState) -> AdminError:
    """Return the error for a request that finds no joint configuration to end."""
    hint = None
    if request.kind == Kind.ABORT and now.awaiting_promotion:
        learner = min(now.awaiting_promotion)
        hint = f"to give up adding node {learner}: `raftctl member remove {learner}`"
    return AdminError(Code.NOT_JOINT, "the cluster is not between two configurations", hint=hint)


def require_member(node_id: int, now: ConfState) -> None:
    """Require that a node is a member."""
    if node_id not in member_ids(now):
        raise AdminError(Code.UNKNOWN_MEMBER, f"node {node_id} is not a member")
