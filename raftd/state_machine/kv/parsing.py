"""Reads a command alike with every version and back end of protobuf.

Every member parses the bytes that a client has sent. The pure Python back end takes a padded tag
for an unknown field, accepts some malformed data, and has no limit of depth in older versions.
Older native ones differ on padded lengths and in groups. So for all of these the bytes are first
checked by the rules of the native back end of 7.36, and their tags are shortened.
"""

from collections.abc import Callable
from typing import Any, Final, TypeVar

from google import protobuf
from google.protobuf.internal import api_implementation
from google.protobuf.message import DecodeError, Message

from raftwire.encoding import varint

M = TypeVar("M", bound=Message)

_VERSION: Final = tuple(map(int, protobuf.__version__.split(".")[:2]))
_DEPTH_MAX: Final = 100
_VARINT, _FIXED_64, _LENGTH, _START_GROUP, _END_GROUP, _FIXED_32 = range(6)


def parser(kind: type[M], *, checks_unknown: bool = True) -> Callable[[bytes], M]:
    """Return a function that parses as ``kind.FromString`` does with a recent native back end.

    Without ``checks_unknown``, unknown fields alone do not lead to the slow check.
    """
    parse, fields = kind.FromString, kind.DESCRIPTOR.fields_by_number

    def checked(data: bytes) -> M:
        return parse(_plain(memoryview(data), fields, 0)[0])

    def checked_if_odd(data: bytes) -> M:
        try:
            message = parse(data)
        except DecodeError:
            return checked(data)
        if checks_unknown:
            message.DiscardUnknownFields()
        return message if message.SerializeToString() == data else checked(data)

    if api_implementation.Type() == "python":
        return checked
    return parse if _VERSION >= (7, 36) else checked_if_odd


def _plain(data: memoryview, fields: Any, depth: int, group: int = -1) -> tuple[bytes, int]:
    """Return a message, or the group of this number, in a form that all versions read alike.

    The second element is the number of bytes that were read.
    """
    if depth > _DEPTH_MAX:
        raise DecodeError("too many messages are inside each other")
    out, at = bytearray(), 0
    while at < len(data):
        tag, start = _varint(data, at, 5)
        number, wire_type = tag >> 3, tag & 7
        if tag >> 32 or (not number and group < 0):
            raise DecodeError("the number of a field is out of range")
        if wire_type == _END_GROUP and number == group:
            return bytes(out + varint(tag)), start
        field = fields.get(number)
        if wire_type == _START_GROUP:  # No command has one, so what some refuse can be left out.
            inner, size = _plain(data[start:], {}, depth + 1, number)
            at = start + size
            if number and depth + 1 < _DEPTH_MAX:
                out += varint(tag) + inner
            continue
        if wire_type == _VARINT:
            at = _varint(data, start, 10)[1]
        elif wire_type == _LENGTH:
            size, body = _varint(data, start, 5)
            at = body + size
            if field is not None and field.message_type is not None and at <= len(data):
                inner = _plain(data[body:at], field.message_type.fields_by_number, depth + 1)[0]
                out += varint(tag) + varint(len(inner)) + inner
                continue
        elif wire_type in (_FIXED_32, _FIXED_64):
            at = start + (4 if wire_type == _FIXED_32 else 8)
        else:
            raise DecodeError("a field has no valid wire type")
        if number:
            out += varint(tag)
            out += data[start:at]
    if group >= 0 or at > len(data):
        raise DecodeError("the message is truncated")
    return bytes(out), at


def _varint(data: memoryview, at: int, bytes_max: int) -> tuple[int, int]:
    """Return the number at an offset, and the offset after it."""
    number = 0
    for count, byte in enumerate(data[at : at + bytes_max]):
        number |= (byte & 0x7F) << 7 * count
        if byte < 0x80:
            return number, at + count + 1
    raise DecodeError("a number is truncated or too long")
