"""Clusters of raftd processes on this machine, which tests start, stop and kill."""

from __future__ import annotations

import asyncio
import contextlib
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
import traceback
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Any, Self

import raft
import raftd
from raftctl.ports import free_port
from raftd import failpoints
from raftwire import AdminError, Client
from raftwire.errors import Outcome
from raftwire.proto.admin_pb2 import LogEntry, StatusReply
from tests.harness import forking
from tests.harness.folders import disk_folder, fast_folder

DEADLINE = 30.0
"""How long tests wait for a condition, in seconds. Only failing tests wait so long."""

_OUTSIDE = ("joining", "removed")
"""Roles of nodes that are not members."""


def slow_steps(node: Node, ask: Callable[[], object]) -> int:
    """Return how many steps of a request keep the node's event loop for too long.

    The least of three attempts, or of twelve while the host of a virtual machine gives its time to
    others. That is counted as processor time, up to 100 ms for a step that needs less than one.
    """
    found: list[int] = []
    undisturbed = 0
    with node.client(timeout=DEADLINE) as client:
        while undisturbed < 3 and len(found) < 12 and all(found):
            before, stolen = client.status().counters["slow_requests"], _stolen_ticks()
            ask()
            found.append(client.status().counters["slow_requests"] - before)
            undisturbed += _stolen_ticks() == stolen
    return min(found)


def _stolen_ticks() -> int:
    return int(Path("/proc/stat").read_text().split(maxsplit=9)[8])


def wait_for(what: str, holds: Callable[[], Any], deadline: float = DEADLINE) -> Any:
    """Return the first true result of ``holds()``; fail after ``deadline`` seconds."""
    began = asked = time.monotonic()
    while not (found := holds()):
        now = time.monotonic()
        if now - began > deadline:
            raise AssertionError(f"waited {deadline:g} s for {what}")
        # Asking three nodes every 20 ms takes a third of a core, so a long wait asks less often.
        time.sleep(max(0.02, min(10 * (now - asked), (now - began) / 2, 0.15)))
        asked = time.monotonic()
    return found


async def until(holds: Callable[[], Any], deadline: float = DEADLINE) -> None:
    """As `wait_for`, on an event loop; raises TimeoutError."""
    async with asyncio.timeout(deadline):
        while not holds():  # noqa: ASYNC110  (nothing is there that could be awaited)
            await asyncio.sleep(0.005)


def environment() -> dict[str, str]:
    """Return an environment in which raftd is found, without variables that configure it."""
    clean = {k: v for k, v in os.environ.items() if not k.startswith(("RAFTD_", "RAFTCTL_"))}
    roots = dict.fromkeys(str(Path(module.__path__[0]).parent) for module in (raft, raftd))
    clean["PYTHONPATH"] = os.pathsep.join(roots)
    # Compiled code is stored outside the source tree. Otherwise, where Python may not store it,
    # each start would compile a hundred modules again, as an installed daemon never does.
    clean.pop("PYTHONDONTWRITEBYTECODE", None)
    clean["PYTHONPYCACHEPREFIX"] = str(Path(sys.prefix, "pycache"))
    return clean


