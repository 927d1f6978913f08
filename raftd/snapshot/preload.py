"""Loads large in-memory state in short steps, so that ``StateMachine.open`` does not block.

A machine takes part by having the attribute ``_raftd_preloader``, as ``kv`` and objects do.
"""

import asyncio
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import ExitStack, asynccontextmanager
from typing import Protocol

from raftd.state_machine.clock import ClusterClock
from raftd.state_machine.interface import StateMachine
from raftd.state_machine.write_buffer import WriteBuffer
from raftd.storage.cluster_settings import ClusterSettings
from raftd.storage.kvstore import KeyValueStore


class Preloader(Protocol):
    """Reads a machine's records ahead of the ``open`` with records of the same epoch."""

    def steps(self, records: WriteBuffer) -> Iterator[None]:
        """Read the records; yield every few milliseconds."""

    def discard(self) -> None:
        """Free the result, if ``open`` has not used it."""


@asynccontextmanager
async def preloaded(
    kv: KeyValueStore, epoch: int, machines: Mapping[str, StateMachine], *others: Preloader
) -> AsyncIterator[None]:
    """Preload the records of ``epoch``, which must not change until the machines are opened.

    Args:
        machines: By name; the default one under the empty name.
        others: For the cluster's own records.
    """
    preloaders: list[tuple[str, Preloader | None]] = [("", other) for other in others]
    preloaders += [(name, getattr(one, "_raftd_preloader", None)) for name, one in machines.items()]
    with ExitStack() as stack:
        for name, preloader in preloaders:
            if preloader is not None:
                stack.callback(preloader.discard)
                records = WriteBuffer(kv, epoch, ClusterSettings(), ClusterClock(kv), name)
                for _ in preloader.steps(records):
                    await asyncio.sleep(0)
        yield
