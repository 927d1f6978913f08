"""Locks and elections with real nodes: one holder at a time, whatever dies."""

from __future__ import annotations

import asyncio
import json
import random
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import pairwise

import pexpect  # type: ignore[import-untyped]
import pytest
from google.protobuf.internal import api_implementation

from raftwire import AdminError, AsyncClient, Client, Code, Fence, LocalError, LockLost, kv
from raftwire._locks import _claim, _clock
from tests.harness.ctl import raftctl
from tests.harness.processes import DEADLINE, Cluster, environment, running_cluster, wait_for
from tests.harness.remote import TlsCluster


@pytest.fixture(scope="module")
def cluster():
    with TlsCluster(3, "--state-machine", "kv", "--election-timeout", "500ms") as cluster:
        cluster.start()
        yield cluster


@pytest.fixture(params=["unix", "tls"])
def way(cluster, request):
    return cluster.by(request.param)


def sockets(cluster: Cluster) -> list[str]:
    return [str(node.socket) for node in cluster.nodes.values()]


HOLDER = """
import sys, time
from raftwire import Client
with Client(sys.argv[1]) as client, client.elect("job", "first", ttl=1) as held:
    print(held.token, flush=True)
    time.sleep(60)
"""


@pytest.mark.long
def test_a_lock_ends_with_its_holder(cluster: Cluster) -> None:
    process = subprocess.Popen(
        [sys.executable, "-c", HOLDER, sockets(cluster)[0]],
        env=environment(),
        stdout=subprocess.PIPE,
    )
    assert process.stdout is not None
    first = int(process.stdout.readline())
    with Client(sockets(cluster)) as client:
        found = client.holder("job")
        assert found is not None
        assert (found.value, found.create_revision) == (b"first", first)
        with pytest.raises(TimeoutError, match="another client"), client.lock("job", timeout=2.0):
            pass
        process.kill()
        process.wait()
        with client.elect("job", "second") as held:
            assert held.token > first
        assert client.holder("job") is None


def test_waiting_clients_get_the_lock_in_order(way) -> None:
    order: list[int] = []

    async def work(client: AsyncClient, number: int) -> None:
        async with client.lock("fair"):
            order.append(number)

    async def main() -> None:
        async with (
            way.client(AsyncClient) as client,
            asyncio.TaskGroup() as tasks,
            client.lock("fair"),
        ):
            start = (await client.holder("fair")).create_revision
            claims = client.kv.watch("fair/", prefix=True, start_revision=start)
            await anext(claims)
            for number in range(5):
                tasks.create_task(work(client, number))
                await anext(claims)
            await claims.aclose()
            assert order == []

    asyncio.run(asyncio.wait_for(main(), 30))
    assert order == list(range(5))


def test_only_claims_of_the_same_lock_count_and_each_block_has_its_own(way) -> None:
    async def main() -> None:
        task = asyncio.current_task()
        assert task is not None
        async with (
            way.client(AsyncClient) as client,
            client.lock("jobs/1"),
            client.lock("jobs") as lock,
        ):
            assert await client.holder("jobs") != await client.holder("jobs/1")
            with pytest.raises(RuntimeError, match="in use"):
                await lock.__aenter__()
            # It is cancelled while it releases the lock.
            asyncio.get_running_loop().call_soon(task.cancel)

    with pytest.raises(asyncio.CancelledError):
        asyncio.run(asyncio.wait_for(main(), 30))
    with way.client(Client) as client:
        assert client.holder("jobs") is None
        lock = client.lock("jobs", timeout=0)  # It is free.
        with lock, pytest.raises(RuntimeError, match="in use"):
            lock.__enter__()


def test_holder_notices_failed_renewal_before_lock_is_reassigned(cluster: Cluster) -> None:
    lost = threading.Event()
    one, others = cluster[1], sockets(cluster)[1:]

    def hold() -> None:
        with (
            Client(str(one.socket), timeout=1.0) as cut_off,
            cut_off.lock("cut-off", ttl=2, on_lost=lost.set) as held,
            Client(others, timeout=10.0) as client,
        ):
            one.signal(signal.SIGSTOP)
            with client.lock("cut-off") as other:
                one.signal(signal.SIGCONT)
                assert held.lost.is_set()
                assert lost.is_set()
                assert other.token > held.token

    with pytest.raises(LockLost):
        hold()


