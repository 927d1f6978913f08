"""Calls to replicated objects from processes that run no node."""

import asyncio
import os
import time
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any, Final, Self, TypeVar

from raftd.objects.apply.machine import machine_of, start_refusal
from raftd.objects.apply.queries import ASK_AGAIN, CHUNK, READ
from raftd.objects.calling.local import capture, place_of
from raftd.objects.calling.methods import check_timeout
from raftd.objects.calling.node_client import NodeClient
from raftd.objects.calling.retries import Retries, Steps, result_of, send_call
from raftd.objects.format import classes
from raftd.objects.format.batch import EMPTY_BATCH, batch_needing
from raftd.objects.format.calls import ObjectCall, checksum_in, outcome, schemas_id_in
from raftd.objects.format.codec import parse_text, text_of
from raftd.objects.format.encoded import dataclass_fields
from raftd.objects.format.features import ROWS_VERSION, features_at
from raftd.objects.format.schemas import Schema, conflict, for_new_instances
from raftd.objects.proxy import RemoteRoute, make_proxies
from raftd.objects.state.base import Stateful
from raftd.objects.state.link import CALL_TIMEOUT, Pause
from raftd.objects.state.runner import NODE, SCHEMAS
from raftwire import AsyncClient, Client, admin
from raftwire.errors import AdminError, Code
from raftwire.steps import run_steps, run_steps_async

R = TypeVar("R", bound=Stateful)

_POLL_SECONDS: Final = 0.05
"""Polling interval of a client that waits for a change."""

_CHECK_SECONDS: Final = 1.0
"""How long a starting `SharedNode` waits for the schemas; after that its first use fetches them."""

_Step = admin.Call[Any] | float
"""A request, or seconds to wait."""

_Schemas = Mapping[str, Schema]


