"""Reads a command alike with every version and back end of protobuf.

Every member parses the bytes that a client has sent. The rules are those of the native back end of
7.36, which has applied the logs of earlier releases. The others differ from it:

- Native ones before 7.34, and 7.37, refuse a field 0 in a group.
- Native ones before 7.34 accept a length that is padded to more than five bytes.
- The pure Python one takes a padded tag for an unknown field, accepts some malformed data, and has
  no limit of depth in older versions.

Where that may matter, the bytes are checked here, and protobuf gets only the known fields.
"""

from collections.abc import Callable
from functools import lru_cache
from typing import Any, Final, TypeVar

from google import protobuf
from google.protobuf.internal import api_implementation
from google.protobuf.message import DecodeError, Message

from raftwire.encoding import TXN_TAG, varint
from raftwire.message_json import is_repeated
from raftwire.proto.kv_pb2 import KvCommand

M = TypeVar("M", bound=Message)

_Tags = dict[int, "_Tags | None"]
"""The tags of a message's fields; for a field that is a message, with the tags of that."""

_DEPTH_MAX: Final = 100


def _limits_depth() -> bool:
    """Return False if the program has lifted the limit, with ``SetAllowOversizeProtos``."""
    groups = _DEPTH_MAX + 1
    try:
        KvCommand.FromString(b"\x5b" * groups + b"\x5c" * groups)
    except DecodeError:
        return True
    return False


_VERSION: Final = tuple(map(int, protobuf.__version__.split(".")[:2]))
_IS_NATIVE: Final = api_implementation.Type() != "python" and _limits_depth()
"""A native back end without its limit of depth is checked like the pure Python one."""

_IS_REFERENCE: Final = _IS_NATIVE and _VERSION == (7, 36)
_IS_STRICT: Final = _IS_NATIVE and (7, 34) <= _VERSION <= (7, 37)
"""It accepts nothing that 7.36 refuses. Add a version once test_kv_parsing.py passes with it."""

_SHALLOW_TXNS_MAX: Final = 30
"""A transaction takes two levels, and the native ``DiscardUnknownFields`` stops at level 64."""

_VARINT, _FIXED_64, _LENGTH, _START_GROUP, _END_GROUP, _FIXED_32 = range(6)

_tags: Final[dict[Any, _Tags]] = {}


class _EntryTags(_Tags):
    """The tags of an entry of a map. 7.36 takes an entry with an unknown field for unknown.

    Only messages that a node has encoded have maps, so no entry has a padded tag otherwise.
    """


def parser(kind: type[M], *, is_well_formed: bool = False) -> Callable[[bytes], M]:
    """Return a function that finds the known fields as ``kind.FromString`` does with 7.36.

    With ``is_well_formed``, it is only for data that the parser of a wider message has accepted.
    """
    parse, descriptor = kind.FromString, kind.DESCRIPTOR

    def checked(data: bytes) -> M:
        if (known := _known_fields(descriptor, bytes(data))) is None:
            raise DecodeError("the message is malformed")
        return parse(known)

    def checked_if_refused(data: bytes) -> M:
        try:
            return parse(data)
        except DecodeError:
            return checked(data)

    def checked_if_odd(data: bytes) -> M:
        if data.count(TXN_TAG) > _SHALLOW_TXNS_MAX:
            return checked(data)
        message = checked_if_refused(data)
        message.DiscardUnknownFields()
        return message if message.SerializeToString() == data else checked(data)

    if _IS_REFERENCE:
        return parse
    _tags_of(descriptor)  # Now, so that no other thread finds them incomplete.
    if not _IS_NATIVE:
        return checked
    return checked_if_refused if _IS_STRICT or is_well_formed else checked_if_odd


def query_parser(kind: type[M]) -> Callable[[bytes], M]:
    """Return a `parser` for a query or a watch, which members need not refuse alike."""
    return kind.FromString if _IS_NATIVE else parser(kind)


def parse_if_known(kind: type[M], data: bytes) -> M | None:
    """Parse a request, with a limit of depth in every back end; None if it has unknown fields."""
    if _IS_NATIVE:
        message = kind.FromString(data)
        size = message.ByteSize()
        message.DiscardUnknownFields()
        return message if message.ByteSize() == size else None
    # Pure Python keeps the sizes from before `DiscardUnknownFields`, and even encodes with them.
    if (known := _known_fields(kind.DESCRIPTOR, data)) is None:
        raise DecodeError("the message is malformed")
    return kind.FromString(data) if known == data else None