def test_a_lost_lock_cancels_the_block_of_an_event_loop(way) -> None:
    async def main() -> None:
        async with way.client(AsyncClient) as client, client.lock("revoked", ttl=1):
            held = await client.holder("revoked")
            assert held is not None
            await client.kv.revoke(held.lease)
            await asyncio.sleep(30)

    with pytest.raises(LockLost):
        asyncio.run(main())


def test_never_two_holders_while_members_are_killed(way) -> None:
    """The tokens that a resource sees never fall, and each holder is alone."""
    cluster = way.cluster
    rng = random.Random(7)
    inside = 0
    tokens: list[int] = []
    stop = threading.Event()
    failures: list[BaseException] = []

    def work() -> None:
        nonlocal inside
        with way.client(Client, timeout=10.0) as client:
            while not stop.is_set():
                try:
                    with client.lock("busy", ttl=5) as held:
                        inside += 1
                        tokens.append(held.token)
                        assert inside == 1, "two holders"
                        time.sleep(0.002)
                        inside -= 1
                except AdminError, LockLost:
                    continue
                except BaseException as error:
                    failures.append(error)
                    return

    threads = [threading.Thread(target=work) for _ in range(4)]
    for thread in threads:
        thread.start()

    def changes_hands() -> None:
        seen = len(tokens)
        wait_for("the lock to change hands", lambda: len(tokens) > seen + 3)

    for _ in range(4):
        changes_hands()
        victim = cluster[rng.choice([1, 2, 3])]
        victim.signal(signal.SIGKILL)
        victim.wait()
        victim.start()
    changes_hands()
    stop.set()
    for thread in threads:
        thread.join()
    assert not failures, failures
    assert all(earlier < later for earlier, later in pairwise(tokens))


def ctl(cluster: Cluster, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "raftctl", "-s", sockets(cluster)[0], *arguments]
    return subprocess.run(
        command, env=environment(), capture_output=True, text=True, check=False, timeout=60
    )


@pytest.mark.long
def test_a_command_runs_while_its_lock_is_held(cluster: Cluster) -> None:
    script = f"{sys.executable} -m raftctl -s {sockets(cluster)[1]} elect chief; exit 3"
    ran = ctl(cluster, "elect", "chief", "--value", "alpha", "--", "sh", "-c", script)
    assert (ran.returncode, ran.stdout) == (3, "alpha\n")
    assert ctl(cluster, "elect", "chief").returncode == 4
    with Client(sockets(cluster)) as client, client.lock("chief"):
        ran = ctl(cluster, "lock", "chief", "--wait", "100ms", "--", "echo", "never")
        assert (ran.returncode, ran.stdout) == (7, "")


INTERRUPTED = """
import signal
signal.pthread_sigmask(signal.SIG_BLOCK, (signal.SIGINT, signal.SIGTERM))
print("ready", flush=True)
while signal.sigwait((signal.SIGINT, signal.SIGTERM)) == signal.SIGINT:
    print("interrupted", flush=True)
"""


def test_ctrl_c_interrupts_a_command_once(cluster: Cluster) -> None:
    options = ["-m", "raftctl", "-s", sockets(cluster)[0]]
    command = ["lock", "terminal", "--", sys.executable, "-c", INTERRUPTED]
    running = pexpect.spawn(sys.executable, options + command, env=environment(), timeout=20)
    running.expect_exact("ready")
    # raftctl is interrupted after the command, so that a second signal would be seen.
    running.kill(signal.SIGSTOP)
    running.sendintr()
    running.expect_exact("interrupted")
    running.kill(signal.SIGTERM)
    running.kill(signal.SIGCONT)
    running.expect(pexpect.EOF)
    running.close()
    assert (running.exitstatus, b"interrupted" in running.before) == (0, False)


