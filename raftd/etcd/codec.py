"""etcd's messages in JSON: bytes are base64, 64-bit integers text, and defaults are left out.

protobuf's own ``json_format`` takes ten times as long, and cannot pause in a long message.
A field that is not known here is refused: it could change what the request means.
"""

import binascii
import json
import re
from collections.abc import Callable, Generator, Iterator
from functools import cache
from typing import Any, Final

from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.message import Message

from raftd.etcd import errors
from raftd.etcd.errors import EtcdError, invalid
from raftd.etcd.proto import etcd_pb2 as pb
from raftwire.limits import KIB
from raftwire.message_json import is_repeated

ITEMS_MAX: Final = 10_000
"""Objects, arrays and commas in one request, which is read in one step: other work waits for it."""

DEPTH_MAX: Final = 32
"""Messages inside each other."""

_STEP_BYTES: Final = 32 * KIB
"""JSON that is written in one step, unless a single pair has more."""

# This many digits show that a number is too large; reading all of them would take long.
_DECODER: Final = json.JSONDecoder(parse_int=lambda digits: int(digits[:21]))
_NOT_SPACE: Final = re.compile(r"\S")
_NUMBER: Final = re.compile(r"-?\d{1,20}", re.ASCII)

_ALWAYS_LISTED: Final[dict[type[Message], str]] = {
    pb.TxnResponse: "responses",
    pb.LeaseLeasesResponse: "leases",
    pb.LeaseTimeToLiveResponse: "keys",
}
"""Lists that are written even when empty: programs made for earlier releases index them."""


# --- reading ----------------------------------------------------------------------------------


def decode(kind: type[Message], body: bytes | bytearray) -> list[Message]:
    """Return the messages of a request, one after the other; an empty one if there is none."""
    if kind is pb.Empty:
        return [kind()]
    if len(body) > ITEMS_MAX and sum(map(body.count, (b"{", b"[", b","))) > ITEMS_MAX:
        raise EtcdError(*errors.TOO_LARGE, f"it has more than {ITEMS_MAX} objects, lists and items")
    messages, start = [], 0
    try:
        text = body.decode().strip() or "{}"
        while True:
            found, end = _DECODER.raw_decode(text, start)
            messages.append(message := kind())
            _read_message(found, message, 1)
            if end == len(text) or (following := _NOT_SPACE.search(text, end)) is None:
                return messages
            start = following.start()
    except (ValueError, RecursionError) as error:
        raise invalid(f"the request is not valid JSON: {error}") from None


_Field = tuple[str, Callable[[str, Any], Any] | None, bool, str]
"""A field's name, its reader (None for a message), whether it is repeated, and its oneof."""


def _read_message(found: object, message: Message, depth: int) -> None:
    if type(found) is not dict:
        raise invalid("a request is a JSON object")
    if depth > DEPTH_MAX:
        raise invalid(f"at most {DEPTH_MAX} messages can be inside each other")
    fields = _fields_of(message.DESCRIPTOR)
    for spelling, value in found.items():
        if value is None:
            continue
        if spelling not in fields:
            raise invalid(f"the field {spelling[:50]} is not supported here")
        name, read, repeated, oneof = fields[spelling]
        if repeated:
            if type(value) is not list:
                raise invalid(f"{name} must be a list")
            items = getattr(message, name)
            for item in value:
                if read is None:
                    _read_message(item, items.add(), depth + 1)
                else:
                    items.append(read(name, item))
        elif read is not None:
            setattr(message, name, read(name, value))
        elif oneof and (other := message.WhichOneof(oneof)):
            raise invalid(f"an object has either {other} or {name}, not both")
        else:
            inner = getattr(message, name)
            inner.SetInParent()
            _read_message(value, inner, depth + 1)


@cache
def _fields_of(descriptor: Descriptor) -> dict[str, _Field]:
    """Return the fields of a message by all their spellings."""
    fields = {}
    for field in descriptor.fields:
        read = _READERS.get(field.type)
        if field.enum_type is not None:
            read = _enum_reader([value.name for value in field.enum_type.values])
        oneof = field.containing_oneof.name if field.containing_oneof is not None else ""
        known = field.name, read, is_repeated(field), oneof
        fields[field.name] = fields[field.json_name] = known
    return fields


def _read_flag(name: str, value: object) -> bool:
    if type(value) is not bool:
        raise invalid(f"{name} must be true or false")
    return value


def _number_reader(least: int, words: str) -> Callable[[str, object], int]:
    def read(name: str, value: object) -> int:
        if type(value) is str and _NUMBER.fullmatch(value):
            value = int(value)
        if type(value) is not int or not least <= value < least + 2**64:
            raise invalid(f"{name} must be an integer from {words}")
        return value

    return read


