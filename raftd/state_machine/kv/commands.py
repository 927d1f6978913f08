"""Reads commands in the encodings of all releases, and classifies them.

Release 0.1a numbered its commands differently. They are recognized only where no valid
current command has the same bytes; ambiguous bytes are read as a current command, and refused.
"""

import re
from collections.abc import Callable
from contextlib import suppress
from itertools import chain
from typing import Final, cast

from raftd.state_machine.interface import CommandRefused
from raftd.state_machine.kv.kinds import KINDS, UNKNOWN, CommandKind
from raftd.state_machine.kv.parsing import parser, round_trips
from raftd.state_machine.kv.refusals import Reason, refused
from raftd.storage.cluster_settings import (
    KV_COMMANDS_VERSION,
    UNREADABLE_TXN_VERSION,
    WORK_LIMIT_VERSION,
)
from raftwire.encoding import TXN_TAG, varint
from raftwire.limits import KV_TXN_DEPTH_MAX
from raftwire.proto import PARSE_ERRORS, kv_pb2 as pb

Parsed = tuple[pb.KvCommand, str | None, str]
"""A command in the current form, the form it was translated from (empty: none), and its kind."""

# Looking a method up on a message class takes longer than parsing a small message.
_parse = parser(pb.KvCommand)
_parse_version_1 = parser(pb.KvCommandV1)
_parse_first_release = parser(pb.KvCommandV0)
_parse_comparison = parser(pb.KvCompare)
# Most transactions have fields that it does not know, and `_parse` has checked them.
_reparse_first_release = parser(pb.KvCommandV0, is_well_formed=True)

BRANCHES_OPERATIONS_MAX: Final = 10_000
"""Commands and comparisons in all branches of a transaction that a node looks at before it proposes
it. About a longer one it assumes the worst."""

_WRITE_TAGS: Final = (b"\x0a", b"\x12", TXN_TAG)
"""The first byte of a put, a delete and a transaction. No key that is text begins with one."""

_KEY_TAG: Final = b"\x0a"
_SCOPE_TAG: Final = b"\x7a"
_COMMAND_HEAD: Final = re.compile(
    rb"[\x0a\x12\x1a\x22\x2a\x32\x3a\x42\x4a\x52][\x80-\xff]{0,9}[\x00-\x7f]"
    rb"[\x08\x0a\x10\x12\x18\x1a]"
)
"""The tag of a command, a length, and the tag of a field from 1 to 3. It decides results."""

_FLAGS: Final = ("absent", "present", "delete")
_BOUNDS: Final = (
    "min_mod_revision",
    "max_mod_revision",
    "min_create_revision",
    "max_create_revision",
)


class _UnreadableTxnError(CommandRefused):
    """Bytes that are a delete of release 0.1a, or a transaction, below `UNREADABLE_TXN_VERSION`."""

    def __init__(self) -> None:
        text = f"this transaction is malformed, or is nested more than {KV_TXN_DEPTH_MAX} deep"
        super().__init__(text, reason=Reason.INVALID.value)


def not_a_command() -> CommandRefused:
    return refused(Reason.INVALID, "this is not a command of the state machine 'kv'")


def unknown_command() -> CommandRefused:
    return refused(Reason.INVALID, "this is not a command that this version of 'kv' knows")


def parse_version_1(data: bytes) -> Parsed:
    """Read a command as cluster version 1 does: a KvCommand without the newer fields."""
    try:
        command = cast(pb.KvCommand, _parse_version_1(data))
    except PARSE_ERRORS:
        raise not_a_command() from None
    return command, "", command.WhichOneof("command")


def parse_command(data: bytes) -> pb.KvCommand:
    """Return a command in the current form: short forms and old encodings are translated."""
    return translate(data)[0]


def translate(data: bytes, cluster_version: int = UNREADABLE_TXN_VERSION) -> Parsed:
    """Read a command of any release.

    From `UNREADABLE_TXN_VERSION` on, ambiguous bytes with too many parts to look at are refused.
    Applying and auditing pass the cluster version; other checks then assume the worst.
    """
    try:
        command = _parse(data)
    except PARSE_ERRORS:
        old = _first_release(data, _parse_first_release)
        if not old.HasField("delete_range") or not round_trips(old, data):
            raise not_a_command() from None
        return _delete_range(old.delete_range), "old_delete_range", "delete_range"
    if command.HasField("put"):
        return command, "", "put"
    kind = command.WhichOneof("command")
    if kind == "cas":
        return _compare_and_swap(command.cas, command.scope), "cas", "txn"
    if kind == "delete":
        return _delete(command.delete, command.scope), "delete", "delete_range"
    if kind == "range":  # Never valid outside a transaction.
        return _compare_and_swap(_first_release(data).cas, command.scope), "old_cas", "txn"
    if kind == "delete_range" and (old := _first_release(data)).delete.prev_kv:
        return _delete(old.delete, command.scope), "old_delete", "delete_range"
    if kind == "txn":
        wanted = _first_release(data).delete_range
        if _is_old_range(data, wanted, command.txn, cluster_version):
            return _delete_range(wanted, command.scope), "old_delete_range", "delete_range"
    return command, "", kind


