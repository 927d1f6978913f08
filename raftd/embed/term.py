"""A term in which an embedded node leads."""

import asyncio
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from types import FrameType, TracebackType
from typing import Any, Self

from raftwire._locks._statement import at_end, watched


@dataclass(slots=True)
class _Block:
    """An ``async with term`` that a task is in."""

    task: "asyncio.Task[Any]"
    owner: object
    wrapper: object  # None if a statement has entered the term itself.
    cancelling: int
    cancelled: bool = False


def _owner(caller: FrameType) -> object:
    """Identify the frame or the AsyncExitStack that enters or leaves a block."""
    if not caller.f_code.co_qualname.startswith("AsyncExitStack."):
        return caller
    stack = caller.f_locals["self"]
    return getattr(stack, "_exit_callbacks", stack)  # `pop_all` moves them to another stack.


def _wrapper(caller: FrameType) -> object:
    """Return the first argument of a function that enters or leaves a block, such as ``self``."""
    code = caller.f_code
    return caller.f_locals.get(code.co_varnames[0]) if code.co_argcount else None


class Term(int):
    """The number of a term in which this node leads; larger than all before it.

    The body of ``async with term`` is cancelled when the term ends, and the program continues after
    it. A thread cannot be cancelled: in ``with term`` it must check ``ended``. If the body of
    either raises, the node hands leadership over, so that another member runs the job.

    Attributes:
        ended: A `threading.Event`, set when this node stops leading or resigns.
        failed: Whether the body has raised.
    """

    ended: threading.Event
    failed: bool
    _resign: Callable[["Term", BaseException | None], None]
    _blocks: list[_Block]

    def __new__(cls, number: int, resign: Callable[["Term", BaseException | None], None]) -> Self:
        """Return the term ``number``; ``resign`` is called with it and the job's exception."""
        term = super().__new__(cls, number)
        term.ended, term.failed, term._resign, term._blocks = threading.Event(), False, resign, []
        return term

    def __reduce__(self) -> tuple[Any, ...]:
        return int, (int(self),)

    def resign(self) -> None:
        """End this term and hand leadership over. Returns at once; any thread may call it."""
        self._resign(self, None)

    def end(self) -> None:
        """Stop the job; the node calls this."""
        self.ended.set()
        for block in list(self._blocks):
            with suppress(RuntimeError):  # Its event loop is closed.
                block.task.get_loop().call_soon_threadsafe(self._cancel, block)

    def _cancel(self, block: _Block) -> None:
        if any(each is block for each in self._blocks) and not block.cancelled:
            block.cancelled = True
            block.task.cancel()

    def _leave(self, error: BaseException | None) -> None:
        if isinstance(error, Exception) and not self.failed:
            self.failed = True
            self._resign(self, error)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        self._leave(error)

    async def __aenter__(self) -> Self:
        task = asyncio.current_task()
        assert task is not None
        caller, is_statement = sys._getframe(1), at_end(self, lambda: None) is not None
        wrapper = None if is_statement else _wrapper(caller)
        self._blocks.append(block := _Block(task, _owner(caller), wrapper, task.cancelling()))
        if self.ended.is_set():
            task.get_loop().call_soon(self._cancel, block)
        return self

    def _block_of(self, caller: FrameType) -> _Block:
        """Return the block that ends. Another task may close a generator, a stack or a wrapper."""
        task, owner, blocks = asyncio.current_task(), _owner(caller), self._blocks
        if owned := [each for each in blocks if each.owner is owner]:
            return owned[-1]
        wrapper = _wrapper(caller)
        wrapped = [each for each in blocks if wrapper is not None and each.wrapper is wrapper]
        # Any job may take the term as its argument, so that says less than the task does.
        candidates = blocks if wrapper is self else wrapped or blocks
        if found := [each for each in candidates if each.task is task] or wrapped:
            return found[-1]
        raise RuntimeError(
            f"term {self:d} was not entered here: leave it in the task that has entered it, or"
            " keep it in an AsyncExitStack"
        )

    @watched
    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, _: TracebackType | None
    ) -> bool:
        """Suppress the cancellation that the end of the term has caused, and no other."""
        block = self._block_of(sys._getframe(1))
        self._blocks = [each for each in self._blocks if each is not block]
        self._leave(error)
        # As `asyncio.timeout`: another cancellation at the same time is not swallowed.
        own = block.cancelled and block.task.uncancel() <= block.cancelling
        return own and kind is asyncio.CancelledError