def test_a_command_is_stopped_when_its_lock_is_lost(cluster: Cluster) -> None:
    arguments = ["-s", sockets(cluster)[0], "lock", "gone", "--ttl", "1s", "--", "sleep", "60"]
    with subprocess.Popen(
        [sys.executable, "-m", "raftctl", *arguments], env=environment(), stderr=subprocess.PIPE
    ) as running:
        assert running.stderr is not None
        assert b"holding gone" in running.stderr.readline()
        with Client(sockets(cluster)) as client:
            held = client.holder("gone")
            assert held is not None
            client.kv.revoke(held.lease)
        assert b"was lost" in running.stderr.read()
        assert running.wait(10) == 7


def test_leases_and_transactions_at_the_command_line(cluster: Cluster) -> None:
    ctl = partial(raftctl, node=cluster[1])
    lease = ctl("lease", "grant", "30s")["id"]
    take = ("kv", "txn", "--if", "version seat = 0", "--then", f"put seat ann {lease}")
    assert ctl(*take, "--else", "get seat")["succeeded"]
    found = ctl(*take, "--else", "get seat")
    assert (found["succeeded"], found["results"][0]["kvs"][0]["value"]) == (False, "ann")
    assert [each["keys"] for each in ctl("lease", "list")["leases"]] == [["seat"]]
    assert ctl("lease", "revoke", lease)["deleted"] == 1
    ctl("kv", "get", "seat", expect=4)
    ctl("lease", "keep-alive", lease, expect=4)
    ctl("kv", "txn", "--if", "seat is free", expect=2)


@pytest.mark.sample(1)
@pytest.mark.parametrize("end", ["lost", "killed"])
def test_no_process_of_a_command_outlives_its_lock(cluster: Cluster, end: str) -> None:
    script = "(echo started; sleep 40; echo too late); true"
    words = ["-s", sockets(cluster)[0], "lock", end, "--ttl", "5s", "--", "sh", "-c", script]
    with (
        subprocess.Popen(
            [sys.executable, "-m", "raftctl", *words], env=environment(), stdout=subprocess.PIPE
        ) as process,
        Client(sockets(cluster)) as client,
    ):
        assert process.stdout is not None
        assert process.stdout.readline() == b"started\n"
        held = client.holder(end)
        assert held is not None
        if end == "lost":
            client.kv.revoke(held.lease)
        else:
            process.kill()
        assert process.stdout.read() == b""


def test_keep_alive_continues_while_its_node_restarts() -> None:
    with running_cluster(1, "--state-machine", "kv") as one, one.client() as client:
        words = ["-s", *sockets(one), "lease", "keep-alive", str(client.kv.grant(6))]
        with pexpect.spawn(sys.executable, ["-m", "raftctl", *words], env=environment()) as keeper:
            keeper.expect("ends in")
            one[1].kill()
            keeper.expect("not renewed")
            one[1].start()
            keeper.expect("ends in")


@pytest.mark.long
@pytest.mark.parametrize("fault", ["killed", "frozen"])
def test_held_locks_outlast_a_short_loss_of_the_majority(fault):
    ttl = 30

    def lose_the_majority(three, client):
        # This lease is younger than those of the locks, and nobody renews it.
        client.kv.put("witness", "", lease=client.kv.grant(ttl))
        victims = [three[three.leader()], three[three.follower()]]
        for node in victims:
            node.kill() if fault == "killed" else node.signal(signal.SIGSTOP)
        time.sleep(ttl / 3 + 1)  # The length of the outage: a renewal is due within it.
        for node in victims:
            node.start() if fault == "killed" else node.signal(signal.SIGCONT)
        three.settle()
        wait_for("the end of the witness", lambda: not client.kv.count("witness"), 3 * ttl)

    async def main(three, client):
        async with AsyncClient(sockets(three)) as other, other.lock("b", ttl=ttl) as second:
            with client.lock("a", ttl=ttl) as first:
                await asyncio.to_thread(lose_the_majority, three, client)
                assert (await other.holder("a")).create_revision == first.token
                assert (await other.holder("b")).create_revision == second.token

    with (
        running_cluster(3, "--state-machine", "kv") as three,
        three.client(timeout=DEADLINE) as client,
    ):
        asyncio.run(main(three, client))


# ---- the holder watches the lock -----------------------------------------------------------------

