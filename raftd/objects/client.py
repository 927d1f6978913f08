"""Calls to replicated objects from processes that run no node."""

import asyncio
import os
import time
from typing import Any, Final, Self, TypeVar

from raftd.objects.apply.machine import machine_of
from raftd.objects.apply.queries import CHUNK, READ
from raftd.objects.calling.local import capture
from raftd.objects.calling.methods import check_timeout
from raftd.objects.calling.retries import Retries, batch_forgotten, ignoring_refusal, result_of
from raftd.objects.format.batch import EMPTY_BATCH
from raftd.objects.format.calls import ObjectCall, join, outcome
from raftd.objects.format.tables import DICT
from raftd.objects.state.base import BUILT_IN, Place, Stateful, layout
from raftd.objects.state.link import CALL_TIMEOUT, ObjectRoute, Pause
from raftd.objects.state.runner import ATTRIBUTE
from raftd.objects.state.views import FrozenItems, FrozenList
from raftwire import AsyncClient, Client, admin
from raftwire.errors import AdminError, Code
from raftwire.proto.admin_pb2 import OutcomeReply

R = TypeVar("R", bound=Stateful)

_POLL_SECONDS: Final = 0.05
"""Polling interval of a client that waits for a change."""

_REMOTE_CLASSES: Final[dict[type[Stateful], type[Stateful]]] = {}


class ObjectClient:
    """A client of the replicated objects of a node in another process.

    ::

        client = raftd.ObjectClient("node.sock")
        shop = client.connect(Shop())
        shop.order("tea")
        await shop.order.aio("tea")

    The object has the same methods and types as in the node's process. Reads of its attributes and
    read-only methods are linearizable. Their results travel as JSON, so a tuple arrives as a list.
    Calls and reads are retried while the node restarts. Threads and event loops may share a client,
    and it may be used after ``fork()``.

    Args:
        sockets: The ``admin_socket`` of one or more members.
        call_timeout: Seconds for which a call is retried, unless it has its own timeout.

    Attributes:
        admin: A `raftwire.Client` of the same sockets, for ``kv``, locks and administration.
    """

    def __init__(
        self, *sockets: str | os.PathLike[str], call_timeout: float = CALL_TIMEOUT
    ) -> None:
        check_timeout(call_timeout)
        self.admin = Client(*sockets, timeout=min(call_timeout, 3600))
        self._timeout = call_timeout
        self._closed = False
        # These clients do not retry, because `Retries` does.
        self._blocking = Client(*sockets, retries=False)
        self._by_loop: dict[asyncio.AbstractEventLoop, AsyncClient] = {}

    def connect(self, target: R, name: str | None = None) -> R:
        """Make ``target`` a proxy of the node's object, and return it. Nothing is sent yet.

        Args:
            target: An object of the same class as the node's. Its own state is not used.
            name: The object's key in the node's ``objects``; by default the object is the node's
                ``state_machine``.

        Raises:
            ValueError: The object belongs to a node or a client already.
        """
        machine = machine_of(target)
        state = machine.state
        if not state.link.local:
            raise ValueError(f"this {type(target).__name__} belongs to a node or client already")
        capture(state)
        state.link = _ClientLink(self, name or machine.name)
        for instance in state.objects.values():
            object.__setattr__(instance, "__class__", _remote_class(type(instance)))
        return target

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    def close(self) -> None:
        """Close the connections. Waits end, and further calls raise."""
        self._closed = True
        self.disconnect()

    def disconnect(self) -> None:
        """Close the connections; the next call connects again."""
        self.admin.close()
        self._blocking.close()
        while self._by_loop:
            loop, client = self._by_loop.popitem()
            if loop.is_running():
                asyncio.run_coroutine_threadsafe(client.aclose(), loop)

    async def aclose(self) -> None:
        """Close the connections from an event loop."""
        client = self._by_loop.pop(asyncio.get_running_loop(), None)
        self.close()
        if client is not None:
            await client.aclose()

    def _asynchronous(self) -> AsyncClient:
        loop = asyncio.get_running_loop()
        if loop not in self._by_loop:
            for other in list(self._by_loop):
                if other.is_closed():
                    self._by_loop.pop(other, None)
            self._by_loop[loop] = AsyncClient.like(self._blocking)
        return self._by_loop[loop]


