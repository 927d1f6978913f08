"""Nodes embedded in Python programs, among them the programs of raftd-embed(7)."""

from __future__ import annotations

import asyncio
import gc
import json
import logging
import os
import re
import signal
import subprocess
import sys
import threading
import time
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from random import randrange
from typing import Any
from unittest.mock import patch

import pytest

import raftd
from raftctl.ports import free_port
from raftd.storage.identity import IdentityError
from raftwire import kv
from tests.harness.processes import environment, wait_for
from tests.repo.tree import ROOT

QUICK: dict[str, Any] = {"heartbeat": 0.02, "election_timeout": 0.2}


class Sum(raftd.StateMachine):
    """Adds numbers."""

    name = "sum"

    def apply(self, context: raftd.ApplyContext, command: bytes) -> bytes:
        if not command.isdigit():
            raise raftd.CommandRefused("not a number")
        total = int(context.get(b"total") or 0) + int(command)
        context.put(b"total", b"%d" % total)
        return b"%d" % total

    def query(self, reader: raftd.Reader, request: bytes) -> bytes:
        return reader.get(b"total") or b"0"


def addresses(count: int = 3) -> dict[int, str]:
    return {number: f"127.0.0.1:{free_port()}" for number in range(1, count + 1)}


@asynccontextmanager
async def three(
    folder: Path, machine: Callable[[], Any], peers: dict[int, str] | None = None, **more: Any
) -> AsyncIterator[Any]:
    peers = peers or addresses()
    nodes = [
        raftd.Node(id, peers, data_dir=folder / str(id), state_machine=machine(), **QUICK, **more)
        for id in peers
    ]
    await asyncio.gather(*(node.start() for node in nodes))
    try:
        await asyncio.gather(*(node.ready(timeout=60) for node in nodes))
        yield nodes
    finally:
        await asyncio.gather(*(node.close() for node in nodes))


# --- one process --------------------------------------------------------------------------------


async def use_and_close(folder: Path) -> float:
    loop = asyncio.get_running_loop()
    peers = addresses()
    gc.collect()  # Else objects of earlier tests would close their files later.
    before = time.process_time()
    descriptors = len(os.listdir("/proc/self/fd"))
    tasks, threads = asyncio.all_tasks(), threading.active_count()
    async with three(folder, Sum, peers) as nodes:
        assert await nodes[0].propose(b"5") == b"5"
        assert await nodes[1].propose(b"6") == b"11"
        assert await nodes[2].query(b"") == b"11"
        with pytest.raises(raftd.AdminError, match="not a number") as refused:
            await nodes[0].propose(b"x")
        assert refused.value.outcome == "not_applied"
        for node in nodes:
            with pytest.raises(TypeError, match="bytes, not str"):
                await node.propose("5")
        assert await nodes[0].propose(b"0") == b"11"
        assert loop.get_exception_handler() is None
    assert asyncio.all_tasks() == tasks
    left = [each.name for each in threading.enumerate()]
    assert len(left) == threads, left
    assert len(os.listdir("/proc/self/fd")) == descriptors
    with pytest.raises(raftd.AdminError, match="does not run"):
        await nodes[0].propose(b"1")
    return time.process_time() - before


def test_three_nodes_in_one_process_leave_nothing_behind(
    tmp_path: Path,
) -> None:
    handlers = [signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)]
    root = (logging.root.handlers[:], logging.root.level)
    mask = os.umask(0o022)
    asyncio.run(use_and_close(tmp_path / "first"))
    # Processor time, as the wall clock depends on other processes.
    assert asyncio.run(use_and_close(tmp_path / "second")) < 1.0
    assert [signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)] == handlers
    assert (logging.root.handlers, logging.root.level) == root
    assert os.umask(mask) == 0o022


async def move_a_job(folder: Path) -> None:
    async with three(folder, Sum) as nodes:
        ran: asyncio.Queue[tuple[int, int]] = asyncio.Queue()
        ended: list[int] = []

        async def serve(node: raftd.Node) -> None:
            async for term in node.leadership():
                async with term:
                    ran.put_nowait((node.id, int(term)))
                    try:
                        await asyncio.Event().wait()
                    finally:
                        ended.append(int(term))

        jobs = [asyncio.create_task(serve(node)) for node in nodes]
        async with asyncio.timeout(30):
            id, term = await ran.get()
            first, other = nodes[id - 1], nodes[id % 3]
            await first.propose(b"1")
            member = first._member
            member.consensus.call(lambda: member.consensus.raw.transfer_leader(other.id))
            assert ended or (await ran.get())[1] > term
        assert ended[0] == term
        assert not jobs[first.id - 1].done(), "it must wait to lead again"
        # The program can cancel its own task.
        jobs[other.id - 1].cancel()
        await asyncio.wait({jobs[other.id - 1]})
        assert jobs[other.id - 1].cancelled()
        members = nodes[0].membership()
        assert len(await anext(members)) == 3
    # Closing the nodes ends the iterations over them.
    await asyncio.wait(jobs, timeout=10)
    assert all(job.done() for job in jobs)
    assert [each async for each in members] == []


