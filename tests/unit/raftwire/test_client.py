"""The blocking and the asyncio client against a fake node.

Each test runs with both clients, which have the same interface here.
"""

from __future__ import annotations

import asyncio
import hashlib
import inspect
import socket
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import ExitStack
from enum import Enum
from pathlib import Path
from queue import Queue
from typing import Any, Protocol
from zlib import crc32

import pytest
import uvloop

import raftwire
from raftwire import admin, kv
from raftwire._transport._attempts import GRACE_S, Attempts
from raftwire.admin import Request, Response
from raftwire.client import Client
from raftwire.errors import AdminError, Code, LocalError, Outcome
from raftwire.frame import encode_frame
from raftwire.proto import admin_pb2 as pb, kv_pb2
from tests.harness.fake_node import FakeConnection, FakeNode, Handler
from tests.unit.raftwire.fake_port import FakeCertificates, FakePort


class Facing(Protocol):
    """A client whose methods return their result, or a list of the items of a stream."""

    last: Response | None

    def __call__(self, method: str, *args: Any, **options: Any) -> Any: ...

    def close(self) -> None: ...


class Blocking:
    def __init__(self, *sockets: str, **options: Any) -> None:
        self.client = Client(*sockets, **options)

    @property
    def last(self) -> Response | None:
        return self.client.last

    def __call__(self, method: str, *args: Any, take: int = 0, **options: Any) -> Any:
        result = attribute(self.client, method)(*args, **options)
        if not isinstance(result, Iterator):
            return result
        items = []
        for item in result:
            items.append(item)
            if len(items) == take:
                break
        close = getattr(result, "close", None)
        if close is not None:
            close()
        return items

    def close(self) -> None:
        self.client.close()


class Asyncio:
    new_loop: Any = staticmethod(asyncio.new_event_loop)

    def __init__(self, *sockets: str, **options: Any) -> None:
        self.runner = asyncio.Runner(loop_factory=self.new_loop)

        async def make() -> raftwire.AsyncClient:
            return raftwire.AsyncClient(*sockets, **options)

        self.client = self.runner.run(make())

    @property
    def last(self) -> Response | None:
        return self.client.last

    def __call__(self, method: str, *args: Any, take: int = 0, **options: Any) -> Any:
        async def run() -> Any:
            result = attribute(self.client, method)(*args, **options)
            if not isinstance(result, AsyncIterator):
                return await result
            items = []
            async for item in result:
                items.append(item)
                if len(items) == take:
                    break
            close = getattr(result, "aclose", None)
            if close is not None:
                await close()
            return items

        return self.runner.run(run())

    def close(self) -> None:
        self.runner.run(self.client.aclose())
        self.runner.close()


class Uvloop(Asyncio):
    new_loop = staticmethod(uvloop.new_event_loop)


def attribute(client: object, path: str) -> Callable[..., Any]:
    value: Any = client
    for name in path.split("."):
        value = getattr(value, name)
    return value  # type: ignore[no-any-return]


Make = Callable[..., Facing]


@pytest.fixture(scope="module")
def tls(tmp_path_factory):
    return FakeCertificates(tmp_path_factory.mktemp("tls"))


@pytest.fixture(
    params=[
        (Blocking, "unix"),
        (Asyncio, "unix"),
        (Uvloop, "unix"),
        (Blocking, "tls"),
        (Uvloop, "tls"),
    ],
    ids=lambda pair: f"{pair[0].__name__}-{pair[1]}",
)
def make(request: pytest.FixtureRequest, tls) -> Iterator[Make]:
    made: list[Facing] = []
    kind, transport = request.param

    def build(*sockets: str, **options: Any) -> Facing:
        made.append(kind(*sockets, cacert=tls.ca, discover=False, **options))
        return made[-1]

    build.tls = tls if transport == "tls" else None
    yield build
    for facing in made:
        facing.close()


@pytest.fixture
def node(request) -> Iterator[Callable[[Handler], FakeNode]]:
    tls = request.getfixturevalue("make").tls if "make" in request.fixturenames else None
    with ExitStack() as stack:
        yield lambda handler: stack.enter_context(
            FakeNode(handler) if tls is None else FakePort(handler, tls)
        )


Node = Callable[[Handler], FakeNode]


def without_handshakes(make: Make) -> None:
    if make.tls:
        pytest.skip("on a busy machine a TLS handshake takes longer than this test's timeout")


def propose_reply(index: int = 1, **fields: Any) -> Response:
    return Response(
        leader=1, term=7, propose=pb.ProposeReply(index=index, term=7, outcome=pb.APPLIED, **fields)
    )


def refusal(code: Code, **facts: Any) -> Response:
    return admin.error_response(0, AdminError(code, f"refused: {code}", **facts))


def always(response: Callable[[], Response]) -> Handler:
    def handle(request: Request, connection: FakeConnection) -> bool:
        connection.answer(request, response())
        return True

    return handle


def hang_up(_request: Request, _connection: FakeConnection) -> bool:
    return False


def keep_silent(_request: Request, _connection: FakeConnection) -> bool:
    return True


