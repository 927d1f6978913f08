"""The peer protocol without I/O: handshake checks, and frame parsing within limits.

The dialer sends ``make_hello``, the listener answers with ``check_hello``, and the dialer validates
that with ``check_hello_reply``. All later frames are ``PeerFrame`` messages, read by
``parse_frame``. The Raft messages inside them are validated elsewhere.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final, NamedTuple

from raft.eraftpb import ConfState, member_ids
from raftwire.encoding import parse
from raftwire.envelope import Origin, split_origin
from raftwire.errors import Code, HelloRefused, MessageError
from raftwire.limits import (
    ADDR_BYTES_MAX,
    CLUSTER_ID_BYTES,
    ENTRIES_PER_FRAME_MAX,
    HELLO_BYTES_MAX,
    MEMBERS_MAX,
    MESSAGES_PER_FRAME_MAX,
    NUMBER_MAX,
)
from raftwire.proto import PARSE_ERRORS, peer_pb2 as pb

ControlCommand = pb.ControlCommand
Hello = pb.Hello
HelloReply = pb.HelloReply
PeerFrame = pb.PeerFrame
Relay = pb.Relay

MAGIC: Final = b"RAFT"
#: Versions of the peer protocol this code speaks, both ends included.
PROTOCOL_MIN: Final = 1
PROTOCOL_MAX: Final = 4

_REFUSED_BYTES_MAX: Final = 16 * ENTRIES_PER_FRAME_MAX
_NO_FRAME: Final = "a frame does not parse"


class TimelineFacts(NamedTuple):
    """The restore or recovery that a node's log continues."""

    #: What the data was restored from.
    origin: bytes = b""
    #: Empty while the members have not agreed on it.
    id: bytes = b""
    #: When it began, ms since 1970.
    begun_ms: int = 0
    #: For nodes that ask: the encoded state, and whether this node has a leader and a majority.
    state: bytes = b""
    serving: bool = False


class Expectations(NamedTuple):
    """A node's identity and knowledge, against which hellos and replies are checked."""

    node_id: int
    #: Empty on a joining node, which accepts any.
    cluster_id: bytes
    incarnation: int
    state_machine: str = ""
    version: str = ""
    advertise: str = ""
    #: All ids of the current configuration; None accepts any.
    members: Collection[int] | None = None
    #: Ids that have left permanently.
    removed: Collection[int] = ()
    #: The members' addresses, sent to a joining node.
    addrs: Mapping[int, str] = {}
    #: The current configuration, sent to a node that is not in it; None if unknown.
    config: ConfState | None = None
    #: When this node's data was created, in Unix milliseconds; 0 if it has none yet.
    data_made_ms: int = 0
    #: When each known member's data was created. An id is tied to that data forever.
    data_known: Mapping[int, int] = {}
    #: Incarnations of duplicate processes that run on a copy of a node's data.
    doubles: Mapping[int, int] = {}
    protocol_min: int = PROTOCOL_MIN
    protocol_max: int = PROTOCOL_MAX
    #: Where clients on other hosts reach the node.
    client_url: str = ""
    #: All empty if the cluster was never restored or recovered.
    timeline: TimelineFacts = TimelineFacts()
    #: Where clients reach the other members, for a node that has never met some of them.
    client_urls: Mapping[int, str] = {}
    #: If not, only a removed node is sent `config`, which would stop another's campaigns.
    is_member: bool = True


class RefusedByPeer(HelloRefused):
    """The other side answered our hello with a refusal.

    Attributes:
        config: The peer's configuration, if it was sent because it lacks this node; else None.
    """

    def __init__(self, reply: HelloReply) -> None:
        super().__init__(reply.code, reply.message, reply.hint)
        self.config: ConfState | None = reply.config if reply.HasField("config") else None


def make_hello(mine: Expectations, to_node_id: int, kind: Hello.Kind) -> Hello:
    """Return the first message of a connection to ``to_node_id`` (0 only for a JOIN)."""
    return Hello(
        magic=MAGIC,
        protocol_min=mine.protocol_min,
        protocol_max=mine.protocol_max,
        cluster_id=mine.cluster_id,
        node_id=mine.node_id,
        to_node_id=to_node_id,
        incarnation=mine.incarnation,
        kind=kind,
        advertise=mine.advertise,
        version=mine.version,
        state_machine=mine.state_machine,
        data_made_ms=mine.data_made_ms,
        timeline=mine.timeline.origin if kind == Hello.RESTORED else mine.timeline.id,
    )


