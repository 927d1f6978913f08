"""The Python clients in programs with event loops, forks, threads, bursts and large values."""

from __future__ import annotations

import asyncio
import inspect
import os
import pickle
import socket
from collections.abc import Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path
from typing import Any, assert_type, get_type_hints

import pytest
from google.protobuf.json_format import MessageToDict

from raftwire import AdminError, AsyncClient, AsyncKv, Client, Code, Kv, kv
from raftwire.errors import Outcome
from raftwire.kv import KeyValue, KvResult
from raftwire.proto.admin_pb2 import StatusReply
from raftwire.streams import AsyncItems, Items
from tests.harness.loops import run_in_uvloop
from tests.harness.processes import DEADLINE
from tests.harness.remote import TlsCluster

Run = Callable[[Coroutine[Any, Any, Any]], Any]


@pytest.fixture(scope="module")
def cluster():
    with TlsCluster(3, "--state-machine", "kv") as cluster:
        cluster.start()
        yield cluster


@pytest.fixture(params=["unix", "tls"])
def way(cluster, request):
    with cluster.client() as client:
        client.kv.delete("", prefix=True)
    return cluster.by(request.param)


@pytest.mark.sample(1)
@pytest.mark.parametrize("run", [asyncio.run, run_in_uvloop], ids=["asyncio", "uvloop"])
def test_a_thousand_puts_at_once_succeed(way, run: Run) -> None:
    async def main() -> None:
        async with way.client(AsyncClient, timeout=DEADLINE) as client:
            await asyncio.gather(*(client.kv.put(f"burst/{n}", "x") for n in range(1000)))
            assert await client.kv.count("burst/") == 1000
            async for entry in client.log_read(last=1):
                assert entry.index

    run(main())


def test_a_client_serves_one_event_loop_after_another(way) -> None:
    client = way.client(AsyncClient, 1)

    async def status() -> int:
        return (await client.status()).id

    assert [run(status()) for run in (asyncio.run, run_in_uvloop, asyncio.run)] == [1, 1, 1]


@pytest.mark.sample(1)
@pytest.mark.parametrize("kind", ["blocking", "asyncio"])
def test_after_a_fork_parent_and_child_get_their_own_answers(way, kind: str) -> None:
    """As in a web server that loads the application before it forks its workers."""
    with way.client(Client) as first:
        start = first.kv.put("start", "").revision
    if kind == "blocking":
        blocking = way.client(Client, 1)
        read: Callable[[str], KeyValue | None] = blocking.kv.get
        write: Callable[[str, str], object] = blocking.kv.put
        following = blocking.kv.watch("fork/", prefix=True, start_revision=start)
    else:
        client, loop = way.client(AsyncClient, 1), asyncio.new_event_loop()
        read = lambda key: loop.run_until_complete(client.kv.get(key))  # noqa: E731
        write = lambda key, value: loop.run_until_complete(client.kv.put(key, value))  # noqa: E731
        following = way.client(Client, 1).kv.watch("fork/", prefix=True, start_revision=start)
    names = [f"fork/{n}" for n in range(4)]
    for name in names:
        write(name, name)
    assert next(following).kv.key == b"fork/0"

    def right() -> bool:
        found = [read(name) for name in names * 50]
        return all(
            pair and pair.value.decode() == name
            for pair, name in zip(found, names * 50, strict=True)
        )

    children = []
    for _ in range(3):
        child = os.fork()
        if not child:
            if kind == "asyncio":
                loop = asyncio.new_event_loop()
            # The stream that was begun before the fork continues in each process.
            os._exit(0 if right() and next(following).kv.key == b"fork/1" else 1)
        children.append(child)
    assert right()
    assert next(following).kv.key == b"fork/1"
    assert [os.waitpid(child, 0)[1] for child in children] == [0, 0, 0]


@pytest.mark.sample(1)
def test_threads_share_a_client(way) -> None:
    with way.client(Client) as client, ThreadPoolExecutor(8) as threads:
        names = [f"thread/{n}" for n in range(200)]
        list(threads.map(lambda name: client.kv.put(name, name), names))
        found = list(threads.map(client.kv.get, names))
    assert [pair.value.decode() for pair in found if pair] == names