def in_turn(*handlers: Handler) -> Handler:
    """Return a handler that uses one handler for each request, and the last for all others."""
    queue = list(handlers)

    def handle(request: Request, connection: FakeConnection) -> bool:
        return (queue.pop(0) if len(queue) > 1 else queue[0])(request, connection)

    return handle


# ---- one request, one answer ---------------------------------------------------------------------


def test_a_proposal_and_its_answer(make: Make, node: Node) -> None:
    one = node(always(lambda: propose_reply(42, result=b"ok")))
    client = make(one.socket, timeout=3)
    reply = client("propose", b"hello", "key-1", expect_index=42, wait="committed")
    assert (reply.index, reply.term, reply.result) == (42, 7, b"ok")
    assert client.last is not None
    assert (client.last.node, client.last.leader, client.last.term) == (1, 1, 7)
    (request,) = one.requests
    assert request.propose == pb.ProposeRequest(
        data=b"hello", key="key-1", wait=pb.ProposeRequest.WAIT_COMMITTED, expect_index=42
    )
    assert request.id
    assert request.protocol == 4
    assert 2000 < request.deadline_ms <= 3000
    assert not request.no_forward


def test_wait_may_be_a_member_of_an_enum() -> None:
    wait: Any = Enum("Wait", {"FAST": "committed"}, type=str)["FAST"]
    assert admin.propose(b"x", wait=wait).request.propose.wait == pb.ProposeRequest.WAIT_COMMITTED


def test_one_connection_serves_many_requests(make: Make, node: Node) -> None:
    one = node(always(propose_reply))
    client = make(one.socket)
    for _ in range(20):
        client("propose", b"x")
    assert one.accepted == 1
    assert len({request.id for request in one.requests}) == 20


def test_answers_to_unknown_requests_are_ignored(make: Make, node: Node) -> None:
    def handle(request: Request, connection: FakeConnection) -> bool:
        stray = propose_reply(99)
        stray.id = request.id + 1000
        connection.raw(encode_frame(stray.SerializeToString()))
        connection.answer(request, propose_reply(5))
        return True

    assert make(node(handle).socket)("propose", b"x").index == 5


@pytest.mark.parametrize("code", [Code.TOO_LARGE, Code.CONF_PENDING, Code.CAMPAIGN_LOST])
def test_a_refusal_is_raised_with_its_details(make: Make, node: Node, code: Code) -> None:
    one = node(always(lambda: refusal(code, hint="do this", details={"limit": 5})))
    with pytest.raises(AdminError, match="refused") as caught:
        make(one.socket)("propose", b"x")
    error = caught.value
    assert (error.code, error.hint, error.details) == (code, "do this", {"limit": "5"})
    assert error.outcome is Outcome.NOT_APPLIED
    assert len(one.requests) == 1


@pytest.mark.sample(3)
def test_no_forward_is_sent(make: Make, node: Node) -> None:
    one = node(always(lambda: refusal(Code.NOT_LEADER)))
    with pytest.raises(AdminError):
        make(one.socket, no_forward=True)("propose", b"x")
    assert one.requests[0].no_forward
    # Behind a URL there may be a load balancer, and so another member.
    assert len(one.requests) == 1 or "://" in str(one.socket)


def test_a_proposal_that_a_former_leader_has_lost_is_sent_again(make: Make, node: Node) -> None:
    one = node(in_turn(always(lambda: refusal(Code.NOT_LEADER)), always(lambda: propose_reply(6))))
    assert make(one.socket)("propose", b"x").index == 6


def test_without_a_key_a_lost_connection_leaves_the_outcome_unknown(make: Make, node: Node) -> None:
    one, two = node(hang_up), node(always(propose_reply))
    with pytest.raises(AdminError) as caught:
        make(one.socket, two.socket)("propose", b"x")
    assert caught.value.code is Code.CONNECTION_LOST_UNKNOWN
    assert caught.value.exit_code == 6
    assert two.requests == []


def test_an_incomplete_answer_is_a_lost_connection(make: Make, node: Node) -> None:
    def handle(request: Request, connection: FakeConnection) -> bool:
        response = propose_reply()
        response.id = request.id
        connection.raw(encode_frame(response.SerializeToString())[:-1])
        return False

    with pytest.raises(AdminError) as caught:
        make(node(handle).socket)("propose", b"x")
    assert caught.value.code is Code.CONNECTION_LOST_UNKNOWN


def test_with_a_key_it_is_sent_again_through_the_next_socket(make: Make, node: Node) -> None:
    one, two = node(hang_up), node(always(lambda: propose_reply(8, deduplicated=True)))
    reply = make(one.socket, two.socket)("propose", b"x", "key-1")
    assert reply.deduplicated
    assert one.requests[0].propose == two.requests[0].propose
    assert two.requests[0].propose.key == "key-1"


def test_with_a_key_it_is_sent_again_through_the_same_socket(make: Make, node: Node) -> None:
    lost, late = hang_up, always(lambda: refusal(Code.NO_LEADER, retry_after_ms=1))
    one = node(in_turn(lost, late, lost, always(lambda: propose_reply(8))))
    assert make(one.socket)("propose", b"x", "key-1").index == 8
    assert [request.propose.key for request in one.requests] == ["key-1"] * 4