REMOVALS = {
    "deleted": lambda client, held: client.kv.delete(held.key),
    "prefix deleted": lambda client, held: client.kv.delete(held.key[:3], prefix=True),
    "overwritten": lambda client, held: client.kv.put(held.key, "no lease"),
    "revoked": lambda client, held: client.kv.revoke(held.lease),
}


@pytest.mark.parametrize("how", REMOVALS)
def test_a_holder_is_notified_before_its_next_renewal(way, how):
    told = threading.Event()
    with way.client(Client) as client:
        lock = client.lock("cache", ttl=3600, on_lost=told.set)
        assert lock.acquire()
        client.kv.put(lock.fence.key, "a new value", lease=client.holder("cache").lease)
        REMOVALS[how](client, client.holder("cache"))
        assert told.wait(DEADLINE)
        assert lock.lost.is_set()
        assert not lock.locked()
        with pytest.raises(LockLost, match="key was deleted"):
            lock.release()


def test_an_asyncio_holder_is_notified_before_its_next_renewal(way):
    async def main():
        told = asyncio.Event()

        async def on_lost():
            told.set()

        async with way.client(AsyncClient) as client:
            lock = client.lock("async-cache", ttl=3600, on_lost=on_lost)
            assert await lock.acquire(timeout=DEADLINE)
            assert not await client.lock("async-cache").acquire(blocking=False)
            await client.kv.delete("async-cache/", prefix=True)
            await asyncio.wait_for(told.wait(), DEADLINE)
            assert not lock.locked()
            with pytest.raises(LockLost):
                await lock.release()
            assert await lock.acquire()
            await lock.release()

    asyncio.run(main())


def test_a_loss_just_before_the_release_is_reported(cluster, monkeypatch):
    monkeypatch.setattr(_claim, "_WATCH_DELAY_S", 3600)
    with cluster.client() as client, pytest.raises(LockLost), client.lock("brief") as lock:
        client.kv.delete(lock.fence.key)


def test_the_clock_of_a_lock_counts_suspend(cluster, monkeypatch):
    assert _clock._CLOCK == time.CLOCK_BOOTTIME
    now = _clock.now
    with cluster.client() as client:
        lock = client.lock("suspend", ttl=3600)
        lock.acquire()
        monkeypatch.setattr(_clock, "now", lambda: now() + 3600)
        assert not lock.locked()
        assert lock.lost.wait(DEADLINE)
        with pytest.raises(LockLost, match="not be renewed"):
            lock.release()


def test_a_holder_learns_of_the_death_of_its_helper(cluster, monkeypatch):
    monkeypatch.setattr(_claim.Claim, "_hold", lambda *_: 1 / 0)

    async def main():
        async with AsyncClient(sockets(cluster)) as client, client.lock("helper"):
            await asyncio.sleep(DEADLINE)

    with pytest.raises(LockLost, match="ZeroDivisionError"):
        asyncio.run(main())
    with cluster.client() as client:
        with pytest.raises(LockLost, match="ZeroDivisionError"), client.lock("helper") as lock:
            assert lock.lost.wait(DEADLINE)
        assert client.holder("helper") is None


def test_a_lock_reads_no_other_keys_below_its_name(cluster, monkeypatch):
    pairs = []
    read_query = kv.read_query

    def counting(data):
        result = read_query(data)
        pairs.extend(result.kvs)
        return result

    with cluster.client() as client:
        client.kv.txn(success=[kv.put(f"crowded/{n:x}", "") for n in range(900)])
        monkeypatch.setattr(kv, "read_query", counting)
        with client.lock("crowded") as lock:
            assert not client.lock("crowded").acquire(blocking=False)
            assert client.holder("crowded").create_revision == lock.token
    assert len(pairs) < 10


# ---- acquire, release and fences -----------------------------------------------------------------


