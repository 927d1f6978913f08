"""The wire messages: .proto sources beside the code generated from them."""

from typing import Final

from google.protobuf.message import DecodeError

PARSE_ERRORS: Final = (DecodeError, UnicodeDecodeError)
"""Raised for data that is not a message; the second by the pure Python back end, for a string."""