def parse_hello(frame: bytes) -> Hello:
    """Read the first frame of an accepted connection, or raise MessageError."""
    if len(frame) > HELLO_BYTES_MAX:
        raise MessageError(f"a hello takes at most {HELLO_BYTES_MAX} bytes, not {len(frame)}")
    hello = parse(Hello, frame, "the first frame is not a hello")
    if hello.magic != MAGIC:
        raise MessageError("the first frame is not a hello of this protocol")
    return hello


def parse_hello_reply(frame: bytes) -> HelloReply:
    """Read the answer to a hello, or raise MessageError."""
    return parse(HelloReply, frame, "the answer to the hello does not parse")


def check_hello(hello: Hello, mine: Expectations) -> HelloReply:
    """Validate a hello and return the reply. The connection continues only if ``reply.ok``."""
    refusal = _judge_hello(hello, mine)
    reply = HelloReply(
        protocol=min(hello.protocol_max, mine.protocol_max),
        cluster_id=mine.cluster_id,
        node_id=mine.node_id,
        incarnation=mine.incarnation,
        version=mine.version,
        state_machine=mine.state_machine,
        data_made_ms=mine.data_made_ms,
        client_url=mine.client_url,
        timeline=mine.timeline.id,
    )
    names_config = mine.is_member if refusal is None else refusal[0] is Code.REMOVED_MEMBER
    if names_config:
        config = mine.config
        if (
            config is not None
            and hello.kind in (Hello.RAFT, Hello.PROBE)
            and hello.node_id not in member_ids(config)
        ):
            reply.config.CopyFrom(config)
            # The list may be long, and a refusal already tells the node that it was removed.
            del reply.config.removed[:]
    if refusal is None:
        reply.ok = True
        if hello.kind == Hello.RAFT:
            reply.client_urls.update(mine.client_urls)
        if hello.kind == Hello.JOIN:
            reply.addrs.update(mine.addrs)
        if hello.kind in (Hello.JOIN, Hello.RESTORED):
            reply.timeline_state = mine.timeline.state
        if hello.kind == Hello.RESTORED:
            reply.serving = mine.timeline.serving
            reply.data_known_ms = mine.data_known.get(hello.node_id, 0)
    else:
        code, reply.message = refusal
        reply.code = code.value
        reply.hint = code.facts.hint
        if code is Code.NOT_MEMBER and mine.timeline.origin:
            # Restored with the same cluster id, perhaps alone.
            reply.hint = Code.CLUSTER_MISMATCH.facts.hint
        if code is Code.CLUSTER_MISMATCH:
            # Do not reveal this cluster's id to a foreign node.
            reply.cluster_id = reply.timeline = b""
    return reply