def test_the_outcome_includes_earlier_attempts(make: Make, node: Node) -> None:
    # A pause beyond the deadline ends the call, so the test needs no short timeout.
    one = node(in_turn(hang_up, always(lambda: refusal(Code.NO_LEADER, retry_after_ms=600_000))))
    with pytest.raises(AdminError) as caught:
        make(one.socket)("propose", b"x", "key-1", timeout=60)
    assert caught.value.outcome is Outcome.UNKNOWN
    assert caught.value.details["last_code"] == "NO_LEADER"


def test_without_retries_a_key_is_sent_once(make: Make, node: Node) -> None:
    one = node(always(lambda: refusal(Code.NO_LEADER)))
    with pytest.raises(AdminError):
        make(one.socket, retries=False)("propose", b"x", "key-1")
    assert len(one.requests) == 1


def test_a_read_is_sent_again_through_the_next_socket(make: Make, node: Node) -> None:
    one = node(hang_up)
    two = node(always(lambda: Response(read_index=pb.ReadIndexReply(index=3))))
    assert make(one.socket, two.socket)("read_index").index == 3


def test_a_read_waits_for_a_leader(make: Make, node: Node) -> None:
    late = always(lambda: refusal(Code.NO_LEADER, retry_after_ms=1))
    one = node(in_turn(late, late, always(lambda: Response(read_index=pb.ReadIndexReply(index=3)))))
    assert make(one.socket)("read_index").index == 3


def test_the_client_reconnects_to_a_restarted_node(make: Make, node: Node) -> None:
    # The node closes the connection when there is no request on it.
    def once(request: Request, connection: FakeConnection) -> bool:
        connection.answer(request, propose_reply())
        return False

    one = node(once)
    client = make(one.socket)
    for number in range(1, 4):
        client("propose", b"x", "key")
        deadline = time.monotonic() + 5
        while one.accepted < number and time.monotonic() < deadline:
            time.sleep(0.001)
    assert one.accepted >= 3


def test_a_node_that_never_answers(make: Make, node: Node) -> None:
    without_handshakes(make)
    client = make(node(keep_silent).socket, timeout=0.1)
    with pytest.raises(AdminError) as caught:
        client("propose", b"x")
    assert caught.value.code is Code.TIMEOUT_UNKNOWN
    with pytest.raises(AdminError) as caught:
        client("read_index")
    assert caught.value.code is Code.TIMEOUT
    assert caught.value.outcome is Outcome.NOT_APPLIED


def test_a_node_that_never_accepts(make: Make, short_dir: Path) -> None:
    path = str(short_dir / "s")
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as listener:
        listener.bind(path)
        listener.listen(0)
        with pytest.raises(AdminError) as caught:
            make(path, timeout=0.1)("propose", b"x")
        assert caught.value.outcome is Outcome.UNKNOWN
        with pytest.raises(AdminError, match="too many clients wait") as caught:
            make(path, timeout=0.3)("propose", b"x")
        assert (caught.value.code, caught.value.outcome) == (Code.CONNECT, Outcome.NOT_APPLIED)


def test_no_socket(make: Make, short_dir: Path) -> None:
    with pytest.raises(AdminError, match="raftd does not run here") as caught:
        make(str(short_dir / "a"), str(short_dir / "b"), timeout=0.3)("propose", b"x")
    assert caught.value.code is Code.CONNECT
    assert caught.value.exit_code == 3
    assert str(short_dir / "a") in caught.value.message
    assert str(short_dir / "b") in caught.value.message


def test_a_retry_that_begins_late_still_names_the_cause(make, short_dir, monkeypatch):
    after = Attempts.after
    # As if the process had been stalled beyond the deadline.
    monkeypatch.setattr(Attempts, "after", lambda *args: after(*args) + 0.1 + GRACE_S)
    with pytest.raises(AdminError, match="raftd does not run here"):
        make(str(short_dir / "absent"), timeout=0.1)("propose", b"x")


def test_a_dead_socket_is_passed_over(make: Make, node: Node, short_dir: Path) -> None:
    one = node(always(lambda: propose_reply(4)))
    assert make(str(short_dir / "absent"), one.socket)("propose", b"x").index == 4


def test_a_path_that_is_too_long(make: Make) -> None:
    with pytest.raises(AdminError, match="at most 107 bytes") as caught:
        make("/tmp/" + "x" * 120)("propose", b"x")
    assert caught.value.code is Code.CONNECT


@pytest.mark.parametrize(
    "answer",
    [
        b"\xff\xff\xff\xff",
        b"\x00\x00\x00\x00",
        b"HTTP/1.1 400 Bad Request\r\n\r\n",
        b"\x00\x00\x00\x02\xff\xff",
    ],
)
def test_an_answer_that_is_not_the_protocol(make: Make, node: Node, answer: bytes) -> None:
    def handle(_request: Request, connection: FakeConnection) -> bool:
        connection.raw(answer)
        return True

    with pytest.raises(AdminError) as caught:
        make(node(handle).socket, timeout=2)("propose", b"x")
    assert caught.value.outcome is Outcome.UNKNOWN


