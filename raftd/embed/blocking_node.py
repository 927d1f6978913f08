"""A Raft node for programs with threads."""

import asyncio
import threading
from collections.abc import Callable, Coroutine
from typing import Any, Self, TypeVar

from raftd.embed.node import TIMEOUT, Node
from raftd.objects.replicated import Replicated
from raftwire.errors import AdminError, Code

T = TypeVar("T")


class BlockingNode:
    """A `Node` for programs with threads: its event loop runs in a thread of its own.

    ::

        with raftd.BlockingNode(1, peers, data_dir="data", state_machine=Counter()) as node:
            total = node.propose(b"5")

    The arguments are those of `Node`. All methods can be called from any thread.
    """

    def __init__(self, *args: Any, **options: Any) -> None:
        self._node = Node(*args, **options)
        self._thread = threading.Thread()
        self._lock = threading.Lock()
        self._closing = threading.RLock()

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def start(self) -> None:
        """Start the node, and the thread that it runs in; see `Node.start`."""
        self._loop, self._ending = asyncio.new_event_loop(), False
        self._thread = threading.Thread(target=self._run, name="raftd", daemon=True)
        self._thread.start()
        try:
            self._wait(self._node.start())
        except BaseException:
            self.close()
            raise
        # Not `atexit`: no thread can be started by then, and the node needs some to stop.
        threading._register_atexit(self.close)  # type: ignore[attr-defined]
        if isinstance(self._node._machine, Replicated):
            self._node._machine.attach(self._node.id, self.propose)

    def _run(self) -> None:
        loop = self._loop
        asyncio.set_event_loop(loop)
        loop.run_forever()
        while calls := asyncio.all_tasks(loop):  # Of other threads: they are refused now.
            loop.run_until_complete(asyncio.wait(calls))
        loop.run_until_complete(loop.shutdown_default_executor())
        loop.close()

    def close(self) -> None:
        """Stop the node and its thread; see `Node.close`. The end of the program does so too."""
        if not self._thread.is_alive():
            return  # It is closed, or this process was forked and the node is its parent's.
        with self._closing:
            if self._ending:
                return
            try:
                self._wait(self._node.close())
            finally:
                with self._lock:
                    self._ending = True
                    self._loop.call_soon_threadsafe(self._loop.stop)
                self._thread.join()

    def _wait(self, work: Coroutine[Any, Any, T]) -> T:
        future = None
        if self._thread.is_alive():  # Not after a fork, when the lock may be held for ever.
            with self._lock:
                if not self._ending:
                    future = asyncio.run_coroutine_threadsafe(work, self._loop)
        if future is None:
            work.close()
            raise AdminError(
                Code.SHUTTING_DOWN,
                f"node {self._node.id} does not run in this process",
                hint="start it after the program has forked; other processes use its admin socket",
            )
        try:
            return future.result()
        except BaseException:
            future.cancel()
            raise

    def propose(self, command: bytes, *, key: str = "", timeout: float = TIMEOUT) -> bytes:
        """Have ``command`` applied on every member; see `Node.propose`."""
        return self._wait(self._node.propose(command, key=key, timeout=timeout))

    def read_barrier(self, *, timeout: float = TIMEOUT) -> None:
        """Return when this node's state is up to date; see `Node.read_barrier`."""
        self._wait(self._node.read_barrier(timeout=timeout))

    def query(
        self, request: bytes, *, linearizable: bool = True, timeout: float = TIMEOUT
    ) -> bytes:
        """Return what the state machine answers; see `Node.query`."""
        return self._wait(self._node.query(request, linearizable=linearizable, timeout=timeout))

    def wait_for(self, condition: Callable[["Node"], T], *, timeout: float | None = None) -> T:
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
        """The id of the leader that this node knows; 0: none."""
        return self._node.leader

    @property
    def members(self) -> dict[int, str]:
        """The ids and addresses of all members."""
        return self._node.members
