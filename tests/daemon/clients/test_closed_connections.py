"""A write is not sent into a connection that the node has closed, and never sent twice."""

import asyncio
import errno
import select
import signal
import socket
import sys
import time
from contextlib import suppress

import pytest

from raftwire import AdminError, AsyncClient, Client, admin, kv
from raftwire.errors import Outcome
from tests.harness.loops import run_in_uvloop
from tests.harness.processes import DEADLINE, wait_for
from tests.harness.remote import TlsCluster


@pytest.fixture(scope="module")
def cluster():
    with TlsCluster(1, "--state-machine", "kv") as cluster:
        cluster.start()
        yield cluster


@pytest.mark.sample(1)
@pytest.mark.parametrize("turns", [0, 1, 2])
@pytest.mark.parametrize("end", ["kill", "terminate"])
@pytest.mark.parametrize("way", ["socket", "url"])
@pytest.mark.parametrize("run", [asyncio.run, run_in_uvloop], ids=["asyncio", "uvloop"])
def test_writes_succeed_after_a_restart_that_the_loop_has_not_seen(cluster, run, way, end, turns):
    endpoint, files = (cluster.url(1), cluster.files) if way == "url" else (cluster[1].socket, {})

    async def program():
        async with AsyncClient(str(endpoint), timeout=DEADLINE, **files) as client:
            await client.kv.put("k", "before")
            before = await client.kv.get("k")
            getattr(cluster[1], end)()
            cluster.start()
            for _ in range(turns):
                await asyncio.sleep(0)
            await client.kv.put("k", "after")
            assert (await client.kv.get("k")).version == before.version + 1

    run(program())


def stop_once_applied(cluster, key):
    """Restart the node. It answers the write, and then calls all unanswered ones not applied."""
    with cluster.client(timeout=DEADLINE) as other:
        wait_for("the write", lambda: other.kv.get(key))
    cluster[1].terminate()
    cluster.start()


async def send_put(client, key, **options):
    """Return the task of a put that has been sent, and whose response the loop has not read."""
    task = asyncio.create_task(client.kv.put(key, "", **options))
    await asyncio.sleep(0)
    await asyncio.sleep(0)
    return task


def block_until_overdue(client):
    """Keep the loop from running until its next turn will time out the only request."""
    (link,) = client._pool()._shared.values()
    ((_, deadline, _, _, patience),) = link._waiters.values()
    due = max(link.channel.extended(deadline, patience), link._timer.when())
    wait_for("the request's timer", lambda: link.loop.time() > due)


async def check_applied_once(client, task, key):
    (result,) = await asyncio.gather(task, return_exceptions=True)
    assert not isinstance(result, AdminError) or result.outcome is Outcome.UNKNOWN
    assert (await client.kv.get(key)).version == 1


def test_a_write_that_is_answered_just_after_its_timeout_has_an_unknown_outcome(cluster):
    async def program():
        async with cluster.by("tls").client(AsyncClient, 1, timeout=DEADLINE) as client:
            await client.kv.put("k", "")
            cluster[1].signal(signal.SIGSTOP)
            late = await send_put(client, "late", timeout=0.5)
            block_until_overdue(client)
            await asyncio.sleep(0)
            await asyncio.sleep(0)  # The timer has run, and the task is next.
            cluster[1].signal(signal.SIGCONT)
            stop_once_applied(cluster, "late")
            await client.kv.put("k", "")
            await check_applied_once(client, late, "late")

    asyncio.run(program())


def test_the_check_of_an_interrupted_write_does_not_count_for_the_next(cluster):
    def interrupt(frame, event, _):
        if event == "call" and frame.f_code.co_name == "send_call":
            raise InterruptedError

    async def program():
        async with AsyncClient(str(cluster[1].socket), timeout=DEADLINE) as client:
            await client.kv.put("k", "")
            sys.setprofile(interrupt)
            with pytest.raises(InterruptedError):
                await client.kv.put("k", "")
            await asyncio.sleep(0)
            cluster[1].kill()
            cluster.start()
            await client.kv.put("k", "")

    asyncio.run(program())


