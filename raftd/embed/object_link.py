"""Carries the calls of a replicated object to the node in the same process."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any, Final

from raftd.consensus.forwarded import CODE_CHANGING
from raftd.duties.term_deadline import TermDeadline
from raftd.embed.batcher import Batcher
from raftd.embed.callers import is_called_by_node
from raftd.embed.member_handle import MemberHandle
from raftd.objects.apply.initial import Memo
from raftd.objects.apply.machine import ObjectMachine
from raftd.objects.apply.outdated_keys import key_commands
from raftd.objects.apply.persist import initial_values_command, shapes_command
from raftd.objects.calling.retries import Retries, Steps, Unanswered, result_of, send_call
from raftd.objects.format import log
from raftd.objects.format.batch import EMPTY_BATCH
from raftd.objects.format.calls import ObjectCall
from raftd.objects.format.features import (
    ROWS_VERSION,
    SCHEMAS_VERSION,
    features_at,
    using_schemas,
)
from raftd.objects.state.link import ObjectRoute, Pause
from raftd.objects.state.publish import restore
from raftd.objects.state.runner import run_read
from raftd.state_machine.applier import ApplyOutcome
from raftwire.errors import AdminError, Code, Outcome
from raftwire.steps import run_steps_async

_RETRY_SECONDS: Final = 0.05

_RETRY_SECONDS_MAX: Final = 0.25
"""The longest pause between attempts that calls may be waiting for."""

_POSTPONE_ELECTIONS: Final = 2
"""How long a start waits for a member whose code is in doubt, or for a full leader's values."""


