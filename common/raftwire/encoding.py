"""Helpers for protobuf's encoding: parsing a message, and writing a varint."""

from __future__ import annotations

import functools
from typing import Final, TypeVar

from google.protobuf.message import Message

from raftwire.errors import MessageError
from raftwire.proto import PARSE_ERRORS

M = TypeVar("M", bound=Message)

TXN_TAG: Final = b"\x1a"
"""The first byte of a transaction in a ``KvCommand``."""


def parse(kind: type[M], data: bytes, problem: str) -> M:
    """Return the message in ``data``; raise ``MessageError(problem)`` if it does not parse."""
    try:
        return kind.FromString(data)
    except PARSE_ERRORS:
        raise MessageError(problem) from None


@functools.lru_cache(maxsize=1024)
def varint(number: int) -> bytes:
    """Return a non-negative number as a protobuf varint; recent results are cached."""
    out = bytearray()
    while number > 0x7F:
        out.append(number & 0x7F | 0x80)
        number >>= 7
    out.append(number)
    return bytes(out)
