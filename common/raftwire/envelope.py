"""The context of an entry: the node that proposed it, the request, and the idempotency key.

The context of a normal entry is empty for a leader's own first entry. Otherwise it starts with an
origin, ``>BQQQ``: kind, node id, incarnation and sequence number of the node whose client proposed
it. A proposal's origin is followed by the client's idempotency key in UTF-8, which may be empty.
For a named state machine, the length of the name in one byte and the name precede the key.
In a configuration change the origin is in ``ConfChange.context``, followed by a
``MemberInfo``.

Every node reads every context, so these bytes are part of the replicated format: they never change
meaning.
"""

from __future__ import annotations

from struct import Struct
from typing import Final, NamedTuple

from raftwire.errors import LocalError, MessageError
from raftwire.limits import KEY_BYTES_MAX

#: A client's command for the state machine.
PROPOSAL: Final = 0x01
#: A command of the daemon itself (``raftwire.peer.ControlCommand``), and every configuration
#: change.
CONTROL: Final = 0x02
#: A client's command for another state machine than the default one; cluster version 2.
NAMED: Final = 0x03

ORIGIN_BYTES: Final = 25
_NAME_START: Final = ORIGIN_BYTES + 1

_ORIGIN: Final = Struct(">BQQQ")
_pack = _ORIGIN.pack
_unpack_from = _ORIGIN.unpack_from


class Origin(NamedTuple):
    """The origin of an entry. ``(node, incarnation, sequence)`` is never used twice."""

    kind: int
    node: int
    incarnation: int
    sequence: int
    #: The client's idempotency key; empty if it gave none, and in control entries.
    key: str = ""
    #: The state machine of a NAMED entry.
    machine: str = ""


def pack_origin(kind: int, node: int, incarnation: int, sequence: int, key: str = "") -> bytes:
    """Return the context of an entry; only a PROPOSAL may have a key, see ``check_key``."""
    if not key:
        return _pack(kind, node, incarnation, sequence)
    raw = check_key(key)
    if kind != PROPOSAL:
        raise LocalError("only a proposal carries an idempotency key")
    return _pack(kind, node, incarnation, sequence) + raw


def pack_named(node: int, incarnation: int, sequence: int, key: str, machine: str) -> bytes:
    """Return the context of a proposal for a named state machine."""
    name = machine.encode()
    return _pack(NAMED, node, incarnation, sequence) + bytes((len(name),)) + name + check_key(key)


def split_named(context: bytes) -> tuple[bytes, bytes]:
    """Return the state machine's name and the key in the context of a NAMED entry."""
    size = len(context)
    if size > _NAME_START and _NAME_START < (end := _NAME_START + context[ORIGIN_BYTES]) <= size:
        return context[_NAME_START:end], context[end:]
    raise MessageError("the name of the state machine is cut short")


def machine_name(context: bytes) -> str:
    """Return the state machine that the valid context of an entry names; empty: the default one."""
    return split_named(context)[0].decode() if context[0] == NAMED else ""


def one_key(key: str | None, idempotency_key: str | None) -> str:
    """Return the idempotency key of ``propose``, which takes it under two names; "": none."""
    if key and idempotency_key:
        raise TypeError("key is another name of idempotency_key: give only one of them")
    return key or idempotency_key or ""


def check_key(key: str) -> bytes:
    """Return an idempotency key as it is stored; LocalError if it is too long or no text."""
    try:
        raw = key.encode()
    except UnicodeEncodeError as error:
        raise LocalError(f"the idempotency key is not valid text: {error.reason}") from None
    if len(raw) > KEY_BYTES_MAX:
        raise LocalError(
            f"the idempotency key is {len(raw)} bytes long; the limit is {KEY_BYTES_MAX}"
        )
    return raw


def unpack_origin(context: bytes) -> Origin | None:
    """Read the context of a normal entry, or raise MessageError; None: a leader's own entry."""
    if not context:
        return None
    if len(context) < ORIGIN_BYTES:
        raise MessageError(f"an origin takes {ORIGIN_BYTES} bytes, not {len(context)}")
    kind, node, incarnation, sequence = _unpack_from(context)
    if kind not in (PROPOSAL, CONTROL, NAMED):
        raise MessageError(f"unknown kind of entry: {kind:#04x}")
    name, key = split_named(context) if kind == NAMED else (b"", context[ORIGIN_BYTES:])
    if key and kind == CONTROL:
        raise MessageError("a control entry carries no idempotency key")
    if len(key) > KEY_BYTES_MAX:
        raise MessageError(f"an idempotency key takes at most {KEY_BYTES_MAX} bytes")
    try:
        return Origin(kind, node, incarnation, sequence, key.decode(), name.decode())
    except UnicodeDecodeError:
        raise MessageError("the idempotency key is not UTF-8") from None


def split_origin(context: bytes) -> tuple[Origin | None, bytes]:
    """Read the context of a configuration change: its origin, and the bytes after it.

    Returns ``(None, context)`` when it does not start with an origin: the change was proposed by a
    program that uses the library alone.
    """
    if len(context) < ORIGIN_BYTES or context[0] != CONTROL:
        return None, context
    return Origin(*_unpack_from(context)), context[ORIGIN_BYTES:]