@dataclass
class Node:
    """A raftd process, running or not.

    Attributes:
        id: Its node id.
        address: Its address for peers.
        folder: The folder of its data, socket and log.
        arguments: Further arguments, besides id, data and socket.
        variables: Further environment variables.
        prefix: A command that starts it, such as strace.
    """

    id: int
    address: str
    folder: Path
    arguments: list[str] = field(default_factory=list)
    process: subprocess.Popen[bytes] | forking.Forked | None = None
    variables: dict[str, str] = field(default_factory=dict)
    prefix: list[str] = field(default_factory=list)

    @property
    def socket(self) -> Path:
        """Its admin socket."""
        return self.folder / f"{self.id}.sock"

    @property
    def data_dir(self) -> Path:
        """Its data directory."""
        return self.folder / str(self.id)

    @property
    def log_path(self) -> Path:
        """Its stderr, of all starts."""
        return self.folder / f"{self.id}.log"

    @property
    def running(self) -> bool:
        """Whether the process runs."""
        return self.process is not None and self.process.poll() is None

    @property
    def pid(self) -> int:
        """The process id of the last start."""
        assert self.process is not None
        return self.process.pid

    def start(self, *more: str) -> None:
        """Start it, without waiting until it is ready."""
        assert not self.running, f"node {self.id} is already running"
        arguments = [
            "--id",
            str(self.id),
            "--data-dir",
            str(self.data_dir),
            "--admin-socket",
            str(self.socket),
            "--log-format",
            "json",
            *self.arguments,
            *more,
        ]
        with self.log_path.open("ab") as log:
            environ = environment() | self.variables
            if not self.prefix and self.variables.keys() <= {failpoints.VARIABLE}:
                self.process = forking.start(arguments, self.folder, environ, log.fileno())
                return
            self.process = subprocess.Popen(
                [*self.prefix, sys.executable, "-m", "raftd", *arguments],
                cwd=self.folder,
                env=environ,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def customize(self, code: str) -> None:
        """Let its next starts run this Python code first, after any that was given before."""
        folder = self.folder / f"site-{self.id}"
        folder.mkdir(exist_ok=True)
        with (folder / "sitecustomize.py").open("a") as file:
            file.write(code)
        self.variables["PYTHONPATH"] = f"{folder}{os.pathsep}{environment()['PYTHONPATH']}"

    def shift_wall_clock(self, seconds: float) -> None:
        """Let its next start have a wall clock that is wrong by this time."""
        self.customize(
            "import time\nseconds, nanoseconds = time.time, time.time_ns\n"
            f"time.time = lambda: seconds() + {seconds}\n"
            f"time.time_ns = lambda: nanoseconds() + {int(seconds)} * 10**9\n"
        )

    def kill(self) -> None:
        """Kill it with SIGKILL and wait until it is gone."""
        if self.process is not None:
            with contextlib.suppress(ProcessLookupError):
                self.process.kill()
            self.process.wait()

    def signal(self, number: signal.Signals) -> None:
        """Send it a signal."""
        os.kill(self.pid, number)

    def terminate(self) -> int:
        """Stop it with SIGTERM, and return its exit status."""
        self.signal(signal.SIGTERM)
        return self.wait()

    def wait(self, deadline: float = DEADLINE) -> int:
        """Wait until it has ended, and return its exit status."""
        assert self.process is not None
        return self.process.wait(deadline)

    def check_config(self) -> subprocess.CompletedProcess[str]:
        """Run ``raftd --check-config`` with its options."""
        place = "--data-dir", self.data_dir, "--admin-socket", self.socket
        command = [sys.executable, "-m", "raftd", "--check-config", "--id", str(self.id), *place]
        return subprocess.run(
            [*command, *self.arguments],
            env=environment(),
            capture_output=True,
            text=True,
            check=False,
        )

    def client(self, timeout: float = 5.0) -> Client:
        """Return a client of this node alone."""
        return Client(str(self.socket), timeout=timeout)

    def status(self) -> StatusReply | None:
        """Return its status; None if it does not answer."""
        if not self.running:
            return None
        try:
            with Client(str(self.socket), timeout=2.0) as client:
                return client.status()
        except AdminError:
            return None

    def last_lines(self, count: int = 20) -> str:
        """Return the end of its log, to print when a test fails."""
        try:
            lines = self.log_path.read_text(errors="replace").splitlines()
        except OSError:
            return ""
        return "\n".join(lines[-count:])


class Cluster:
    """A cluster of raftd processes, with a folder that is removed at the end.

    Args:
        size: The number of initial voters; their ids are 1 to ``size``.
        options: Further arguments of every raftd.
        on_disk: Keep the folder out of memory. A memory limit counts the files that a node writes
            to a tmpfs, and the kernel cannot drop their pages.
    """

    def __init__(self, size: int = 3, *options: str, on_disk: bool = False) -> None:
        parent = disk_folder() if on_disk else fast_folder()
        self.folder = Path(tempfile.mkdtemp(prefix="raftd-", dir=parent))
        self.options = list(options)
        self.nodes: dict[int, Node] = {}
        first = [self._new(node_id) for node_id in range(1, size + 1)]
        peers = ",".join(f"{node.id}={node.address}" for node in first)
        for node in first:
            node.arguments = ["--peers", peers, *self.options]

    def _new(self, node_id: int) -> Node:
        node = self.nodes[node_id] = Node(node_id, f"127.0.0.1:{free_port()}", self.folder)
        return node

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        try:
            if error is not None:
                for node in self.nodes.values():
                    print(f"---- node {node.id}\n{node.last_lines()}", file=sys.stderr)
        finally:
            self.close()

    def close(self) -> None:
        """Kill every node and remove the folder."""
        for node in self.nodes.values():
            with contextlib.suppress(ProcessLookupError):
                if node.running:
                    # A stopped process handles the signal only after SIGCONT.
                    node.signal(signal.SIGCONT)
            node.kill()
        shutil.rmtree(self.folder, ignore_errors=True)

    def __getitem__(self, node_id: int) -> Node:
        return self.nodes[node_id]

    # --- running ------------------------------------------------------------------------------

    def start(self, *ids: int) -> None:
        """Start these nodes (default: all stopped ones) and wait until they have a leader."""
        for node_id in ids or list(self.nodes):
            if not self.nodes[node_id].running:
                self.nodes[node_id].start()
        self._elect()
        self.settle()

    def _elect(self) -> None:
        """Start an election if there is no leader, instead of waiting for a timeout."""
        found: list[StatusReply] = []

        def met() -> bool:
            found[:] = [reply for node in self.running() if (reply := node.status()) is not None]
            return len(found) == len(self.running()) and all(
                reply.leader
                or reply.role in _OUTSIDE
                or all(peer.reachable for peer in reply.peers)
                for reply in found
            )

        wait_for("the nodes to connect", met)
        able = [reply for reply in found if reply.promotable]
        if able and not any(reply.leader for reply in found):
            best = max(able, key=lambda reply: reply.last_index)
            # Another node may have been faster.
            with contextlib.suppress(AdminError), self.nodes[best.id].client() as client:
                client.campaign()

    def join(self, node_id: int, *contacts: int) -> Node:
        """Start a new node that announces itself to ``contacts`` and waits to be added."""
        node = self._new(node_id)
        addresses = ",".join(self.nodes[contact].address for contact in contacts)
        node.arguments = ["--join", addresses, *self._listening(node), *self.options]
        node.start()
        wait_for(f"node {node_id} to answer", lambda: node.status() is not None)
        return node

    def _listening(self, node: Node) -> list[str]:
        return ["--listen", node.address]

    def running(self) -> list[Node]:
        """Return the nodes whose process runs."""
        return [node for node in self.nodes.values() if node.running]

    def settle(self, members: Iterable[int] | None = None) -> int:
        """Wait until all running members agree on a leader that can commit; return its id."""
        wanted = list(members) if members is not None else [node.id for node in self.running()]
        found = 0

        def agreed() -> bool:
            nonlocal found
            replies = [self.nodes[node_id].status() for node_id in wanted]
            leaders = {
                reply.leader if reply is not None else 0
                for reply in replies
                if reply is None or reply.role not in _OUTSIDE
            }
            if len(leaders) != 1 or 0 in leaders:
                return False
            found = leaders.pop()
            return found in self.nodes and self.nodes[found].running

        wait_for("the nodes to agree on a leader", agreed)
        with self.nodes[found].client(DEADLINE) as client:
            client.wait("leader", timeout=DEADLINE)
        return found

    def leader(self) -> int:
        """Wait for a leader and return its id."""
        return self.settle()

    def follower(self) -> int:
        """Return the id of a running node that is not the leader."""
        leader = self.settle()
        return next(node.id for node in self.running() if node.id != leader)

    def client(self, *ids: int, timeout: float = 5.0) -> Client:
        """Return a client of these nodes, or of all."""
        chosen = ids or tuple(self.nodes)
        return Client([str(self.nodes[node_id].socket) for node_id in chosen], timeout=timeout)

    # --- comparing ----------------------------------------------------------------------------

    def applied(self, node_id: int, *types: str) -> list[LogEntry]:
        """Return the entries that a node has applied and keeps."""
        with self.nodes[node_id].client(DEADLINE) as client:
            return list(client.log_read(applied=True, types=types))

    def catch_up(self, ids: Iterable[int] | None = None) -> int:
        """Wait until these nodes (None: all running) have applied the same; return the index."""
        wanted = list(ids) if ids is not None else [node.id for node in self.running()]
        reached = 0

        def equal() -> bool:
            nonlocal reached
            replies = [self.nodes[node_id].status() for node_id in wanted]
            if any(reply is None for reply in replies):
                return False
            marks = {(r.applied, r.commit, r.last_index) for r in replies if r is not None}
            if len(marks) != 1:
                return False
            applied, commit, _ = marks.pop()
            reached = applied
            return applied == commit

        wait_for("the nodes to apply the same entries", equal)
        return reached

    def check_equal(self, ids: Iterable[int] | None = None) -> list[LogEntry]:
        """Check that these nodes have applied the same entries; return the longest log."""
        wanted = list(ids) if ids is not None else [node.id for node in self.running()]
        last = self.catch_up(wanted)
        # A node that was added with a snapshot may have applied no entries.
        logs = {node_id: log for node_id in wanted if (log := self.applied(node_id))}
        first = max(log[0].index for log in logs.values())
        reference = max(logs.values(), key=len)
        expected = [entry for entry in reference if first <= entry.index <= last]
        for node_id, log in logs.items():
            shown = [entry for entry in log if first <= entry.index <= last]
            assert shown == expected, f"node {node_id} has applied other entries"
            assert [e.index for e in log] == list(range(log[0].index, log[-1].index + 1))
        return reference


@dataclass
class Written:
    """The results of the proposals of `Writers`."""

    acknowledged: dict[bytes, int] = field(default_factory=dict)
    """Payload to index."""
    refused: set[bytes] = field(default_factory=set)
    """Reported as not applied."""
    unknown: set[bytes] = field(default_factory=set)
    codes: list[str] = field(default_factory=list)
    times: list[float] = field(default_factory=list)
    """When each acknowledgement arrived, seconds of the monotonic clock."""

    def longest_gap(self, start: float, end: float) -> float:
        """Return the longest time in ``[start, end]`` without an acknowledgement, seconds."""
        marks = [start, *sorted(t for t in self.times if start < t < end), end]
        return max(after - before for before, after in pairwise(marks))


class Threads:
    """Threads that run from ``with`` until `stop`; each ends when ``_stop`` is set."""

    def __init__(self, jobs: Iterable[Callable[[], None]]) -> None:
        self._stop = threading.Event()
        self._threads = [threading.Thread(target=job, daemon=True) for job in jobs]

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def stop(self, timeout: float = 4 * DEADLINE) -> None:
        """Stop the threads and wait until they have ended; show all stacks if one does not."""
        self._stop.set()
        for thread in self._threads:
            if thread.ident is not None:
                thread.join(timeout)
            assert not thread.is_alive(), f"{thread.name} does not end\n{_stacks()}"


def _stacks() -> str:
    names = {thread.ident: thread.name for thread in threading.enumerate()}
    return "\n".join(
        f"{names.get(ident, ident)}:\n{''.join(traceback.format_stack(frame))}"
        for ident, frame in sys._current_frames().items()
    )


class Writers(Threads):
    """Clients that propose distinct payloads, each through one node, until they are stopped.

    Args:
        cluster: Its nodes are written to.
        per_node: The number of clients for each node.
        ids: The nodes that are written to; None: all.
    """

    def __init__(
        self,
        cluster: Cluster,
        per_node: int = 2,
        ids: Iterable[int] | None = None,
    ) -> None:
        self.written = Written()
        self._lock = threading.Lock()
        super().__init__(
            partial(self._run, str(node.socket), f"{node.id}.{number}")
            for node in (cluster[i] for i in (cluster.nodes if ids is None else ids))
            for number in range(per_node)
        )

    def finish(self) -> Written:
        """Stop the clients and return the results."""
        self.stop()
        return self.written

    def wait_for_progress(self, count: int = 20) -> None:
        """Wait until this many further proposals are acknowledged."""
        with self._lock:
            goal = len(self.written.acknowledged) + count
        wait_for(
            f"{count} further acknowledgements", lambda: len(self.written.acknowledged) >= goal
        )

    def _run(self, path: str, name: str) -> None:
        number = 0
        with Client(path, timeout=5.0, retries=False) as client:
            while not self._stop.is_set():
                number += 1
                payload = f"{name}.{number}".encode()
                try:
                    reply = client.propose(payload)
                except AdminError as error:
                    with self._lock:
                        self.written.codes.append(str(error.code))
                        if error.outcome is Outcome.UNKNOWN:
                            self.written.unknown.add(payload)
                        else:
                            self.written.refused.add(payload)
                    # A stopped node refuses immediately: do not retry in a tight loop.
                    self._stop.wait(0.02)
                else:
                    with self._lock:
                        self.written.acknowledged[payload] = reply.index
                        self.written.times.append(time.monotonic())


def check_written(written: Written, log: list[LogEntry]) -> None:
    """Check that acknowledged proposals were applied once, and refused ones were not."""
    found: dict[bytes, int] = {}
    for entry in log:
        if entry.type == "normal":
            assert entry.data not in found, f"{entry.data!r} was applied twice"
            found[entry.data] = entry.index
    for payload, index in written.acknowledged.items():
        assert found.get(payload) == index, (
            f"{payload!r} was acknowledged at {index} and is missing"
        )
    for payload in written.refused:
        assert payload not in found, f"{payload!r} was reported as not applied, and is applied"


@contextlib.contextmanager
def running_cluster(size: int = 3, *options: str) -> Iterator[Cluster]:
    """Start a cluster and wait until it has a leader."""
    with Cluster(size, *options) as cluster:
        cluster.start()
        yield cluster
