"""A Raft node inside a program that uses asyncio."""

import asyncio
import math
import os
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from functools import partial
from typing import Any, Final, Self, TypeVar

from raftd.bootstrap import open_member
from raftd.config.daemon_config import DaemonConfig, load
from raftd.config.options import BY_NAME
from raftd.config.reload import Reloader
from raftd.consensus.pending import Awaited
from raftd.embed.term import Term
from raftd.member import Member
from raftd.objects.replicated import Replicated
from raftd.process.systemd import Notifier
from raftd.process.watchdog import Watchdog
from raftd.service.answers import refused_by_machine
from raftd.service.process import ProcessService
from raftd.service.unix_socket import AdminServer
from raftd.state_machine.applier import Applied, ApplyOutcome
from raftd.state_machine.interface import CommandRefused, StateMachine
from raftd.state_machine.registry import UnknownStateMachine, create
from raftd.storage.kvstore import StoreError
from raftd.telemetry.events import EventLog
from raftd.telemetry.logger import new_log
from raftd.telemetry.timing import now_ms
from raftd.transport.tls import Security
from raftwire.errors import AdminError, Code
from raftwire.limits import REQUEST_TIMEOUT_MS_MAX

T = TypeVar("T")

TIMEOUT: Final = 10.0
"""Seconds that a call waits for its result, unless it is told otherwise."""

_OF_THE_DAEMON: Final = ("http.listen", "log.level", "log.format", "log.file", "runtime.loop")