class _ClientLink(ObjectRoute):
    remote = True

    def __init__(self, client: ObjectClient, name: str) -> None:
        self._client = client
        self._name = name
        self.timeout = client._timeout

    @property
    def closed(self) -> bool:
        return self._client._closed

    def _request(self, call: admin.Call[Any]) -> admin.Call[bytes]:
        if self.closed:
            raise AdminError(Code.CANCELLED, "the client is closed")
        return call.for_machine(self._name).returning(lambda reply: reply.result)

    def _proposal(self, retries: Retries) -> admin.Call[Any]:
        return self._request(admin.propose(retries.command(), retries.key, timeout=retries.seconds))

    def _query(self, request: bytes, fresh: bool, retries: Retries) -> admin.Call[bytes]:
        # Only the first chunk needs a linearizable read; the others continue its answer.
        confirm = fresh and not request.startswith(CHUNK)
        consistency: admin.Consistency = "linearizable" if confirm else "stale"
        return self._request(admin.query(request, consistency, timeout=retries.seconds))

    def _empty_batch(self, retries: Retries) -> admin.Call[bytes]:
        return self._request(admin.propose(EMPTY_BATCH, retries.batch_key, timeout=retries.seconds))

    def invoke(self, call: ObjectCall) -> Any:
        retries, send = Retries(call, self.timeout), self._client._blocking.call
        while True:
            try:
                results = []
                if retries.batch_key:
                    with ignoring_refusal():
                        send(self._empty_batch(retries))
                    results = _settle_batch(retries, send(_lookup(retries)))
                (result,) = results or [send(self._proposal(retries))]
            except AdminError as error:
                time.sleep(retries.after(error))
            else:
                return result_of(result)

    async def invoke_async(self, call: ObjectCall) -> Any:
        retries = Retries(call, self.timeout)
        while True:
            try:
                results, send = [], self._client._asynchronous().call
                if retries.batch_key:
                    with ignoring_refusal():
                        await send(self._empty_batch(retries))
                    results = _settle_batch(retries, await send(_lookup(retries)))
                (result,) = results or [await send(self._proposal(retries))]
            except AdminError as error:
                await asyncio.sleep(retries.after(error))
            else:
                return result_of(result)

    def read(self, call: ObjectCall, fresh: bool) -> Any:
        retries, answer = Retries(call, self.timeout), _Answer(call)
        while answer.request:
            try:
                answer.add(self._client._blocking.call(self._query(answer.request, fresh, retries)))
            except AdminError as error:
                time.sleep(retries.after(answer.restart(error)))
        return answer.value()

    async def read_async(self, call: ObjectCall, fresh: bool) -> Any:
        retries, answer = Retries(call, self.timeout), _Answer(call)
        while answer.request:
            try:
                request = self._query(answer.request, fresh, retries)
                answer.add(await self._client._asynchronous().call(request))
            except AdminError as error:
                await asyncio.sleep(retries.after(answer.restart(error)))
        return answer.value()

    def pause(self, step: Pause) -> None:
        time.sleep(min(step.seconds, _POLL_SECONDS))

    async def pause_async(self, step: Pause) -> None:
        await asyncio.sleep(min(step.seconds, _POLL_SECONDS))


def _lookup(retries: Retries) -> admin.Call[OutcomeReply]:
    return admin.outcome(retries.batch_key, timeout=retries.seconds)


def _settle_batch(retries: Retries, reply: OutcomeReply) -> list[bytes | None]:
    if reply.state not in ("applied", "refused"):
        raise batch_forgotten()
    return retries.settle_batch(reply.result, applied=reply.state == "applied")


class _Answer:
    """The answer to a read, which comes in chunks if it is long.

    Attributes:
        request: The next query; empty when the answer is complete.
    """

    def __init__(self, call: ObjectCall) -> None:
        self.request = self._first = READ + call.command()
        self._chunks: list[bytes] = []

    def add(self, result: bytes) -> None:
        self.request = b""
        if result.startswith(CHUNK):
            request, _, result = result.partition(b"\n")
            self.request = b"" if request == CHUNK else request
        elif not result.startswith(b"["):
            raise AdminError(Code.UNSUPPORTED, "this node's raftd is too old for an ObjectClient")
        self._chunks.append(result)

    def restart(self, error: AdminError) -> AdminError:
        """Begin again after ``error``, and return it."""
        self.request, self._chunks = self._first, []
        error.retryable = error.retryable or error.details.get("reason") == "expired"
        return error

    def value(self) -> Any:
        return outcome(b"".join(self._chunks))


def _remote_class(kind: type[Stateful]) -> type[Stateful]:
    """Return a subclass whose attributes are read from the node."""
    if kind not in _REMOTE_CLASSES:
        _REMOTE_CLASSES[kind] = _make_remote_class(kind)
    return _REMOTE_CLASSES[kind]


def _make_remote_class(kind: type[Stateful]) -> type[Stateful]:

    def get(instance: Stateful, name: str) -> Any:
        place = object.__getattribute__(instance, "_raftd")
        if name[:1] == "_" or join(place.path, name) in place.state.objects:
            return object.__getattribute__(instance, name)
        is_state = name in layout(kind).item_tables or place.state.row(join(place.path, name))
        if hasattr(kind, name) and not is_state:
            return object.__getattribute__(instance, name)
        marker, value = place.state.link.read(ObjectCall(ATTRIBUTE, place.path, (name,), {}), True)
        if marker:
            child: Stateful = object.__new__(_remote_class(BUILT_IN[marker.encode()]))
            vars(child)["_raftd"] = Place(place.state, join(place.path, name))
            return child
        declared = layout(kind).item_tables.get(name)
        if declared is not None and declared.accepts(value):
            return FrozenItems(value) if declared.marker == DICT else FrozenList(value)
        return value

    def missing(instance: Stateful, name: str) -> Any:
        raise AttributeError(f"the node's {kind.__name__} has no attribute {name!r}")

    namespace = {
        "__getattribute__": get,
        "__getattr__": missing,
        "__slots__": (),
        "__module__": kind.__module__,
        "__qualname__": kind.__qualname__,
    }
    return type(kind)(kind.__name__, (kind,), namespace)  # type: ignore[misc, no-any-return]
