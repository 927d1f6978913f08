"""A Raft node for programs with threads."""

import asyncio
import os
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final, Self, TypeVar, Unpack

from raftd.embed import host, reloaders
from raftd.embed.client_methods import ClientMethods
from raftd.embed.machines import Machine
from raftd.embed.node import DIRECTORY_TIMEOUT, TIMEOUT, Node
from raftd.embed.node_thread import NodeThread, Step
from raftd.embed.options import NodeOptions
from raftd.embed.term import Term
from raftd.objects.apply.recording import probe_defaults
from raftd.objects.calling.node_client import NodeClient
from raftd.objects.state.link import CALL_TIMEOUT
from raftwire._transport._waits import new_rlock
from raftwire.envelope import one_key

T = TypeVar("T")

_RELOADER_SECONDS: Final = 0.05
"""Half the time that uvicorn takes to stop after its last request."""


class BlockingNode(ClientMethods):
    """A `Node` for programs with threads: its event loop runs in a thread of its own.

    ::

        counter = raftd.ReplicatedCounter()
        with raftd.BlockingNode(1, peers, data_dir="data", objects={"counter": counter}) as node:
            total = counter.add(5)

    The arguments are those of `Node`. Its methods, and those of its objects, can be called from any
    thread. If the program does not close it, it runs until all other threads and ``atexit``
    handlers have ended. In the parent process of a web server's reloader, it is closed when the
    child starts the same node.

    Attributes:
        id: This node's id.
        client: A `raftwire.Client` of this node, for membership, snapshots and the rest.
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
        self._node = Node(
            id,
            peers,
            data_dir=data_dir,
            state_machine=state_machine,
            objects=objects,
            join=join,
            admin_socket=admin_socket,
            call_timeout=call_timeout,
            directory_timeout=directory_timeout,
            **options,
        )
        for link in self._node._machines.links:
            link.awaited = False
        self._wait = self._node._access.wait
        self.client = NodeClient(self._node._endpoint, timeout=TIMEOUT)
        self._thread: NodeThread | None = None
        self._handed_over = False
        self._lifecycle_lock = new_rlock()  # Held while the thread starts or stops.

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def start(self) -> None:
        """Start the node, and the thread that it runs in; see `Node.start`."""
        host.notice_fork()
        host.check_may_start()
        if self._node._machines.links:
            probe_defaults()
        thread = NodeThread(self._start)
        try:
            with self._lifecycle_lock:
                if self._thread is not None and self._thread.is_stopping:
                    self.close()
                if self._thread is not None:
                    raise RuntimeError(f"node {self.id} runs already")
                self._handed_over = False
                host.after_fork[self], host.at_exit[self] = self._forked, self.close
                self._thread = thread
            if not thread.start():  # Another thread has closed it, or its own has failed.
                raise self._node._access.not_running()
        except BaseException:
            if self._thread is thread:
                self.close()
            raise

    async def _start(self) -> None:
        await self._node.start()
        self._serve_reloader()

    def _serve_reloader(self) -> None:
        """Be ready for the next reload, in the child, and hand the node over, in the parent."""
        node = self._node
        if reloaders.is_loaded() and node._access.is_runnable:
            # uvicorn's child dies of its signal without closing the node. Calls whose effects are
            # not stored yet would be applied again, by the edited methods.
            node._running().save_state()
            if reloaders.must_hand_over(node._config.data_dir):
                node._log.info("handing the node over to the child process of the reloader")
                self._handed_over = True
                threading.Thread(target=self.close, name="raftd handover", daemon=True).start()
                return
        # Just as often without a reloader: a program may import it after the start.
        asyncio.get_running_loop().call_later(_RELOADER_SECONDS, self._serve_reloader)

    def _forked(self) -> None:
        if self._thread is not None:
            self._thread.forked()
        self._thread, self._lifecycle_lock = None, new_rlock()

    def close(self) -> None:
        """Stop the node and its thread; see `Node.close`.

        A signal handler may call it. If that has interrupted a call of the node or of an object,
        the node may stop only after the handler; another ``close()``, or the exit, waits for that.
        """
        self._stop(self._node.close)

    def _check_may_stop(self) -> None:
        host.notice_fork()
        if (thread := self._thread) is not None and thread.is_current:
            raise RuntimeError("a node cannot be closed from its own thread")

    def _stop(self, stop: Step) -> None:
        self._check_may_stop()
        with self._lifecycle_lock:
            if (thread := self._thread) is None:
                return  # It is closed, or this process was forked and the node is its parent's.
            thread.request_stop(stop)
            if self._blocks_node():
                host.at_exit[self] = self.close
                return
            error = thread.join()
            self.client.close()
            self._thread = None
            host.at_exit.pop(self, None)
            host.after_fork.pop(self, None)
        if error is not None:
            raise error

    def _blocks_node(self) -> bool:
        """Return whether this thread holds a mutex that the node needs, as in a signal handler."""
        node = self._node
        mutexes = [node._access._lock, *(link._state.lock for link in node._machines.links)]
        return any(mutex._is_owned() for mutex in mutexes)  # type: ignore[attr-defined]

    @property
    def failure(self) -> BaseException | None:
        """The error that has stopped this node; see `Node.failure`."""
        return self._node.failure

    def leadership(self) -> Iterator[Term]:
        """Yield a `Term` each time that this node becomes the leader; see `Node.leadership`.

        ::

            for term in node.leadership():
                with term:  # hands leadership over if the job raises
                    while not term.ended.wait(60):
                        job()
        """
        return self._node._leadership.blocking_terms()

    def resign(self) -> None:
        """End this node's term and hand leadership over; see `Node.resign`."""
        self._wait(self._node.resign())

    def propose(
        self,
        command: bytes,
        *,
        idempotency_key: str | None = None,
        key: str = "",
        timeout: float = TIMEOUT,
        state_machine: str = "",
    ) -> bytes:
        """Apply ``command`` on every member; see `Node.propose`."""
        key = one_key(key, idempotency_key)
        return self._wait(
            self._node.propose(command, key=key, timeout=timeout, state_machine=state_machine)
        )

    def read_barrier(self, *, timeout: float = TIMEOUT) -> None:
        """Return when this node's state is up to date; see `Node.read_barrier`."""
        self._wait(self._node.read_barrier(timeout=timeout))

    def query(
        self,
        request: bytes,
        *,
        linearizable: bool = True,
        timeout: float = TIMEOUT,
        state_machine: str = "",
    ) -> bytes:
        """Return the state machine's answer; see `Node.query`."""
        return self._wait(
            self._node.query(
                request, linearizable=linearizable, timeout=timeout, state_machine=state_machine
            )
        )

    def wait_for(self, condition: Callable[[Node], T], *, timeout: float | None = None) -> T:
        """Return the first true result of ``condition(node)``; see `Node.wait_for`."""
        return self._wait(self._node.wait_for(lambda: condition(self._node), timeout=timeout))

    def ready(self, *, timeout: float | None = None) -> None:
        """Return when this node's state is up to date; see `Node.ready`."""
        self._wait(self._node.ready(timeout=timeout))

    @property
    def is_leader(self) -> bool:
        """Whether this node leads; see `Node.is_leader`."""
        return self._node.is_leader

    @property
    def leader(self) -> int:
        """The id of the leader that this node knows, or 0."""
        return self._node.leader

    @property
    def members(self) -> dict[int, str]:
        """The ids and addresses of all members."""
        return self._node.members