def round_trips(message: Message, data: bytes) -> bool:
    """Return whether 7.36 would encode a message as the data that it was parsed from.

    The message has one field, a message of scalars, which may lose its unknown fields. 7.36 writes
    the unknown fields of each message after the known ones, as it has read them.
    """
    if _IS_REFERENCE:
        return message.SerializeToString() == data
    ((field, inner),) = message.ListFields()
    inner.DiscardUnknownFields()
    tag, known = varint(field.number << 3 | _LENGTH), inner.SerializeToString()
    if not data.startswith(tag):
        return False
    size, body = _varint(data, len(tag), 5)
    return (
        data.startswith(tag + varint(size) + known)
        and len(known) <= size
        and _known_fields(inner.DESCRIPTOR, data[body + len(known) : body + size]) == b""
        and _known_fields(message.DESCRIPTOR, data[body + size :]) == b""
    )


def _tags_of(descriptor: Any) -> _Tags:
    if (tags := _tags.get(descriptor)) is None:
        is_entry = descriptor.has_options and descriptor.GetOptions().map_entry
        tags = _tags[descriptor] = _EntryTags() if is_entry else {}
        for field in descriptor.fields:
            tag, inner = field.number << 3, field.message_type
            has_length = inner is not None or field.type in (field.TYPE_BYTES, field.TYPE_STRING)
            if has_length or is_repeated(field):
                tags[tag | _LENGTH] = None if inner is None else _tags_of(inner)
            if not has_length:
                varints = field.TYPE_BOOL, field.TYPE_ENUM, field.TYPE_UINT32, field.TYPE_UINT64
                assert field.type in varints, field.full_name
                tags[tag | _VARINT] = None
    return tags


@lru_cache(maxsize=4)  # A node reads a command several times, in up to four ways.
def _known_fields(descriptor: Any, data: bytes) -> bytes | None:
    """Return a message without unknown fields and padded tags; None if it is malformed."""
    try:
        known = _rewritten(data, 0, len(data), _tags_of(descriptor), 0)
    except DecodeError, IndexError:
        return None
    return data if known is None else known


def _rewritten(data: bytes, at: int, end: int, tags: _Tags, depth: int) -> bytes | None:
    """Return `_known_fields` of a part of the data; None if that changes nothing.

    A command may have half a million fields, so a small one takes no call and no copy.
    """
    parts: list[bytes] = []
    groups: list[int] = []
    begin = copied = at
    while at < end:
        field, tag, start = at, data[at], at + 1
        if tag > 0x7F:
            tag, start = _varint(data, at, 5)
        if tag >> 32 or (tag < 8 and not groups):
            raise DecodeError("the number of a field is out of range")
        wire_type, is_known, inner = tag & 7, tag in tags and not groups, None
        if wire_type == _LENGTH:
            size, body = data[start], start + 1
            if size > 0x7F:
                size, body = _varint(data, start, 5)
            at = body + size
            if is_known and (inner_tags := tags[tag]) is not None:
                if depth >= _DEPTH_MAX or at > end:
                    raise DecodeError("a message is too deep or truncated")
                inner = _rewritten(data, body, at, inner_tags, depth + 1) if size else None
        elif wire_type == _VARINT:
            at = start + 1 if data[start] < 0x80 else _varint(data, start, 10)[1]
        else:
            at = start + _skip(tag, groups, depth)
        if inner is not None:
            kept = varint(tag), varint(len(inner)), inner
            parts += data[copied:field], *(() if isinstance(tags[tag], _EntryTags) else kept)
        elif is_known and data[start - 1]:  # Only a padded tag ends with a zero.
            continue
        elif is_known:
            parts += data[copied:field], varint(tag), data[start:at]
        elif copied < field:
            parts.append(data[copied:field])
        copied = at
    if groups or at > end:
        raise DecodeError("the message is truncated")
    return None if copied == begin else b"".join(parts) + data[copied:end]


def _skip(tag: int, groups: list[int], depth: int) -> int:
    """Return the size of a fixed number; or open or close a group, and return 0."""
    wire_type = tag & 7
    if wire_type == _START_GROUP and depth + len(groups) < _DEPTH_MAX:
        groups.append(tag >> 3)
        return 0
    if wire_type == _END_GROUP and groups and groups.pop() == tag >> 3:
        return 0
    if wire_type not in (_FIXED_32, _FIXED_64):
        raise DecodeError("a wire type is not valid, or a group is too deep or not open")
    return 4 if wire_type == _FIXED_32 else 8


def _varint(data: bytes, at: int, bytes_max: int) -> tuple[int, int]:
    """Return the number at an offset, and the offset after it."""
    number = shift = 0
    for byte in data[at : at + bytes_max]:
        number |= (byte & 0x7F) << shift
        shift, at = shift + 7, at + 1
        if byte < 0x80:
            return number, at
    raise DecodeError("a number is truncated or too long")