def test_an_answer_of_another_kind(make: Make, node: Node) -> None:
    one = node(always(lambda: Response(read_index=pb.ReadIndexReply(index=3))))
    with pytest.raises(AdminError, match="answered a propose request with read_index") as caught:
        make(one.socket)("propose", b"x")
    assert caught.value.outcome is Outcome.UNKNOWN
    with pytest.raises(AdminError, match="answered a metrics request") as caught:
        make(one.socket)("metrics")
    assert caught.value.outcome is Outcome.NOT_APPLIED


def test_a_refusal_without_a_request_id(make: Make, node: Node) -> None:
    def handle(_request: Request, connection: FakeConnection) -> bool:
        error = AdminError(Code.TOO_LARGE, "a frame of 3 MiB; the limit is 1 MiB")
        connection.raw(encode_frame(admin.error_response(0, error).SerializeToString()))
        return False

    with pytest.raises(AdminError, match="3 MiB") as caught:
        make(node(handle).socket)("propose", b"x" * 3_000_000)
    assert caught.value.code is Code.TOO_LARGE
    assert caught.value.outcome is Outcome.NOT_APPLIED


@pytest.mark.parametrize("asked", [("propose", b"x"), ("events",)], ids=["request", "stream"])
def test_a_refusal_is_read_when_the_request_cannot_be_written(
    make: Make, short_dir: Path, monkeypatch: pytest.MonkeyPatch, asked: tuple[Any, ...]
) -> None:
    def refuse(*_: object) -> None:
        with listener.accept()[0] as sock:
            sock.sendall(encode_frame(refusal(Code.PERMISSION).SerializeToString()))

    # It is called between connecting and writing.
    monkeypatch.setattr("raftwire._transport._socket.check_server", refuse)
    with socket.create_server(str(short_dir / "s"), family=socket.AF_UNIX) as listener:
        with pytest.raises(AdminError) as caught:
            make(listener.getsockname())(*asked)
        assert (caught.value.code, caught.value.outcome) == (Code.PERMISSION, Outcome.NOT_APPLIED)


def test_a_key_that_is_too_long_is_not_sent(make: Make, node: Node) -> None:
    one = node(always(propose_reply))
    with pytest.raises(LocalError, match="the limit is 256"):
        make(one.socket)("propose", b"x", "k" * 257)
    assert one.requests == []


@pytest.mark.sample(3)
def test_a_large_proposal_arrives_whole(make: Make, node: Node) -> None:
    one = node(always(lambda: propose_reply(1, result=b"r" * 4_000_000)))
    assert len(make(one.socket)("propose", b"x" * 7_000_000).result) == 4_000_000
    assert len(one.requests[0].propose.data) == 7_000_000


def test_after_not_leader_the_next_socket_is_used(make: Make, node: Node) -> None:
    one = node(always(lambda: refusal(Code.NOT_LEADER, retry_after_ms=1)))
    two = node(always(lambda: propose_reply(6)))
    client = make(one.socket, two.socket, no_forward=True)
    assert client("propose", b"x", "key").index == 6
    assert client("propose", b"x", "key").index == 6
    assert len(one.requests) == 1


def frozen(request: Request, connection: FakeConnection) -> bool:
    """Read nothing more until the client has left."""
    while connection.sock.recv(65536):
        pass
    return False


def test_a_hung_node_is_left_within_the_timeout(make: Make, node: Node) -> None:
    one, two = node(frozen), node(always(lambda: propose_reply(6)))
    assert make(one.socket, two.socket, timeout=600)("propose", b"x", "key").index == 6
    results = make(one.socket, two.socket, timeout=600)("propose_many", [(b"x", "key")])
    assert results[0].reply.index == 6


def test_a_write_without_a_key_stays_with_a_hung_node(make: Make, node: Node) -> None:
    one, two = node(frozen), node(always(propose_reply))
    client = make(one.socket, two.socket)
    if make.tls:
        client("hello", timeout=60)  # The handshake is not to count.
    with pytest.raises(AdminError) as caught:
        client("propose", b"x", timeout=0.6)
    assert caught.value.outcome is Outcome.UNKNOWN
    assert two.requests == []
    assert client("propose", b"x").index == 1


def test_a_slow_node_that_answers_pings_is_not_left(make: Make, node: Node) -> None:
    if make.tls:
        pytest.skip("the fake port answers pings itself")
    held = []

    def after_two_pings(request: Request, connection: FakeConnection) -> bool:
        held.append(request)
        if request.HasField("hello"):
            connection.answer(request, Response(leader=1, hello=pb.HelloReply()))
        if len(held) == 3:
            connection.answer(held[0], propose_reply(7))
        return True

    one, two = node(after_two_pings), node(always(propose_reply))
    assert make(one.socket, two.socket, timeout=600)("propose", b"x", "key").index == 7


def test_a_removed_node_is_left(make: Make, node: Node) -> None:
    one, two = node(always(lambda: refusal(Code.NOT_MEMBER))), node(always(propose_reply))
    assert make(one.socket, two.socket)("propose", b"x").index == 1
    with pytest.raises(AdminError, match="NOT_MEMBER"):
        make(one.socket, timeout=600)("propose", b"x")


