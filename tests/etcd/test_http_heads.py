"""A request whose head is cached is read exactly like one that the parser reads in parts."""

from itertools import product
from unittest.mock import Mock

import pytest

from raftd.telemetry.logger import new_log
from raftd.web.connection import Limits
from raftd.web.heads import ordinary_head
from raftd.web.http1 import Answer, Http1

LINES = [
    b"POST /a?b HTTP/1.1",
    b"\r\nHEAD / HTTP/1.1",
    b"POST / HTTP/1.0",
    b"CONNECT a:1 HTTP/1.1",
    b"POST / HTTP/1.1\nContent-Length: 9\n\nab",
    b"GET / HTTP/1.1\n\nPOST / HTTP/1.1",
]
HEADERS = [
    b"",
    b"Origin: a\r\norigin: b\r\n",
    b"Connection: close\r\n",
    b"Connection: close\r\nConnection: keep-alive\r\n",
    b"Connection: upgrade\r\nUpgrade: h2c\r\n",
    b"Expect: 100-continue\r\n",
    b"Transfer-Encoding: chunked\r\n",
    b"Content-Length: 1\r\n",
    b"Name : value\r\n",
    b"Long: " + b"x" * 300 + b"\r\n",
]
BODIES = [
    b"\r\n",
    b"Content-Length: 0\r\n\r\n",
    b"content-length: 03 \r\n\r\nabc",
    b"Content-Length: 4\r\n\r\n\r\n\r\n",
    b"Content-Length: 3\r\n\r\nab",
    b"Content-Length: 1\r\n\r\nabc",
    b"Content-Length: +1\r\n\r\na",
    b"Content-Length: \xb2\r\n\r\nab",
    b"Content-Length: 11\r\n\r\nhello world",
]
ORDINARY = b"POST /next HTTP/1.1\r\nContent-Length: 2\r\n\r\nok"


class Wire:
    """A connection and its transport."""

    limits = Limits(head_bytes=200, body_bytes=10)
    certificate, host = None, "127.0.0.1"
    mark_busy = mark_idle = abort_after = extend_deadline = Mock()

    def __init__(self):
        self.transport, self.written, self.held, self.closed = self, b"", 0, False

    def write(self, data):
        self.written += data

    def hold(self, size):
        self.held += size

    def close(self):
        self.closed = True

    def is_closing(self):
        return self.closed


def describe(request):
    facts = request.method, request.path, request.query, request.version, request.keep_alive
    return repr((facts, dict(request.headers), bytes(request.body))).encode()


def served(*parts):
    wire = Wire()
    protocol = Http1(lambda request: Answer(200, describe(request)), new_log(), wire)
    for part in parts:
        if not wire.closed:
            protocol.data_received(part)
    return wire.written, wire.held, wire.closed


@pytest.mark.parametrize("line", LINES)
def test_the_cache_changes_no_answer(line, monkeypatch):
    requests = [line + b"\r\n" + header + body for header, body in product(HEADERS, BODIES)]
    cached = [served(ORDINARY, request, request, ORDINARY) for request in requests]
    monkeypatch.setattr("raftd.web.http1.ordinary_head", lambda data: None)
    for request, found in zip(requests, cached, strict=True):
        assert found == served(ORDINARY, request, request, ORDINARY), request


def test_a_repeated_head_is_parsed_once():
    ordinary_head.cache_clear()
    written, held, closed = served(ORDINARY, ORDINARY, ORDINARY)
    assert (written.count(b"200 OK"), held, closed) == (3, 0, False)
    assert ordinary_head.cache_info()[:2] == (2, 1)
