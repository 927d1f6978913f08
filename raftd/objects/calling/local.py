"""Calls of an object that belongs to no node, as in a unit test."""

from copy import deepcopy
from dataclasses import replace
from functools import partial
from typing import Any, TypeVar

from raftd.objects.calling.retries import key_reused
from raftd.objects.format.calls import ObjectCall, failure, join, outcome, parse_command, success
from raftd.objects.format.features import applying, using
from raftd.objects.format.tables import Table
from raftd.objects.state.absorb import absorb
from raftd.objects.state.access import guard_assignments
from raftd.objects.state.base import (
    Place,
    Stateful,
    assign,
    attributes_of,
    dict_of,
    is_private,
    layout,
)
from raftd.objects.state.captured import forget_unused, note_replaced
from raftd.objects.state.link import ObjectRoute, Pause
from raftd.objects.state.private import duplicate, inner_values, note_initial_private, reachable
from raftd.objects.state.publish import commit
from raftd.objects.state.runner import LOCAL_FAULTS, run_call, run_read
from raftd.objects.state.state import State
from raftd.objects.state.transaction import ObjectTransaction
from raftd.state_machine.stack import run_deep

R = TypeVar("R", bound=Stateful)


def place_of(instance: Stateful) -> Place:
    """Return the state and path of an object; a new object gets its own state."""
    place = instance._raftd
    if place is None:
        state = State(instance)
        state.tables[""] = Table()
        state.link = LocalLink(state)
        place = dict_of(instance).setdefault("_raftd", Place(state, ""))
    if not isinstance(place, Place):
        raise RuntimeError("this cannot be done inside a replicated method")
    return place


def capture(state: State) -> None:
    """Copy direct changes of attributes into the tables, unless a node owns the state.

    Raises:
        Unstorable: An attribute cannot be stored.
    """
    with state.lock:
        if state.initial is None:
            transaction = ObjectTransaction(state, 0)
            absorb(transaction, state.objects[""], "")
            for path, name in transaction.written:
                owner = transaction.adopted.get(path, state.objects.get(path))
                if owner is not None:
                    note_replaced(state, join(path, name), attributes_of(owner).get(name))
            commit(transaction, transaction.changed_drafts(), announce=False)
            for instance in state.objects.values():
                guard_assignments(type(instance))
            if transaction.written:
                transaction.release()
                forget_unused(state)


def clone(instance: R) -> R:
    """Return a deep copy of an object. It shares the private attributes that do not refer to it."""
    copies: dict[int, Stateful] = {}
    state, path = place_of(instance)
    if not path:
        capture(state)
    result = _clone(instance, copies)
    referred: list[Stateful] = []

    def copy_of(other: Stateful) -> Stateful | None:
        if id(other) not in copies:
            return other
        referred.append(other)
        return copies[id(other)]

    for copy in copies.values():
        for name, value in attributes_of(copy).items():
            if is_private(name):
                # A container with partials stays shared, so that the program can add listeners.
                place_of(result).state.partials |= {
                    each: duplicate(each, name, copy_of, ordered=False)
                    for each in reachable(value, inner_values).values()
                    if type(each) is partial
                }
                referred.clear()
                with using(replace(applying.features, follows_references=False)):
                    rebound = duplicate(value, name, copy_of, ordered=False)
                assign(copy, name, rebound if referred else value)
    return result


def _clone(instance: R, copies: dict[int, Stateful]) -> R:
    state, path = place_of(instance)
    copy = copies[id(instance)] = object.__new__(type(instance))
    values = attributes_of(instance)
    for name in layout(type(instance)).item_tables:
        if hasattr(instance, name):
            values[name] = deepcopy(getattr(instance, name))
    for name, value in values.items():
        if join(path, name) in state.objects:
            assign(copy, name, _clone(value, copies))
        else:
            assign(copy, name, value if is_private(name) else deepcopy(value))
    return copy


class LocalLink(ObjectRoute):
    """Runs calls in the caller's thread. They are encoded and decoded as for a node."""

    local = True

    def __init__(self, state: State) -> None:
        self._state = state
        self._results: dict[str, tuple[bytes, bytes]] = {}  # Command and result, by key.

    def invoke(self, call: ObjectCall) -> Any:
        try:
            return self._invoke(call)
        except RecursionError:
            if applying.version:
                raise  # The call around this one is repeated.
        return run_deep(partial(self._invoke, call))

    def _invoke(self, call: ObjectCall) -> Any:
        with self._state.lock:
            if call.idempotency_key:
                return outcome(self._once(call))
            return self._run(call)

    def _once(self, call: ObjectCall) -> bytes:
        """Return the result of the first call with an idempotency key."""
        command = call.command()
        if call.idempotency_key not in self._results:
            try:
                result = success(self._apply(call))
            except LOCAL_FAULTS:
                raise
            except Exception as error:
                result = failure(error)
            self._results[call.idempotency_key] = command, result
        first, result = self._results[call.idempotency_key]
        if first != command:
            raise key_reused()
        return result

    def _run(self, call: ObjectCall) -> Any:
        try:
            result = self._apply(call)
        except LOCAL_FAULTS:
            raise
        except Exception as error:
            try:
                outcome(failure(error))
            except Exception as rebuilt:
                raise rebuilt.with_traceback(error.__traceback__) from error.__cause__
            raise
        return outcome(success(result))

    def _apply(self, call: ObjectCall) -> bytes:
        state = self._state
        if state.busy:
            raise RuntimeError("a replicated method must reach its object through self")
        state.busy = True
        try:
            capture(state)
            note_initial_private(state)
            parse = partial(parse_command, call.command(version=call.spec.version))
            result, transaction = run_call(state, state.history.revision + 1, parse(), parse)
            commit(transaction, transaction.changed_drafts())
        finally:
            state.busy = False
        return result

    async def invoke_async(self, call: ObjectCall) -> Any:
        return self.invoke(call)

    def read(self, call: ObjectCall, fresh: bool) -> Any:
        return run_read(self._state, call.name, *call.arguments())

    async def read_async(self, call: ObjectCall, fresh: bool) -> Any:
        return self.read(call, fresh)

    def pause(self, step: Pause) -> None:
        self._state.pause(step)

    async def pause_async(self, step: Pause) -> None:
        await self._state.pause_async(step)
