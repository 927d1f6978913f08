"""The wire messages: .proto sources beside the code generated from them."""

from typing import Final

from google.protobuf.message import DecodeError

PARSE_ERRORS: Final = (DecodeError, UnicodeDecodeError)
"""Raised for data that is not a message; the second by the pure Python back end, for a string."""

REQUEST_PARSE_ERRORS: Final = (*PARSE_ERRORS, RecursionError)
"""Older pure Python back ends have no limit of depth. Not for entries and stored data: there, a
lack of stack must become neither a result nor a report of damage."""