def test_acquire_release_and_fractional_ttls(way):
    with way.client(Client) as client, ThreadPoolExecutor() as threads:
        first, second = client.lock("plain", ttl=29.5), client.lock("plain")
        assert not first.locked()
        assert first.acquire(timeout=DEADLINE)
        assert first.locked()
        assert 0 < first.remaining <= 30
        assert not second.acquire(timeout=0.05)
        assert not second.acquire(False)
        threads.submit(first.release).result()
        assert (first.locked(), first.token) == (False, 0)
        with pytest.raises(RuntimeError, match="not acquired"):
            first.release()
        with second:
            assert client.kv.count("plain/") == 1
        for ttl in (0, -1, float("nan"), "10"):
            with pytest.raises(LocalError, match="ttl"):
                client.lock("plain", ttl=ttl)
        with pytest.raises(AdminError, match="a key has 1 to"):
            client.lock("x" * 20_000).acquire()


def test_a_fenced_write_needs_the_lock(way):
    with way.client(Client) as client:
        lock = client.lock("fence")
        with pytest.raises(LockLost, match="not acquired"):
            client.kv.put("guarded", "0", fence=lock)
        lock.acquire()
        put = client.kv.put("guarded", "1", fence=lock)
        assert put.revision == client.kv.get("guarded").mod_revision
        assert not client.kv.cas("guarded", "2", expect_absent=True, fence=lock).succeeded
        assert client.kv.put("guarded", "2", prev=True, fence=lock).prev.value == b"1"
        fence = Fence(*lock.fence)
        client.kv.delete(fence.key)
        with client.lock("fence"):
            for write in (
                partial(client.kv.put, "guarded", "3"),
                partial(client.kv.delete, "guarded"),
                partial(client.kv.delete_range, "guard"),
                partial(client.kv.cas, "guarded", "3", expect_value="2"),
                partial(client.kv.txn, success=[kv.put("guarded", "3")]),
            ):
                for held in (lock, fence):
                    with pytest.raises(LockLost, match="not applied"):
                        write(fence=held)
        with pytest.raises(LocalError):
            client.kv.put("guarded", "3", fence=Fence(fence.key, 0))
        assert client.kv.get("guarded").value == b"2"
        with pytest.raises(LockLost):
            lock.release()


# ---- waiting -------------------------------------------------------------------------------------


def queued(client, name, count):
    wait_for(f"{count} claims", lambda: client.kv.count(f"{name}/") == count)


@pytest.mark.parametrize("how", ["cancel", "close"])
def test_another_thread_ends_a_wait(way, how):
    with way.client(Client) as other, other.lock("taken"), ThreadPoolExecutor() as threads:
        client = way.client(Client)
        lock = client.lock("taken", ttl=3600)
        waiting = threads.submit(lock.acquire)
        queued(other, "taken", 2)
        lock.cancel() if how == "cancel" else client.close()
        assert waiting.exception(DEADLINE).code is Code.CANCELLED
        assert other.kv.count("taken/") == 1
        client.close()


@pytest.mark.sample(4)
@pytest.mark.parametrize("how", ["cancel", "close", "task"])
def test_another_task_ends_a_wait(way, how):
    async def main(other):
        async with way.client(AsyncClient) as client:
            lock = client.lock("taken", ttl=3600)
            waiting = asyncio.create_task(lock.acquire())
            await asyncio.to_thread(queued, other, "taken", 2)
            if how == "close":
                await client.aclose()
            else:
                (lock if how == "cancel" else waiting).cancel()
            with pytest.raises(asyncio.CancelledError if how == "task" else AdminError):
                await waiting

    with way.client(Client) as other, other.lock("taken"):
        asyncio.run(main(other))
        assert other.kv.count("taken/") == 1


def test_a_held_lock_outlives_the_closing_of_its_client(way):
    client = way.client(Client)
    with client.lock("kept", ttl=3600) as lock:
        client.close()
        assert lock.locked()
        assert client.holder("kept").create_revision == lock.token
    client.close()


def test_a_waiter_whose_lease_has_ended_queues_again(cluster):
    with cluster.client() as client, ThreadPoolExecutor() as threads:
        standby = client.lock("again")
        with client.lock("again") as first:
            waiting = threads.submit(standby.acquire)
            queued(client, "again", 2)
            [second] = [pair for pair in client.kv.range("again/") if pair.key != first.fence.key]
            client.kv.revoke(second.lease)
        assert waiting.result(DEADLINE)
        assert standby.token > second.create_revision
        standby.release()


