"""Keeps the program's log handlers off the threads that a node's event loop may be waiting for."""

import contextvars
import logging
import os
from functools import partial
from typing import Any

from raftd.embed.object_link import NodeLink
from raftd.objects.format.features import applying
from raftd.telemetry.offload import _RECORD_BYTES, Offload, _handle, _handlers_of, _may_block


class ObjectOffload(Offload):
    """Also takes the warnings of reads, setters and calls that run in other threads.

    A thread that logs an object holds the handler's lock while it waits for that of the object.
    """

    def __init__(self, links: list[NodeLink]) -> None:
        self._pid = os.getpid()  # A forked child lacks the thread.
        self._locks: list[Any] = [
            lock for link in links for lock in (link._state.lock, link._state.trace_lock)
        ]
        super().__init__()

    def filter(self, record: logging.LogRecord) -> bool:
        if not (self._holds_up_node() and any(map(_may_block, _handlers_of(record)))):
            return super().filter(record)
        self._backlog.put(partial(contextvars.copy_context().run, _handle, record), _RECORD_BYTES)
        return False

    def _holds_up_node(self) -> bool:
        return os.getpid() == self._pid and (
            applying.features.in_entry or any(lock._is_owned() for lock in self._locks)
        )
