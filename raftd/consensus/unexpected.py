"""Unexpected errors in work for a client, also after that client has gone."""

import asyncio
from dataclasses import dataclass
from typing import Any, Final, TypeGuard

from raft import InvariantViolation
from raftd.consensus.loop import RaftLoop
from raftd.state_machine.applier import ApplyError
from raftd.state_machine.interface import MachineError
from raftd.storage.kvstore import StoreClosed, StoreError

_FATAL: Final = (StoreError, InvariantViolation, MachineError, ApplyError)
_REPORTED: Final = "_raftd_reported"
"""Marks the exception of shared work, which each request that waits for it raises again."""


def is_fatal(error: object) -> TypeGuard[Exception]:
    """Return whether the node must stop after this error, wherever it was raised."""
    return isinstance(error, _FATAL) and not isinstance(error, StoreClosed)


def contain(node: RaftLoop, error: BaseException) -> None:
    """Report an unexpected error, and stop the node if it means that its data is damaged."""
    if _REPORTED not in vars(error):
        context = {"message": "a request of a client failed", "exception": error}
        node.loop.call_exception_handler(context)
    # Not left to that handler: an embedded node shares it with its program.
    if is_fatal(error):
        node.fail(error)


async def result_of[T](node: RaftLoop, future: asyncio.Future[T], expected: type[Exception]) -> T:
    """Wait for a future that goes on if its waiters are cancelled.

    It may fail with ``expected`` in normal operation, which ``asyncio.shield`` would report after a
    cancellation. Any other failure goes to `contain`, whether someone still waits or not.
    """
    if not future.done():
        check = _CheckFailure(node, expected)
        future.remove_done_callback(check)  # Or each waiter would leave one behind.
        future.add_done_callback(check)
        await asyncio.wait({future})
    return future.result()


@dataclass(frozen=True)
class _CheckFailure:
    """The done callback of `result_of`; those of all waiters are equal."""

    node: RaftLoop
    expected: type[Exception]

    def __call__(self, future: asyncio.Future[Any]) -> None:
        error = None if future.cancelled() else future.exception()
        if error is not None and not isinstance(error, self.expected):
            contain(self.node, error)
            vars(error)[_REPORTED] = True
