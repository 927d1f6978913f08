"""The daemon: a member with an admin socket, signals, systemd and web pages around it.

Exit status: a signal (0), an unexpected error (1), bad settings (2), another node's data (4),
corrupt data (9), a broken invariant (70), data in use (75), and those of `HostFault`: a limit (71),
a read-only file system (73), a full or failed disk (74), a denied permission (77).
"""

import asyncio
import contextlib
import faulthandler
import io
import os
import signal
import sys
import traceback
from collections.abc import Callable, Coroutine, Iterator
from functools import partial
from typing import Any, Final, TypeVar

from raft import InvariantViolation
from raftd import open_files
from raftd.bootstrap import StartRefused, open_member, will_join
from raftd.check_config import stored_token
from raftd.config.daemon_config import ConfigError, DaemonConfig
from raftd.config.reload import Reloader
from raftd.consensus.unexpected import is_fatal
from raftd.etcd.port import etcd_server
from raftd.member import Member
from raftd.next_start import NextStart
from raftd.process import memory as heap
from raftd.process.stopped import forget_stop, note_stop
from raftd.process.systemd import Notifier
from raftd.process.watchdog import Watchdog
from raftd.service.capacity import places
from raftd.service.handlers.process import ProcessService
from raftd.service.remote import RemoteConnection
from raftd.service.unix_socket import AdminServer, SocketInUse
from raftd.state_machine.applier import ApplyError
from raftd.state_machine.interface import MachineError
from raftd.state_machine.registry import UnknownStateMachine
from raftd.storage.identity import IdentityError
from raftd.storage.kvstore import (
    CorruptionError,
    DataDirError,
    LockedError,
    StoreError,
    StoreReadError,
    StoreWriteError,
)
from raftd.telemetry import logger as logging
from raftd.telemetry.events import EventLog
from raftd.telemetry.logger import Log
from raftd.telemetry.output import nonblocking_stderr
from raftd.telemetry.timing import now_ms
from raftd.transport.tls import Security, SecurityError
from raftd.version import __version__
from raftd.web.metrics import Metrics
from raftd.web.pages import Overview, Pages
from raftd.web.server import RAFTWIRE, HttpServer, Limits
from raftwire.errors import HelloRefused

T = TypeVar("T")

EXIT_OK: Final = 0
EXIT_RUNTIME: Final = 1
EXIT_SETTINGS: Final = 2
EXIT_IDENTITY: Final = 4
EXIT_CORRUPT: Final = 9
EXIT_INVARIANT: Final = 70
EXIT_DISK: Final = 74
EXIT_LOCKED: Final = 75

_STATUS: Final[tuple[tuple[tuple[type[Exception], ...], int], ...]] = (
    ((SecurityError, ConfigError), EXIT_SETTINGS),
    ((LockedError,), EXIT_LOCKED),
    ((CorruptionError,), EXIT_CORRUPT),
    ((IdentityError, UnknownStateMachine, DataDirError, HelloRefused, StartRefused), EXIT_IDENTITY),
    ((StoreWriteError, StoreReadError), EXIT_DISK),
    ((InvariantViolation, MachineError, ApplyError), EXIT_INVARIANT),
)
"""Exit status by kind of error, in this order."""

_OPENING_SECONDS: Final = 600.0
"""How long reading the data may take before the service manager gives up on it."""

_LINGER_SHARE: Final = 0.1
"""Of ``--shutdown-timeout``: the time for clients to read their last answers."""


class StartFailed(Exception):
    """The node could not start for a reason outside its data."""


def run(config: DaemonConfig) -> int:
    """Run the daemon until it ends; return its exit status."""
    os.umask(0o077)  # Files are private to this user.
    open_files.raise_limit()
    heap.set_up()
    try:
        return _run(config)
    finally:
        logging.finish()