def _first_release(
    data: bytes, parse: Callable[[bytes], pb.KvCommandV0] = _reparse_first_release
) -> pb.KvCommandV0:
    try:
        return parse(data)
    except PARSE_ERRORS:
        raise not_a_command() from None


def _is_old_range(data: bytes, wanted: pb.KvDeleteRange, txn: pb.KvTxn, version: int) -> bool:
    """Return whether bytes that parse as both are a range to delete rather than a transaction."""
    if wanted.prefix:  # A number, where a transaction has a message.
        return True
    if (compares := txn.compare) and compares[0].ListFields():  # Decides most transactions at once.
        return False
    if not (wanted.key and wanted.range_end):
        return False
    parts = len(compares) + len(txn.success) + len(txn.failure)
    if parts <= BRANCHES_OPERATIONS_MAX:  # Unlike the size, this skips nested transactions.
        return not any(each.ListFields() for each in chain(compares, txn.success, txn.failure))
    if version >= UNREADABLE_TXN_VERSION:
        raise _UnreadableTxnError  # It is no valid delete, and it has no valid first comparison.
    # There may be a million parts, too many to look at each: an empty one has two bytes.
    known = _parse(data).txn  # Parsing is faster than copying.
    known.DiscardUnknownFields()
    return known.ByteSize() == 2 * parts


def refuse_unreadable_txn(data: bytes, translated: pb.KvCommand, cluster_version: int) -> None:
    """Refuse bytes that were read as a delete of 0.1a, but have the outline of a transaction.

    Its comparison would be the start of the range, and its command the end.
    """
    wanted = translated.delete_range
    if wanted.prefix or cluster_version < UNREADABLE_TXN_VERSION:
        return
    end = wanted.range_end
    ends_with_command = end.startswith(_WRITE_TAGS) and any(
        end[1:body] == varint(len(end) - body) for body in range(2, min(len(end), 6))
    )
    is_too_deep = end.startswith(TXN_TAG) and end.count(TXN_TAG) >= KV_TXN_DEPTH_MAX
    has_more_fields = data != pb.KvCommandV0(delete_range=wanted).SerializeToString()
    if ends_with_command or is_too_deep or has_more_fields or _begins_as_txn(wanted.key, end):
        raise _UnreadableTxnError


def read_for_audit(data: bytes, cluster_version: int) -> Parsed | None:
    """Read a proposal; None if it is refused as no command, or by `refuse_unreadable_txn`."""
    try:
        command, form, kind = translate(data, cluster_version)
        if form == "old_delete_range":
            refuse_unreadable_txn(data, command, cluster_version)
    except CommandRefused:
        if cluster_version < KV_COMMANDS_VERSION:  # It skips the later fields, also malformed ones.
            with suppress(CommandRefused):
                return parse_version_1(data)
        return None
    if cluster_version < KV_COMMANDS_VERSION and kind != "put" and version_needed(data) == 1:
        # It merges the two parts of a command that a later field separates.
        with suppress(CommandRefused):
            if audit_name((merged := parse_version_1(data))[0]):
                return merged
    return command, form, kind


def _begins_as_txn(start: bytes, end: bytes) -> bool:
    """Return whether a range has a whole comparison, or the heads of one and of a command."""
    if start and not start.startswith(_KEY_TAG):
        return False
    if end.startswith(_SCOPE_TAG) and len(end) > 1:
        end = end[2 + end[1] :]
    if _COMMAND_HEAD.match(end):
        return True
    try:
        return _parse_comparison(start).HasField("target")
    except PARSE_ERRORS:
        return False


def _delete(wanted: pb.KvDelete, scope: bytes) -> pb.KvCommand:
    delete = pb.KvDeleteRange(key=wanted.key, prev_kv=wanted.prev_kv)
    return pb.KvCommand(delete_range=delete, scope=scope)


def _delete_range(wanted: pb.KvDeleteRange, scope: bytes = b"") -> pb.KvCommand:
    if wanted.range_end == b"\x00":  # It meant no key, and now means all keys.
        raise refused(Reason.INVALID, "the end of a range to delete must come after its start")
    delete = pb.KvDeleteRange(key=wanted.key, range_end=wanted.range_end, prefix=wanted.prefix)
    return pb.KvCommand(delete_range=delete, scope=scope)