@pytest.mark.sample(1)
@pytest.mark.parametrize("then", ["get", "put"])
def test_a_write_whose_response_is_lost_to_an_interrupt_is_not_repeated(cluster, then):
    class Soft(Exception):
        """As Celery's SoftTimeLimitExceeded."""

    def interrupt(frame, event, _):
        if event == "return" and frame.f_code.co_name == "incoming":
            raise Soft

    async def program():
        async with cluster.by("tls").client(AsyncClient, 1, timeout=DEADLINE) as client:
            await client.kv.put("k", "")
            first = await send_put(client, then)
            stop_once_applied(cluster, then)
            sys.setprofile(interrupt)
            try:
                with suppress(Soft):
                    await (client.kv.put("k", "") if then == "put" else client.kv.get("k"))
            finally:
                sys.setprofile(None)
            await check_applied_once(client, first, then)

    asyncio.run(program())


def test_a_late_response_that_is_read_after_a_failed_send_leaves_the_outcome_unknown(cluster):
    async def program():
        async with cluster.by("tls").client(AsyncClient, 1, timeout=DEADLINE) as client:
            await client.kv.put("k", "")
            late = await send_put(client, "drained", timeout=0.5)
            stop_once_applied(cluster, "drained")
            block_until_overdue(client)
            # They take several sends in the turn of the timer, and the second fails.
            await asyncio.gather(*(client.kv.get("k") for _ in range(200)))
            await check_applied_once(client, late, "drained")

    asyncio.run(program())


def test_a_blocking_client_finds_the_end_after_unread_responses(cluster):
    with cluster.by("tls").client(Client, 1, timeout=DEADLINE) as client:
        client.kv.put("k", "")
        # As the late responses of a lock's watch, or of a refresh of the members.
        (connection,) = client._idle[cluster.url(1)]
        connection.channel.send(admin.hello().request, DEADLINE)
        connection.flush(time.monotonic() + DEADLINE)
        wait_for("the response", lambda: is_readable(connection._sock))
        cluster[1].kill()
        cluster.start()
        client.kv.put("k", "")


def is_readable(sock):
    poll = select.poll()
    poll.register(sock, select.POLLIN)
    return poll.poll(0)


def test_propose_many_finds_the_end_while_responses_are_unread(cluster):
    invalid = b"", "k" * 10_000  # Its result is yielded before any response is read.
    first, second = kv.put("first", ""), kv.put("second", "")
    with cluster.client(timeout=DEADLINE) as client:
        results = client.propose_many([invalid, first, second], inflight=2)
        assert next(results).error
        stop_once_applied(cluster, "first")
        assert [result.error for result in results] == [None, None]


def test_a_response_is_read_after_a_failed_send(cluster):
    async def program():
        async with AsyncClient(str(cluster[1].socket), timeout=DEADLINE) as client:
            await client.kv.put("k", "")
            answered = await send_put(client, "answered")
            stop_once_applied(cluster, "answered")
            await client.kv.get("k")  # Unlike a write, it is sent without a check.
            await answered

    asyncio.run(program())


def interrupt_after(call, loop):
    """Run the loop until a KeyboardInterrupt that comes just after a ``recv`` or ``send``."""

    def interrupt(frame, event, function):
        if event == "c_return" and function.__name__.startswith(call):
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):  # noqa: PT012
        sys.setprofile(interrupt)
        loop.run_forever()


def test_a_watch_skips_no_event_that_the_loop_drops_at_an_interrupt(cluster):
    with asyncio.Runner() as runner, cluster.client(timeout=DEADLINE) as other:
        loop, client = runner.get_loop(), AsyncClient(str(cluster[1].socket), timeout=DEADLINE)
        values = asyncio.Queue()

        async def watch():
            async for event in client.kv.watch("watched", start_revision=1):
                values.put_nowait(event.kv.value)

        watching = loop.create_task(watch())
        other.kv.put("watched", "1")
        assert runner.run(values.get()) == b"1"
        other.kv.put("watched", "2")
        interrupt_after("recv", loop)
        assert runner.run(asyncio.wait_for(values.get(), DEADLINE)) == b"2"
        watching.cancel()
        runner.run(client.aclose())