# ---- many at once --------------------------------------------------------------------------------


def test_propose_many_keeps_the_order_of_its_inputs(make: Make, node: Node) -> None:
    held: list[Request] = []

    def backwards(request: Request, connection: FakeConnection) -> bool:
        held.append(request)
        if len(held) == 4:
            while held:
                last = held.pop()
                connection.answer(last, propose_reply(int(last.propose.data)))
        return True

    client = make(node(backwards).socket, timeout=5)
    results = client("propose_many", (b"%d" % n for n in range(40)), inflight=4)
    assert [result.position for result in results] == list(range(40))
    assert [result.reply.index for result in results] == list(range(40))
    assert all(result.error is None and result.took_s >= 0 for result in results)


def test_propose_many_continues_after_failures(make: Make, node: Node) -> None:
    def odd_ones_out(request: Request, connection: FakeConnection) -> bool:
        number = int(request.propose.data)
        response = refusal(Code.REFUSED) if number % 2 else propose_reply(number)
        connection.answer(request, response)
        return True

    items = [b"0", b"1", (b"2", "k" * 300), b"3", b"4", b"6"]
    results = make(node(odd_ones_out).socket)("propose_many", items, inflight=3)
    assert [result.error.code if result.error else result.reply.index for result in results] == [
        0,
        Code.REFUSED,
        Code.INVALID_REQUEST,
        Code.REFUSED,
        4,
        6,
    ]


def test_propose_many_continues_after_a_lost_connection(make: Make, node: Node) -> None:
    def answers_three(request: Request, connection: FakeConnection) -> bool:
        if len(one.requests) > 3:
            return False
        connection.answer(request, propose_reply(1))
        return True

    one, two = node(answers_three), node(always(lambda: propose_reply(2)))
    items = [(b"x", f"key-{n}") for n in range(20)]
    results = make(one.socket, two.socket)("propose_many", items, inflight=5)
    assert [result.error for result in results] == [None] * 20
    assert [result.reply.index for result in results[:3]] == [1, 1, 1]
    assert results[-1].reply.index == 2
    assert [result.key for result in results] == [key for _, key in items]


def test_an_answer_is_read_when_a_later_request_cannot_be_written(make: Make, node: Node) -> None:
    if make.tls:
        pytest.skip("TCP drops what is not sent yet when it resets a connection")
    held: Queue[tuple[Request, FakeConnection]] = Queue()

    def hold(request: Request, connection: FakeConnection) -> bool:
        held.put((request, connection))
        return True

    def items() -> Iterator[bytes]:
        yield from (b"1", b"2")
        request, connection = held.get(timeout=30)
        # More than the client reads before it writes again.
        connection.sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 2**20)
        connection.answer(request, propose_reply(2, result=bytes(300_000)))
        connection.sock.shutdown(socket.SHUT_RDWR)
        yield b"3"

    one = node(in_turn(always(propose_reply), hold, hang_up))
    results = make(one.socket)("propose_many", items(), inflight=2)
    assert [result.error for result in results[:2]] == [None, None]


def test_propose_many_without_keys_after_a_lost_connection(make: Make, node: Node) -> None:
    one, two = node(hang_up), node(always(lambda: propose_reply(2)))
    results = make(one.socket, two.socket)("propose_many", [b"x"] * 20, inflight=5)
    unknown = [r.position for r in results if r.error and r.error.outcome is Outcome.UNKNOWN]
    assert unknown
    assert set(unknown) <= {0, 1, 2, 3, 4}
    assert all(result.reply.index == 2 for result in results if result.error is None)
    assert len(results) == 20


def test_propose_many_without_a_node(make: Make, short_dir: Path) -> None:
    client = make(str(short_dir / "absent"), timeout=0.3)
    results = client("propose_many", [b"x", b"y"])
    assert [result.error.code for result in results] == [Code.CONNECT] * 2
    assert client("propose_many", []) == []


def test_propose_many_to_a_node_that_stops_reading(make: Make, node: Node) -> None:
    without_handshakes(make)
    results = make(node(keep_silent).socket, timeout=0.2)("propose_many", [b"x"] * 3)
    assert [result.error.code for result in results] == [Code.TIMEOUT_UNKNOWN] * 3


@pytest.mark.sample(2)
def test_propose_many_with_large_answers_does_not_block_itself(make: Make, node: Node) -> None:
    client = make(node(always(lambda: propose_reply(1, result=b"r" * 200_000))).socket, timeout=30)
    results = client("propose_many", [b"x" * 200_000] * 60, inflight=60)
    assert [result.error for result in results if result.error] == []


# ---- streams -------------------------------------------------------------------------------------


