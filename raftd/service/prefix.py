"""Confines the requests of a client to the keys, leases and idempotency keys of its prefix.

Keys are checked here, before anything is proposed. The owner of a lease can change until a command
is applied, so commands and queries carry the prefix as their ``scope``, and ``kv`` checks that.
"""

from collections.abc import Iterator
from hashlib import blake2b
from typing import Final, TypeVar

from google.protobuf.message import Message

from raftd.state_machine.interface import CommandRefused
from raftd.state_machine.kv.commands import BRANCHES_OPERATIONS_MAX, commands_in, kind_of, translate
from raftd.state_machine.kv.kinds import Allowed
from raftd.state_machine.kv.parsing import parse_if_known
from raftwire.admin import Request
from raftwire.errors import AdminError, Code
from raftwire.limits import KEY_BYTES_MAX
from raftwire.proto import PARSE_ERRORS
from raftwire.proto.kv_pb2 import (
    KvCommand,
    KvCompare,
    KvDeleteRange,
    KvQuery,
    KvRange,
    KvWatch,
)

M = TypeVar("M", bound=Message)

WITHOUT_DATA: Final = frozenset(
    {"hello", "cancel", "read_index", "health", "status", "wait", "member_list"}
)
"""Kinds of request that neither show nor change data."""

_SHORT_FORMS: Final = ("cas", "delete")
"""Kinds of command that name one key, and stand for a transaction or a delete of it."""

_TO_THE_END: Final = b"\x00"


def confine(request: Request, prefix: bytes, machine: str) -> None:
    """Limit a request to a prefix, in place; doing it twice changes nothing more.

    Args:
        machine: The state machine that the request is for.

    Raises:
        AdminError: PERMISSION: it reaches beyond the prefix, or is of a kind not known here.
    """
    body = request.WhichOneof("body")
    if body in WITHOUT_DATA:
        return
    if body == "outcome":
        request.outcome.key = _own_key(request.outcome.key, prefix)
    elif body == "leases":
        return  # The leader leaves out those of others; see `Gate.own_leases`.
    elif body not in ("propose", "query", "watch"):
        raise _refusal(prefix, f"may not use {body}")
    elif machine != "kv":
        raise _refusal(prefix, f"may not use the state machine {machine!r}")
    elif body == "propose":
        _confine_proposal(request, prefix)
    elif body == "query":
        request.query.data = _confined_query(request.query.data, prefix)
    else:
        _require_within(_parse(KvWatch, request.watch.data, prefix), prefix)


def is_within(
    prefix: bytes, key: bytes, range_end: bytes = b"", *, by_prefix: bool = False
) -> bool:
    """Return whether every key of a range starts with ``prefix``.

    The range is ``key`` alone, ``[key, range_end)``, or with ``by_prefix`` all that start with it.
    """
    if not key.startswith(prefix):
        return False
    if not range_end:
        return True
    if by_prefix:
        return False  # It names two ends.
    stem = prefix.rstrip(b"\xff")
    if not stem:
        return True  # Every key after such a prefix starts with it.
    return range_end != _TO_THE_END and range_end <= stem[:-1] + bytes([stem[-1] + 1])


def _confine_proposal(request: Request, prefix: bytes) -> None:
    proposal = request.propose
    if proposal.noop:
        raise _refusal(prefix, "may not propose entries without a command")
    command = _parse(KvCommand, proposal.data, prefix)
    if command.HasField("txn") and commands_in(command) is None:
        most = BRANCHES_OPERATIONS_MAX
        raise _refusal(prefix, f"may not send a transaction of more than {most} operations")
    if kind_of(command).allowed is not Allowed.OWN_LEASES:
        for each in _operations(command, nested=False):
            if isinstance(each, KvCommand):
                raise _refusal(prefix, f"may not use {each.WhichOneof('command') or 'this'} here")
            _require_within(each, prefix)
    command.scope = prefix
    # Encoded again, so that the state machine cannot read the bytes differently than this check.
    proposal.data = command.SerializeToString()
    if _is_translated(proposal.data):
        raise _refusal(prefix, "may not use the encodings of release 0.1a")
    if proposal.key:
        proposal.key = _own_key(proposal.key, prefix)


def _is_translated(data: bytes) -> bool:
    """Return whether ``kv`` would take the bytes for another command than the one checked."""
    try:
        return translate(data)[1] not in ("", *_SHORT_FORMS)
    except CommandRefused:
        return True


_Keys = KvCompare | KvDeleteRange | KvRange | KvWatch


def _operations(command: KvCommand, *, nested: bool) -> Iterator[_Keys | KvCommand]:
    """Yield the ranges that a command names, in both branches; commands of other kinds whole."""
    kind = command.WhichOneof("command")
    misplaced = kind in _SHORT_FORMS if nested else kind == "range"
    if kind is None or misplaced or kind_of(command).allowed is not Allowed.KEYS:
        yield command
    elif kind == "txn":
        yield from command.txn.compare
        for each in (*command.txn.success, *command.txn.failure):
            yield from _operations(each, nested=True)
    elif isinstance(body := getattr(command, kind), KvDeleteRange | KvRange):
        yield body
    else:
        yield KvRange(key=body.key)


def _confined_query(data: bytes, prefix: bytes) -> bytes:
    query = _parse(KvQuery, data, prefix)
    kind = query.WhichOneof("query")
    if kind == "get":
        _require_within(KvRange(key=query.get.key), prefix)
    elif kind == "range":
        _require_within(query.range, prefix)
    elif kind == "claims":
        _require_within(KvRange(key=query.claims.name + b"/", prefix=True), prefix)
    elif kind != "leases":
        raise _refusal(prefix, f"may not use {kind or 'this query'}")
    query.scope = prefix
    return query.SerializeToString()


def _require_within(keys: _Keys, prefix: bytes) -> None:
    if not is_within(prefix, keys.key, keys.range_end, by_prefix=keys.prefix):
        named = f"the key {_text(keys.key)}"
        if keys.range_end:
            named = f"the range from {_text(keys.key)} to {_text(keys.range_end)}"
        elif keys.prefix:
            named = f"the prefix {_text(keys.key)}" if keys.key else "the whole store"
        raise _refusal(prefix, f"{named} reaches beyond them")


def _parse(kind: type[M], data: bytes, prefix: bytes) -> M:
    """Parse a message that has no field which this version could not check."""
    try:
        message = parse_if_known(kind, data)
    except PARSE_ERRORS:
        raise _refusal(prefix, f"this is not a {kind.__name__}") from None
    if message is None:
        raise _refusal(prefix, "the request has fields that this raftd does not know")
    return message


def _own_key(key: str, prefix: bytes) -> str:
    """Return the idempotency key in the name space of a prefix, which no other prefix reaches."""
    if len(key.encode()) > KEY_BYTES_MAX:
        raise AdminError(Code.TOO_LARGE, f"a key has at most {KEY_BYTES_MAX} bytes")
    space = f"prefix:{blake2b(prefix, digest_size=16).hexdigest()}:"
    if key.startswith(space):
        return key
    return space + blake2b(key.encode(), digest_size=16).hexdigest()


def _text(key: bytes) -> str:
    return repr(key[:200].decode("utf-8", "backslashreplace"))


def _refusal(prefix: bytes, why: str) -> AdminError:
    return AdminError(
        Code.PERMISSION,
        f"this client is limited to keys that start with {_text(prefix)}, and {why}",
        hint="use keys and lock names with that prefix, or a certificate without --prefix",
        details={"reason": "prefix"},
    )