def test_reading_a_range_and_watching_from_there_misses_nothing(way) -> None:
    with way.client(Client) as client:
        client.kv.put("range/0", "first")
        client.kv.put("range/1", "first")
        pairs = client.kv.range("range/")
        assert_type(next(pairs), KeyValue)
        # This key changes after the first page was read.
        client.kv.put("range/0", "second")
        seen = {pair.key: pair.value for pair in pairs}
        changes = client.kv.watch("range/", prefix=True, start_revision=pairs.revision + 1)
        change = next(changes)
        changes.close()
        assert seen == {b"range/1": b"first"}
        assert (change.kv.key, change.kv.value) == (b"range/0", b"second")
        absent = client.kv.range("nothing/")
        assert list(absent) == []
        assert absent.revision == change.kv.mod_revision


@pytest.mark.sample(1)
@pytest.mark.parametrize("size", [2_200_000, 5_000_000, 9_000_000])
def test_only_the_value_that_is_too_large_is_refused(way, size: int) -> None:
    async def main() -> list[Any]:
        async with way.client(AsyncClient, 1) as client:
            values = [b"x"] * 50 + [bytes(size)] + [b"x"] * 50
            puts = (client.kv.put(f"large/{n}", value) for n, value in enumerate(values))
            return list(await asyncio.gather(*puts, return_exceptions=True))

    results = asyncio.run(main())
    error = results.pop(50)
    assert isinstance(error, AdminError)
    assert (error.code, error.outcome) == (Code.TOO_LARGE, Outcome.NOT_APPLIED)
    assert error.details["limit"] == "max_entry_bytes"
    assert not [result for result in results if isinstance(result, BaseException)]
    with way.client(Client, 1) as client, pytest.raises(AdminError, match="max_entry_bytes"):
        client.kv.put("large", bytes(size))


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can act as another user")
@pytest.mark.parametrize("mode", [0o755, 0o777])
def test_a_socket_that_another_user_may_have_put_there_gets_no_request(
    short_dir: Path, mode: int
) -> None:
    """The socket's parent directory, or its own, is writable for all users."""
    short_dir.chmod(0o755)
    shared = short_dir / "shared"
    shared.mkdir()
    shared.chmod(0o1777)
    directory = shared / "raftd-0"
    directory.mkdir()
    directory.chmod(mode)
    os.chown(directory, 65534, 65534)
    path = str(directory / "1.sock")
    told, tell = os.pipe()
    if not os.fork():
        try:
            os.setuid(65534)
            with socket.socket(socket.AF_UNIX) as listener:
                listener.bind(path)
                listener.listen()
                os.write(tell, b"listening")
                os.write(tell, listener.accept()[0].recv(100) or b"nothing")
        finally:
            os._exit(0)
    os.close(tell)
    assert os.read(told, 100) == b"listening"
    with Client(path) as client, pytest.raises(AdminError, match="served by user 65534") as caught:
        client.propose(b"password")
    assert caught.value.code is Code.PERMISSION
    assert os.read(told, 100) == b"nothing"


def test_the_types_of_methods_are_known(way) -> None:
    assert inspect.signature(Client.status).return_annotation is StatusReply
    assert get_type_hints(Client("s").kv.get)["return"] == KeyValue | None
    assert get_type_hints(Kv.delete)["return"] is KvResult
    assert get_type_hints(Kv.range)["return"] == Items[KeyValue]
    assert get_type_hints(AsyncKv.range)["return"] == AsyncItems[KeyValue]
    assert inspect.iscoroutinefunction(AsyncKv.put)
    assert not inspect.iscoroutinefunction(Kv.put)
    with pytest.raises(TypeError, match=r"^grant\(\) missing"):
        Client("s").kv.grant()

    async def main() -> None:
        async with way.client(AsyncClient) as client:
            assert_type(await client.status(timeout=5), StatusReply)
            assert_type([pair async for pair in client.kv.range("a")], list[KeyValue])

    asyncio.run(main())
    with way.client(Client) as client:
        assert_type(client.status(cluster=True), StatusReply)
        assert_type(client.kv.get("a"), KeyValue | None)


def test_a_delete_of_any_size(cluster):
    count, seen = 10_500, []
    with cluster.by("tls").client(Client, timeout=60) as client:
        for start in range(0, count, 500):
            client.kv.txn(success=[kv.put(b"big/%05d" % n, "") for n in range(start, start + 500)])
        client.kv.put("big0", "after the range")
        for atomic in ({"atomic": True}, {"prev": True}):
            with pytest.raises(AdminError, match="more than 10000 keys"):
                client.kv.delete("big/", prefix=True, **atomic)

        def fail_midway(deleted):
            client.close()

        with pytest.raises(AdminError, match="10000 keys were deleted before") as caught:
            client.kv.delete("big/", prefix=True, progress=fail_midway)
        assert (caught.value.outcome, caught.value.details["deleted"]) == (Outcome.UNKNOWN, "10000")
        assert client.kv.count("big/") == count - 10_000
        for start in range(0, 9600, 600):
            client.kv.txn(success=[kv.put(b"big/x%d" % n, "") for n in range(start, start + 600)])

        result = client.kv.delete_range("big/", progress=seen.append, idempotency_key="once")
        assert result.deleted == seen[-1] == count - 400
        assert len(result.parts) == len(seen) > 1
        assert [pair.key for pair in client.kv.range("big")] == [b"big0"]
        client.kv.put("big/later", "")
        assert client.kv.delete_range("big/", idempotency_key="once").deleted == 0
        assert not client.kv.delete_range("big/").parts


