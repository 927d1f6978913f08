"""A replicated queue, whose items can be delivered until they are acknowledged.

No clock is part of the state. Each member records when it applied a delivery, by its own monotonic
clock. A consumer asks its member which deliveries have timed out, and names them in its call. A
member applies a delivery after it was made, so none times out early.
"""

from __future__ import annotations

import math
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, Final, Generic, TypeVar, overload

from raftd.objects.calling.delivery import Delivery as Delivery
from raftd.objects.calling.local import place_of
from raftd.objects.calling.methods import (
    Marker,
    check_timeout,
    iterate,
    listing,
    readonly,
    replicated,
    waiting,
)
from raftd.objects.format.calls import ObjectCall, join
from raftd.objects.format.features import ROWS_VERSION
from raftd.objects.format.tables import DICT, LIST
from raftd.objects.object import Replicated
from raftd.objects.representation import ITEMS_SHOWN, listed, represent
from raftd.objects.state.base import ItemTable, Place, Scope, built_in
from raftd.objects.state.link import IDLE_SECONDS, Pause, Procedure, Read
from raftwire.errors import AdminError, Outcome

if TYPE_CHECKING:
    T = TypeVar("T", default=Any)
else:  # A default would forbid a program's own parameter after this one.
    T = TypeVar("T")

ACK_TIMEOUT: Final = 30.0
"""Seconds after which an item that was not acknowledged is delivered again, by default."""

_PAUSE_SECONDS: Final = 1.0


class QueueEmpty(IndexError):
    """A queue had no item before the timeout."""

    __module__ = "raftd.objects.queue"  # Part of results and digests, so it never changes.


