"""Parses the frames of the admin protocol, and converts errors to and from messages. Sans-I/O.

These names are public in ``raftwire.admin``.
"""

from __future__ import annotations

from typing import Final

from raftwire.errors import AdminError, Code, MessageError, Outcome, encodable
from raftwire.proto import PARSE_ERRORS, REQUEST_PARSE_ERRORS, admin_pb2 as pb
from raftwire.proto.admin_pb2 import Request, Response

_ID_TAG: Final = 0x08
"""The first byte of an encoded ``Request``: the tag of field 1, its id."""

# Bound once: looking up an attribute of a message class takes longer than parsing a short message.
_parse_request: Final = Request.FromString
_parse_response: Final = Response.FromString


def parse_request(frame: bytes) -> Request:
    """Parse a client's frame; raise MessageError if it is malformed or has no id."""
    try:
        request = _parse_request(frame)
    except REQUEST_PARSE_ERRORS:
        raise MessageError("a request does not parse") from None
    if not request.id:
        raise MessageError("a request carries no id")
    return request


def read_id(head: bytes) -> int:
    """Return the id of a request from its first bytes.

    Raises:
        MessageError: The bytes do not begin with an id.
    """
    number = 0
    for place, byte in enumerate(head[1:11]):
        number |= (byte & 0x7F) << 7 * place
        if byte < 0x80:
            break
    if head[0] != _ID_TAG or byte >= 0x80 or not number:
        raise MessageError("a request carries no id")
    return number


def parse_response(frame: bytes) -> Response:
    """Parse a node's frame, or raise MessageError."""
    try:
        return _parse_response(frame)
    except PARSE_ERRORS:
        problem = "the node's answer does not parse: is this raftd's admin socket?"
        raise MessageError(problem) from None


def error_to_message(error: AdminError) -> pb.Error:
    """Convert an AdminError to its protobuf message."""
    return pb.Error(
        code=error.code,
        message=encodable(error.message),
        hint=encodable(error.hint),
        outcome=error.outcome.name,
        retryable=error.retryable,
        retry_after_ms=error.retry_after_ms,
        details={name: encodable(text) for name, text in error.details.items()},
    )


def error_response(request_id: int, error: AdminError) -> Response:
    """Return the response to a failed request; id 0 refuses the whole connection."""
    return Response(id=request_id, error=error_to_message(error))


def error_from_message(error: pb.Error, *, writes: bool = True) -> AdminError:
    """Convert a received error to an AdminError; without ``writes`` its outcome is NOT_APPLIED."""
    return AdminError(
        error.code,
        error.message,
        hint=error.hint,
        outcome=Outcome.from_number(error.outcome) if writes else Outcome.NOT_APPLIED,
        retryable=error.retryable,
        retry_after_ms=error.retry_after_ms,
        details=error.details,
    )


def error_from_response(response: Response, *, writes: bool = True) -> AdminError:
    """Return the error of a failed request."""
    if not response.HasField("error"):
        return AdminError(Code.INTERNAL, "the node reports a failure without saying which")
    return error_from_message(response.error, writes=writes)
