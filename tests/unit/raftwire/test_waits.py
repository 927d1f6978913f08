"""Every wait of the clients can be ended from another thread or task."""

import _thread
import asyncio
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import Mock

import pytest

from raftwire import AdminError, AsyncClient, Client, Code, Outcome, admin
from raftwire._transport import _socket
from tests.harness.fake_node import FakeNode
from tests.harness.processes import DEADLINE, environment, wait_for

FOREVER = 3600


def silent(request, connection):
    return True


def overloaded(request, connection):
    error = AdminError(Code.OVERLOADED, "later", retry_after_ms=1_000_000)
    connection.answer(request, admin.error_response(0, error))
    return True


WAITS = {
    "read": (lambda client: client.kv.get("k"), Outcome.NOT_APPLIED),
    "write": (lambda client: client.propose(b"x"), Outcome.UNKNOWN),
    "keyed write": (lambda client: client.propose(b"x", "key"), Outcome.UNKNOWN),
    "count": (lambda client: client.kv.count(), Outcome.NOT_APPLIED),
    "range": (lambda client: client.kv.range(), Outcome.NOT_APPLIED),
    "watch": (lambda client: client.kv.watch("k"), Outcome.NOT_APPLIED),
    "snapshot": (lambda client: client.snapshot_save(print, allow_stale=True), Outcome.NOT_APPLIED),
    "many": (lambda client: client.propose_many([b"x"] * 1000, inflight=2), Outcome.NOT_APPLIED),
}


def finish(result):
    return list(result) if hasattr(result, "__next__") else result


async def afinish(result):
    return [item async for item in result] if hasattr(result, "__anext__") else await result


@pytest.mark.parametrize("what", WAITS)
def test_closing_a_client_ends_its_waits(what):
    begin, outcome = WAITS[what]
    with FakeNode(silent) as node, ThreadPoolExecutor() as threads:
        client = Client(node.socket, timeout=FOREVER)
        waiting = threads.submit(lambda: finish(begin(client)))
        wait_for("the request", lambda: node.requests)
        client.close()
        error = waiting.exception(DEADLINE)
    assert (error.code, error.outcome) == (Code.CANCELLED, outcome)


@pytest.mark.parametrize("what", WAITS)
def test_closing_an_asyncio_client_ends_its_waits(what):
    begin, outcome = WAITS[what]

    async def main(node):
        client = AsyncClient(node.socket, timeout=FOREVER)
        waiting = asyncio.create_task(afinish(begin(client)))
        await asyncio.to_thread(wait_for, "the request", lambda: node.requests)
        await client.aclose()
        await asyncio.wait_for(waiting, DEADLINE)

    with FakeNode(silent) as node, pytest.raises(AdminError) as caught:
        asyncio.run(main(node))
    assert (caught.value.code, caught.value.outcome) == (Code.CANCELLED, outcome)


def test_closing_ends_the_pause_between_attempts():
    with FakeNode(overloaded) as node, ThreadPoolExecutor() as threads:
        client = Client(node.socket, timeout=FOREVER)
        waiting = threads.submit(client.propose, b"x")
        wait_for("the refusal", lambda: client.last)
        client.close()
        error = waiting.exception(DEADLINE)
    assert (error.code, error.outcome) == (Code.CANCELLED, Outcome.NOT_APPLIED)


def test_closing_an_iterator_ends_it_in_another_thread():
    with FakeNode(silent) as node, ThreadPoolExecutor() as threads:
        changes = Client(node.socket).kv.watch("k")
        waiting = threads.submit(list, changes)
        wait_for("the request", lambda: node.requests)
        changes.close()
        assert waiting.result(DEADLINE) == []


def test_closing_an_iterator_ends_it_in_another_task():
    async def main(node):
        changes = AsyncClient(node.socket).kv.watch("k")
        waiting = asyncio.create_task(afinish(changes))
        await asyncio.to_thread(wait_for, "the request", lambda: node.requests)
        await changes.aclose()
        return await asyncio.wait_for(waiting, DEADLINE)

    with FakeNode(silent) as node:
        assert asyncio.run(main(node)) == []


@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_a_resolver_that_hangs_does_not_outlast_the_timeout(kind, monkeypatch):
    over = threading.Event()

    def hang(*_, **__):
        over.wait()
        raise socket.gaierror(socket.EAI_NONAME, "no such name")

    async def ask(client):
        try:
            await client.status()
        finally:
            over.set()

    monkeypatch.setattr(socket, "getaddrinfo", hang)
    client = kind("http://localhost:1", timeout=0.1)
    with pytest.raises(AdminError, match=r"CONNECT.*the resolver did not answer") as raised:
        client.status() if kind is Client else asyncio.run(ask(client))
    over.set()
    assert raised.value.details["errno"] == "ETIMEDOUT"  # So it is retried while there is time.


@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_calls_share_the_lookups_of_a_name_and_leave_them_behind(kind, monkeypatch):
    over, begun, ended = threading.Event(), [], []

    def hang(host, *_, **__):
        begun.append(host)
        ended.append(over.wait(DEADLINE))
        raise socket.gaierror(socket.EAI_NONAME, "no such name")

    monkeypatch.setattr(socket, "getaddrinfo", hang)
    monkeypatch.setattr(_socket, "_REPEAT_S", 0)
    for _ in range(4):
        client = kind("http://gone.test:1", timeout=0.01)
        with pytest.raises(AdminError, match="the resolver did not answer"):
            client.status() if kind is Client else asyncio.run(client.status())
    assert len(begun) <= 3
    assert not ended
    monkeypatch.setattr(_socket, "_STUCK_S", 0)
    _socket.look_up("gone.test", 1, lambda _: None)
    wait_for("a lookup in place of those that are stuck", lambda: len(begun) > 3)
    over.set()