def log_handler(last: int, page: int, *, die_after: int = 0) -> Handler:
    """Serve a log of ``last`` entries; close the connection once after ``die_after`` answers."""
    left = [die_after]

    def handle(request: Request, connection: FakeConnection) -> bool:
        ask = request.log_read
        low = max(ask.from_index, 1)
        high = min(ask.to_index or last + 1, last + 1)
        if ask.limit:
            high = min(high, low + ask.limit)
        while True:
            entries = [pb.LogEntry(index=n, term=1) for n in range(low, min(low + page, high))]
            low += len(entries)
            more = low < high or ask.follow
            reply = pb.LogReadReply(entries=entries, last_index=last, next=low)
            connection.answer(request, Response(log_read=reply), more=more)
            if left[0]:
                left[0] -= 1
                if not left[0]:
                    return False
            if low >= high:
                return True

    return handle


def test_the_log_is_read_in_pages(make: Make, node: Node) -> None:
    client = make(node(log_handler(10, 3)).socket)
    assert [entry.index for entry in client("log_read")] == list(range(1, 11))
    assert [entry.index for entry in client("log_read", 4, 7)] == [4, 5, 6]
    assert [len(page.entries) for page in client("log_pages", 4)] == [3, 3, 1]


def test_a_log_reader_continues_after_a_lost_connection(make: Make, node: Node) -> None:
    one, two = node(log_handler(10, 3, die_after=2)), node(log_handler(10, 3))
    client = make(one.socket, two.socket)
    assert [entry.index for entry in client("log_read")] == list(range(1, 11))
    assert two.requests[0].log_read.from_index == 7


def test_the_limit_counts_entries_from_before_a_lost_connection(make: Make, node: Node) -> None:
    one, two = node(log_handler(20, 3, die_after=2)), node(log_handler(20, 3))
    client = make(one.socket, two.socket)
    assert [entry.index for entry in client("log_read", limit=8)] == list(range(1, 9))
    assert two.requests[0].log_read.limit == 2


def test_a_limit_reached_at_a_lost_connection_ends_the_stream(make: Make, node: Node) -> None:
    one = node(log_handler(20, 3, die_after=2))
    client = make(one.socket)
    assert [entry.index for entry in client("log_read", limit=6)] == list(range(1, 7))


def test_uncommitted_entries_are_not_resumed(make: Make, node: Node) -> None:
    one = node(log_handler(10, 3, die_after=1))
    with pytest.raises(AdminError) as caught:
        make(one.socket)("log_read", uncommitted=True)
    assert caught.value.code is Code.CONNECT


def test_a_follower_can_stop_at_any_time(make: Make, node: Node) -> None:
    one = node(log_handler(10, 5))
    client = make(one.socket)
    assert [entry.index for entry in client("log_read", follow=True, take=10)] == list(range(1, 11))
    assert one.requests[0].deadline_ms == 0


def test_a_stream_leaves_room_for_requests(node: Node) -> None:
    def handle(request: Request, connection: FakeConnection) -> bool:
        if request.WhichOneof("body") == "propose":
            connection.answer(request, propose_reply(9))
            return True
        return log_handler(4, 1)(request, connection)

    with Client(node(handle).socket) as client:
        seen = []
        for entry in client.log_read():
            seen.append((entry.index, client.propose(b"x").index))
    assert seen == [(n, 9) for n in range(1, 5)]


def test_a_stream_that_never_began_ends_at_the_timeout(make: Make, short_dir: Path) -> None:
    with pytest.raises(AdminError) as caught:
        make(str(short_dir / "absent"), timeout=0.3)("log_read", follow=True)
    assert caught.value.code is Code.CONNECT


def test_a_stream_ends_if_no_node_answers_in_time(make: Make, node: Node) -> None:
    without_handshakes(make)
    one = node(in_turn(log_handler(10, 3, die_after=1), hang_up))
    began = time.monotonic()
    with pytest.raises(AdminError) as caught:
        make(one.socket, timeout=0.3)("log_read")
    # If this process stalls, the wait for the next entry runs out before the attempts do.
    has_stalled = time.monotonic() - began >= 0.3 + GRACE_S
    assert caught.value.code in ((Code.CONNECT, Code.TIMEOUT) if has_stalled else (Code.CONNECT,))


def test_a_refused_stream(make: Make, node: Node) -> None:
    one = node(always(lambda: refusal(Code.COMPACTED, details={"first_index": 7})))
    with pytest.raises(AdminError) as caught:
        make(one.socket)("log_read", 1)
    assert caught.value.code is Code.COMPACTED
    assert caught.value.details["first_index"] == "7"


def test_events_are_a_stream(make: Make, node: Node) -> None:
    def handle(request: Request, connection: FakeConnection) -> bool:
        for number in (1, 2):
            reply = pb.EventsReply(events=[pb.Event(sequence=number, kind="election")])
            connection.answer(request, Response(events=reply), more=number == 1)
        return True

    one = node(handle)
    assert [event.sequence for event in make(one.socket)("events", since=0)] == [1, 2]


