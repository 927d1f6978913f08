"""One Raft node for several processes of a host, such as the workers of a web server."""

import asyncio
import os
import random
import threading
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final, Self, Unpack

from raftd.embed import host, reloaders
from raftd.embed.blocking_node import BlockingNode
from raftd.embed.client_methods import ClientMethods
from raftd.embed.machines import Machine
from raftd.embed.node_thread import DaemonThread, ends_within
from raftd.embed.options import NodeOptions
from raftd.embed.term import Term
from raftd.objects import ObjectClient, Replicated
from raftd.objects.apply.recording import probe_defaults
from raftd.objects.calling.local import clone, place_of
from raftd.objects.client import check_classes
from raftd.objects.format import classes
from raftd.objects.format.features import applying, refuse_probe
from raftd.objects.state.link import CALL_TIMEOUT
from raftd.storage.data_dir import DB_DIR, DirectoryLock, Folders, without_links
from raftd.storage.kvstore import LockedError
from raftd.telemetry.logger import new_log
from raftwire._transport._waits import Waits, new_rlock, run_uninterrupted, start_thread
from raftwire.errors import AdminError, Code
from raftwire.limits import SOCKET_PATH_BYTES_MAX

_POLL_SECONDS: Final = 0.1
"""Mean interval at which a process checks whether it must take over the node."""

_RESTART_SECONDS: Final = 5.0
"""Pause after the node has failed here, so that a process with other code can take over."""