def _read_bytes(name: str, value: object) -> bytes:
    if type(value) is not str:
        raise invalid(f"{name} must be base64")
    try:
        return binascii.a2b_base64(value, strict_mode=True)
    except ValueError:
        # Some encoders write lines, use the alphabet for URLs, or leave the padding out.
        text = "".join(value.split()).replace("-", "+").replace("_", "/")
    try:
        return binascii.a2b_base64(text + "=" * (-len(text) % 4), strict_mode=True)
    except ValueError:
        raise invalid(f"{name} is not valid base64") from None


def _enum_reader(words: list[str]) -> Callable[[str, object], int]:
    def read(name: str, value: object) -> int:
        if type(value) is int and 0 <= value < len(words):
            return value
        if type(value) is not str or value not in words:
            raise invalid(f"{name} must be one of {', '.join(words)}")
        return words.index(value)

    return read


_READERS: Final[dict[int, Callable[[str, Any], Any]]] = {
    FieldDescriptor.TYPE_BOOL: _read_flag,
    FieldDescriptor.TYPE_BYTES: _read_bytes,
    FieldDescriptor.TYPE_INT64: _number_reader(-(2**63), "-2^63 to 2^63-1"),
    FieldDescriptor.TYPE_UINT64: _number_reader(0, "0 to 2^64-1"),
}


# --- writing ----------------------------------------------------------------------------------


def encode(message: Message) -> bytes:
    """Return a message in JSON, in one step."""
    parts = []
    for field, value in message.ListFields():
        label, write, repeated = _writer_of(field)
        parts.append(label + (b"[%b]" % b",".join(map(write, value)) if repeated else write(value)))
    if type(message) in _ALWAYS_LISTED:
        return b"{%b%b}" % (b",".join(parts), _empty_list(message))
    return b"{%b}" % b",".join(parts)


def encode_header(fields: tuple[int, int, int, int]) -> bytes:
    """Return the fields of a header as `encode` would, in a fraction of its time."""
    if all(fields):
        return b'{"cluster_id":"%d","member_id":"%d","revision":"%d","raft_term":"%d"}' % fields
    named = zip((b"cluster_id", b"member_id", b"revision", b"raft_term"), fields, strict=True)
    return b"{%b}" % b",".join(b'"%b":"%d"' % pair for pair in named if pair[1])


def _encode_header(header: pb.ResponseHeader) -> bytes:
    return encode_header((header.cluster_id, header.member_id, header.revision, header.raft_term))


def encode_in_steps(message: Message, out: bytearray) -> Generator[None]:
    """Append the result of `encode` to ``out``, and yield between its parts."""
    step_ends = len(out) + _STEP_BYTES
    for part in _parts(message):
        out += part
        if len(out) >= step_ends:
            step_ends = len(out) + _STEP_BYTES
            yield


def _parts(message: Message) -> Iterator[bytes]:
    for number, (field, value) in enumerate(message.ListFields()):
        label, write, repeated = _writer_of(field)
        yield (b"," if number else b"{") + label + (b"[" if repeated else b"")
        for position, item in enumerate(value if repeated else (value,)):
            if position:
                yield b","
            if isinstance(item, (pb.ResponseOp, *_LONG)):
                yield from _parts(item)
            else:
                yield write(item)
        if repeated:
            yield b"]"
    yield _empty_list(message) + b"}"


_LONG: Final = (pb.TxnResponse, pb.RangeResponse, pb.DeleteRangeResponse)
"""Messages inside others that can be long. None of them is ever empty."""


def _empty_list(message: Message) -> bytes:
    name = _ALWAYS_LISTED.get(type(message))
    return b',"%b":[]' % name.encode() if name and not getattr(message, name) else b""


@cache
def _writer_of(field: FieldDescriptor) -> tuple[bytes, Callable[[Any], bytes], bool]:
    """Return a field's name in JSON, the encoder of one value, and whether it is a list."""
    write = _WRITERS.get(field.type, encode)
    if field.message_type is pb.ResponseHeader.DESCRIPTOR:
        write = _encode_header
    elif field.enum_type is not None:
        words = {value.number: b'"%b"' % value.name.encode() for value in field.enum_type.values}
        write = words.__getitem__
    return b'"%b":' % field.name.encode(), write, is_repeated(field)


_WRITERS: Final[dict[int, Callable[[Any], bytes]]] = {
    FieldDescriptor.TYPE_BOOL: lambda value: b"true" if value else b"false",
    FieldDescriptor.TYPE_BYTES: lambda value: b'"%b"' % binascii.b2a_base64(value, newline=False),
    FieldDescriptor.TYPE_INT64: b'"%d"'.__mod__,
    FieldDescriptor.TYPE_UINT64: b'"%d"'.__mod__,
    FieldDescriptor.TYPE_STRING: lambda value: json.dumps(value).encode(),
}