def test_a_standby_and_a_watch_outlast_a_restart_of_their_node():
    with running_cluster(1) as one, ThreadPoolExecutor() as threads:
        client, impatient = one.client(timeout=DEADLINE), one.client(timeout=0.2)
        standby = impatient.elect("job", ttl=60)
        with client.elect("job", ttl=60):
            waiting = threads.submit(standby.acquire)
            queued(client, "job", 2)
            changes = impatient.kv.watch("w", start_revision=client.kv.put("w", "1").revision)
            impatient.timeout = DEADLINE
            next(changes)
            impatient.timeout = 0.2
            change = threads.submit(next, changes)
            one[1].terminate()
            for _ in range(5):  # Five times as long as one of its requests may take.
                with pytest.raises(AdminError):
                    impatient.kv.put("k", "v", idempotency_key="k")
            one.start()
            assert not waiting.done()
            client.kv.put("w", "2", idempotency_key="w")
            assert change.result(DEADLINE).kv.value == b"2"
        assert waiting.result(DEADLINE)
        standby.release()


def test_a_wrong_endpoint_ends_an_unlimited_wait(short_dir):
    with pytest.raises(AdminError, match="no such socket"):
        Client(short_dir / "absent", timeout=0.2).lock("job").acquire()


def test_many_locks_share_one_connection(cluster):
    async def main():
        async with AsyncClient(sockets(cluster)[0], timeout=DEADLINE) as client:
            before = (await client.status()).limits.connections
            locks = [client.lock(f"many-{n}", ttl=3600) for n in range(50)]
            await asyncio.gather(*(lock.acquire() for lock in locks))
            await client.kv.delete("many-0/", prefix=True)
            while not locks[0].lost:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
            assert (await client.status()).limits.connections <= before
            await asyncio.gather(*(lock.release() for lock in locks[1:]))

    asyncio.run(main())


GEVENT = """
from gevent import monkey; monkey.patch_all()
import json, signal, sys, gevent, raftwire
client = raftwire.Client(sys.argv[1], timeout=30, **json.loads(sys.argv[2]))
inside = []

shared = client.lock("green-c")

def use(name):
    with shared if name == "green-c" else client.lock(name, timeout=30):
        assert name not in inside
        inside.append(name)
        gevent.sleep(0.05)
        assert not signal.pthread_sigmask(signal.SIG_BLOCK, ())
        assert not any(each.error for each in client.propose_many([b"x"] * 9, state_machine="log"))
        inside.remove(name)

gevent.joinall([gevent.spawn(use, f"green-{name}") for name in "ababccc"], raise_error=True)
lock = client.lock("green", ttl=3600)
lock.acquire()
client.kv.delete(lock.fence.key)
assert lock.lost.wait(30)
watching = gevent.spawn(list, client.kv.watch("never"))
gevent.sleep(0.05)
client.close()
watching.join()
print(watching.exception.code)
"""


PATCHED_LATE = """
import faulthandler, sys, raftwire
faulthandler.dump_traceback_later(40, exit=True)
client = raftwire.Client(sys.argv[1], timeout=30)
with client.lock("preloaded"):
    pass
client.close()
from gevent import monkey; monkey.patch_all()
import gevent
with client.lease(3600):
    gevent.sleep(0.01)
"""


@pytest.mark.long
@pytest.mark.skipif(
    api_implementation.Type() == "python",
    reason="gevent's patching fails at the dead weak proxies in that back end's descriptors",
)
def test_gevent_may_patch_after_the_import(single):
    """The order of gunicorn with --preload and a gevent worker."""
    subprocess.run([sys.executable, "-c", PATCHED_LATE, single], env=environment(), check=True)


@pytest.mark.sample(1)
def test_greenlets_hold_locks(way):
    options = json.dumps(way.options, default=str)
    ran = subprocess.run(
        [sys.executable, "-c", GEVENT, way.endpoints[0], options],
        env=environment(),
        capture_output=True,
        text=True,
        timeout=100,
        check=False,
    )
    assert ran.stdout == "CANCELLED\n", ran.stderr