def _judge_hello(hello: Hello, mine: Expectations) -> tuple[Code, str] | None:
    if hello.kind not in (Hello.RAFT, Hello.SNAPSHOT, Hello.JOIN, Hello.PROBE, Hello.RESTORED):
        return Code.INVALID_REQUEST, f"unknown kind of connection: {hello.kind}"
    if hello.protocol_max < mine.protocol_min or hello.protocol_min > mine.protocol_max:
        older = hello.node_id if hello.protocol_max < mine.protocol_min else mine.node_id
        return Code.UNSUPPORTED_VERSION, (
            f"node {hello.node_id} speaks protocol {hello.protocol_min} to {hello.protocol_max}, "
            f"node {mine.node_id} speaks {mine.protocol_min} to {mine.protocol_max}: the release "
            f"of node {older} is too old for the cluster version; upgrade it"
        )
    joining = hello.kind == Hello.JOIN
    if len(hello.cluster_id) != CLUSTER_ID_BYTES and not (joining and not hello.cluster_id):
        return Code.INVALID_REQUEST, f"a cluster id has {CLUSTER_ID_BYTES} bytes"
    if not 0 < hello.node_id <= NUMBER_MAX:
        return Code.INVALID_REQUEST, f"a node id is 1 to 2^53-1, not {hello.node_id}"
    if hello.cluster_id and mine.cluster_id and hello.cluster_id != mine.cluster_id:
        return Code.CLUSTER_MISMATCH, (
            f"node {hello.node_id} belongs to another cluster than node {mine.node_id}"
        )
    if joining and not mine.cluster_id:
        return Code.NOT_MEMBER, f"node {mine.node_id} is itself still joining"
    if hello.node_id == mine.node_id:
        return Code.SAME_ID, f"both ends call themselves node {mine.node_id}"
    if hello.to_node_id != mine.node_id and not (joining and hello.to_node_id == 0):
        return Code.WRONG_NODE, f"this is node {mine.node_id}, not node {hello.to_node_id}"
    if hello.kind == Hello.RESTORED:
        if hello.timeline and hello.timeline == mine.timeline.origin:
            return None
        return Code.CLUSTER_MISMATCH, (
            f"node {mine.node_id} was not restored from the same file, and with the same options, "
            f"as node {hello.node_id}"
        )
    if mine.timeline.origin and not mine.timeline.id:
        return Code.NOT_MEMBER, f"node {mine.node_id} was restored and waits for a majority"
    if hello.cluster_id and _is_of_another_timeline(hello, mine):
        return Code.CLUSTER_MISMATCH, _other_timeline(hello.node_id, mine)
    if mine.doubles.get(hello.node_id) == hello.incarnation:
        return Code.SAME_ID, _duplicate_process(hello.node_id)
    if hello.node_id in mine.removed:
        return Code.REMOVED_MEMBER, f"node {hello.node_id} has left this cluster permanently"
    known = mine.data_known.get(hello.node_id, 0)
    if known and hello.data_made_ms != known and (joining or hello.data_made_ms):
        return Code.DATA_LOST, (
            f"node {hello.node_id} comes with other data than it had in this cluster: what it has "
            "voted and acknowledged is forgotten, so it must not continue under its id"
        )
    if not joining and mine.members is not None and hello.node_id not in mine.members:
        return Code.UNKNOWN_MEMBER, f"node {hello.node_id} is not a member of this cluster"
    if hello.state_machine and mine.state_machine and hello.state_machine != mine.state_machine:
        return Code.STATE_MACHINE_MISMATCH, (
            f"node {hello.node_id} runs the state machine {hello.state_machine!r}, "
            f"node {mine.node_id} runs {mine.state_machine!r}"
        )
    if len(hello.advertise.encode()) > ADDR_BYTES_MAX:
        return Code.INVALID_REQUEST, f"an address takes at most {ADDR_BYTES_MAX} bytes"
    return None


def check_hello_reply(reply: HelloReply, mine: Expectations, to_node_id: int) -> None:
    """Validate the reply to our hello, and its sender; raise HelloRefused if either is wrong.

    Raises MessageError if it is no reply of a peer port.
    """
    if not reply.ok and not reply.message:
        # The client port has the same framing, and its answer parses as a reply without a reason.
        raise MessageError("that is not a port for peers; use the address in --listen")
    # A node of another timeline has outdated records, so its refusal must not stop this node.
    relevant = reply.ok or reply.code in (Code.DATA_LOST, Code.REMOVED_MEMBER)
    if relevant and reply.cluster_id == mine.cluster_id and _is_of_another_timeline(reply, mine):
        code = Code.CLUSTER_MISMATCH
        raise HelloRefused(code, _other_timeline(reply.node_id, mine), code.facts.hint)
    # Nor must that of a node with other data than this one knows: its records are of another past.
    if not reply.ok and relevant and _has_other_data(reply, mine):
        raise HelloRefused(Code.DATA_LOST, _other_data(reply.node_id), Code.DATA_LOST.facts.hint)
    if not reply.ok:
        raise RefusedByPeer(reply)
    if wrong := _reply_error(reply, mine, to_node_id):
        code, message = wrong
        raise HelloRefused(code, message, code.facts.hint)


