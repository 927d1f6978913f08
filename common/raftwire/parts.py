"""Responses that are larger than a frame travel in parts. Sans-I/O."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from raftwire.admin import Response, parse_response
from raftwire.errors import MessageError
from raftwire.limits import MIB

PROTOCOL: Final = 3
"""The first version of the admin protocol that has parts."""

_PART_BYTES: Final = 1 * MIB
_MESSAGE_BYTES_MAX: Final = 2**31 - 1
"""Protobuf parses no larger message."""

RECEIPT: Final = Response(part={}).SerializeToString()
"""An empty part. It tells a client that its request, which is slow to arrive, makes progress."""


def split(encoded: bytes) -> Iterator[bytes]:
    """Yield the encoded parts of an encoded response. Send nothing else between them."""
    for at in range(0, len(encoded), _PART_BYTES):
        response = Response()
        response.part.data = encoded[at : at + _PART_BYTES]
        response.part.last = at + _PART_BYTES >= len(encoded)
        yield response.SerializeToString()


class Joiner:
    """Collects the parts of one response after the other."""

    def __init__(self) -> None:
        self._data = bytearray()

    def add(self, response: Response) -> Response | None:
        """Take a response with a part, and return the whole one after its last part.

        Raises:
            MessageError: The parts do not form a response.
        """
        self._data += response.part.data
        if len(self._data) > _MESSAGE_BYTES_MAX:
            raise MessageError(f"the node's answer has more than {_MESSAGE_BYTES_MAX} bytes")
        if not response.part.last:
            return None
        encoded, self._data = bytes(self._data), bytearray()
        return parse_response(encoded)
