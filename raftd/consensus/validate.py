"""Checks of a peer's message that the core cannot make: its sender, and whether it can be applied.

The core makes all others: it refuses a message that breaks the protocol and stays as it was.
"""

from enum import StrEnum
from typing import Final

from raft.eraftpb import MsgPropose, MsgReadIndex, MsgReadIndexResp, MsgSnapshot, MsgTransferLeader
from raftwire.envelope import CONTROL, ORIGIN_BYTES, PROPOSAL, unpack_origin
from raftwire.errors import MessageError
from raftwire.peer import ControlCommand
from raftwire.proto import PARSE_ERRORS


class Reason(StrEnum):
    """Why a message was refused."""

    WRONG_SENDER = "wrong_sender"
    WRONG_RECIPIENT = "wrong_recipient"
    #: Snapshots come with their file, on a connection of their own; proposals as forwards.
    WRONG_CONNECTION = "wrong_connection"
    BAD_FORWARD = "bad_forward"
    PROTOCOL = "protocol"


LEADERS_OWN: Final = frozenset({"set_version", "set_support", "lease_deadlines"})
"""Control commands that rest on a leader's own knowledge; they are never forwarded."""

RELAYED: Final = frozenset({MsgReadIndex, MsgReadIndexResp, MsgTransferLeader})
"""Followers pass these on in the name of another member."""

NOT_ON_LINKS: Final = frozenset({MsgSnapshot, MsgPropose})
"""See `Reason.WRONG_CONNECTION`."""


def valid_forward(context: bytes, data: bytes, peer_id: int) -> bool:
    """Return whether every member can apply a forwarded proposal, and it is the sender's own.

    A committed entry cannot be skipped: one that cannot be read would stop the whole cluster.
    """
    if len(context) < ORIGIN_BYTES or int.from_bytes(context[1:9], "big") != peer_id:
        return False
    if context[0] == PROPOSAL and len(context) == ORIGIN_BYTES:
        return True
    try:
        origin = unpack_origin(context)
        if origin is not None and origin.kind == CONTROL:
            kind = ControlCommand.FromString(data).WhichOneof("command")
            return kind is not None and kind not in LEADERS_OWN
    except (MessageError, *PARSE_ERRORS):
        return False
    return True