def _run(config: DaemonConfig) -> int:
    try:
        log = logging.set_up(config.log_level, config.log_format, config.data_dir, config.log_file)
    except OSError as error:
        sys.stderr.write(f"raftd: --log-file {config.log_file}: {error.strerror or error}\n")
        return EXIT_RUNTIME
    log = log.bind(node=config.node_id)
    for text in config.warnings:
        log.warning("setting adjusted", reason=text)
    if (files := open_files.first_reserved()) <= config.max_clients:
        log.warning(
            "few open files",
            limit=open_files.limit(),
            reason=f"fewer than {files} clients can connect, not {config.max_clients}",
            advice="raise the hard limit: LimitNOFILE in the unit, or ulimit -Hn",
        )
    stacks = nonblocking_stderr()
    faulthandler.enable(stacks)  # When a watchdog aborts the process, its stacks are logged.
    with asyncio.Runner(loop_factory=_loop_factory(config.loop)) as runner:
        status = runner.run(_main(config, log, stacks))
        logging.finish()
        # All is closed and on disk. Python would wait for threads that still look up a name.
        os._exit(status)


def _loop_factory(choice: str) -> Callable[[], asyncio.AbstractEventLoop] | None:
    if choice == "asyncio":
        return None
    try:
        import uvloop
    except ImportError:
        if choice == "uvloop":
            raise SystemExit("raftd: --loop uvloop: uvloop is not installed") from None
        return None
    return uvloop.new_event_loop


async def _main(config: DaemonConfig, log: Log, stacks: int) -> int:
    daemon = Daemon(config, log, stacks)
    try:
        await daemon.run()
    except BaseException as error:
        status = exit_status(error)
        if status is None:
            raise
        reason = str(error) or type(error).__name__
        advice = error.hint if isinstance(error, HelloRefused) else ""
        log.critical(
            "raftd stops", status=status, reason=reason, **({"advice": advice} if advice else {})
        )
        if not isinstance(error, (LockedError, SocketInUse)):  # Else another process runs there.
            note_stop(config.admin_socket, status, reason, advice)
        if status in (EXIT_RUNTIME, EXIT_INVARIANT) and not isinstance(
            error, (StoreError, StartRefused, StartFailed, OSError, SocketInUse)
        ):
            log.error("where it happened", exc_info=error)
        return status
    note_stop(config.admin_socket, EXIT_OK, "it was asked to stop", "")
    return EXIT_OK


def exit_status(error: BaseException) -> int | None:
    """Return the exit status for ``error``; None if it must propagate, as a cancellation does."""
    if isinstance(error, (asyncio.CancelledError, KeyboardInterrupt, SystemExit)):
        return None
    if isinstance(error, StoreError) and not isinstance(error, CorruptionError) and error.fault:
        return error.fault.status
    return next((status for kinds, status in _STATUS if isinstance(error, kinds)), EXIT_RUNTIME)


_Port = tuple[str, str, HttpServer]
"""An HTTP port: the option that enables it, its address and its server."""


@contextlib.contextmanager
def _starting(what: str, advice: str = "") -> Iterator[None]:
    """Raise StartFailed if an OSError prevents ``what``, which the start needs."""
    try:
        yield
    except OSError as error:
        raise StartFailed(f"cannot {what}: {error.strerror or error}{advice}") from None