def test_a_job_runs_while_its_node_leads(tmp_path: Path) -> None:
    asyncio.run(move_a_job(tmp_path))


def test_data_of_another_state_machine_is_refused(tmp_path: Path) -> None:
    peers = addresses(1)

    async def start(machine: Any) -> None:
        settings = {"data_dir": tmp_path / "data", "state_machine": machine, **QUICK}
        async with raftd.Node(1, peers, **settings) as node:
            await node.ready()
        assert len(asyncio.all_tasks()) == 1, "the port may still be in use"

    asyncio.run(start(Sum()))
    with pytest.raises(IdentityError, match="sum"):
        asyncio.run(start(raftd.ReplicatedCounter()))
    with pytest.raises(TypeError, match="no option 'election'"):
        raftd.Node(1, peers, data_dir=tmp_path, state_machine=Sum(), election=1)
    with pytest.raises(TypeError, match="no option 'metrics_listen'"):
        raftd.Node(
            1, peers, data_dir=tmp_path, state_machine=Sum(), metrics_listen=":1", quota=None
        )


async def start_the_first(folder: Path) -> None:
    async with raftd.Node(1, addresses(), data_dir=folder, state_machine=Sum(), **QUICK) as node:
        with pytest.raises(TimeoutError, match=r"missing: 2 .*;\nmissing: 3 "):
            await node.ready(timeout=0.1)
        closing = asyncio.create_task(node.close())
        await asyncio.sleep(0)
        closing.cancel()
    assert len(asyncio.all_tasks()) == 1, "it must stop although the first call was cancelled"


def test_a_node_without_others_says_why_it_is_not_ready_and_stops(tmp_path: Path) -> None:
    asyncio.run(start_the_first(tmp_path))


def test_no_thread_waits_for_a_node_that_was_closed(tmp_path: Path) -> None:
    node = raftd.BlockingNode(1, addresses(1), data_dir=tmp_path, state_machine=Sum(), **QUICK)

    def propose() -> None:
        with suppress(raftd.AdminError):
            while True:
                node.propose(b"1")

    for _ in range(5):
        with node:
            node.ready()
            threads = [threading.Thread(target=propose, daemon=True) for _ in range(12)]
            for thread in threads:
                thread.start()
        for thread in threads:
            thread.join(30)
            assert not thread.is_alive()


def test_threads_close_a_node_that_another_waits_for(tmp_path: Path) -> None:
    node = raftd.BlockingNode(1, addresses(), data_dir=tmp_path, state_machine=Sum(), **QUICK)
    with node, ThreadPoolExecutor(9) as threads:
        waiting = threads.submit(node.ready, timeout=20)
        with pytest.raises(TimeoutError):
            node.ready(timeout=0.1)
        for closing in [threads.submit(node.close) for _ in range(8)]:
            closing.result()
        with pytest.raises(raftd.AdminError, match="does not run"):
            waiting.result()


def test_an_exit_in_a_condition_reaches_only_its_caller(tmp_path: Path) -> None:
    node = raftd.BlockingNode(1, addresses(1), data_dir=tmp_path, state_machine=Sum(), **QUICK)
    with node:
        for _ in range(3):
            with pytest.raises(SystemExit):
                node.wait_for(lambda _: sys.exit())
        assert node.propose(b"1") == b"1"


def test_the_umask_of_other_threads_never_changes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr(os, "umask")
    with raftd.BlockingNode(1, addresses(1), data_dir=tmp_path / "1", state_machine=Sum()):
        assert (tmp_path / "1").stat().st_mode & 0o077 == 0


def test_a_proposal_may_wait_without_limit(tmp_path: Path) -> None:
    with raftd.BlockingNode(
        1, addresses(1), data_dir=tmp_path, state_machine=Sum(), **QUICK
    ) as node:
        node.ready()
        assert node.propose(b"1", timeout=float("inf")) == b"1"


def test_a_leader_has_applied_what_earlier_leaders_committed(tmp_path: Path) -> None:
    async def check() -> None:
        async with raftd.Node(
            1, addresses(1), data_dir=tmp_path, state_machine=Sum(), **QUICK
        ) as node:
            await node.wait_for(lambda: node.is_leader)
            # As while it works through a long log: its own first entry is committed, not applied.
            with patch.object(node._running().applier, "term", 1):
                assert not node.is_leader

    asyncio.run(check())