def run_program(text):
    subprocess.run([sys.executable, "-c", text], env=environment(), check=True, timeout=DEADLINE)


def test_the_first_lookup_imports_nothing():
    """An import fails in a finalizer, or if a signal handler or forked child meets it halfway."""
    run_program("""
import contextlib, socket, sys
from raftwire import AdminError, Client

def unknown(*_, **__):
    raise socket.gaierror(socket.EAI_NONAME, "no such name")

socket.getaddrinfo = unknown
status = Client("http://gone.test:1").status
sys.meta_path = None
with contextlib.suppress(AdminError):
    status()
""")


def test_no_call_waits_for_the_greenlet_of_an_idle_thread():
    run_program("""
from gevent import get_hub, monkey, sleep
monkey.patch_all()
import queue, socket
from raftwire._transport import _socket

def ask():
    answers = queue.Queue()
    _socket.look_up("slow.test", 1, answers.put)
    sleep(0)
    return answers

delays = [0, 1000]
socket.getaddrinfo = lambda *_, **__: sleep(delays.pop()) or [(2, 1, 0, "", "address")]
_socket._RUNNING_MAX = 1
get_hub().threadpool.apply(ask)
assert ask().get() == [(2, "address")]
""")


@pytest.mark.parametrize("kind", [Client, AsyncClient])
@pytest.mark.parametrize("base", [OSError, socket.gaierror, ValueError])
def test_the_error_of_a_wrapped_resolver_is_reported(kind, base, monkeypatch):
    class BlockedError(base):
        def __init__(self, *, host):
            super().__init__(f"{host} is blocked")

    def refuse(host, *_, **__):
        raise BlockedError(host=host)

    monkeypatch.setattr(socket, "getaddrinfo", refuse)
    client = kind("http://gone.test:1")
    with pytest.raises(AdminError, match="is blocked"):
        client.status() if kind is Client else asyncio.run(client.status())


@pytest.mark.parametrize("kind", [Client, AsyncClient])
@pytest.mark.parametrize("answer", [[], filter(None, [])], ids=["list", "iterator"])
def test_a_wrapped_resolver_may_leave_no_address(kind, answer, monkeypatch):
    monkeypatch.setattr(socket, "getaddrinfo", Mock(return_value=answer))
    client = kind("http://filtered.test:1", timeout=DEADLINE)
    with pytest.raises(AdminError, match="does not resolve: it has no address"):
        client.status() if kind is Client else asyncio.run(client.status())


@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_a_wrapped_resolver_may_refuse_an_ip_address(kind, monkeypatch):
    monkeypatch.setattr(socket, "getaddrinfo", Mock(side_effect=socket.gaierror("it is blocked")))
    client = kind("http://127.0.0.1:1")
    with pytest.raises(AdminError, match="it is blocked"):
        client.status() if kind is Client else asyncio.run(client.status())


def test_the_timeout_of_a_wrapped_resolver_is_no_interrupt(monkeypatch):
    errors = [TimeoutError("too slow")] * 3 + [
        socket.gaierror(socket.EAI_NONAME, "asked again")
    ] * 9
    monkeypatch.setattr(socket, "getaddrinfo", Mock(side_effect=errors))
    with pytest.raises(AdminError, match="asked again"):
        Client("http://gone.test:1", timeout=DEADLINE).status()


def test_threads_share_answers_if_a_debugger_wraps_their_start(monkeypatch):
    start, answers = Mock(), []
    monkeypatch.setattr(_thread, "start_new_thread", start)
    monkeypatch.setattr(socket, "getaddrinfo", Mock(return_value=[(2, 1, 0, "", "address")]))
    with ThreadPoolExecutor() as pool:
        pool.submit(_socket.look_up, "peer.test", 1, answers.append).result()
    _socket.look_up("peer.test", 1, Mock())
    run, arguments = start.call_args.args
    run(*arguments)
    assert answers == [[(2, "address")]]


THREAD_IN_FINALIZER = """
import os, threading
from raftwire._transport._waits import start_thread

class Last:
    def __del__(self, start=start_thread, thread=threading.Thread(), write=os.write):
        try:
            start(thread)
        except RuntimeError as error:
            write(1, str(error).encode())

last = Last()
"""


def test_a_finalizer_at_the_exit_does_not_wait_for_a_thread_that_cannot_run():
    """Locks and embedded nodes start theirs in this way."""
    command = [sys.executable, "-c", THREAD_IN_FINALIZER]
    output = subprocess.check_output(command, env=environment(), timeout=DEADLINE)
    assert output == b"can't create new thread at interpreter shutdown"


def test_a_name_is_resolved_where_no_thread_can_start(monkeypatch):
    def refuse(*_):
        raise RuntimeError("can't create new thread at interpreter shutdown")

    monkeypatch.setattr(_thread, "start_new_thread", refuse)
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        client = Client(f"http://localhost:{unused.getsockname()[1]}", retries=False)
        with pytest.raises(AdminError) as raised:
            client.kv.get("k")
    assert raised.value.code == Code.CONNECT