@built_in
class ReplicatedQueue(Replicated, Generic[T], Sequence[T]):
    """A first-in, first-out queue that all members share.

    ::

        delivery = await jobs.take.aio()
        work(delivery.item)
        await jobs.ack.aio(delivery.receipt)

    An item from `take` is delivered again unless it is acknowledged in time, so it is processed at
    least once. An item from `get` is gone at once. The queue is a ``Sequence`` of the items that
    wait for their first delivery.

    Args:
        items: The initial items. They are used only if the cluster has not stored the queue yet.

    Attributes:
        items: The waiting items as a list, oldest first; outside a replicated method a copy.
    """

    items: list[T] = ItemTable(LIST)  # type: ignore[assignment]
    # By receipt: the item and the number of its deliveries.
    _taken: dict[str, list[Any]] = ItemTable(DICT)  # type: ignore[assignment]
    # By receipt: the consumer's timeout in seconds, and how often it was set.
    _timers: dict[str, list[Any]] = ItemTable(DICT, timed=True)  # type: ignore[assignment]

    # Without tuple[()], pyright would infer from the default that no item fits.
    def __init__(self, items: Iterable[T] | tuple[()] = ()) -> None:
        self.items = list(items)
        self._taken, self._timers = {}, {}

    @replicated
    def put(self, item: T) -> None:
        """Append ``item``."""
        self.items.append(item)

    @Marker(cluster_version=ROWS_VERSION, iterable=True)
    def put_many(self, items: Iterable[T]) -> None:
        """Append several items in one call."""
        self.items.extend(items)

    @Marker(frees_space=True)
    def _get(self) -> T:
        return self.items.pop(0)

    @waiting(_get, returns="T")
    def get(self, timeout: float | None = 0) -> Callable[[ObjectCall], Procedure[T]]:
        """Remove the oldest item, and return it. If the caller dies then, the item is lost.

        Args:
            timeout: Seconds to wait for an item; None: without limit. With an idempotency key it
                must be 0.

        Raises:
            IndexError: There is none; after waiting, it is a `QueueEmpty`.
        """

        def attempt(call: ObjectCall, overdue: list[Any]) -> Procedure[list[T]]:
            try:
                return [(yield call)]
            except IndexError:
                if timeout == 0:
                    raise
                return []

        return lambda call: self._wait(call, attempt, timeout, redeliver=False)

    @Marker(cluster_version=ROWS_VERSION, frees_space=True)
    def _take(self, ack_timeout: float = ACK_TIMEOUT, overdue: Any = ()) -> list[Any]:
        """Deliver an overdue item, or else the oldest; return the fields of its `Delivery`."""
        check_timeout(ack_timeout)
        for receipt, count in overdue:
            # It may have been acknowledged or extended since the consumer saw it.
            if receipt in self._timers and self._timers[receipt][1] == count:
                del self._timers[receipt]
                item, attempts = self._taken.pop(receipt)
                break
        else:
            if not self.items:
                return []
            item, attempts = self.items.pop(0), 0
        assert isinstance(self._raftd, Scope)
        receipt = self._raftd.unique_id()
        self._taken[receipt] = [item, attempts + 1]
        self._timers[receipt] = [ack_timeout, 0]
        return [item, receipt, attempts + 1]

    @waiting(None, returns="Delivery[T]")
    def take(
        self, timeout: float | None = None, *, ack_timeout: float = ACK_TIMEOUT
    ) -> Callable[[ObjectCall], Procedure[Delivery[T]]]:
        """Wait for an item, which stays in the queue until `ack`. Overdue items come first.

        It accepts no idempotency key: an item whose delivery is lost is delivered again.

        Args:
            timeout: Seconds to wait for an item; None: without limit.
            ack_timeout: Seconds after which the item is delivered again.

        Raises:
            QueueEmpty: There was none within ``timeout``.
        """
        check_timeout(ack_timeout)

        def attempt(call: ObjectCall, overdue: list[Any]) -> Procedure[list[Delivery[T]]]:
            if call.idempotency_key:
                raise ValueError("take() has no idempotency key: a lost delivery is repeated")
            spec = ReplicatedQueue._take._raftd_spec
            path = call.name.rpartition(".")[0]
            try:
                fields = yield ObjectCall(
                    spec, path, (ack_timeout, overdue), {}, timeout=call.timeout
                )
            except AdminError as error:
                if error.outcome is not Outcome.UNKNOWN or call.timeout != math.inf:
                    raise
                return []  # If an item was taken, it is delivered again.
            return [Delivery(*fields)] if fields else []

        return lambda call: self._wait(call, attempt, timeout, redeliver=True)

    def _wait(
        self,
        call: ObjectCall,
        attempt: Callable[[ObjectCall, list[Any]], Procedure[list[Any]]],
        timeout: float | None,
        *,
        redeliver: bool,
    ) -> Procedure[Any]:
        """Make attempts whenever the queue seems to have an item, until one succeeds."""
        if timeout == 0 and not redeliver:
            return (yield from attempt(call, []))[0]
        if timeout is not None and not timeout >= 0:
            raise ValueError(f"a timeout is None or a number of seconds, not {timeout!r}")
        if call.idempotency_key and not redeliver:
            raise ValueError("get() with an idempotency key cannot wait: it has one result")
        state, path = place_of(self)
        deadline = time.monotonic() + (math.inf if timeout is None else timeout)
        own_timeout, checked = call.timeout, time.monotonic()
        while True:
            left = deadline - time.monotonic()
            # A loss of quorum ends the wait no earlier than an empty queue would.
            call.timeout = own_timeout or max(left, state.link.timeout)
            poll = ObjectCall(ReplicatedQueue._look._raftd_spec, path, (), {}, timeout=call.timeout)
            if fresh := left <= 0 or time.monotonic() - checked > IDLE_SECONDS:
                checked = time.monotonic()
            revision, waiting_items, overdue, due_in = yield Read(poll, fresh)
            if waiting_items or (redeliver and overdue):
                if found := (yield from attempt(call, overdue)):
                    return found[0]
                # Another consumer took the item, and this member has applied its call by now.
                continue
            if left <= 0:
                raise QueueEmpty(f"the queue had no item within {timeout:g} s")
            yield Pause(revision, min(left, due_in if redeliver else left, _PAUSE_SECONDS))

    # Clients send this name.
    @readonly
    def _look(self) -> list[Any]:
        """Return the revision, the size, overdue deliveries, and the seconds to the next one."""
        assert isinstance(self._raftd, Place)
        state, path = self._raftd
        table = state.tables.get(join(path, "_timers"))
        overdue, due_in = [], _PAUSE_SECONDS
        if table is not None and table.timers is not None:
            receipts, due_in = table.timers.overdue(_PAUSE_SECONDS)
            overdue = [[receipt, self._timers[receipt][1]] for receipt in receipts]
        return [state.history.revision, len(self.items), overdue, due_in]

    @Marker(cluster_version=ROWS_VERSION, frees_space=True)
    def ack(self, receipt: str) -> bool:
        """Remove a delivered item permanently.

        Returns:
            False if it was acknowledged before, or has been delivered again since.
        """
        _check_receipt(receipt)
        self._timers.pop(receipt, None)
        return self._taken.pop(receipt, None) is not None

    @Marker(cluster_version=ROWS_VERSION)
    def extend(self, receipt: str, ack_timeout: float = ACK_TIMEOUT) -> bool:
        """Give the consumer ``ack_timeout`` seconds from now; return as `ack` does."""
        check_timeout(ack_timeout)
        return self._set_timer(receipt, ack_timeout)

    @Marker(cluster_version=ROWS_VERSION)
    def release(self, receipt: str, delay: float = 0) -> bool:
        """Deliver an item again after ``delay`` seconds; return as `ack` does."""
        if delay != 0:
            check_timeout(delay)
        return self._set_timer(receipt, delay)

    def _set_timer(self, receipt: str, seconds: float) -> bool:
        _check_receipt(receipt)
        if receipt not in self._timers:
            return False
        self._timers[receipt] = [seconds, self._timers[receipt][1] + 1]
        return True

    @readonly
    def size(self) -> int:
        """Return the number of items that wait for their first delivery."""
        return len(self.items)

    @readonly
    def unacknowledged(self) -> int:
        """Return the number of items that were delivered and not acknowledged."""
        return len(self._taken)

    @listing("items")
    def copy(self) -> list[T]:
        """Return the items that wait for their first delivery."""
        return self.items.copy()

    @readonly
    def _item(self, index: int) -> T:
        return self.items[index]

    @readonly
    def _slice(self, start: int | None, stop: int | None, step: int | None) -> list[T]:
        return self.items[start:stop:step]

    @overload
    def __getitem__(self, index: int) -> T: ...
    @overload
    def __getitem__(self, index: slice) -> list[T]: ...
    def __getitem__(self, index: int | slice) -> T | list[T]:
        if isinstance(index, slice):  # A client can send only JSON.
            return self._slice(index.start, index.stop, index.step)
        return self._item(index)

    def __reversed__(self) -> Iterator[T]:
        items: list[T] = ReplicatedQueue.copy(self)
        return iter(items[::-1])

    def __iter__(self) -> Iterator[T]:
        return iterate(self, "values", ReplicatedQueue.copy)

    def __len__(self) -> int:
        return ReplicatedQueue.size(self)

    def index(self, value: Any, start: int = 0, stop: int = sys.maxsize) -> int:
        """Return the position of the first waiting item that equals ``value``; else ValueError."""
        items: list[T] = ReplicatedQueue.copy(self)
        return items.index(value, start, stop)

    @readonly
    def _repr_items(self) -> list[Any]:
        return [self.items[:ITEMS_SHOWN], len(self.items)]

    def __repr__(self) -> str:
        return represent(
            self._repr_items, lambda found: listed("[]", [*map(repr, found[0])], found[1])
        )


def _check_receipt(receipt: object) -> None:
    if not isinstance(receipt, str):
        raise TypeError("pass the receipt of the delivery: delivery.receipt")