def test_an_interrupt_after_a_deferred_send_repeats_no_write(cluster):
    async def fill_the_socket():
        await client.kv.put("k", "")
        link = client._pool().link(str(cluster[1].socket), time.monotonic())
        space = select.poll()
        space.register(link._transport.get_extra_info("socket"), select.POLLOUT)
        cluster[1].signal(signal.SIGSTOP)
        while space.poll(0):
            puts.append(await send_put(client, f"deferred/{len(puts)}"))
        for _ in range(4 * len(puts)):  # Linux reports no space from a quarter of the buffer on.
            puts.append(await send_put(client, f"deferred/{len(puts)}"))

    with asyncio.Runner() as runner, cluster.client(timeout=DEADLINE) as other:
        client, puts = AsyncClient(str(cluster[1].socket), timeout=DEADLINE), []
        runner.run(fill_the_socket())
        cluster[1].signal(signal.SIGCONT)
        interrupt_after("send", runner.get_loop())
        runner.run(asyncio.wait(puts))
        runner.run(client.kv.put("k", ""))
        runner.run(client.aclose())
        assert {put.exception().outcome for put in puts if put.exception()} <= {Outcome.UNKNOWN}
        assert {each.version for each in other.kv.range("deferred/")} == {1}


def test_an_interrupt_after_a_partial_send_spoils_no_other_write(cluster):
    first, second = b"1" * 500_000, b"2" * 500_000
    with asyncio.Runner() as runner:
        loop, client = runner.get_loop(), AsyncClient(str(cluster[1].socket), timeout=DEADLINE)
        runner.run(client.kv.put("k", ""))
        cut = loop.create_task(client.propose(kv.put("cut", first)))
        interrupt_after("send", loop)
        following = loop.create_task(client.kv.put("following", second))
        runner.run(asyncio.wait([cut]))
        with cluster.client(timeout=DEADLINE) as other:
            stored = other.kv.get("cut")
        assert stored is None or set(stored.value) == set(first)
        assert cut.exception().outcome is Outcome.UNKNOWN
        loop.run_until_complete(following)
        runner.run(client.aclose())


def test_a_call_ends_if_an_interrupt_comes_before_it_gets_its_response(cluster):
    def interrupt(frame, event, function):
        where = event, frame.f_code.co_name
        if where == ("c_return", "data_received") and function.__name__ == "done":
            raise InterruptedError

    async def program():
        async with AsyncClient(str(cluster[1].socket), timeout=DEADLINE) as client:
            await client.kv.put("k", "")
            put = await send_put(client, "orphan")
            sys.setprofile(interrupt)
            with pytest.raises(AdminError, match="CONNECTION_LOST_UNKNOWN"):
                await asyncio.wait_for(put, DEADLINE)

    asyncio.run(program())


@pytest.fixture
def fail_after():
    """Arm a signal for the next ``recv`` or ``send``. Its handler fails as at a full pipe."""

    def handler(*_):
        raise BlockingIOError(errno.EAGAIN, "the pipe is full")

    def arm(call):
        def interrupt(frame, event, function):
            if event == "c_return" and function.__name__ == call:
                signal.raise_signal(signal.SIGUSR1)

        sys.setprofile(interrupt)

    earlier = signal.signal(signal.SIGUSR1, handler)
    yield arm
    sys.setprofile(None)
    signal.signal(signal.SIGUSR1, earlier)


@pytest.mark.parametrize("call", ["send", "recv"])
def test_the_os_error_of_a_handler_ends_an_async_connection(cluster, fail_after, call):
    async def program():
        async with cluster.by("unix").client(AsyncClient, 1, timeout=DEADLINE) as client:
            await client.kv.put("k", "")
            (link,) = client._pool()._shared.values()
            fail_after(call)
            await client.kv.get("k")
            assert link.channel.closed

    asyncio.run(program())


def test_the_os_error_of_a_handler_ends_a_blocking_call(cluster, fail_after):
    with cluster.client(timeout=DEADLINE) as client:
        client.kv.put("k", "")
        fail_after("send")
        with pytest.raises(BlockingIOError):
            client.kv.put("k", "")


@pytest.mark.parametrize("way", ["unix", "tls"])
def test_a_connection_gets_a_descriptor_that_a_stale_transport_claims(cluster, way):
    async def program():
        ours, theirs = socket.socketpair()
        theirs.close()
        with ours:
            reader, writer = await asyncio.open_connection(sock=ours)
            await reader.read()
        async with cluster.by(way).client(AsyncClient, 1, timeout=DEADLINE) as client:
            await client.kv.put("k", "")
        writer.close()

    asyncio.run(program())