def snapshot_handler(body: bytes, *, damage: str = "") -> Handler:
    def handle(request: Request, connection: FakeConnection) -> bool:
        if request.HasField("read_index"):
            index = 6 if damage == "stale" else 5
            connection.answer(request, Response(read_index=pb.ReadIndexReply(index=index)))
            return True
        info = pb.SnapshotInfo(
            index=5, term=2, bytes=len(body), sha256=hashlib.sha256(body).hexdigest()
        )
        head = pb.SnapshotSaveReply(snapshot=info)
        connection.answer(request, Response(snapshot_save=head), more=True)
        for offset in range(0, len(body), 1000):
            data = body[offset : offset + 1000]
            piece = pb.SnapshotSaveReply(offset=offset, crc32=crc32(data), data=data)
            if offset == 2000:
                if damage == "byte":
                    piece.data = b"!" + data[1:]
                elif damage == "missing":
                    continue
                elif damage == "forged":
                    piece.data = b"!" + data[1:]
                    piece.crc32 = crc32(piece.data)
                elif damage == "cut":
                    return False
            more = offset + 1000 < len(body)
            connection.answer(request, Response(snapshot_save=piece), more=more)
        return True

    return handle


def test_a_snapshot_is_saved_and_verified(make: Make, node: Node) -> None:
    body = bytes(range(256)) * 20
    pieces: list[bytes] = []
    info = make(node(snapshot_handler(body)).socket)("snapshot_save", pieces.append)
    assert b"".join(pieces) == body
    assert (info.index, info.term, info.bytes) == (5, 2, len(body))


@pytest.mark.sample(14)
@pytest.mark.parametrize(
    ("damage", "code"),
    [
        ("byte", Code.CORRUPT),
        ("missing", Code.CORRUPT),
        ("forged", Code.CORRUPT),
        ("cut", Code.CONNECT),
        ("stale", Code.PRECONDITION),
    ],
)
def test_a_damaged_snapshot_is_not_taken(make: Make, node: Node, damage: str, code: Code) -> None:
    one = node(snapshot_handler(bytes(5000), damage=damage))
    with pytest.raises(AdminError) as caught:
        make(one.socket)("snapshot_save", lambda _piece: None)
    assert caught.value.code is code


# ---- the key-value state machine -----------------------------------------------------------------


def kv_handler(store: dict[bytes, bytes], page: int = 3) -> Handler:
    def handle(request: Request, connection: FakeConnection) -> bool:
        if request.WhichOneof("body") == "hello":
            connection.answer(request, Response(hello=pb.HelloReply(state_machine="kv")))
            return True
        if request.WhichOneof("body") == "propose":
            command = kv_pb2.KvCommand.FromString(request.propose.data)
            result = kv.KvResult(revision=9, succeeded=True)
            if command.WhichOneof("command") == "put":
                store[command.put.key] = command.put.value
            elif command.WhichOneof("command") == "delete_range":
                result.deleted = int(store.pop(command.delete_range.key, None) is not None)
            elif command.WhichOneof("command") == "txn":
                (wanted,) = command.txn.compare
                result.succeeded = store.get(wanted.key) == wanted.value
                if result.succeeded:
                    store[wanted.key] = command.txn.success[0].put.value
            connection.answer(request, propose_reply(result=result.SerializeToString()))
            return True
        query = kv_pb2.KvQuery.FromString(request.query.data)
        answer = kv.KvQueryResult(revision=9)
        if query.WhichOneof("query") == "get":
            if query.get.key in store:
                answer.kvs.add(key=query.get.key, value=store[query.get.key])
        else:
            ask = query.range
            keys = [
                key
                for key in sorted(store)
                if key > ask.after
                and (key.startswith(ask.key) if ask.prefix else ask.key <= key < ask.range_end)
            ]
            size = min(ask.limit or page, page)
            answer.count = len(keys[:size])
            answer.more = len(keys) > size
            answer.next = keys[:size][-1] if keys else b""
            if not ask.count_only:
                for key in keys[:size]:
                    answer.kvs.add(key=key, value=store[key])
        reply = pb.QueryReply(result=answer.SerializeToString(), index=3)
        connection.answer(request, Response(query=reply))
        return True

    return handle


def test_the_kv_commands(make: Make, node: Node) -> None:
    one = node(kv_handler({}))
    client = make(one.socket)
    assert client("kv.put", "colour", "green", idempotency_key="k1").revision == 9
    assert one.requests[-1].propose.key == "k1"
    assert client("kv.get", "colour").value == b"green"
    assert client("kv.get", b"absent") is None
    assert client("kv.cas", "colour", "red", expect_value="green").succeeded
    assert not client("kv.cas", "colour", "blue", expect_value="green").succeeded
    assert client("kv.delete", "colour").deleted == 1
    assert client("kv.delete", "colour").deleted == 0


def test_a_range_is_paged(make: Make, node: Node) -> None:
    client = make(node(kv_handler({b"a%d" % n: b"" for n in range(8)} | {b"b": b""})).socket)
    assert [pair.key for pair in client("kv.range", "a")] == [b"a%d" % n for n in range(8)]
    assert [pair.key for pair in client("kv.range", "a", limit=4)] == [b"a%d" % n for n in range(4)]
    assert [pair.key for pair in client("kv.range", "a6", "b\0")] == [b"a6", b"a7", b"b"]
    assert client("kv.count", "a") == 8
    assert client("kv.count") == 9


def test_a_compare_takes_one_expectation(make: Make, node: Node) -> None:
    client = make(node(kv_handler({})).socket)
    with pytest.raises(LocalError, match="not 0"):
        client("kv.cas", "k", "v")
    with pytest.raises(LocalError, match="not 2"):
        client("kv.cas", "k", "v", expect_absent=True, expect_value="x")


