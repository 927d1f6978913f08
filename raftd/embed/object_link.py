"""Carries the calls of a replicated object to the node in the same process."""

import asyncio
import logging
from contextlib import suppress
from typing import Any

from raftd.embed.access import Access
from raftd.objects.calls import Call, initialize_command
from raftd.objects.link import Link, Pause
from raftd.objects.machine import ObjectMachine
from raftd.objects.persist import initial_values
from raftd.objects.retries import Retries, result_of
from raftd.objects.runner import run_read
from raftwire.errors import AdminError, Code

_log = logging.getLogger("raftd")


class NodeLink(Link):
    """The link of one object of a node.

    Args:
        name: Of the object's state machine in the cluster; empty: it is the default one.
    """

    def __init__(self, access: Access, machine: ObjectMachine, name: str, timeout: float) -> None:
        self.access = access
        self.timeout = timeout
        self.awaited = True
        self._machine = machine
        self._state = machine.state
        self._name = name
        self._prepared = asyncio.Event()

    @property
    def closed(self) -> bool:
        return self.access.closed and self.access.failure is None

    def not_running(self) -> Exception:
        return self.access.not_running()

    def attach(self) -> None:
        """Make this the link of the object.

        Raises:
            ValueError: The object belongs to a client, or to another node that runs.
        """
        link = self._state.link
        if link.remote or (isinstance(link, NodeLink) and link.access.member is not None):
            raise ValueError(
                f"this {self._machine.name} belongs to a running node or a client already; each"
                " node needs an object of its own"
            )
        if link.local:
            self._state.history.reset(0)
        self._state.link = self
        self._machine.node_id = self.access.node_id

    def wake(self) -> None:
        """End all waits: the node has stopped."""
        self._prepared.set()
        self._state.wake()

    # --- the initial state --------------------------------------------------------------------

    def prepare(self) -> "asyncio.Task[None]":
        """Start the task that has the cluster agree on the values that ``__init__`` has made."""
        self._prepared = asyncio.Event()
        return asyncio.create_task(self._prepare(), name=f"raftd object {self._machine.name}")

    async def _prepare(self) -> None:
        access = self.access
        while access.is_runnable:
            try:
                versions = access.running().versions
                await access.read_barrier(self.timeout)
                if not await self._has_version_2():
                    self._prepared.set()
                    await access.wait_for(lambda: versions.current >= 2)  # noqa: B023
                if self._state.unstored:
                    command = initialize_command(initial_values(self._state))
                    await access.propose(command, "", self.timeout, self._name)
                break
            except AdminError as error:
                if error.code == Code.TOO_LARGE:
                    _log.warning(
                        "the initial values of %s exceed max_entry_bytes, so they are not compared:"
                        " __init__ must make the same ones on every member",
                        self._machine.name,
                    )
                    break
                if not error.retryable or error.code == Code.QUOTA:
                    self._prepared.set()  # Calls meet the same obstacle, and report it.
                await asyncio.sleep(
                    max(error.retry_after_ms / 1000, 0.05 if error.retryable else 1)
                )
            except Exception:
                if access.failure is None:
                    raise
        self._prepared.set()

    async def _has_version_2(self) -> bool:
        try:
            await self.access.running().versions.require(2, "this object")
        except AdminError as error:
            if error.retryable:
                raise
            return False
        return True

    async def _wait_until_prepared(self, retries: Retries) -> None:
        # First what a call can tell the reason for, such as that there is no leader.
        await self.access.read_barrier(retries.seconds)
        try:
            async with asyncio.timeout(retries.seconds):
                await self._prepared.wait()
        except TimeoutError:
            raise AdminError(Code.TIMEOUT, "the cluster has not stored the object yet") from None

    # --- calls and reads ----------------------------------------------------------------------

    def invoke(self, call: Call) -> Any:
        return result_of(self.access.wait(self._propose(call)))

    async def invoke_async(self, call: Call) -> Any:
        return result_of(await self.access.wait_async(self._propose(call)))

    async def _propose(self, call: Call) -> bytes | None:
        access, machine = self.access, self._machine
        versions = access.running().versions
        retries = Retries(call, self.timeout, (machine.version, *machine.seen))
        command, version = b"", 0
        while True:
            try:
                if not self._prepared.is_set():
                    await self._wait_until_prepared(retries)
                if version != retries.version:  # A retry must send the same bytes.
                    command, version = retries.command(versions.current), retries.version
                return await access.propose(command, retries.key, retries.seconds, self._name)
            except AdminError as error:
                await self._back_off(retries, error)

    async def _back_off(self, retries: Retries, error: AdminError) -> None:
        access = self.access
        seconds = retries.after(error, last=not access.is_runnable)
        with suppress(TimeoutError):
            await access.wait_for(lambda: not access.is_runnable, seconds)
            retries.after(access.not_running(), last=True)

    def read(self, call: Call, fresh: bool) -> Any:
        if fresh:
            self.access.wait(self._confirm(call))
        return self._read(call)

    async def read_async(self, call: Call, fresh: bool) -> Any:
        if fresh:
            await self.access.wait_async(self._confirm(call))
        return self._read(call)

    def _read(self, call: Call) -> Any:
        self.access.running()
        return run_read(self._state, call.name, call.args, call.kwargs)

    async def _confirm(self, call: Call) -> None:
        retries = Retries(call, self.timeout)
        while True:
            try:
                return await self.access.read_barrier(retries.seconds)
            except AdminError as error:
                await self._back_off(retries, error)

    def pause(self, step: Pause) -> None:
        if self.access.in_own_thread:
            raise RuntimeError("this would block the node's event loop; use `async for` or await")
        self._state.pause(step)

    async def pause_async(self, step: Pause) -> None:
        await self._state.pause_async(step)
