"""Unexpected errors in work for a client, also after that client has gone."""

import asyncio
from typing import Final, TypeGuard

from raft import InvariantViolation
from raftd.consensus.loop import RaftLoop
from raftd.state_machine.applier import ApplyError
from raftd.state_machine.interface import MachineError
from raftd.storage.kvstore import StoreClosed, StoreError

_FATAL: Final = (StoreError, InvariantViolation, MachineError, ApplyError)


def is_fatal(error: object) -> TypeGuard[Exception]:
    """Return whether the node must stop after this error, wherever it was raised."""
    return isinstance(error, _FATAL) and not isinstance(error, StoreClosed)


def contain(node: RaftLoop, error: BaseException) -> None:
    """Report an unexpected error, and stop the node if it means that its data is damaged."""
    # Requests that share a task all get the same exception from it.
    if "_raftd_reported" not in vars(error):
        vars(error)["_raftd_reported"] = True
        context = {"message": "a request of a client failed", "exception": error}
        node.loop.call_exception_handler(context)
    # Not left to that handler: an embedded node shares it with its program.
    if is_fatal(error):
        node.fail(error)


async def result_of[T](node: RaftLoop, future: asyncio.Future[T], expected: type[Exception]) -> T:
    """Like ``asyncio.shield``, for a future that may fail with ``expected`` in normal operation.

    After a cancellation, ``shield`` reports any exception of the future to the event loop's
    handler. This ignores the expected ones, and passes the others to `contain`.
    """

    def ended(_: object) -> None:
        error = None if future.cancelled() else future.exception()
        if error is not None and not isinstance(error, expected):
            contain(node, error)

    if not future.done():
        try:
            await asyncio.wait({future})
        except asyncio.CancelledError:
            future.add_done_callback(ended)
            raise
    return future.result()
