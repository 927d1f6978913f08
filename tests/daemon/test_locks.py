"""Locks and elections with real nodes: one holder at a time, whatever dies."""

from __future__ import annotations

import asyncio
import random
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from functools import partial
from itertools import pairwise

import pexpect  # type: ignore[import-untyped]
import pytest

from raftwire import AdminError, AsyncClient, Client
from raftwire.lock import LockLost
from tests.harness.ctl import raftctl
from tests.harness.processes import Cluster, environment, running_cluster, wait_for


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(3, "--state-machine", "kv", "--election-timeout", "500ms") as cluster:
        cluster.start()
        yield cluster


def sockets(cluster: Cluster) -> list[str]:
    return [str(node.socket) for node in cluster.nodes.values()]


HOLDER = """
import sys, time
from raftwire import Client
with Client(sys.argv[1]) as client, client.elect("job", "first", ttl=1) as held:
    print(held.token, flush=True)
    time.sleep(60)
"""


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


def test_waiting_clients_get_the_lock_in_order(cluster: Cluster) -> None:
    order: list[int] = []

    async def work(client: AsyncClient, number: int) -> None:
        async with client.lock("fair"):
            order.append(number)

    async def main() -> None:
        async with (
            AsyncClient(sockets(cluster)) as client,
            asyncio.TaskGroup() as tasks,
            client.lock("fair"),
        ):
            claims = client.kv.watch("fair/", prefix=True, start_revision=1)
            await anext(claims)
            for number in range(5):
                tasks.create_task(work(client, number))
                await anext(claims)
            await claims.aclose()
            assert order == []

    asyncio.run(asyncio.wait_for(main(), 30))
    assert order == list(range(5))


def test_only_claims_of_the_same_lock_count_and_each_block_has_its_own(cluster: Cluster) -> None:
    async def main() -> None:
        task = asyncio.current_task()
        assert task is not None
        async with (
            AsyncClient(sockets(cluster)) as client,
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
    with Client(sockets(cluster)) as client:
        assert client.holder("jobs") is None
        lock = client.lock("jobs", timeout=0)  # It is free.
        with lock, pytest.raises(RuntimeError, match="in use"):
            lock.__enter__()


def test_who_cannot_renew_loses_the_lock_before_another_gets_it(cluster: Cluster) -> None:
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


def test_a_lost_lock_cancels_the_block_of_an_event_loop(cluster: Cluster) -> None:
    async def main() -> None:
        async with AsyncClient(sockets(cluster)) as client, client.lock("revoked", ttl=1):
            held = await client.holder("revoked")
            assert held is not None
            await client.kv.revoke(held.lease)
            await asyncio.sleep(30)

    with pytest.raises(LockLost):
        asyncio.run(main())


def test_never_two_holders_while_members_are_killed(cluster: Cluster) -> None:
    """The tokens that a resource sees never fall, and each holder is alone."""
    rng = random.Random(7)
    inside = 0
    tokens: list[int] = []
    stop = threading.Event()
    failures: list[BaseException] = []

    def work() -> None:
        nonlocal inside
        with Client(sockets(cluster), timeout=10.0) as client:
            while not stop.is_set():
                try:
                    with client.lock("busy", ttl=5) as held:
                        inside += 1
                        tokens.append(held.token)
                        assert inside == 1, "two holders"
                        time.sleep(0.002)
                        inside -= 1
                except (AdminError, LockLost):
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