def test_reads_at_a_revision(way):
    with way.client(Client) as client:
        then = client.kv.txn(success=[kv.put(f"old/{n}", "then") for n in range(5)]).revision
        client.kv.delete("old/1")
        client.kv.put("old/2", "now")
        client.kv.put("old/9", "now")
        assert client.kv.get("old/1", rev=then).value == b"then"
        assert client.kv.get("old/9", rev=then) is None
        pairs = client.kv.range("old/", rev=then, page=2)
        assert [pair.value for pair in pairs] == [b"then"] * 5
        assert pairs.revision == then
        assert client.kv.count("old/", rev=then) == 5
        with pytest.raises(AdminError, match="REFUSED"):
            client.kv.get("old/1", rev=then + 1000)


def test_a_call_names_its_state_machine(way):
    with way.client(Client) as client:
        client.propose(b"no command of kv", state_machine="log")
        [many] = client.propose_many([b"nor this"], state_machine="log")
        assert many.error is None
        client.propose(kv.put("named", "yes"), state_machine="kv")
        found = kv.read_query(client.query(kv.get("named"), state_machine="kv").result)
        assert found.kvs[0].value == b"yes"
        with pytest.raises(AdminError, match="nosuch"):
            client.propose(b"x", state_machine="nosuch")


def test_results_have_the_forms_of_both_releases(way):
    with way.client(Client) as client:
        first = client.kv.put("form", "1", prev=True)
        assert not first.prev
        assert not first.HasField("prev")
        second = client.kv.put("form", "2", prev=True)
        assert second.prev.value == second.prev[0].value == b"1"
        assert second.HasField("prev")
        assert isinstance(second, KvResult)
        assert second == KvResult.FromString(second.SerializeToString())
        assert pickle.loads(pickle.dumps(second)).prev.value == b"1"
        assert MessageToDict(second)["prev"][0]["version"] == "1"
        failed = client.kv.cas("form", "3", expect_absent=True)
        assert (failed.succeeded, failed.current.value) == (False, b"2")
        assert not client.kv.cas("form", None, expect_value="2").HasField("current")
        swap = kv.KvCommand(cas=kv.KvCompareAndSwap(key=b"form", absent=True, put=b"4"))
        assert kv.read_result(client.propose(swap.SerializeToString()).result).current.value == b"4"
        delete = kv.KvCommand(delete=kv.KvDelete(key=b"form", prev_kv=True))
        assert kv.read_result(client.propose(delete.SerializeToString()).result).prev.value == b"4"


def test_the_timeout_of_a_watch_counts_from_its_last_change(way):
    with way.client(Client) as client, ThreadPoolExecutor() as threads:
        waiting = threads.submit(list, client.kv.watch("quiet", timeout=0.5))
        while not waiting.done():
            client.kv.put("busy", "")
            wait([waiting], 0.05)
        assert waiting.exception().code is Code.TIMEOUT


@pytest.mark.sample(1)
def test_many_watches_share_connections_and_slow_readers_miss_nothing(way, monkeypatch):
    monkeypatch.setattr("raftwire._transport._link._INBOX_MAX", 2)

    async def main():
        async with way.client(AsyncClient, 1, timeout=30) as client:
            start = (await client.kv.put("shared", "0")).revision
            before = (await client.status()).limits.connections
            watches = [client.kv.watch("shared", start_revision=start) for _ in range(100)]
            await asyncio.gather(*map(anext, watches))
            assert (await client.status()).limits.connections < before + 20
            for value in range(1, 10):
                await client.kv.put("shared", str(value))
            await client.kv.put("shared", "x" * 20_000)
            for watch in watches:
                values = [(await anext(watch)).kv.value[:1] for _ in range(10)]
                assert b"".join(values) == b"123456789x"
                await watch.aclose()

    asyncio.run(main())
