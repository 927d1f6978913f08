"""A term in which an embedded node leads."""

import asyncio
from types import TracebackType
from typing import Any, Self


class Term(int):
    """The number of a term in which this node leads; larger than all before it.

    The body of ``async with term`` is cancelled when this node stops leading, and the program
    continues after it.
    """

    _node: Any
    _watch: "asyncio.Task[None]"

    def __new__(cls, number: int, node: Any) -> Self:
        """Return the term ``number`` of ``node``."""
        term = super().__new__(cls, number)
        term._node = node
        return term

    async def __aenter__(self) -> Self:
        task = asyncio.current_task()
        assert task is not None
        self._task, self._ended = task, False
        self._watch = asyncio.create_task(self._until_it_ends(), name=f"raftd term {self:d}")
        return self

    async def _until_it_ends(self) -> None:
        try:
            await self._node.wait_for(lambda: not self._node.leads_in(self))
        finally:
            if not self._watch.cancelling():
                self._ended = True
                self._task.cancel()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, _: TracebackType | None
    ) -> bool:
        """Suppress the cancellation that the end of leadership has caused, and no other."""
        self._watch.cancel()
        if self._ended:
            # As `asyncio.timeout`: another cancellation at the same time is not swallowed.
            return self._task.uncancel() == 0 and kind is asyncio.CancelledError
        return False
