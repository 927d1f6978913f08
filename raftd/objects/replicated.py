"""Replicated objects: methods marked with `replicated` run on every member, in one order."""

import builtins
import functools
import inspect
import json
import logging
import time
from collections import deque
from collections.abc import Awaitable, Callable
from copy import deepcopy
from typing import Any, Concatenate, Final, ParamSpec, TypeVar
from zlib import crc32

from raftd.state_machine.interface import ApplyContext, Reader, StateMachine

S = TypeVar("S", bound="Replicated")
P = ParamSpec("P")
Propose = Callable[[bytes], bytes | Awaitable[bytes]]

_SLOW_SECONDS: Final = 0.1
_COMPARED_CALLS: Final = 1000
"""How many of the last calls can be compared with another member's."""

_log = logging.getLogger("raftd")


def replicated(method: Callable[Concatenate[S, P], object]) -> Callable[Concatenate[S, P], Any]:
    """Mark a method of a `Replicated` object: a call runs it on every member.

    The call returns the method's result, or raises its exception, once a majority has stored the
    call and this member has run it. With a `raftd.Node` it must be awaited.
    """

    @functools.wraps(method)
    def call(self: S, /, *args: P.args, **kwargs: P.kwargs) -> Any:
        if self._propose is None:
            return method(self, *args, **kwargs)
        seen = [self._node_id, *self._calls[-1][:2]] if self._calls else []
        answer = self._propose(json.dumps([method.__name__, args, kwargs, seen]).encode())
        return _result_later(answer) if inspect.isawaitable(answer) else _result(answer)

    call.is_replicated = True  # type: ignore[attr-defined]
    return call


class MethodFailed(Exception):
    """A replicated method has raised an exception that is not a built-in one."""


class Replicated(StateMachine):
    """An object that all members of a cluster share; the ``state_machine`` of a node.

    ::

        class Account(raftd.Replicated):
            def __init__(self):
                self.balance = 0

            @raftd.replicated
            def withdraw(self, amount):
                if amount > self.balance:
                    raise ValueError("not enough money")
                self.balance -= amount
                return self.balance

    Its state is its attributes, except those whose names begin with ``_``. They, arguments and
    results must be JSON: a tuple becomes a list, and the keys of a dict become strings. Only
    replicated methods may change attributes. A method that raises changes nothing.

    A method must do the same on every member. It may not use clocks, random numbers, files or the
    order of a set: pass such values as arguments. If members differ nevertheless, an error in the
    log of ``raftd`` names the method and the member. A method that takes long delays everything
    else that the node does; a warning names it.

    A new version of the class may have more attributes and methods. It must not change what a
    method does, and the new ones may be called only when all members have it.

    Each call writes the whole state: for more than about a megabyte, write a `raftd.StateMachine`.
    Attributes can be read at any time, in any thread; ``read_barrier`` of the node makes sure that
    they are up to date. Without a node, the methods run locally, as in a unit test.
    """

    name = "object"
    _propose: Propose | None = None
    _node_id = 0

    def __init_subclass__(cls) -> None:
        cls.name = cls.__dict__.get("name", cls.__name__)

    def attach(self, node_id: int, propose: Propose | None) -> None:
        """Have a node run the calls; None: run them locally."""
        self._node_id, self._propose = node_id, propose

    _calls: deque[tuple[int, int, str]]
    """Entry, checksum of the state after it, and method of the last calls."""
    __first: bytes = b""  # The state that ``__init__`` makes.
    __record: bytes  # The state as it is stored.
    __new: dict[str, Any]
    """Attributes that it lacks, because an older version of the class has made it. Members that
    run that version do not know them: they are stored from the first change on."""

    def open(self, reader: Reader) -> None:
        """Load the state."""
        self._calls = deque(maxlen=_COMPARED_CALLS)
        self.__first = self.__first or json.dumps(self.__state()).encode()
        self.__load(reader.get(b"") or self.__first)

    def __state(self) -> dict[str, Any]:
        return {name: value for name, value in sorted(vars(self).items()) if name[0] != "_"}

    def __load(self, record: bytes) -> None:
        self.__record = record
        state = json.loads(record)
        self.__new = {k: v for k, v in json.loads(self.__first).items() if k not in state}
        state |= deepcopy(self.__new)
        for gone in self.__state().keys() - state.keys():
            delattr(self, gone)
        vars(self).update(state)

    def __dump(self) -> bytes:
        state = self.__state().items()
        return json.dumps(
            {k: v for k, v in state if k not in self.__new or v != self.__new[k]}
        ).encode()

    def apply(self, context: ApplyContext, command: bytes) -> bytes:
        """Run one call; return its result, or its exception, and a checksum of the new state."""
        name, args, kwargs, seen = json.loads(command)
        if seen:
            self._compare(*seen)
        # On a copy: other threads never see a half-done call, and one that raises leaves no trace.
        copy = object.__new__(type(self))
        copy.__first, record = self.__first, self.__record
        copy.__load(record)
        started = time.perf_counter()
        try:
            if not hasattr(getattr(type(self), name, None), "is_replicated"):
                raise AttributeError(f"{type(self).__name__} has no replicated method {name!r}")
            answer = [json.dumps(getattr(copy, name)(*args, **kwargs)), ""]
            changed = copy.__dump()
        except (MemoryError, RecursionError):
            raise  # They may concern this member alone.
        except Exception as error:
            answer, changed = [str(error), type(error).__name__], record
        seconds = time.perf_counter() - started
        if seconds > _SLOW_SECONDS:
            _log.warning(
                "%s.%s took %.1f s, in which the node did nothing else; a leader that takes longer "
                "than the election timeout may be replaced",
                type(self).__name__, name, seconds,
            )  # fmt: skip
        if changed != record:
            self.__load(changed)
        context.put(b"", changed)
        checksum = crc32(changed)
        self._calls.append((context.index, checksum, name))
        # The checksum makes members differ in their log digests too, which raftctl compares.
        return json.dumps([*answer, checksum]).encode()

    def _compare(self, node_id: int, index: int, checksum: int) -> None:
        """Compare the state after an entry with another member's."""
        for at, mine, name in self._calls:
            if at == index and mine != checksum:
                _log.error(
                    "%s differs between node %d and node %d after %s (entry %d): the method is not "
                    "deterministic, or this one or an earlier one runs in another version",
                    type(self).__name__, self._node_id, node_id, name, index,
                )  # fmt: skip

    def query(self, reader: Reader, request: bytes) -> bytes:
        """Return the whole state as JSON."""
        return self.__record


def _result(answer: bytes) -> Any:
    text, error, _ = json.loads(answer)
    if not error:
        return json.loads(text)
    kind = getattr(builtins, error, None)
    if isinstance(kind, type) and issubclass(kind, Exception):
        raise kind(text)
    raise MethodFailed(f"{error}: {text}")


async def _result_later(answer: Awaitable[bytes]) -> Any:
    return _result(await answer)