def _compare_and_swap(cas: pb.KvCompareAndSwap, scope: bytes) -> pb.KvCommand:
    """Return the transaction that swaps, and then reads the key."""
    key, expect, then = cas.key, cas.WhichOneof("expect"), cas.WhichOneof("then")
    if expect is None:
        raise refused(Reason.INVALID, "a compare-and-swap must say what it expects")
    if any(flag in (expect, then) and not getattr(cas, flag) for flag in _FLAGS):
        raise refused(Reason.INVALID, "absent, present and delete can only be true, or left out")
    command = pb.KvCommand(scope=scope)
    txn = command.txn
    exists = pb.KvCompare.EQUAL if expect == "absent" else pb.KvCompare.GREATER
    txn.compare.add(key=key, relation=exists, version=0)
    if expect == "mod_revision":
        txn.compare.add(key=key, mod_revision=cas.mod_revision)
    elif expect == "value":
        txn.compare.add(key=key, value=cas.value)
    if then == "put":
        txn.success.add(put=pb.KvPut(key=key, value=cas.put))
    elif then == "delete":
        txn.success.add(delete_range=pb.KvDeleteRange(key=key))
    for branch in (txn.success, txn.failure):
        branch.add(range=pb.KvRange(key=key))
    return command


def old_cas_result(result: pb.KvResult) -> bytes:
    """Encode the result of a compare-and-swap for a client of release 0.1a."""
    pairs = result.parts[-1].range.kvs
    return pb.KvResultV0(
        revision=result.revision,
        succeeded=result.succeeded,
        deleted=result.deleted,
        current=pairs[0] if pairs else None,
    ).SerializeToString()


def version_needed(data: bytes) -> int:
    """Return the lowest cluster version that neither misreads a command nor fails to know it."""
    try:
        command, form, _ = translate(data)
    except _UnreadableTxnError:
        return KV_COMMANDS_VERSION
    except CommandRefused:
        return 1
    if (commands := commands_in(command)) is None:
        return KV_COMMANDS_VERSION
    needed = max(map(_version_of, commands), default=1)
    return max(needed, KV_COMMANDS_VERSION) if form or command.scope else needed


def _version_of(command: pb.KvCommand) -> int:
    """Return the cluster version of a command's kind, or that of a field which came later."""
    if command.delete_range.in_steps or command.delete_range.max_mod_revision:
        return WORK_LIMIT_VERSION
    if command.HasField("range") and (command.range.revision or is_bounded(command.range)):
        return KV_COMMANDS_VERSION
    return kind_of(command).cluster_version


def kind_of(command: pb.KvCommand) -> CommandKind:
    """Return the row of a command in the table of kinds."""
    name = command.WhichOneof("command")
    return KINDS[name] if name else UNKNOWN


def is_bounded(wanted: pb.KvRange) -> bool:
    """Return whether a range returns only pairs of certain revisions."""
    return any(getattr(wanted, name) for name in _BOUNDS)


def commands_in(command: pb.KvCommand) -> list[pb.KvCommand] | None:
    """Return the command, or all that a transaction holds in any branch, at any depth.

    None: there are more than `BRANCHES_OPERATIONS_MAX`.
    """
    found, waiting, left = [], [command], BRANCHES_OPERATIONS_MAX
    while waiting:
        if not (each := waiting.pop()).HasField("txn"):
            found.append(each)
            continue
        success, failure = (txn := each.txn).success, txn.failure
        left -= len(txn.compare) + len(success) + len(failure)
        if left < 0:
            return None
        # Slicing a repeated field is faster than iterating over it.
        waiting += failure[::-1] + success[::-1]
    return found


def needs_no_space(command: pb.KvCommand) -> bool:
    """Return whether a command is accepted while the disks are full."""
    commands = commands_in(command)
    return commands is not None and not any(kind_of(each).needs_space for each in commands)


def recorded_at(data: bytes, cluster_version: int) -> str:
    """Return the `audit_name` of a proposal, as a cluster version reads it."""
    parsed = read_for_audit(data, cluster_version)
    return "" if parsed is None or parsed[2] == "put" else audit_name(parsed[0])


def audit_name(command: pb.KvCommand) -> str:
    """Name the commands that delete many keys, forget changes, or deny clients; else empty."""
    if (commands := commands_in(command)) is None:
        return KINDS["txn"].audit_name
    for each in commands:
        if (name := kind_of(each).audit_name) and not _deletes_one_key(each):
            return name
    return ""


def _deletes_one_key(command: pb.KvCommand) -> bool:
    delete = command.delete_range
    return command.HasField("delete_range") and not (delete.prefix or delete.range_end)