class Node:
    """One member of a Raft cluster, in this program and its event loop.

    ::

        async with raftd.Node(1, {1: "10.0.0.1:7001", 2: "10.0.0.2:7001", 3: "10.0.0.3:7001"},
                              data_dir="data", state_machine=Counter(), **tls) as node:
            total = await node.propose(b"5")

    Every member runs the same program with its own ``id`` and ``data_dir``. A majority of the
    members must run; each has the whole state. The node uses no signals, environment variables or
    working directory of the program, and logs into the standard logger ``raftd``. Several nodes can
    run in one process. raftd-embed(7) has complete programs.

    Args:
        id: This node's id, from 1. The id of a removed node must never be used again.
        peers: The first members with their addresses, the same on all of them.
        join: Instead of ``peers``: addresses of members, for a node that is added later.
        data_dir: Where the node keeps its data. It belongs to this node only.
        state_machine: What committed commands are applied to, or the name of a built-in one.
            Data of another state machine is refused.
        admin_socket: Path of a Unix socket on which ``raftctl -s PATH`` can manage the node.
        options: Options of raftd(8), for example ``election_timeout=0.5`` (seconds),
            ``quota="10GiB"``, ``tls_cert="node.crt"``. Without TLS, addresses other than the
            loopback interface need ``insecure_peers=True``. Log, event loop, web pages and the port
            for clients on other hosts are the daemon's alone.

    Raises:
        raftd.ConfigError: Options that cannot be used.
    """

    def __init__(
        self,
        id: int,
        peers: Mapping[int, str] | None = None,
        *,
        data_dir: str | os.PathLike[str],
        state_machine: StateMachine | str,
        join: Iterable[str] = (),
        admin_socket: str | os.PathLike[str] | None = None,
        **options: Any,
    ) -> None:
        self._machine = create(state_machine) if isinstance(state_machine, str) else state_machine
        given = {
            "node_id": id,
            "data_dir": os.fspath(data_dir),
            "state_machine": self._machine.name,
            **{name: _as_text(name, x) for name, x in options.items() if x is not None},
        }
        if peers:
            given["peers"] = {str(member): address for member, address in peers.items()}
        if join:
            given["join"] = join if isinstance(join, str) else list(join)
        if admin_socket is not None:
            given["admin_socket"] = os.fspath(admin_socket)
        self._config: DaemonConfig = load(given, {})
        self.id = id
        self._has_socket = admin_socket is not None
        self._log = new_log(node=id)
        self._member: Member | None = None
        self._failure: BaseException | None = None
        self._closing: asyncio.Task[None] | None = None

    # --- life ---------------------------------------------------------------------------------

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
            raftd.storage.kvstore.StoreError: The data is damaged, or another process uses it.
            OSError: An address cannot be bound.
        """
        security = Security(self._config, self._log)
        member, admin = self._member, self._admin = await open_member(
            self._config, security, self._log, self._failed, self._named
        )
        self._watching: asyncio.Task[None] | None = None
        try:
            if self._has_socket:
                await admin.listen()
            member.start()
            await member.peers.connect()
        except BaseException:
            await self._close(member, admin)
            raise
        watchdog = Watchdog(self._config, Notifier({}), member, self._log)
        self._watching = asyncio.create_task(watchdog.run(), name="raftd watchdog")

        def metrics() -> str:
            from raftd.web.metrics import Metrics  # Few programs need it.

            return Metrics(member, watchdog).text()

        reloader, events = Reloader(self._config, self._log), EventLog(now_ms)
        process = ProcessService(self._config, reloader, events, metrics, self._log).handlers
        admin.service.handlers |= {name: process[name] for name in ("config", "metrics")}
        if isinstance(self._machine, Replicated):
            self._machine.attach(self.id, self.propose)

    def _named(self, name: str) -> StateMachine:
        if name != self._machine.name:
            raise UnknownStateMachine(
                f"the cluster runs the state machine {name!r}, this program {self._machine.name!r}"
            )
        return self._machine

    def _failed(self, error: BaseException) -> None:
        """Stop: after ``error`` nothing that this node says can be trusted."""
        self._failure = error
        self._log.critical("the node has failed", reason=str(error) or type(error).__name__)
        if self._member is not None:
            self._member.stop()

    async def close(self) -> None:
        """Hand leadership over, finish what waits, and stop.

        Takes ``shutdown_timeout`` seconds at most. Nothing of the node is left running. If this
        call is cancelled, the node stops nevertheless; another call waits for that.
        """
        if self._member is not None:
            self._closing = asyncio.create_task(self._wind_down(self._member), name="raftd closing")
            self._member = None
        if self._closing is not None:
            await asyncio.shield(self._closing)

    async def _wind_down(self, member: Member) -> None:
        try:
            if self._failure is None:
                await member.wind_down(self._config.shutdown_timeout)
        finally:
            await self._close(member, self._admin)

    async def _close(self, member: Member, admin: AdminServer) -> None:
        self._member = None
        if self._watching is not None:
            self._watching.cancel()
        member.stop()
        await admin.shut_down()
        await member.close(clean=self._failure is None)

    def _running(self) -> Member:
        if self._failure is not None:
            raise self._failure
        if self._member is None:
            raise AdminError(
                Code.SHUTTING_DOWN,
                f"node {self.id} does not run",
                hint="it runs from start() to close(), or inside `async with`",
            )
        return self._member

    # --- commands and queries -----------------------------------------------------------------

    async def propose(self, command: bytes, *, key: str = "", timeout: float = TIMEOUT) -> bytes:
        """Have ``command`` applied on every member; return what ``apply`` returned here.

        When this returns, the command survives the loss of any minority of the members.

        Args:
            command: Passed to ``StateMachine.apply``.
            key: A command that is proposed again with the same key is applied only once.
            timeout: Seconds to wait; an hour at most.

        Raises:
            raftd.AdminError: It was refused, or its outcome is not known in time. ``outcome`` says
                which: repeat it without a ``key`` only if that is ``not_applied``.
        """
        if not isinstance(command, bytes):
            raise TypeError(f"a command is bytes, not {type(command).__name__}")
        client, timeout = Awaited(), min(timeout, REQUEST_TIMEOUT_MS_MAX / 1000)
        refused = self._running().consensus.propose(client, 0, command, key, timeout)
        applied: Applied = await client.result(refused)
        if applied.outcome != ApplyOutcome.APPLIED:
            raise refused_by_machine(applied)
        return applied.result or b""

    async def read_barrier(self, *, timeout: float = TIMEOUT) -> None:
        """Return when this node's state contains all that was acknowledged before the call.

        What is read from the state machine afterwards is linearizable.

        Raises:
            raftd.AdminError: There is no leader, or this node lags behind.
        """
        client = Awaited()
        await client.result(self._running().consensus.read(client, 0, None, timeout))

    async def query(
        self, request: bytes, *, linearizable: bool = True, timeout: float = TIMEOUT
    ) -> bytes:
        """Return what ``StateMachine.query`` answers on this node.

        Args:
            request: Passed to ``query``.
            linearizable: Wait for `read_barrier` first; False: take the state as it is here, which
                also works without a leader.
            timeout: Seconds to wait.

        Raises:
            raftd.AdminError: The state machine refused the request, or `read_barrier` failed.
        """
        if linearizable:
            await self.read_barrier(timeout=timeout)
        member = self._running()
        try:
            return member.applier.query(request)
        except CommandRefused as refusal:
            raise AdminError(Code.REFUSED, str(refusal)) from None
        except StoreError as error:
            member.consensus.fail(error)  # A node that cannot read its data must not vote either.
            raise

    # --- leadership and members ---------------------------------------------------------------

    @property
    def is_leader(self) -> bool:
        """Whether this node leads and has applied all that earlier leaders committed."""
        member = self._member  # Read once: other threads ask, too.
        if member is None or self._failure is not None:
            return False
        return 0 < member.consensus.leading_term == member.applier.term

    @property
    def leader(self) -> int:
        """The id of the leader that this node knows; 0: none."""
        return self._running().consensus.raft.leader_id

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
        async with asyncio.timeout(timeout):
            while not (found := condition()):
                await self._running().consensus.changed()
            return found

    async def ready(self, *, timeout: float | None = None) -> None:
        """Return when the cluster has a leader and this node's state is up to date.

        A node that joins gets there once it was added and has received the state. A command that it
        proposes earlier can end with an unknown outcome.

        Raises:
            TimeoutError: That took longer than ``timeout`` seconds; the text says why.
            raftd.AdminError: It will never be so, for example because this node was removed.
        """
        loop = asyncio.get_running_loop()
        deadline = loop.time() + (math.inf if timeout is None else timeout)
        while True:
            self._running()
            try:
                return await self.read_barrier(timeout=min(deadline - loop.time(), TIMEOUT))
            except AdminError as error:
                if not error.retryable:
                    raise
                if loop.time() >= deadline:
                    raise TimeoutError(str(error)) from error
                await asyncio.sleep(error.retry_after_ms / 1000)

    async def leadership(self) -> AsyncIterator["Term"]:
        """Yield a `Term` each time that this node becomes the leader.

        For a job that must run on one member only::

            async for term in node.leadership():
                async with term:  # cancelled when this node stops leading
                    await job()

        A leader that is cut off notices it within an election timeout, in which another one may
        already work. So pass ``int(term)`` to whatever the job changes, and have it refuse lower
        numbers than the highest it has seen.
        """
        term: int | None = 0
        while term := await self._next(partial(self._leads_after, term)):
            yield Term(term, self)

    async def _next(self, condition: Callable[[], T]) -> T | None:
        """Return the next true result of ``condition``; None if the node is closed before."""
        try:
            return await self.wait_for(condition)
        except AdminError as error:
            if error.code != Code.SHUTTING_DOWN:
                raise
            return None

    def _leads_after(self, term: int | None) -> int:
        """Return the term in which this node leads, if it is later than ``term``; else 0."""
        now = self._running().consensus.raft.term
        return now if self.is_leader and now > (term or 0) else 0

    async def membership(self) -> AsyncIterator[dict[int, str]]:
        """Yield `members` now and after every change."""
        seen: dict[int, str] | None = {}
        while seen := await self._next(partial(self._other_members, seen)):
            yield seen

    def _other_members(self, than: dict[int, str] | None) -> dict[int, str]:
        return {} if self.members == than else self.members

    def leads_in(self, term: int) -> bool:
        """Return whether this node still leads in ``term``."""
        return self.is_leader and self._running().consensus.raft.term == term


def _as_text(name: str, value: Any) -> Any:
    """Return an option as a file would write it: a number of seconds gets its unit."""
    option = BY_NAME.get(name)
    if option is None or option.key in _OF_THE_DAEMON or option.key.startswith("client."):
        raise TypeError(f"Node has no option {name!r}; help(raftd.Node) tells which there are")
    if option.kind.metavar == "DURATION" and isinstance(value, (int, float)):
        return f"{value:.6f}s"
    return os.fspath(value) if isinstance(value, os.PathLike) else value