class NodeLink(ObjectRoute):
    """The link of one object of a node.

    Args:
        name: The object's state machine in the cluster; empty for the default one.
        batches: Whether calls may share a log entry.
    """

    def __init__(
        self,
        access: MemberHandle,
        machine: ObjectMachine,
        name: str,
        timeout: float,
        *,
        batches: bool,
    ) -> None:
        self.access = access
        self.timeout = timeout
        self.awaited = True
        self._machine = machine
        self._state = machine.state
        self._name = name
        self._prepared = asyncio.Event()
        self._postpone_deadline = TermDeadline()
        self._commands = Memo[bytes | None](
            self._state, lambda make, version: make(self._state, features_at(version))
        )
        self._inherited_verdicts = 0  # Of the object's former nodes.
        self._batches = batches
        self._batcher = Batcher(access, machine, name, timeout)

    @property
    def closed(self) -> bool:
        return self.access.closed and self.access.failure is None

    @property
    def is_stopped(self) -> bool:
        return self.access.member is None

    def is_locked_here(self) -> bool:
        return self._state.is_locked_here()

    def not_running(self) -> Exception:
        return self.access.not_running()

    @property
    def times_outvoted(self) -> int:
        return self._inherited_verdicts + self.access.times_outvoted

    def require_sound(self) -> None:
        if (error := self.access.outvoted_error()) is not None and not is_called_by_node():
            raise error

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
        elif isinstance(link, NodeLink):
            self.access.inherit_verdict(link.access)
        self._inherited_verdicts = link.times_outvoted - self.access.times_outvoted
        self._state.link = self
        self._machine.node_id = self.access.node_id

    def wake(self) -> None:
        """Wake all waiters, because the node has stopped."""
        self._end_waiting()
        self._state.wake()

    # --- the initial state --------------------------------------------------------------------

    def prepare(self) -> "asyncio.Task[None]":
        """Start the task that stores the initial values from ``__init__`` in the cluster."""
        self._prepared, self._machine.is_initializing = asyncio.Event(), True
        self._machine.holds_calls = lambda: True
        self._state.sends_initial_values = True
        return self.access.start_task(self._prepare(), f"raftd object {self._machine.name}")

    def _end_waiting(self, holds_calls: Callable[[], bool] = lambda: False) -> None:
        """Let ``ready()`` and reads return, and calls run while ``holds_calls`` returns False."""
        self._prepared.set()
        self._machine.is_initializing, self._machine.holds_calls = False, holds_calls

    def _watch_cluster(self) -> Callable[[], bool]:
        """Return a test of whether the term or the members' code has changed since now.

        Either may end a refusal of the initial values, and no call may overtake the next attempt.
        """
        member = self.access.running()
        node, code = member.consensus, member.versions.code
        before = node.raft.term, code.possible()
        return lambda: (node.raft.term, code.possible()) != before

    async def _prepare(self) -> None:
        access = self.access
        has_changed: Callable[[], bool] = bool
        while access.is_runnable:
            try:
                versions = access.running().versions
                await access.read_barrier(self.timeout)
                await self._wait_for_rows()
                code, has_changed = versions.code, self._watch_cluster()
                if self._prepared.is_set() and code.unconfirmed() and code.due(self._name):
                    # It may be due only by a former process's connection; the leader can tell.
                    self._end_waiting(has_changed)
                    await asyncio.sleep(_RETRY_SECONDS)
                    continue
                stored_at = versions.current
                await self._store_initial_values()
                recorded = set(self._state.schemas)
                await self._correct_keys()
                self._end_waiting()
                if stored_at < SCHEMAS_VERSION:  # The next version can store more.
                    await access.wait_for(lambda: versions.current > stored_at)  # noqa: B023
                elif self._state.declared - recorded:
                    # A member without the object delays schemas, and so the correction of keys.
                    await access.wait_for(lambda: len(self._state.schemas) > len(recorded))  # noqa: B023
                else:
                    break
            except AdminError as error:
                await self._wait_to_retry(error, has_changed)
        self._end_waiting()

    async def _wait_to_retry(self, error: AdminError, has_changed: Callable[[], bool]) -> None:
        access = self.access
        seconds = max(error.retry_after_ms / 1000, _RETRY_SECONDS)
        if not self._may_last(error):
            await asyncio.sleep(min(seconds, _RETRY_SECONDS_MAX))
            return
        self._end_waiting(has_changed)
        await asyncio.sleep(_RETRY_SECONDS)  # The next wait may end without yielding.
        with suppress(TimeoutError):
            await access.wait_for(lambda: not access.is_runnable or has_changed(), max(seconds, 1))

    def _may_last(self, error: AdminError) -> bool:
        """Note a failed attempt; return whether the initial values are postponed for it."""
        reason = error.details.get("reason")
        if reason != CODE_CHANGING and error.code != Code.QUOTA:
            return reason == "lacks" or not error.retryable
        if (member := self.access.member) is None:
            return False
        node = member.consensus
        deadline = self._postpone_deadline.get(node, _POSTPONE_ELECTIONS)
        return self._prepared.is_set() or node.loop.time() >= deadline

    async def _wait_for_rows(self) -> None:
        versions = self.access.running().versions
        try:
            await versions.require(ROWS_VERSION, "this object")
        except AdminError as error:
            if error.retryable:
                raise
            # Calls of a named object are refused until the raise, and must not run first then.
            self._end_waiting(lambda: bool(self._name))
            await self.access.wait_for(lambda: versions.current >= ROWS_VERSION)

    def _initial_commands(self) -> Iterator[bytes | None]:
        versions, last = self.access.running().versions, None
        # Schemas and shapes come first: they say which fields and attributes every member knows.
        while (command := versions.code.due(self._name)) not in (None, last):
            yield command
            last = command  # It stays due if it was too large.
        for make in (shapes_command, initial_values_command):
            yield self._commands(make, versions.current)

    async def _store_initial_values(self) -> None:
        access = self.access
        code = access.running().versions.code
        for command in filter(None, self._initial_commands()):
            self._machine.initial_command = command
            try:
                await access.propose(command, "", self.timeout, self._name)
            except AdminError as error:
                if error.code != Code.TOO_LARGE and len(command) <= code.entry_bytes_max:
                    raise
                self._state.sends_initial_values = False
                log.warning(
                    "the initial values of %s exceed %s, so they are not compared:"
                    " __init__ must make the same ones on every member",
                    self._machine.name,
                    "max_entry_bytes" if error.code == Code.TOO_LARGE else "max_pending_bytes",
                )
        self._machine.initial_command = None
        self._commands.clear()

    async def _correct_keys(self) -> None:
        for command in key_commands(
            self._state, self.access.running().versions.code.entry_bytes_max
        ):
            if command is None:
                await asyncio.sleep(0)
            else:
                await self.access.propose(command, "", self.timeout, self._name)

    def restore(self) -> None:
        """Undo what the program has changed in place, because it is about to read linearizably."""
        if self._state.handed_out:
            with self._state.lock:
                restore(self._state)

    async def wait_until_prepared(self, seconds: float) -> None:
        """Return when the object has the initial values of the cluster, as far as it can have."""
        if self._prepared.is_set():
            return
        try:
            async with asyncio.timeout(seconds):
                await self._prepared.wait()
        except TimeoutError:
            raise AdminError(Code.TIMEOUT, "the cluster has not stored the object yet") from None
        self.access.running()  # The wait also ends if the node stops.

    # --- calls and reads ----------------------------------------------------------------------

    def invoke(self, call: ObjectCall) -> Any:
        return result_of(self.access.wait(self._propose(call)), self._state.schemas)

    async def invoke_async(self, call: ObjectCall) -> Any:
        work = self._propose(call)
        result = await (work if self.access.in_own_thread else self.access.wait_async(work))
        return result_of(result, self._state.schemas)

    async def _propose(self, call: ObjectCall) -> bytes | None:
        """Return the result of a call; None if it was too long to keep for a retry."""
        member = self.access.running()
        if (
            self._batches
            and not call.idempotency_key
            and (call.timeout or self.timeout) >= self.timeout
            and self._prepared.is_set()
            and (version := member.versions.current) >= ROWS_VERSION
        ):
            answer = await self._batcher.add(
                call.without_notes() if version < SCHEMAS_VERSION else call, member.loop
            )
            if not isinstance(answer, Unanswered):
                return answer
            return await self._propose_alone(call, answer)
        return await self._propose_alone(call, None)

    def flush(self) -> None:
        """Propose the calls that wait, because the node is about to stop."""
        self._batcher.flush(closing=True)

    async def _propose_alone(self, call: ObjectCall, batch: Unanswered | None) -> bytes | None:
        machine = self._machine
        retries = Retries(call, self.timeout, (machine.version, *machine.seen))
        if batch is not None:
            retries.continue_after(batch)
            if batch.error is not None and _concerns_every_call(batch.error):
                await self._back_off(retries, batch.error)
        return await run_steps_async(send_call(retries, self), lambda awaitable: awaitable)

    def prepare_call(self, retries: Retries) -> Steps[int]:
        if not self._prepared.is_set():
            yield self._confirm_once(retries)
        return self.access.running().versions.current

    def send(self, retries: Retries, command: bytes) -> Steps[bytes | None]:
        result: bytes | None = yield self._batcher.add_alone(
            retries.call, command, retries.key, retries.deadline, is_retry=retries.has_tried
        )
        return result

    def send_empty_batch(self, retries: Retries) -> Steps[object]:
        key = retries.batch_key
        return (yield self.access.propose(EMPTY_BATCH, key, retries.seconds, self._name))

    def look_up_batch(self, retries: Retries) -> Steps[tuple[bytes | None, bool] | None]:
        record = self.access.running().applier.sessions.lookup(retries.batch_key.encode())
        yield from ()  # The member has the answer, so there is nothing to wait for.
        return None if record is None else (record.result, record.outcome == ApplyOutcome.APPLIED)

    def back_off(self, retries: Retries, error: AdminError) -> Steps[object]:
        return (yield self._back_off(retries, error))

    async def _back_off(self, retries: Retries, error: AdminError) -> None:
        access = self.access
        seconds = retries.after(error, last=not access.is_runnable)
        with suppress(TimeoutError):
            await access.wait_for(lambda: not access.is_runnable, seconds)
            retries.after(access.not_running(), last=True)

    def read(self, call: ObjectCall, fresh: bool) -> Any:
        if fresh:
            self.access.wait(self._confirm(call))
        return self._read(call)

    async def read_async(self, call: ObjectCall, fresh: bool) -> Any:
        if fresh:
            await self.access.wait_async(self._confirm(call))
        return self._read(call)

    def _read(self, call: ObjectCall) -> Any:
        self.access.serving()
        with using_schemas(self._state.schemas):
            args, kwargs = call.arguments()
        return run_read(self._state, call.name, args, kwargs)

    async def _confirm(self, call: ObjectCall) -> None:
        retries = Retries(call, self.timeout)
        while True:
            try:
                return await self._confirm_once(retries)
            except AdminError as error:
                await self._back_off(retries, error)

    async def _confirm_once(self, retries: Retries) -> None:
        # The read comes first because its error names a cause, such as a missing leader.
        await self.access.read_barrier(retries.seconds)
        await self.wait_until_prepared(retries.seconds)

    def pause(self, step: Pause) -> None:
        if self.access.in_own_thread:
            raise RuntimeError("this would block the node's event loop; use `async for` or await")
        self._state.pause(step)

    async def pause_async(self, step: Pause) -> None:
        await self._state.pause_async(step)


def _concerns_every_call(error: AdminError) -> bool:
    """Return False if the error of a batch may be due to its size, or to one of its calls."""
    # A full disk still accepts calls that only delete.
    return error.outcome is Outcome.UNKNOWN or (error.retryable and error.code != Code.QUOTA)