FORKED = """
import os, sys, raftd
node = raftd.BlockingNode(
    1, {1: sys.argv[1]}, data_dir="data", state_machine="log", heartbeat=0.02, election_timeout=0.2
)
node.start()
node.ready()
if not os.fork():
    try:
        node.propose(b"")
    except raftd.AdminError as error:
        print(error.hint, flush=True)
    os._exit(0)
os.wait()
"""


def test_a_forked_process_is_told_that_the_node_is_not_its_own(tmp_path: Path) -> None:
    """The parent closes the node when it ends."""
    command = [sys.executable, "-W", "ignore", "-c", FORKED, addresses(1)[1]]
    done = subprocess.run(
        command, cwd=tmp_path, env=environment(), timeout=60, capture_output=True, check=True
    )
    assert b"after the program has forked" in done.stdout
    # On a busy machine that warning is true.
    assert [line for line in done.stderr.splitlines() if b"stood still" not in line] == []


# --- replicated objects -------------------------------------------------------------------------


class Account(raftd.Replicated):
    def __init__(self) -> None:
        self.balance = 0
        self.log: list[Any] = []

    @raftd.replicated
    def deposit(self, amount: int) -> int:
        self.balance += amount
        self.log.append(("deposit", amount))
        return self.balance

    @raftd.replicated
    def withdraw(self, amount: int) -> int:
        self.balance -= amount
        if self.balance < 0:
            raise ValueError("not enough money")
        return self.balance

    @raftd.replicated
    def sleep(self) -> None:
        time.sleep(0.15)


class NewerAccount(Account):
    name = "Account"

    def __init__(self) -> None:
        super().__init__()
        self.limits: list[int] = []

    @raftd.replicated
    def limit(self, amount: int) -> list[int]:
        self.limits.append(amount)
        return self.limits


async def bank(folder: Path, caplog: pytest.LogCaptureFixture) -> None:
    accounts: list[Account] = []

    def machine() -> Account:
        accounts.append(Account())
        return accounts[-1]

    async with three(folder, machine) as nodes:
        assert await accounts[0].deposit(10) == 10
        assert await accounts[1].withdraw(3) == 7
        with pytest.raises(ValueError, match="not enough money"):
            await accounts[2].withdraw(8)
        await asyncio.gather(*(node.read_barrier() for node in nodes))
        assert {account.balance for account in accounts} == {7}
        assert accounts[0].log == [["deposit", 10]], "arguments must pass through JSON"
        with caplog.at_level(logging.WARNING, "raftd"):
            await accounts[0].sleep()
            assert "Account.sleep took 0." in caplog.text