def _reply_error(reply: HelloReply, mine: Expectations, to_node_id: int) -> tuple[Code, str] | None:
    node_id = reply.node_id
    if not mine.protocol_min <= reply.protocol <= mine.protocol_max:
        return Code.UNSUPPORTED_VERSION, (
            f"node {node_id} chose protocol {reply.protocol}, "
            f"we speak {mine.protocol_min} to {mine.protocol_max}"
        )
    if mine.cluster_id and reply.cluster_id != mine.cluster_id:
        return Code.CLUSTER_MISMATCH, (
            f"node {node_id} belongs to another cluster than node {mine.node_id}"
        )
    if len(reply.cluster_id) != CLUSTER_ID_BYTES:
        return Code.CLUSTER_MISMATCH, f"node {node_id} names no cluster"
    if node_id == mine.node_id:
        return Code.SAME_ID, f"both ends call themselves node {node_id}"
    if to_node_id and node_id != to_node_id:
        return Code.WRONG_NODE, f"the address leads to node {node_id}, not to node {to_node_id}"
    if mine.doubles.get(node_id) == reply.incarnation:
        return Code.SAME_ID, _duplicate_process(node_id)
    if _has_other_data(reply, mine):
        return Code.DATA_LOST, _other_data(node_id)
    return None


def _has_other_data(reply: HelloReply, mine: Expectations) -> bool:
    known = mine.data_known.get(reply.node_id, 0)
    return bool(known) and reply.data_made_ms not in (0, known)


def _other_data(node_id: int) -> str:
    return f"node {node_id} has other data than it had in this cluster"


def _is_of_another_timeline(other: Hello | HelloReply, mine: Expectations) -> bool:
    """Return whether a node with this cluster id belongs to another timeline.

    A node without a timeline leaves this check to the other side.
    """
    if not mine.timeline.id:
        return False
    if other.timeline:
        return other.timeline != mine.timeline.id
    # Earlier releases send no timeline. Their data must be known, or newer than the timeline.
    known = mine.data_known.get(other.node_id)
    return other.data_made_ms != known and other.data_made_ms < mine.timeline.begun_ms


def _other_timeline(node_id: int, mine: Expectations) -> str:
    return (
        f"node {node_id} and node {mine.node_id} have different timelines: one of them is left "
        "over from before a restore"
    )


def _duplicate_process(node_id: int) -> str:
    return f"another process runs as node {node_id} too, with a copy of its data"


_SMALL_FRAME_BYTES: Final = 2 * ENTRIES_PER_FRAME_MAX
_parse_frame: Final = PeerFrame.FromString  # An attribute of a generated class is slow to look up.


def parse_frame(frame: bytes) -> PeerFrame:
    """Read a frame of an accepted connection; MessageError if it has too many parts."""
    # An empty entry takes two bytes of the frame, and forty times that in memory.
    if len(frame) > _SMALL_FRAME_BYTES:
        parts = parse(pb.FrameParts, frame, _NO_FRAME)
        # Check the count first, to avoid iterating over millions of messages.
        if len(parts.messages) > MESSAGES_PER_FRAME_MAX or _entries(parts) > ENTRIES_PER_FRAME_MAX:
            raise MessageError(
                f"a frame holds more than {MESSAGES_PER_FRAME_MAX} messages "
                f"or {ENTRIES_PER_FRAME_MAX} entries"
            )
        if sum(map(len, parts.refused)) > _REFUSED_BYTES_MAX:
            raise MessageError("a frame refuses more proposals than a frame holds")
    try:
        return _parse_frame(frame)
    except PARSE_ERRORS:
        raise MessageError(_NO_FRAME) from None


def _entries(parts: pb.FrameParts) -> int:
    return sum(len(message.entries) for message in parts.messages) + len(parts.forward.entries)


def unpack_conf_context(context: bytes) -> tuple[Origin | None, dict[int, str]]:
    """Return a configuration change's origin, and the addresses that it carries.

    A change without an origin was not proposed by a daemon, and has no addresses.
    """
    origin, rest = split_origin(context)
    if origin is None:
        return None, {}
    info = parse(pb.MemberInfo, rest, "the addresses of a configuration change do not parse")
    addrs = dict(sorted(info.addrs.items()))
    if len(addrs) > MEMBERS_MAX:
        raise MessageError(f"a configuration change brings more than {MEMBERS_MAX} addresses")
    for node_id, addr in addrs.items():
        if not 0 < node_id <= NUMBER_MAX or len(addr.encode()) > ADDR_BYTES_MAX:
            raise MessageError(f"a configuration change brings a bad address for node {node_id}")
    return origin, addrs
