"""A Raft node inside a program that uses asyncio."""

import asyncio
import math
import os
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from functools import cached_property, partial
from typing import Any, Final, Self, TypeVar, Unpack

from raftd.bootstrap import open_member
from raftd.config.reload import Reloader
from raftd.consensus.pending import no_such_machine
from raftd.embed import host, reloaders
from raftd.embed.leadership import Leadership
from raftd.embed.machines import Machine, Machines
from raftd.embed.member_handle import MemberHandle
from raftd.embed.options import NodeOptions, config_of
from raftd.embed.term import Term
from raftd.member import Member
from raftd.objects.state.link import CALL_TIMEOUT
from raftd.process.systemd import Notifier
from raftd.process.watchdog import Watchdog
from raftd.service.answers import refused_query
from raftd.service.connection import AdminConnection
from raftd.service.handlers.process import ProcessService
from raftd.service.unix_socket import AdminServer
from raftd.state_machine.interface import CommandRefused
from raftd.storage.kvstore import LockedError, StoreError
from raftd.telemetry.events import EventLog
from raftd.telemetry.logger import new_log
from raftd.telemetry.offload import Offload
from raftd.telemetry.timing import now_ms
from raftd.transport.tls import Security
from raftwire import AsyncClient, AsyncKv, AsyncLease, AsyncLock, InProcess, admin as requests
from raftwire._transport._attempts import Attempts, checked_timeout
from raftwire.envelope import one_key
from raftwire.errors import AdminError, Code
from raftwire.limits import REQUEST_TIMEOUT_MS_MAX

T = TypeVar("T")

TIMEOUT: Final = 10.0
"""Seconds that a command or query waits for its result, by default."""

DIRECTORY_TIMEOUT: Final = 10.0
"""Seconds that a start waits for another process to release the data directory, by default."""

_DIRECTORY_RETRY_SECONDS: Final = 0.1


