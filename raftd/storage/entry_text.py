"""Describes log entries for clients: their type, their origin and their effect."""

from collections.abc import Iterable

from raft import CodecError, parse_conf_change
from raft.eraftpb import ConfChange, ConfChangeType, Entry
from raftwire.envelope import CONTROL, split_origin, unpack_origin
from raftwire.errors import MessageError
from raftwire.peer import ControlCommand, unpack_conf_context
from raftwire.proto import PARSE_ERRORS
from raftwire.proto.admin_pb2 import LogEntry, MemberChangeRequest


def describe(entry: Entry) -> LogEntry:
    """Convert a Raft entry to the LogEntry that clients see."""
    shown = LogEntry(index=entry.index, term=entry.term)
    if entry.entry_type:
        shown.type = "conf"
        shown.description = _describe_conf_change(entry, shown)
        return shown
    try:
        origin = unpack_origin(entry.context)
    except MessageError as error:
        shown.type, shown.description = "normal", f"unreadable origin: {error}"
        shown.data = entry.data
        return shown
    if origin is None:
        shown.type, shown.description = "noop", "first entry of a new leader"
        return shown
    shown.node, shown.incarnation, shown.sequence = origin.node, origin.incarnation, origin.sequence
    if origin.kind == CONTROL and entry.sync_log:  # See `raftd.legacy`.
        shown.type, shown.description = "control", "control entry of release 0.1a"
    elif origin.kind == CONTROL:
        shown.type, shown.description = "control", _describe_control(entry.data)
    else:
        shown.type, shown.data, shown.key = "normal", entry.data, origin.key
        shown.state_machine = origin.machine
    return shown


def _describe_conf_change(entry: Entry, shown: LogEntry) -> str:
    try:
        change = parse_conf_change(entry)
    except CodecError as error:
        return f"unreadable change of membership: {error}"
    origin, _ = split_origin(change.context)
    if origin is not None:
        shown.node, shown.incarnation, shown.sequence = (
            origin.node,
            origin.incarnation,
            origin.sequence,
        )
    if not isinstance(change, ConfChange):
        parts = [
            f"{ConfChangeType.Name(single.change_type)} {single.node_id}"
            for single in change.changes
        ]
        return ", ".join(parts) or "leave joint"
    text = ConfChangeType.Name(change.change_type)
    if change.HasField("configuration"):
        target = change.configuration
        text += f" voters {ids_in_words(target.voters)}"
        if target.learners:
            text += f" learners {ids_in_words(target.learners)}"
        if change.hold:
            text += " and hold"
    elif change.node_id:
        text += f" {change.node_id}"
    try:
        _, addresses = unpack_conf_context(change.context)
    except MessageError:
        addresses = {}
    if addresses:
        text += "; " + ", ".join(f"{node_id}={addr}" for node_id, addr in addresses.items())
    return text


def ids_in_words(ids: Iterable[int]) -> str:
    """Format ids as on the command line: ``1,2,3``."""
    return ",".join(map(str, sorted(ids)))


def _describe_control(data: bytes) -> str:
    try:
        command = ControlCommand.FromString(data)
    except PARSE_ERRORS:
        return "unreadable command"
    kind = command.WhichOneof("command")
    if kind == "set_addr":
        return f"set_addr {command.set_addr.id}={command.set_addr.addr}"
    if kind == "advance_clock":
        return f"advance_clock {command.advance_clock.elapsed_ms} ms"
    if kind == "set_version":
        return f"set_version {command.set_version.version}"
    if kind == "plan_change":
        return f"plan_change {_describe_plan(command.plan_change.request)}"
    return kind or "nothing"


def _describe_plan(request: bytes) -> str:
    if not request:
        return "cleared"
    try:
        return change_in_words(MemberChangeRequest.FromString(request))
    except (*PARSE_ERRORS, ValueError):
        return "unreadable request"


def change_in_words(request: MemberChangeRequest) -> str:
    """Format a membership request roughly as the operator's command line."""
    kind = MemberChangeRequest.Kind.Name(request.kind).lower().replace("_", "-")
    if request.kind in (MemberChangeRequest.BEGIN, MemberChangeRequest.CHANGE):
        listed = request.learners or request.no_learners
        learners = f" --learners {ids_in_words(request.learners) or 'none'}" if listed else ""
        return f"{kind} --voters {ids_in_words(request.voters)}{learners}"
    return " ".join([kind, *(str(one) for one in (request.id, request.new_id) if one)])