def test_kv_requests_name_the_state_machine(make: Make, node: Node) -> None:
    one = node(kv_handler({b"k": b""}))
    client = make(one.socket)
    client("kv.put", "k", "v")
    client("kv.get", "k")
    client("kv.count")
    list(client("kv.range"))
    client("kv.delete", "k")
    assert {request.state_machine for request in one.requests} == {"kv"}
    two = node(watch_handler())
    make(two.socket)("kv.watch", "k", take=1)
    assert two.requests[0].state_machine == "kv"


def test_an_answer_of_another_state_machine(make: Make, node: Node) -> None:
    """A node of an earlier version does not check the request's state machine."""
    one = node(always(lambda: Response(query=pb.QueryReply(result=b"\xff\xff"))))
    with pytest.raises(AdminError, match="not the key-value state machine"):
        make(one.socket)("kv.get", "k")


def watch_handler(die_after: int = 0) -> Handler:
    def handle(request: Request, connection: FakeConnection) -> bool:
        ask = kv_pb2.KvWatch.FromString(request.watch.data)
        first = ask.start_revision or 5
        for sent, revision in enumerate(range(first - 1, 12), 1):
            events = kv_pb2.KvWatchEvents(revision=revision)
            if revision >= first:
                events.events.add(kv=kv.KeyValue(key=b"k", mod_revision=revision))
            reply = pb.WatchReply(data=events.SerializeToString())
            connection.answer(request, Response(watch=reply), more=True)
            if sent == die_after:
                return False
        return True

    return handle


@pytest.mark.sample(11)
@pytest.mark.parametrize("die_after", [1, 2, 4])
def test_a_watch_misses_nothing_after_a_lost_connection(
    make: Make, node: Node, die_after: int
) -> None:
    one, two = node(watch_handler(die_after)), node(watch_handler())
    events = make(one.socket, two.socket)("kv.watch", "k", take=7)
    assert [event.kv.mod_revision for event in events] == list(range(5, 12))
    assert kv_pb2.KvWatch.FromString(two.requests[0].watch.data).start_revision == 4 + die_after


def test_a_watch_from_a_later_revision_does_not_resume_before_it(make: Make, node: Node) -> None:
    def not_yet(request: Request, connection: FakeConnection) -> bool:
        reply = pb.WatchReply(data=kv_pb2.KvWatchEvents(revision=3).SerializeToString())
        connection.answer(request, Response(watch=reply), more=True)
        return False

    client = make(node(not_yet).socket, node(watch_handler()).socket)
    assert client("kv.watch", "k", start_revision=9, take=1)[0].kv.mod_revision == 9


# ---- both clients --------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("blocking", "asynchronous"), [(Client, raftwire.AsyncClient), (raftwire.Kv, raftwire.AsyncKv)]
)
def test_both_clients_have_the_same_methods(blocking: type, asynchronous: type) -> None:
    def methods(owner: type) -> dict[str, list[tuple[str, Any, Any]]]:
        return {
            name: [
                (parameter.name, parameter.kind, parameter.default)
                for parameter in inspect.signature(value).parameters.values()
            ]
            for name, value in vars(owner).items()
            if not name.startswith("_") and inspect.isfunction(value)
        }

    ours, theirs = methods(blocking), methods(asynchronous)
    # In an event loop, a lost lock cancels.
    for name in ("close", "open_connection", "lock", "elect"):
        ours.pop(name, None)
        theirs.pop(name, None)
    theirs.pop("aclose", None)
    assert ours == theirs


def test_every_request_has_a_method() -> None:
    bodies = {field.name for field in Request.DESCRIPTOR.oneofs_by_name["body"].fields}
    replies = {field.name for field in Response.DESCRIPTOR.oneofs_by_name["body"].fields}
    assert bodies == replies
    assert bodies - {"cancel"} <= set(dir(Client))


def test_a_cancelled_request_does_not_affect_others(node: Node) -> None:
    def handle(request: Request, connection: FakeConnection) -> bool:
        if request.propose.data != b"slow":
            connection.answer(request, propose_reply(1))
        return True

    one = node(handle)

    async def run() -> None:
        async with raftwire.AsyncClient(one.socket) as client:
            slow = asyncio.create_task(client.propose(b"slow"))
            await client.propose(b"fast")
            slow.cancel()
            with pytest.raises(asyncio.CancelledError):
                await slow
            assert (await client.propose(b"fast")).index == 1

    asyncio.run(run())
    assert one.accepted == 1


def test_a_client_needs_a_socket() -> None:
    with pytest.raises(LocalError):
        Client()
    with pytest.raises(LocalError):
        Client([])
    assert Client(["/a", Path("/b")], "/c").sockets == ["/a", "/b", "/c"]


@pytest.mark.parametrize("successor", [-1, 2**53])
def test_a_successor_is_a_node_id(successor: int) -> None:
    with pytest.raises(LocalError, match="a node id is 1 to"):
        admin.member_change("change", voters=[1], successor=successor)