class ObjectClient:
    """A client of the replicated objects of a node in another process.

    ::

        client = raftd.ObjectClient("node.sock")
        shop = client.connect(Shop(), "shop")
        await shop.order.aio("tea")

    The object has the same methods and types as in the node's process. Reads of its attributes and
    read-only methods are linearizable; their results must be storable. Calls and reads are retried
    while the node restarts. Threads and event loops may share a client, and it may be used after
    ``fork()``.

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
        self.admin: Client = NodeClient(*sockets, timeout=min(call_timeout, 3600))
        self._timeout = call_timeout
        self._closed = False
        # These clients do not retry, because `Retries` does.
        self._blocking = NodeClient(*sockets, retries=False)
        self._asynchronous = AsyncClient.like(self._blocking)
        self._nodes = len(sockets)
        self._expects_node = True  # False for a `SharedNode` outside of start() and close().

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
        make_proxies(state)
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
        self._asynchronous._close_pools()

    async def aclose(self) -> None:
        """Close the connections from an event loop."""
        self.close()
        await self._asynchronous.aclose()


def check_classes(proxies: Iterable[Stateful]) -> None:
    """Hold the classes of this process to the recorded schemas, as a starting node does.

    Raises:
        CannotApply: One has a change that is refused. Calls and reads then raise it too.
    """
    links = [place_of(each).state.link for each in proxies]
    own = [link for link in links if isinstance(link, _ClientLink)]
    for link in own:
        link.must_check = True
    retries = Retries(ObjectCall(SCHEMAS, "", (), {}), _CHECK_SECONDS)
    for link in own:
        if time.monotonic() >= retries.deadline:
            break
        with suppress(AdminError):  # The running node may lack a new object.
            run_steps(link.check_classes(retries), link._perform_step)


class _ClientLink(RemoteRoute):
    def __init__(self, client: ObjectClient, name: str) -> None:
        super().__init__()
        self._client = client
        self._name = name
        self.timeout = client._timeout
        self._node_id = self._cluster_version = 0  # Known from the first call on.
        self._seen: tuple[int, ...] = ()  # See `Command.seen`.
        self._schemas: tuple[str, _Schemas] = "", {}  # The last that were fetched, and their id.
        self.must_check = False  # See `check_classes`.

    @property
    def closed(self) -> bool:
        return self._client._closed

    @property
    def expects_node(self) -> bool:
        return self._client._expects_node and not self.closed

    def _perform_step(self, step: _Step) -> Any:
        if isinstance(step, float):
            return time.sleep(step)
        return self._client._blocking.call(step)

    async def _perform_step_async(self, step: _Step) -> Any:
        if isinstance(step, float):
            return await asyncio.sleep(step)
        return await self._client._asynchronous.call(step)

    def _request(self, call: admin.Call[Any]) -> admin.Call[Any]:
        if self.closed:
            raise AdminError(Code.CANCELLED, "the client is closed")
        return call.for_machine(self._name).returning(lambda reply: reply)

    def check_classes(self, retries: Retries) -> Steps[None]:
        try:
            _, recorded = yield from self._fetch_schemas(False, retries)
        except AttributeError:
            recorded = {}  # A node of 0.3.0 has none.
        for name, schema in recorded.items():
            form = classes.BY_NAME.get(name)
            if form and form.schema and (why := conflict(name, schema, form.schema)):
                raise start_refusal(self._name, why)
        self.must_check = False

    # --- calls --------------------------------------------------------------------------------

    def invoke(self, call: ObjectCall) -> Any:
        return result_of(*run_steps(self._call(call), self._perform_step))

    async def invoke_async(self, call: ObjectCall) -> Any:
        return result_of(*await run_steps_async(self._call(call), self._perform_step_async))

    def _call(self, call: ObjectCall) -> Steps[tuple[bytes | None, _Schemas]]:
        retries = Retries(call, self.timeout, (1, *self._seen))
        result = yield from send_call(retries, self)
        while True:
            try:
                return result, (yield from self._schemas_for(result or b"", retries))
            except AdminError as error:
                retries.note_answer()
                yield from self.back_off(retries, error)

    def prepare_call(self, retries: Retries) -> Steps[int]:
        if self.must_check:
            yield from self.check_classes(retries)
        call, known = retries.call, features_at(self._cluster_version)
        is_outdated = (call.has_escapes and not known.utf8_text) or (
            call.has_notes and not known.records_schemas
        )
        if not self._cluster_version or is_outdated:
            answer = yield from self._ask(ObjectCall(NODE, "", (), {}), True, retries)
            try:
                node_id, version = outcome(answer)
            except AttributeError:
                node_id, version = 0, ROWS_VERSION  # A node of 0.2.0 does not tell.
            self._node_id = node_id if self._client._nodes == 1 else 0
            self._cluster_version = max(version, ROWS_VERSION)
        return self._cluster_version

    def send(self, retries: Retries, command: bytes) -> Steps[bytes | None]:
        proposal = admin.propose(command, retries.key, timeout=retries.seconds)
        # A node would take a field that it lacks for an attribute. The command cannot name the
        # fields itself, since its idempotency key holds only for the same bytes.
        if fields := dataclass_fields(retries.call.args) | dataclass_fields(retries.call.kwargs):
            proposal.request.propose.prerequisite = batch_needing(fields)
        reply = yield self._request(proposal)
        result: bytes = reply.result
        if (checksum := checksum_in(result)) is not None:
            self._seen = self._node_id, reply.index, checksum
        return result

    def send_empty_batch(self, retries: Retries) -> Steps[object]:
        proposal = admin.propose(EMPTY_BATCH, retries.batch_key, timeout=retries.seconds)
        return (yield self._request(proposal))

    def look_up_batch(self, retries: Retries) -> Steps[tuple[bytes | None, bool] | None]:
        reply = yield admin.outcome(retries.batch_key, timeout=retries.seconds)
        is_known = reply.state in ("applied", "refused")
        return (reply.result, reply.state == "applied") if is_known else None

    def back_off(self, retries: Retries, error: AdminError) -> Steps[object]:
        if error.code == Code.OUTVOTED and self._client._nodes != 1:
            error.retryable = True  # The next attempt goes to another member.
        # No repair brings a removed node back, so a watch must end if there are only those.
        retries.non_members = retries.non_members + 1 if error.code == Code.NOT_MEMBER else 0
        error.retryable |= 0 < retries.non_members < self._client._nodes
        return (yield float(retries.after(error)))

    # --- reads --------------------------------------------------------------------------------

    def read(self, call: ObjectCall, fresh: bool) -> Any:
        return outcome(*run_steps(self._read(call, fresh), self._perform_step))

    async def read_async(self, call: ObjectCall, fresh: bool) -> Any:
        return outcome(*await run_steps_async(self._read(call, fresh), self._perform_step_async))

    def read_once(self, call: ObjectCall) -> Any:
        steps = self._attempt_read(call, True, Retries(call, self.timeout))
        return outcome(*run_steps(steps, self._perform_step))

    def _read(self, call: ObjectCall, fresh: bool) -> Steps[tuple[bytes, _Schemas]]:
        retries = Retries(call, self.timeout)
        while True:
            try:
                return (yield from self._attempt_read(call, fresh, retries))
            except AdminError as error:
                yield from self.back_off(retries, error)

    def _attempt_read(
        self, call: ObjectCall, fresh: bool, retries: Retries
    ) -> Steps[tuple[bytes, _Schemas]]:
        if self.must_check:
            yield from self.check_classes(retries)
        answer = yield from self._ask(call, fresh, retries)
        # Stored values come with all fields, so one that lacks some was made by the read.
        return answer, for_new_instances((yield from self._schemas_for(answer, retries)))

    def _schemas_for(self, answer: bytes, retries: Retries) -> Steps[_Schemas]:
        """Return the schemas with which an answer was written, or later ones."""
        if not (wanted := schemas_id_in(answer)):
            return {}
        known, schemas = self._schemas
        # A stale read needs no quorum, but may reach a member that lags.
        for fresh in (False, True):
            if known != wanted:
                known, schemas = yield from self._fetch_schemas(fresh, retries)
        return schemas

    def _fetch_schemas(self, fresh: bool, retries: Retries) -> Steps[tuple[str, _Schemas]]:
        answer = yield from self._ask(ObjectCall(SCHEMAS, "", (), {}), fresh, retries)
        known, texts = outcome(answer)
        schemas = {name: Schema.parse(text, (text_of, parse_text)) for name, text in texts.items()}
        self._schemas = known, schemas
        return known, schemas

    def _ask(self, call: ObjectCall, fresh: bool, retries: Retries) -> Steps[bytes]:
        """Make one attempt at a read, whose answer comes in chunks if it is long."""
        request, chunks = READ + call.command(), list[bytes]()
        # Only the first chunk needs a linearizable read; the others continue its answer.
        consistency: admin.Consistency = "linearizable" if fresh else "stale"
        while request:
            try:
                query = admin.query(request, consistency, timeout=retries.seconds)
                result = (yield self._request(query)).result
            except AdminError as error:
                error.retryable = error.retryable or error.details.get("reason") == ASK_AGAIN
                raise
            request, consistency = b"", "stale"
            if result.startswith(CHUNK):
                header, _, result = result.partition(b"\n")
                request = b"" if header == CHUNK else header
            elif not result.startswith(b"["):
                raise AdminError(
                    Code.UNSUPPORTED, "this node's raftd is too old for an ObjectClient"
                )
            chunks.append(result)
        return b"".join(chunks)

    def pause(self, step: Pause) -> None:
        time.sleep(min(step.seconds, _POLL_SECONDS))

    async def pause_async(self, step: Pause) -> None:
        await asyncio.sleep(min(step.seconds, _POLL_SECONDS))