class Node:
    """One member of a Raft cluster, in this program and its event loop.

    ::

        counter = raftd.ReplicatedCounter()
        async with raftd.Node(1, {1: "10.0.0.1:7001", 2: "10.0.0.2:7001", 3: "10.0.0.3:7001"},
                              data_dir="data", objects={"counter": counter}, **tls) as node:
            total = await counter.add.aio(5)

    Every member runs the same program with its own ``id`` and ``data_dir``. A majority of the
    members must run; each has the whole state. The node uses no signals or environment variables,
    and logs into the standard logger ``raftd``. Several nodes can run in one process.
    raftd-embed(7) has complete programs.

    Args:
        id: This node's id, from 1. The id of a removed node must never be used again.
        peers: The first members with their addresses, the same on all of them.
        join: Instead of ``peers``: addresses of members, for a node that is added later.
        data_dir: Where the node keeps its data. It belongs to this node only. A relative path
            begins at the working directory of each `start`, or where a `SharedNode` was made.
        objects: The replicated objects or state machines, by name. A later version of the program
            can add more. ``log`` and ``kv`` are always there.
        state_machine: Receives the commands without a name: a `StateMachine`, the name of an
            installed one, or a `Replicated` object. Data of another state machine is refused.
        admin_socket: Path of a Unix socket for ``raftctl -s PATH`` and `ObjectClient`.
        call_timeout: Seconds for which a call of a replicated method is retried.
        directory_timeout: Seconds that `start` waits while another process has ``data_dir``, as
            the old process does during a reload.
        options: Options of raftd(8), for example ``election_timeout=0.5`` (seconds),
            ``quota="10GiB"``, ``tls_cert="node.crt"``. Without TLS, addresses other than the
            loopback interface need ``insecure_peers=True``. `NodeOptions` lists them.

    Raises:
        raftd.ConfigError: Options that cannot be used.
        TypeError: An object has an attribute that cannot be stored.
    """

    def __init__(
        self,
        id: int,
        peers: Mapping[int, str] | None = None,
        *,
        data_dir: str | os.PathLike[str],
        state_machine: Machine | str = "log",
        objects: Mapping[str, Machine] | None = None,
        join: Iterable[str] = (),
        admin_socket: str | os.PathLike[str] | None = None,
        call_timeout: float = CALL_TIMEOUT,
        directory_timeout: float = DIRECTORY_TIMEOUT,
        **options: Unpack[NodeOptions],
    ) -> None:
        self.id = id
        self._access = MemberHandle(id)
        self._machines = Machines(state_machine, objects or {}, self._access, call_timeout)
        name = self._machines.default.name
        self._config = config_of(id, peers, data_dir, name, join, admin_socket, options)
        self._has_socket = admin_socket is not None
        self._directory_timeout = _seconds(directory_timeout)
        self._log = new_log(node=id)
        self._leadership = Leadership(self._access, self._log)
        self._endpoint = InProcess(f"node {id}", self._connect)
        self._tasks: set[asyncio.Task[object]] = set()
        self._closing: asyncio.Task[None] | None = None
        self._starting = False
        self._on_open: Callable[[Member], object] = lambda member: None  # For `raftd.testing`.
        for warning in self._config.warnings:
            self._log.warning("setting adjusted", reason=warning)
        self._machines.attach()

    # --- lifecycle ----------------------------------------------------------------------------

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def start(self) -> None:
        """Open the data, or create it, and take part in the cluster.

        Returns without waiting for the other members, except in a new node with ``join``.

        Raises:
            raftd.storage.identity.IdentityError: The data is another node's, another cluster's, or
                another state machine's.
            raftd.storage.kvstore.StoreError: The data is damaged (``CorruptionError``), another
                process uses it, or the host refuses a call; then ``fault`` says why.
            OSError: An address cannot be bound.
            RuntimeError: The node runs already, or this process was forked from one that had
                started a node, or it is uWSGI's before it forks the workers.
        """
        if self._starting or self._member is not None:
            raise RuntimeError(f"node {self.id} runs already")
        host.claim_database()
        self._starting = True
        try:
            if self._closing is not None and not self._closing.done():
                await asyncio.wait({self._closing})
            self._closing = self._access.failure = None
            self._machines.attach()
            self._offload = offload = Offload(self._machines.holds_up_loop)
            try:
                await self._start(*await self._open())
            except BaseException:
                await offload.close()
                raise
        finally:
            self._starting = False

    async def _open(self) -> tuple[Member, AdminServer]:
        security, machines = Security(self._config, self._log), self._machines
        deadline = asyncio.get_running_loop().time() + self._directory_timeout
        while True:
            try:
                return await open_member(
                    self._config,
                    security,
                    self._log,
                    self._failed,
                    machines.find,
                    machines.named,
                    self._access.load_verdict,
                )
            except LockedError as error:
                if error.pid == os.getpid() or asyncio.get_running_loop().time() >= deadline:
                    raise _explained(error) from None
                holder = error.pid
            with reloaders.asking_parent(self._config.data_dir, holder):
                await asyncio.sleep(_DIRECTORY_RETRY_SECONDS)

    async def _start(self, member: Member, admin: AdminServer) -> None:
        self._admin = admin
        host.watch_exit()
        host.after_fork[self] = partial(self._forked, member, os.getpid())
        self._access.publish(member)
        self._tasks |= self._machines.prepare()
        try:
            self._on_open(member)
            if self._has_socket:
                await admin.listen()
            member.start()
            await member.peers.connect()
        except BaseException:
            if self._member is member:
                self._withdraw()
                await self._close(member, clean=self._access.failure is None)
            raise
        if self._member is not member:
            return  # It was closed meanwhile.
        watchdog = Watchdog(self._config, Notifier({}), member, self._log)
        self._tasks.add(self._access.start_task(watchdog.run(), "raftd watchdog"))
        # At the start, not at the first request: pip may have replaced the package by then.
        from raftd.web.metrics import Metrics

        metrics = Metrics(member, watchdog).text
        reloader, events = Reloader(self._config, self._log), EventLog(now_ms)
        reloader.cluster = member.duties
        process = ProcessService(self._config, reloader, events, metrics, self._log).handlers
        admin.service.handlers |= {name: process[name] for name in ("config", "metrics")}

    def _forked(self, member: Member, parent: int) -> None:
        host.abandon((member, self._admin, self._tasks, self._leadership), self._config, parent)
        self._access.forked()
        self._tasks, self._closing = set(), None
        self._leadership = Leadership(self._access, self._log)

    def _failed(self, error: BaseException) -> None:
        """Stop, because this node's answers could be wrong after ``error``."""
        self._access.failure = error
        self._log.critical("the node has failed", reason=str(error) or type(error).__name__)
        if self._member is not None:
            self._member.stop()
        self._leadership.stop()
        self._machines.wake()

    async def close(self) -> None:
        """End the term, hand leadership over, finish pending requests, and stop.

        Waits at most ``shutdown_timeout`` seconds for the handover and the requests. Nothing of the
        node is left running, except lookups of host names, which cannot be cancelled. If this call
        is cancelled, the node stops nevertheless; another call waits for that. In a forked child of
        the node's process it does nothing.
        """
        if (member := self._member) is not None:
            self._withdraw()
            self._closing = asyncio.create_task(self._wind_down(member), name="raftd closing")
        if self._closing is not None:
            await asyncio.shield(self._closing)

    async def _crash(self) -> None:
        """Stop as a killed process does: nothing is handed over, finished or saved."""
        if (member := self._member) is not None:
            self._withdraw()
            await self._close(member, clean=False)

    def _withdraw(self) -> None:
        self._machines.flush()
        self._access.withdraw()
        self._leadership.stop()
        self._machines.wake()

    async def _wind_down(self, member: Member) -> None:
        try:
            if self._access.failure is None:
                await member.wind_down(self._config.shutdown_timeout)
        finally:
            await self._close(member, clean=self._access.failure is None)

    async def _close(self, member: Member, *, clean: bool) -> None:
        offload = self._offload
        while self._tasks:
            self._tasks.pop().cancel()
        self._access.keep_verdict()
        try:
            member.stop()
            await self._admin.shut_down()
            if "client" in vars(self):
                await vars(self).pop("client").aclose()
            if exiting := host.is_exiting():
                host.leak(member)
            await member.close(clean=clean, leave_data_open=exiting)
        finally:
            host.after_fork.pop(self, None)
            await offload.close()

    @property
    def _member(self) -> Member | None:
        host.notice_fork()
        return self._access.member

    def _running(self) -> Member:
        return self._access.running()

    @property
    def failure(self) -> BaseException | None:
        """The error that has stopped this node, which its methods raise; None if there is none."""
        return self._access.failure

    # --- keys and locks -----------------------------------------------------------------------

    def _connect(self) -> socket.socket:
        """Return one end of a connection to this node's service; any thread may call this."""
        near, far = socket.socketpair()
        try:
            self._access.submit(self._serve(far))
        except BaseException:
            near.close()
            if not self._access.is_runnable:  # After an interrupt, the loop may be using it.
                far.close()
            raise
        return near

    async def _serve(self, sock: socket.socket) -> None:
        if (member := self._member) is None:
            sock.close()
            return
        _, connection = await member.loop.connect_accepted_socket(
            lambda: AdminConnection(self._admin), sock
        )
        if self._member is not member:
            connection.close()

    @cached_property
    def client(self) -> AsyncClient:
        """A `raftwire.AsyncClient` of this node, for membership, snapshots and the rest."""
        return AsyncClient(self._endpoint, timeout=TIMEOUT)

    @property
    def kv(self) -> AsyncKv:
        """The cluster's key-value store; see raftwire(3)."""
        return self.client.kv

    def lock(
        self,
        name: str,
        value: bytes | str = b"",
        *,
        ttl: float = 10,
        timeout: float | None = None,
        on_lost: Callable[[], object] | None = None,
    ) -> AsyncLock:
        """Return a lock of the cluster, for ``async with``; see `raftwire.AsyncClient.lock`."""
        return self.client.lock(name, value, ttl=ttl, timeout=timeout, on_lost=on_lost)

    def lease(
        self,
        ttl: float = 10,
        *,
        timeout: float | None = None,
        on_lost: Callable[[], object] | None = None,
    ) -> AsyncLease:
        """Return a lease that renews itself, for ``async with``; see `raftwire.AsyncLease`."""
        return self.client.lease(ttl, timeout=timeout, on_lost=on_lost)

    # --- commands and queries -----------------------------------------------------------------

    async def propose(
        self,
        command: bytes,
        *,
        idempotency_key: str | None = None,
        key: str = "",
        timeout: float = TIMEOUT,
        state_machine: str = "",
    ) -> bytes:
        """Apply ``command`` on every member; return the result of ``apply`` on this one.

        When this returns, the command survives the loss of any minority of the members.

        Args:
            command: Passed to ``StateMachine.apply``.
            idempotency_key: A command that is proposed again with the same key is applied only
                once. It gets the first result, or ``b""`` if that was longer than 64 KiB.
            key: Another name of ``idempotency_key``.
            timeout: Seconds to wait, also for a leader; an hour at most.
            state_machine: The name of the state machine; by default the node's ``state_machine``.

        Raises:
            raftd.AdminError: It was refused, or its outcome is not known in time. ``outcome`` says
                which: repeat it without a key only if that is ``not_applied``.
        """
        if not isinstance(command, bytes):
            raise TypeError(f"a command is bytes, not {type(command).__name__}")
        key = one_key(key, idempotency_key)

        def attempt(seconds: float) -> Awaitable[bytes | None]:
            return self._access.propose(command, key, seconds, state_machine)

        return (
            await self._retried(requests.propose(b"", "key" if key else ""), attempt, timeout)
            or b""
        )

    async def _retried(
        self, like: requests.Call[Any], attempt: Callable[[float], Awaitable[T]], timeout: float
    ) -> T:
        """Repeat a request within its timeout, when a client would repeat ``like``.

        A full disk and overload are reported at once: the program has no other node to go to, and
        may want to shed its load.
        """
        clock, timeout = asyncio.get_running_loop().time, _seconds(timeout)
        attempts = Attempts(like, clock() + min(timeout, REQUEST_TIMEOUT_MS_MAX / 1000), sockets=1)
        while True:
            try:
                return await attempt(attempts.deadline - clock())
            except AdminError as error:
                if error.code in (Code.QUOTA, Code.OVERLOADED) or not self._access.is_runnable:
                    raise attempts.final(error) from None
                delay = attempts.after(error, clock())
            await asyncio.sleep(delay)

    async def read_barrier(self, *, timeout: float = TIMEOUT) -> None:
        """Return when this node's state contains every write acknowledged before the call.

        Reads of the state machine after that are linearizable. In a new cluster it also waits until
        the objects have the initial values that the cluster has stored.

        Raises:
            raftd.AdminError: There is no leader, or this node lags.
        """
        started = asyncio.get_running_loop().time()
        await self._retried(requests.read_index(), self._access.read_barrier, timeout)
        elapsed = asyncio.get_running_loop().time() - started
        await self._machines.wait_until_prepared(timeout - elapsed)

    async def query(
        self,
        request: bytes,
        *,
        linearizable: bool = True,
        timeout: float = TIMEOUT,
        state_machine: str = "",
    ) -> bytes:
        """Return the answer of ``StateMachine.query`` on this node.

        Args:
            request: Passed to ``query``.
            linearizable: Wait for `read_barrier` first; False: take the state as it is here, which
                also works without a leader.
            timeout: Seconds to wait.
            state_machine: The name of the state machine; by default the node's ``state_machine``.

        Raises:
            raftd.AdminError: The state machine refused the request, or `read_barrier` failed.
        """
        if linearizable:
            await self.read_barrier(timeout=timeout)
        member = self._access.serving()
        if state_machine and state_machine not in member.applier.hosted:
            raise no_such_machine(state_machine)
        try:
            return member.applier.named(state_machine).query(request)
        except CommandRefused as refusal:
            raise refused_query(refusal) from None
        except StoreError as error:
            member.consensus.fail(error)  # A node that cannot read its data must not vote either.
            raise

    # --- leadership and members ---------------------------------------------------------------

    @property
    def is_leader(self) -> bool:
        """Whether this node leads and has applied all entries of earlier leaders."""
        return self._leadership.term != 0

    @property
    def leader(self) -> int:
        """The id of the leader that this node knows, or 0."""
        return self._running().consensus.cluster.last_leader

    @property
    def members(self) -> dict[int, str]:
        """The ids and addresses of all members, as this node has applied them."""
        return dict(self._running().applier.addresses)

    async def wait_for(self, condition: Callable[[], T], *, timeout: float | None = None) -> T:
        """Return the first true result of ``condition``.

        It is called again whenever leader, members, links or applied entries have changed: ``await
        node.wait_for(lambda: node.leader)``.

        Raises:
            TimeoutError: It was not true within ``timeout`` seconds.
            raftd.AdminError: The node was closed.
        """
        return await self._access.wait_for(condition, timeout and _seconds(timeout))

    async def ready(self, *, timeout: float | None = None) -> None:
        """Return when the cluster has a leader and this node's state is up to date.

        A node that joins is ready once it was added and has received the state. A command that it
        proposes earlier can end with an unknown outcome. A node that is outvoted is ready once it
        was repaired, for which it must run. After a change of your code it also waits until the
        cluster has recorded that, for at most two election timeouts in each term.

        Raises:
            TimeoutError: That took longer than ``timeout`` seconds; the text says why.
            raftd.AdminError: It will never be ready, for example because this node was removed.
        """
        loop = asyncio.get_running_loop()
        deadline = loop.time() + (math.inf if timeout is None else _seconds(timeout))
        attempt_seconds = self._config.election_timeout
        while True:
            self._running()
            # Short at first: while links come up, the leader's answer may be lost.
            attempt_seconds = min(2 * attempt_seconds, TIMEOUT)
            try:
                await self.read_barrier(timeout=min(deadline - loop.time(), attempt_seconds))
                if not await self._running().versions.wait_for_record(deadline):
                    return
                # Read again: this node may have lost its leader or its membership meanwhile.
                if loop.time() >= deadline:
                    raise TimeoutError("the cluster has not recorded this node's changed code yet")
            except AdminError as error:
                if not error.retryable and error.code != Code.OUTVOTED:
                    raise
                if loop.time() >= deadline:
                    raise TimeoutError(str(error)) from error
                pause = error.retry_after_ms / 1000 if error.retryable else self._config.heartbeat
                await asyncio.sleep(pause)

    def leadership(self) -> AsyncIterator[Term]:
        """Yield a `Term` each time that this node becomes the leader.

        For a job that must run on one member only::

            async for term in node.leadership():
                async with term:  # cancelled when this node stops leading
                    await job()

        A leader that is cut off notices it within two election timeouts, and another one may
        already work. So pass ``int(term)`` as a fencing token to the systems that the job
        changes, and have them refuse lower numbers than the highest they have seen.

        If the job raises, the node hands leadership over, and does so whenever it is elected again
        until the program asks for another term. The iteration ends when the node is closed.

        As with any generator, it also ends once a wait for a term is cancelled or interrupted, as
        by ``asyncio.wait_for(anext(terms), 5)``. Call ``leadership()`` again after that.
        """
        return self._leadership.terms()

    async def resign(self) -> None:
        """End this node's term and hand leadership over; return when it no longer leads.

        If no other member takes over, the node steps down, and may be elected again.
        """
        await self._leadership.resign()

    async def _next(self, condition: Callable[[], T]) -> T | None:
        """Return the next true result of ``condition``; None if the node is closed before."""
        try:
            return await self.wait_for(condition)
        except AdminError as error:
            if error.code != Code.SHUTTING_DOWN:
                raise
            return None

    async def membership(self) -> AsyncIterator[dict[int, str]]:
        """Yield `members` now and after every change."""
        seen: dict[int, str] | None = {}
        while seen := await self._next(partial(self._other_members, seen)):
            yield seen

    def _other_members(self, than: dict[int, str] | None) -> dict[int, str]:
        return {} if self.members == than else self.members

    def leads_in(self, term: int) -> bool:
        """Return whether this node still leads in ``term``."""
        return 0 < term == self._leadership.term


def _seconds(timeout: float) -> float:
    """Check a timeout as a client does, but with the ValueError of a node's other arguments."""
    return checked_timeout(timeout, ValueError)


def _explained(error: LockedError) -> LockedError:
    """Replace the advice for a daemon by that for a program."""
    if error.pid == os.getpid():
        advice = (
            "another node of this process; close that one first. In a notebook, restart the kernel,"
            ' and begin the cell with: if "node" in globals(): node.close()'
            " (for a raftd.Node: await node.close())"
        )
    else:
        advice = (
            f"process {error.pid or '(unknown)'}; stop that one, or give this node its own"
            " data_dir. For several processes, such as a web server's workers, use raftd.SharedNode"
        )
    error.args = (f"data directory {error.path} is in use by {advice}",)
    return error