class Daemon:
    """One running node, with its ports, signals and watchdog.

    Args:
        stacks: The descriptor to which SIGUSR1 writes the stacks of the threads.
    """

    def __init__(self, config: DaemonConfig, log: Log, stacks: int) -> None:
        self._stacks = stacks
        self.config = config
        self.log = log
        self._loop = asyncio.get_running_loop()
        self._stop = asyncio.Event()
        self._stop_now = asyncio.Event()
        self._failure: BaseException | None = None
        self._member: Member | None = None
        self._events = EventLog(now_ms)
        logging.set_tap(self._events.take)
        self._notifier = Notifier(os.environ)
        self._reloader = Reloader(config, log)

    # --- lifecycle ----------------------------------------------------------------------------

    async def run(self) -> None:
        """Run until a signal or a failure ends it; raise the failure."""
        self._install_signal_handlers()
        self._loop.set_exception_handler(self._uncaught)
        security = Security(self.config, self.log)
        self._reloader.steps.append(security.reload)
        opened = await self._until_stopped(
            open_member(self.config, security, self.log, self._failed)
        )
        if opened is None:
            return
        member, admin = opened
        self._member = member
        self._reloader.steps.append(member.duties.reconsider)
        self._reloader.cluster = member.duties
        watchdog = Watchdog(self.config, self._notifier, member, self.log)
        report = partial(setattr, member, "settings_problems")
        token = stored_token(member.store.kv)
        next_start = NextStart(self.config, token, member.folders, self.log, report)
        ports = self._set_up_services(member, admin, watchdog, next_start)
        self._reloader.on_reload = next_start.check_soon
        checking = self._loop.create_task(next_start.run(), name="next start")
        watching: asyncio.Task[None] | None = None
        stopped = False
        try:
            await self._open(member, admin, ports)
            heap.settle()
            heap.release_regularly(self._loop)
            self.log.info(
                "serving",
                version=__version__,
                peers=self.config.listen,
                admin=str(self.config.admin_socket),
                loop=member.loop_name,
                cluster=member.identity.cluster_id.hex(),
                applied=member.applier.index,
            )
            forget_stop(self.config.admin_socket)
            self._notifier.ready()
            watching = self._loop.create_task(watchdog.run(), name="watchdog")
            watching.add_done_callback(self._watchdog_ended)
            await self._stop.wait()
            stopped = True
            if self._failure is None:
                for _, _, server in ports:
                    server.wind_down()
                await self._wind_down(member)
        finally:
            checking.cancel()
            if watching is not None:
                watching.cancel()
            for _, _, server in ports:
                server.close()
            member.stop()
            await admin.shut_down()
            linger = self.config.shutdown_timeout * _LINGER_SHARE
            for _, _, server in ports:
                await _unless(self._stop_now, server.wait_closed(linger))
            await member.close(clean=stopped and self._failure is None)
            self.log.info("stopped")
        if self._failure is not None:
            raise self._failure

    async def _until_stopped(self, opening: Coroutine[Any, Any, T]) -> T | None:
        """Return the result of ``opening``; None if the daemon is stopped first."""
        if will_join(self.config):
            forget_stop(self.config.admin_socket)  # It may run for long without a socket.
            # Ready: a restart by the service manager would not help it.
            self._notifier.ready()
            self._notifier.status(f"looking for members at {', '.join(self.config.join)}")
            reporting = self._loop.create_task(self._feed_watchdog())
        else:
            self._notifier.opening(_OPENING_SECONDS)
            reporting = self._loop.create_task(self._extend_start_timeout())
        try:
            return await _unless(self._stop, opening)
        finally:
            reporting.cancel()

    async def _extend_start_timeout(self) -> None:
        """Extend the start while the loop runs: a migration yields to it, a hung open does not."""
        while True:
            await asyncio.sleep(_OPENING_SECONDS / 10)
            self._notifier.opening(_OPENING_SECONDS)

    async def _feed_watchdog(self) -> None:
        while True:
            self._notifier.alive()
            await asyncio.sleep((self._notifier.watchdog_seconds or 2.0) / 2)

    async def _open(self, member: Member, admin: AdminServer, ports: list[_Port]) -> None:
        with _starting(f"make the admin socket {self.config.admin_socket}"):
            await admin.listen()
        for option, address, server in ports:
            with _starting(f"listen on {option} {address}"):
                await server.listen(address)
        member.start()
        # Last: it may have to wait for DNS, and status requests must be answered meanwhile.
        advice = "; is another raftd running there, or is --listen not an address of this host?"
        with _starting(f"listen on {self.config.listen} for peers", advice):
            await _unless(self._stop, member.peers.connect())

    async def _wind_down(self, member: Member) -> None:
        """Shut down gracefully, unless a second signal arrives."""
        try:
            await _unless(self._stop_now, member.wind_down(self.config.shutdown_timeout))
        except Exception as error:
            self.log.warning("the stop was not orderly", reason=str(error))

    # --- ports and metrics --------------------------------------------------------------------

    def _set_up_services(
        self, member: Member, admin: AdminServer, watchdog: Watchdog, next_start: NextStart
    ) -> list[_Port]:
        """Register the admin requests about the process; return the configured HTTP ports."""
        config = self.config
        metrics = Metrics(member, watchdog).text
        process = ProcessService(
            config, self._reloader, self._events, metrics, self.log, next_start.settings
        )
        admin.service.handlers |= process.handlers
        admin.service.stale_reads_need_data = True
        pages = Pages(member, watchdog, Overview(member, self._events), metrics)
        view = member.consensus.cluster
        logging.set_context(lambda: {"term": view.term, "index": view.position().applied})
        admin.service.capacity.memory = heap.limit()
        ports: list[_Port] = []
        if config.metrics_listen is not None:
            limits = Limits()
            capacity = places(
                "metrics_connections", limits.connections, admin.service.capacity.over
            )
            server = HttpServer(pages.answer, limits, self.log, capacity=capacity)
            ports.append(("--metrics-listen", config.metrics_listen, server))
        if config.client_listen is not None:
            server = etcd_server(admin.service, self.log)
            server.protocols[RAFTWIRE] = partial(RemoteConnection, admin)
            ports.append(("--client-listen", config.client_listen, server))
        return ports

    # --- signals and failures -----------------------------------------------------------------

    def _install_signal_handlers(self) -> None:
        for number in (signal.SIGTERM, signal.SIGINT):
            self._loop.add_signal_handler(number, self._signalled, number)
        self._loop.add_signal_handler(signal.SIGHUP, self._reload)
        self._loop.add_signal_handler(signal.SIGUSR1, self._dump)
        # Also works while the loop hangs: the stacks at once, the tasks when it continues.
        faulthandler.register(signal.SIGUSR1, self._stacks, all_threads=True, chain=True)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGHUP, signal.SIGUSR1})  # See cli.py.

    def _signalled(self, number: signal.Signals) -> None:
        if self._stop.is_set():
            self.log.warning("stopping at once", signal=signal.Signals(number).name)
            self._stop_now.set()
            return
        self.log.info("stopping", signal=signal.Signals(number).name)
        self._notifier.stopping(self.config.shutdown_timeout)
        self._stop.set()

    def _reload(self) -> None:
        """Read the settings again (SIGHUP); the reloader logs any errors."""
        with self._notifier.reloading(), contextlib.suppress(ConfigError):
            self._reloader.reload()

    def _dump(self) -> None:
        """Log the state of the node and of every task (SIGUSR1), without any client data."""
        out = io.StringIO()
        if self._member is not None:
            node = self._member.consensus
            out.write(f"{node.cluster.summary()}, leader: {node.cluster.last_leader}\n")
            out.write(
                f"commit: {node.cluster.position().committed}, pending: {len(node.proposals)}\n"
            )
            for name, value in sorted(self._member.counters().items()):
                out.write(f"{name}: {value}\n")
        tasks = sorted(asyncio.all_tasks(), key=lambda task: task.get_name())
        out.write(f"{len(tasks)} tasks\n")
        for task in tasks:
            out.write(f"\ntask {task.get_name()}\n")
            for frame in task.get_stack():
                out.write("".join(traceback.format_stack(frame, limit=4)))
        self.log.warning("dump", text=out.getvalue())

    def _failed(self, error: BaseException) -> None:
        if self._failure is None:
            self._failure = error
        self._stop.set()

    def _watchdog_ended(self, task: "asyncio.Task[None]") -> None:
        error = None if task.cancelled() else task.exception()
        if error is not None:
            self._failed(error)

    def _uncaught(self, loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        """Stop the node if an exception that no task handles means that its data is unreadable.

        A client's read, for example, may find the damage. Closing that client's connection is not
        enough: a node that cannot read its own data must neither serve nor vote.
        """
        loop.default_exception_handler(context)
        error = context.get("exception")
        if is_fatal(error):
            if self._member is not None:
                self._member.consensus.fail(error)
            else:
                self._failed(error)


async def _unless(event: asyncio.Event, work: Coroutine[Any, Any, T]) -> T | None:
    """Return the result of ``work``; None if ``event`` is set before, which cancels it."""
    working, waiting = asyncio.ensure_future(work), asyncio.ensure_future(event.wait())
    await asyncio.wait({working, waiting}, return_when=asyncio.FIRST_COMPLETED)
    waiting.cancel()
    if working.done():
        return working.result()
    working.cancel()
    return None