def test_a_replicated_object(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    asyncio.run(bank(tmp_path, caplog))
    peers = addresses(1)
    for expected, account in ((5, Account()), (10, NewerAccount()), (15, NewerAccount())):
        with raftd.BlockingNode(
            1, peers, data_dir=tmp_path / "alone", state_machine=account, **QUICK
        ) as node:
            assert account.deposit(5) == expected
            if isinstance(account, NewerAccount):
                stored = json.loads(node.query(b""))
                assert ("limits" in stored) == (expected == 15), "older members would differ"
                assert account.limit(expected)[0] == 10


def test_a_method_that_is_not_deterministic_is_named(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    class Clock(raftd.Replicated):
        def __init__(self) -> None:
            self.now = 0

        @raftd.replicated
        def look(self) -> None:
            self.now = time.perf_counter_ns()

    clocks: list[Clock] = []

    def machine() -> Clock:
        clocks.append(Clock())
        return clocks[-1]

    async def main() -> None:
        async with three(tmp_path, machine) as nodes:
            await clocks[0].look()
            await asyncio.gather(*(node.read_barrier() for node in nodes))
            await clocks[0].look()
            await asyncio.gather(*(node.read_barrier() for node in nodes))
            health = nodes[0]._running().health
            async with asyncio.timeout(30):
                while len(reasons := health().reasons) < 2:  # noqa: ASYNC110  (no event tells)
                    await asyncio.sleep(0.05)
            assert {reason.cause for reason in reasons} == {"data_differs"}

    with caplog.at_level(logging.ERROR, "raftd"):
        asyncio.run(main())
    assert re.search(r"Clock differs between node [23] and node 1 after look", caplog.text)


# --- the programs of the manual -----------------------------------------------------------------

PROGRAMS = {
    name: (ROOT / f"man/examples/{file}.py").read_text()
    for name, file in {"counter": "counter", "job": "leader_job"}.items()
}


class Programs:
    """Processes that run a program of the manual on free ports."""

    def __init__(self, folder: Path, name: str) -> None:
        self.folder = folder
        self.host = f"127.{randrange(1, 255)}.{randrange(255)}.{randrange(1, 255)}"
        text = PROGRAMS[name].replace("127.0.0.1:700", f"{self.host}:700")
        self.file = folder / f"{name}.py"
        self.file.write_text(text)
        self.processes: dict[int, subprocess.Popen[bytes]] = {}

    def start(self, id: int, *arguments: object) -> None:
        with (self.folder / f"{id}.txt").open("ab") as out:
            self.processes[id] = subprocess.Popen(
                [sys.executable, self.file, str(id), *map(str, arguments)],
                cwd=self.folder,
                stdout=out,
                stderr=out,
                env=environment(),
            )

    def lines(self, id: int) -> list[str]:
        return (self.folder / f"{id}.txt").read_text().splitlines()

    def numbers(self, id: int) -> list[int]:
        return [int(line) for line in self.lines(id) if line.isdigit()]

    def stop(self) -> None:
        for process in self.processes.values():
            process.kill()
            process.wait()


@pytest.fixture
def programs(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Programs]:
    started = Programs(tmp_path, request.param)
    yield started
    started.stop()


@pytest.mark.long
@pytest.mark.parametrize("programs", ["counter"], indirect=True)
def test_the_counter_survives_the_loss_of_each_process(programs: Programs) -> None:
    for id in (1, 2, 3):
        programs.start(id)

    def advance(*ids: int) -> None:
        """Wait until these nodes have counted further than any node has now."""
        seen = max(max(programs.numbers(id), default=0) for id in (1, 2, 3))
        wait_for(
            f"nodes {ids} to count",
            lambda: all(max(programs.numbers(id), default=0) > seen for id in ids),
        )

    for id in (1, 2, 3):
        advance(1, 2, 3)
        programs.processes[id].kill()
        programs.processes[id].wait()
        advance(*({1, 2, 3} - {id}))
        programs.start(id)
    advance(1, 2, 3)
    programs.start(4)
    wait_for("node 4 to start", (programs.folder / "4.sock").exists)
    command = [
        sys.executable,
        "-m",
        "raftctl",
        "-s",
        "1.sock",
        "--timeout",
        "60s",
        "member",
        "replace",
        "3",
        f"4={programs.host}:7004",
        "--yes",
    ]
    subprocess.run(command, cwd=programs.folder, env=environment(), check=True, timeout=90)
    seen = programs.numbers(1)[-1]
    wait_for("node 4 to count", lambda: max(programs.numbers(4), default=0) > seen)
    everything = sorted(number for id in (1, 2, 3, 4) for number in programs.numbers(id))
    assert len(everything) == len(set(everything)), "a call was applied twice or lost"
    for look, words in (
        ("status", '"node": 4'),
        ("doctor", '"check": "voters"'),
        ("top --count 1", '"error": null'),
    ):
        shown = subprocess.run(
            [sys.executable, "-m", "raftctl", "-s", "4.sock", *look.split(), "--json"],
            cwd=programs.folder,
            env=environment(),
            timeout=60,
            stdout=subprocess.PIPE,
            check=False,
        )
        assert words in shown.stdout.decode()


@pytest.mark.long
@pytest.mark.parametrize("programs", ["job"], indirect=True)
def test_the_job_runs_once_and_the_program_handles_its_own_interrupt(programs: Programs) -> None:
    for id in (1, 2, 3):
        programs.start(id)

    def working(*ids: int) -> list[int]:
        return [id for id in ids if any("working" in line for line in programs.lines(id))]

    wait_for("one node to work", lambda: bool(working(1, 2, 3)))
    (worker,) = working(1, 2, 3)
    programs.processes[worker].send_signal(signal.SIGINT)
    assert programs.processes[worker].wait(30) == 0
    assert programs.lines(worker)[-1] == "the program handles its own Ctrl-C"
    wait_for("another node to work", lambda: len(working(1, 2, 3)) == 2)


def test_a_proposal_with_a_timeout_of_nan_is_not_applied(tmp_path: Path) -> None:
    async def main() -> None:
        node = raftd.Node(1, addresses(1), data_dir=tmp_path, state_machine="kv", **QUICK)
        async with node:
            await node.ready()
            with pytest.raises(ValueError, match=r"(?i)nan"):
                await node.propose(kv.put("refused", "v"), timeout=float("nan"))
            await node.propose(kv.put("next", "v"))
            assert await node.kv.get("refused") is None

    asyncio.run(main())
