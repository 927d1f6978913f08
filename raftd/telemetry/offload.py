"""Keeps the log handlers of a program that embeds a node off that node's event loop."""

import asyncio
import contextlib
import contextvars
import io
import logging
import os
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from raftd.telemetry.backlog import DRAIN_SECONDS, Backlog, wait_until_writable

_RECORD_BYTES: Final = 512
"""What a record counts for in the backlog; it is not formatted yet."""

_POLL_SECONDS: Final = 0.005

_logger: Final = logging.getLogger("raftd")

_delivered: Final = contextvars.ContextVar[logging.LogRecord | None]("delivered", default=None)
"""It passes the filter again, and under gevent the thread then sees the node's running loop."""


class Offload(logging.Filter):
    """Until `close`, a thread handles the records that ``raftd`` logs on the running loop.

    Args:
        holds_up_loop: Returns whether the loop may be waiting for the calling thread, whose
            records are then taken too.
    """

    def __init__(self, holds_up_loop: Callable[[], bool] = lambda: False) -> None:
        super().__init__()
        self._holds_up_loop = holds_up_loop
        self._pid = os.getpid()
        self._loop = asyncio.get_running_loop()
        self._backlog = Backlog()
        # A new list, because other threads may be iterating over the old one.
        _logger.filters = [self, *_logger.filters]

    def filter(self, record: logging.LogRecord) -> bool:
        """Take a record from the loop, unless all its handlers only keep it in memory."""
        if record is _delivered.get():
            return True
        if not (self._would_stall_loop() and any(map(_may_block, _handlers_of(record)))):
            return True
        self._backlog.put(partial(contextvars.copy_context().run, _handle, record), _RECORD_BYTES)
        return False

    def _would_stall_loop(self) -> bool:
        with contextlib.suppress(RuntimeError):
            if asyncio.get_running_loop() is self._loop:
                return True
        return os.getpid() == self._pid and self._holds_up_loop()  # A child lacks our thread.

    async def close(self) -> None:
        """End the thread, and wait a short time for the records that it still has."""
        _logger.filters = [each for each in _logger.filters if each is not self]
        self._backlog.close()
        deadline = self._loop.time() + DRAIN_SECONDS
        while not self._backlog.join(0) and self._loop.time() < deadline:  # noqa: ASYNC110
            await asyncio.sleep(_POLL_SECONDS)


def _handlers_of(record: logging.LogRecord) -> Iterator[logging.Handler]:
    """Yield the handlers that `logging` would call."""
    found: list[logging.Handler | None] = []
    logger: logging.Logger | None = _logger
    while logger is not None:
        found += logger.handlers
        logger = logger.parent if logger.propagate else None
    for handler in found or [logging.lastResort]:
        if handler is not None and record.levelno >= handler.level:
            yield handler


def _may_block(handler: logging.Handler) -> bool:
    return not (
        isinstance(handler, logging.NullHandler)
        or isinstance(getattr(handler, "stream", None), io.StringIO)
        or getattr(handler, "baseFilename", None) == os.devnull
    )


def _handle(record: logging.LogRecord) -> None:
    # A write that blocked would hold the handler's lock, which the program needs in order to exit.
    for handler in _handlers_of(record):
        if isinstance(handler, logging.StreamHandler):
            with contextlib.suppress(AttributeError, OSError, ValueError):
                wait_until_writable(handler.stream.fileno())
    _delivered.set(record)
    _logger.handle(record)