class SharedNode(ClientMethods):
    """A node that one of several processes runs, and that all of them use.

    ::

        settings = raftd.ReplicatedDict()
        node = raftd.SharedNode(1, peers, data_dir="data", objects={"settings": settings})
        node.start()  # in every worker

    The process that gets the data directory is the host: it runs the node in a thread. When it ends
    or is killed, another takes over. In every process the objects are those of an `ObjectClient`:
    calls and reads go to the node's socket, and are retried while the host changes. The parent
    process of a web server's reloader leaves the node to its children, which have the edited code.

    The arguments are those of `Node`, except ``directory_timeout``. The default ``admin_socket`` is
    ``DATA_DIR/admin.sock``.

    Attributes:
        id: The node's id.
        client: A `raftwire.Client` of the node.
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
        **options: Unpack[NodeOptions],
    ) -> None:
        self.id = id
        self._directory = Path(os.path.abspath(data_dir))  # As the node reads `..` after a link.
        self._folders: Folders | None = None  # Where the node was first found after `start`.
        path = Path(os.path.abspath(admin_socket or self._directory / "admin.sock"))
        if len(os.fsencode(path)) > SOCKET_PATH_BYTES_MAX:
            raise ValueError(
                f"{path}: the path of a Unix socket has at most {SOCKET_PATH_BYTES_MAX} bytes; give"
                " a shorter admin_socket"
            )
        objects = objects or {}
        join = join if isinstance(join, str) else list(join)
        self._joins = bool(join)
        self._node = BlockingNode(
            id,
            peers,
            data_dir=self._directory,
            state_machine=state_machine
            if isinstance(state_machine, str)
            else _hosted_copy(state_machine),
            objects={name: _hosted_copy(machine) for name, machine in objects.items()},
            join=join,
            admin_socket=path,
            directory_timeout=0,
            **options,
        )
        self._objects = ObjectClient(path, call_timeout=call_timeout)
        machines = {"": state_machine, **objects}
        self._classes = [type(machine) for machine in machines.values()]
        self._proxies = [
            self._objects.connect(machine, name)
            for name, machine in machines.items()
            if isinstance(machine, Replicated)
        ]
        self._objects._expects_node = False
        self.client = self._objects.admin
        self._log = new_log(node=id)
        self._starts = 0  # Counted when the program asks, not when a thread gets to it.
        self._forked()

    def _forked(self) -> None:
        self._standby: DaemonThread | None = None
        self._hosting = self._is_start_counted = False
        self._holder: int | None = None  # The process that had the data directory at the last try.
        self._stopping = Waits()
        self._lifecycle_lock = new_rlock()

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    async def __aenter__(self) -> Self:
        is_cancelled = False

        def start() -> None:
            with self._lifecycle_lock:
                if not is_cancelled:
                    self._is_start_counted = True
                    try:
                        self.start()
                    finally:
                        self._is_start_counted = False

        host.notice_fork()
        self._starts += 1
        try:
            await asyncio.to_thread(start)
        except asyncio.CancelledError:
            is_cancelled = True
            await self.__aexit__()  # A start that has begun goes on in its thread.
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        starts = self._starts

        def close() -> None:
            with self._lifecycle_lock:
                # After a cancellation nobody waits for this, and the node may be started again.
                if self._starts == starts:
                    self.close()

        host.notice_fork()
        # A cancellation would drop the call if it still waits for a thread.
        await asyncio.shield(asyncio.get_running_loop().run_in_executor(None, close))

    def start(self) -> None:
        """Run the node if no other process does; else be ready to take over. May be called again.

        Raises:
            RuntimeError: This is uWSGI's process before it forks the workers.
            CannotApply: A declared class has a change that is refused.
            Exception: As `Node.start`, if this process is the one that tries.
        """
        host.notice_fork()
        host.check_may_start()
        if applying.probes_defaults:  # A failure further down would end the outer start too.
            refuse_probe()
        with self._lifecycle_lock:
            if not self._is_start_counted:
                self._starts += 1
            if self._standby is not None and not self._stopping.ended:
                return
            try:
                if self._standby is not None:  # A close() was interrupted.
                    self.close()
                self._start()
            except BaseException:
                self._stop()  # Calls of other threads go on: any process may serve them.
                host.after_fork.pop(self, None)
                raise

    def _start(self) -> None:
        self._folders = None
        self._stopping = stopping = Waits()
        host.after_fork[self] = self._forked  # Another thread may fork during the start.
        host.watch_exit()
        self._objects._expects_node = True
        if not self._joins:  # A node that joins may wait for long.
            # An interrupt of the check would leave the directory locked, for all processes.
            self._try_to_host(partial(run_uninterrupted, self._check_unlocked))
            self._warn_of_older_code()
        if not self._hosting and self._proxies and classes.BY_NAME:
            probe_defaults()
            check_classes(self._proxies)  # After a reload, the host has the former ones.
        self._standby = standby = DaemonThread(partial(self._stand_by, stopping), "raftd standby")
        start_thread(standby)
        host.at_exit[self] = self.close
        if stopping.ended:  # A signal handler has called close().
            self._stop()

    def close(self) -> None:
        """Leave the node to the other processes. The objects work while one of them runs it."""
        self._node._check_may_stop()
        if self._standby is threading.current_thread():  # In a log handler or a finalizer.
            raise RuntimeError("a node cannot be closed from its own thread")
        with self._lifecycle_lock:
            self._stop()
            self._objects.disconnect()
            host.after_fork.pop(self, None)

    def _stop(self) -> None:
        standby = self._standby
        self._stopping.end()
        while standby is not None and not standby.wait(0):
            self._node.close()  # Also ends a start that waits.
            standby.wait(_POLL_SECONDS)
        self._hosting = False
        self._node.close()
        self._objects._expects_node = False
        host.at_exit.pop(self, None)
        self._standby = None

    def _changed_link(self) -> str:
        """Describe a link that has ceased to lead to the node's data; empty if there is none."""
        if self._folders and (changed := self._folders.changed_link(self._directory)):
            path, folder = changed
            return (
                f"{path} no longer leads to {folder}, so this process might take over without"
                " the node's writes; if the newest data is there, put the link back; if the"
                " link is right now, restart this process"
            )
        return ""

    def _check_unlocked(self) -> None:
        directory = self._folders.data_dir if self._folders else self._directory
        if directory.is_dir():
            DirectoryLock(directory).release()

    def _try_to_host(self, check_unlocked: Callable[[], None]) -> None:
        self._holder = None
        try:
            check_unlocked()  # Cheaper than a start that fails.
            self._node.start()
        except LockedError as error:
            self._holder = error.pid
        else:
            self._hosting = True
            # Drop the inner node's exit hook: our `close` stops the standby thread first.
            host.at_exit.pop(self._node, None)
        if self._hosting and (member := self._node._node._member) is not None:
            self._folders = member.folders  # A link may have changed during the start.
        elif self._folders is None:
            real = without_links(self._directory)
            self._folders = Folders(real, without_links(real / DB_DIR))

    def _warn_of_older_code(self) -> None:
        if self._holder == os.getpid():
            self._log.warning(
                "another SharedNode of this process runs the node",
                advice="calls run its methods until it closes; in a notebook, restart the kernel",
            )
        elif self._holder and (
            names := reloaders.edited_since_start(self._directory, self._classes)
        ):
            self._log.warning(
                "the node runs older code",
                classes=names,
                pid=self._holder,
                advice="calls run the methods as they were before the edit, until it ends",
            )

    def _pause(self, stopping: Waits) -> bool:
        """Wait for the next check; return whether this process still stands by."""
        # At random times: two processes that always poll together could each see the other's lock.
        # After a fork without Python's hooks, the module's own generator is the same in all.
        seconds = random.SystemRandom().uniform(0.5, 1.5) * _POLL_SECONDS
        with reloaders.asking_parent(self._directory, self._holder):
            return not ends_within(stopping, seconds)

    def _stand_by(self, stopping: Waits) -> None:
        reported = ""
        # Under gevent a forked child has this thread too, but another event.
        while self._pause(stopping) and stopping is self._stopping and not host.is_exiting():
            try:
                if not self._hosting:
                    if not (problem := self._changed_link()):
                        self._try_to_host(self._check_unlocked)
                    elif problem != reported:
                        self._log.error("the node cannot be started", reason=problem)
                    reported = problem
                elif self._node._handed_over:
                    self._hosting = False
                    return  # Between two children, it would run its old code again.
                elif self._node.failure is not None:
                    self._hosting = False
                    self._node.close()
                    ends_within(stopping, _RESTART_SECONDS)
            except Exception as error:
                if not stopping.ended:
                    self._log.error("the node cannot be started", reason=str(error))
                ends_within(stopping, _RESTART_SECONDS)

    @property
    def is_host(self) -> bool:
        """Whether this process runs the node."""
        host.notice_fork()
        return self._hosting

    @property
    def is_leader(self) -> bool:
        """Whether this process runs the node, and the node leads."""
        return self._node.is_leader

    def leadership(self) -> "Terms":
        """Return the terms in which this process hosts the node and the node leads.

        Iterate with ``for`` or ``async for``, in every process; see `Node.leadership`. One process
        of one member gets each term. The iteration ends with `close`.
        """
        host.notice_fork()
        if self._standby is None:
            raise AdminError(
                Code.SHUTTING_DOWN,
                f"node {self.id} was not started in this process",
                hint="call start() in every process, after the program has forked",
            )
        return Terms(self)


class Terms:
    """The terms of a `SharedNode`, for ``for`` and ``async for``."""

    def __init__(self, shared: SharedNode) -> None:
        self._shared = shared
        self._stopping = shared._stopping
        self._node = shared._node._node

    def __iter__(self) -> Iterator[Term]:
        while not ends_within(self._stopping, _POLL_SECONDS):
            if self._shared.is_host:
                try:
                    yield from self._node._leadership.blocking_terms()
                except Exception as error:
                    # A node that has failed is started again. Anything else is a signal handler's.
                    if self._node._access.is_runnable and not isinstance(error, AdminError):
                        raise

    async def __aiter__(self) -> AsyncIterator[Term]:
        while not self._stopping.ended:
            if self._shared.is_host:
                with suppress(Exception):
                    async for term in self._node.leadership():
                        yield term
            await asyncio.sleep(_POLL_SECONDS)


def _hosted_copy(machine: Machine) -> Machine:
    """Return the object that the host applies calls to; the program's own becomes a proxy."""
    if not isinstance(machine, Replicated):
        return machine
    copy, (state, path) = clone(machine), place_of(machine)
    if state.link.local and not path:  # Any other is refused.
        state.hosted = place_of(copy).state
    return copy
