"""The heads of ordinary requests, each parsed once.

A client sends the same few heads again and again. The parser reports every part of one by a call
into Python, which takes a tenth of the time of a short request.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from functools import lru_cache
from types import MappingProxyType
from typing import Final

import httptools

from raftwire.limits import KIB

HEAD_BYTES_MAX: Final = KIB
_HEADS_MAX: Final = 512
"""Limits of the cache: the size of a head, and their number."""

_KEEP_ALIVE: Final = "keep-alive"
_ORIGIN: Final = re.compile(r"https?://[^/]*/?", re.IGNORECASE)


@dataclass(frozen=True, slots=True)
class Head:
    """The head of an HTTP/1.1 request that keeps its connection open."""

    method: str
    path: str
    query: str
    headers: Mapping[str, str]  # Read-only, because all clients with this head share it.
    body_bytes: int


@lru_cache(_HEADS_MAX)
def ordinary_head(data: bytes) -> Head | None:
    """Parse the bytes up to the first empty line; None if the request needs more than its answer.

    That is so if it is malformed, has no Content-Length, or changes the state of its connection.
    """
    found = _HeadParser()
    try:
        found.parser.feed_data(data)
    except httptools.HttpParserError, httptools.HttpParserUpgrade:
        return None
    headers, length = found.headers, found.headers.get("content-length", "")
    if (
        found.events != [_KEEP_ALIVE]
        or not length.isdecimal()
        or not headers.keys().isdisjoint(("expect", "transfer-encoding", "upgrade"))
        or found.parser.get_http_version() != "1.1"
    ):
        return None
    method = found.parser.get_method().decode("latin-1")
    return Head(method, *split_target(found.url), MappingProxyType(headers), int(length))


def split_target(url: bytes) -> tuple[str, str]:
    """Return the path and the query in the target of a request, which may be a whole URL."""
    path, _, query = url.decode("latin-1").partition("?")
    if origin := _ORIGIN.match(path):
        path = f"/{path[origin.end() :]}"
    return path, query


class _HeadParser:
    """A parser, and what it has reported."""

    def __init__(self) -> None:
        self.parser = httptools.HttpRequestParser(self)
        self.url = b""
        self.headers: dict[str, str] = {}
        self.events: list[str] = []

    def on_url(self, url: bytes) -> None:
        self.url += url

    def on_header(self, name: bytes, value: bytes) -> None:
        self.headers[name.decode("latin-1").lower()] = value.decode("latin-1")

    def on_headers_complete(self) -> None:
        self.events.append(_KEEP_ALIVE if self.parser.should_keep_alive() else "close")

    def on_body(self, body: bytes) -> None:
        self.events.append("body")
