"""A node that was never a member speaks where members lead or may soon: it must come to nothing."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final

from raft import Error, StateRole
from raft.eraftpb import (
    Entry,
    Message,
    MsgAppend,
    MsgHeartbeat,
    MsgPropose,
    MsgRequestPreVoteResponse,
    MsgRequestVote,
    MsgRequestVoteResponse,
    MsgTimeoutNow,
    MsgTransferLeader,
)
from raftwire.envelope import CONTROL, pack_origin
from raftwire.peer import ControlCommand, PeerFrame
from tests.harness.checkers import Violation
from tests.simulation.engine.engine import EngineNode

if TYPE_CHECKING:
    from tests.simulation.engine.node import SimNode

OUTSIDER: Final = 99
_TRANSFER: Final = b"CampaignTransfer"

# Type, how much later than the present one its term is, context.
_MESSAGES: Final = (
    (MsgAppend, 1, b""),
    (MsgHeartbeat, 1, b""),
    (MsgRequestVote, 1, b""),
    (MsgRequestVote, 1, _TRANSFER),
    (MsgRequestVoteResponse, 0, b""),
    (MsgRequestVoteResponse, 1, b""),
    (MsgRequestPreVoteResponse, 1, b""),
    (MsgTimeoutNow, 0, b""),
    (MsgTimeoutNow, 1, b""),
    (MsgTransferLeader, 0, b""),
    (MsgPropose, 0, b""),
)
WORDS: Final = len(_MESSAGES) + 1
"""How many things it may say; the last is a proposal that it forwards as a follower does."""


def speak(node: SimNode, which: int) -> None:
    """Say one of `WORDS` to a node.

    Raises:
        Violation: The node follows the outsider, votes for it, or gives up its term for it.
    """
    if isinstance(node, EngineNode):
        node.engine.take_turn()  # What was under way before is not the outsider's doing.
    raft = node.raft
    members = node.world.checker.views[node.id].conf.members()
    led = raft.leader_id in members and raft.election_elapsed < raft.config.election_tick
    alone = led or raft.ticks < raft.members_alone_until
    if not alone or not raft.config.check_quorum:
        return  # It may have missed that the outsider was added, and leads.
    node.world.checker.count("outsider")
    if which == len(_MESSAGES):
        _forward(node)
        return
    kind, later, context = _MESSAGES[which]
    index, term = raft.raft_log.last_index(), raft.raft_log.last_term()
    m = Message(msg_type=kind, from_=OUTSIDER, to=node.id, index=index, log_term=term)
    m.context = context
    if kind == MsgPropose:
        m.entries.append(Entry(data=b"outsider"))
    elif kind != MsgTransferLeader:
        m.term = raft.term + later
    before = (raft.term, raft.vote, raft.leader_id)
    with suppress(Error):  # Refused, or dropped.
        node.step(m)
    if isinstance(node, EngineNode):
        node.engine.take_turn()
        node.refused_before = node.engine.counters.messages_refused
    if (raft.term, raft.vote, raft.leader_id) != before or raft.lead_transferee == OUTSIDER:
        raise Violation(
            "outsider",
            f"node {node.id} followed leader {before[2]} in term {before[0]}; after {m!r} of a "
            f"node that is no member it is {StateRole(raft.state).name} in term {raft.term}, vote "
            f"{raft.vote}, leader {raft.leader_id}",
        )


def _forward(node: SimNode) -> None:
    """Administer the cluster: the entry must not be committed, which `World` sees to."""
    if isinstance(node, EngineNode):
        frame = PeerFrame()
        command = ControlCommand()
        command.expire_sessions.up_to_index = 1
        context = pack_origin(CONTROL, OUTSIDER, 1, 1)
        frame.forward.entries.add(
            term=node.raft.term, context=context, data=command.SerializeToString()
        )
        node.receive_frame(OUTSIDER, frame.SerializeToString())
