"""Clients that use one member after another, by admin sockets and client ports; and a watcher.

Failover, locks and watches are those of the shipped client; only the connections differ.
"""

from __future__ import annotations

import json
import random
import socket
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing
from functools import partial
from http.client import HTTPConnection, HTTPException, HTTPResponse
from typing import Any, TypeVar

from raftwire import AdminError, Client, Code
from raftwire._transport._attempts import connection_lost, timed_out
from raftwire._transport._route import Scope
from raftwire.admin import Call
from raftwire.errors import LockLost, WireError
from raftwire.kv import KvQuery
from tests.harness.checkers import KvModel, Violation
from tests.harness.etcd import answered, asked
from tests.harness.processes import Threads

T = TypeVar("T")
Sockets = Callable[[], list[str]]
"""Returns the admin sockets of the present members."""
Connect = Callable[..., Client]

_PARTIAL = "partial delete"
"""The error of a delete that has failed between its steps; its outcome is unknown."""


class JsonClient(Client):
    """A client that reaches the nodes of these admin sockets by etcd's JSON API."""

    def __init__(
        self, reach: Callable[[str], socket.socket], sockets: Sequence[str], **options: Any
    ) -> None:
        self._reach = reach
        super().__init__(sockets, **options)

    def _call(self, call, waits, timeout):
        """Send a request; a write is never repeated, for etcd's API has no idempotency keys."""
        request = call.request
        if call.body == "query" and KvQuery.FromString(request.query.data).HasField("claims"):
            raise AdminError(Code.REFUSED, "etcd's API has no query for claims")
        return super()._call(call._replace(repeatable=not call.writes), waits, timeout)

    def _ask(self, endpoint, call, scope, waits, deadline, timeout, attempts):
        return next(self._answers(endpoint, call, timeout))

    def _poll(self, poll, waits):
        """Watch for a short time only, since nothing can interrupt it."""
        waits.check()
        endpoint, seconds = self._route.pick(Scope.MEMBER), min(max(poll.left(), 0.01), 0.2)
        try:
            return next(filter(poll.wanted, self._answers(endpoint, poll.call, seconds)))
        except AdminError as error:
            if error.code != Code.TIMEOUT:
                raise
            return None

    def _items_of(self, endpoint, stream, reading, waits):
        for answer in self._answers(endpoint, stream.call, reading.timeout):
            reading.answered()
            yield from stream.take(answer)
            reading.delivered()

    def _open(self, endpoint: str, call: Call[T], timeout: float | None) -> HTTPResponse:
        path, body = asked(call.request)
        connection = HTTPConnection("localhost")
        try:
            connection.sock = self._reach(endpoint)
        except OSError, LookupError:
            raise connection_lost(call, endpoint, sent=False) from None
        connection.sock.settimeout(timeout)
        connection.request("POST", f"/v3/{path}", json.dumps(body), {"Connection": "close"})
        answer = connection.getresponse()
        if answer.status not in (200, 503):
            told = answer.read().decode()
            if _PARTIAL in told:
                raise connection_lost(call, endpoint)
            if answer.status >= 500:
                raise Violation("port", f"a client port answers {told} to {path} {body}")
            raise AdminError(Code.OVERLOADED if answer.status == 429 else Code.REFUSED, told)
        return answer

    def _answers(self, endpoint: str, call: Call[T], timeout: float | None) -> Iterator[T]:
        try:
            with self._open(endpoint, call, timeout) as answer:
                lines = map(json.loads, answer)
                yield from _results(call, (found.get("result", found) for found in lines))
        except TimeoutError:
            raise timed_out(call, timeout or 0) from None
        except OSError, HTTPException, ValueError:
            pass
        raise connection_lost(call, endpoint)


class GrpcClient(JsonClient):
    """The same by etcd's gRPC API; ``reach`` returns the address of a node's client port."""

    def _answers(self, endpoint: str, call: Call[T], timeout: float | None) -> Iterator[T]:
        # Imported late: a process that has used grpcio cannot fork any more.
        import grpc

        from tests.etcd import grpc_client

        # As raftd-clients(7) advises: a stream that grpcio repeats by itself may never end.
        retries = int(call.body != "watch")
        try:
            with grpc_client.GrpcClient(self._reach(endpoint), enable_retries=retries) as client:
                if call.body != "watch":
                    yield call.read(client.ask(call.request, timeout))
                    return
                with closing(client.watch(call.request, timeout)) as responses:
                    yield from _results(call, responses)
        except LookupError:
            raise connection_lost(call, endpoint, sent=False) from None
        except grpc.RpcError as error:
            status = error.code().name
            if status == "DEADLINE_EXCEEDED":
                raise timed_out(call, timeout or 0) from None
            if _PARTIAL in (error.details() or ""):
                raise connection_lost(call, endpoint) from None
            if status in ("UNKNOWN", "INTERNAL", "DATA_LOSS", "UNIMPLEMENTED"):
                raise Violation("port", f"gRPC answers {status}: {error.details()}") from None
            if status not in ("UNAVAILABLE", "CANCELLED"):
                code = Code.OVERLOADED if status == "RESOURCE_EXHAUSTED" else Code.REFUSED
                raise AdminError(code, error.details()) from None
        raise connection_lost(call, endpoint)


def _results(call: Call[T], responses: Iterable[dict[str, Any]]) -> Iterator[T]:
    """Convert responses of etcd's API, as JSON has them, to results of the call."""
    for found in responses:
        if "compact_revision" in found:
            details = {"first_index": int(found["compact_revision"])}
            raise AdminError(Code.COMPACTED, found.get("cancel_reason", ""), details=details)
        if "header" in found and not {"created", "canceled"} & found.keys():
            yield call.read(answered(call.request, found))


class Visitors(Threads):
    """Clients that use one member after another, and connect again after an error."""

    def __init__(self, sockets: Sockets, seed: object, remote: Connect, clients: int = 1) -> None:
        self.failures: list[BaseException] = []
        """Unexpected errors of the clients."""
        self._sockets, self._connect = sockets, remote
        super().__init__(partial(self._run, random.Random(f"{seed} {n}")) for n in range(clients))

    def _run(self, rng: random.Random) -> None:
        while not self._stop.wait(0.05):
            sockets = self._sockets()
            rng.shuffle(sockets)
            try:
                with self._connect(sockets, timeout=3.0) as client:
                    self._visit(client, rng)
            except WireError, LockLost, TimeoutError:
                pass  # Continue with another member.
            except BaseException as error:
                self.failures.append(error)
                return

    def _visit(self, client: Client, rng: random.Random) -> None:
        raise NotImplementedError


class Watcher(Visitors):
    """Watches the keys of the workload."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.seen: list[tuple[bytes, bytes]] = []
        """Each change: key and value."""
        self.told: set[int] = set()
        """Positions in `seen` where the watcher was told that older changes are deleted."""
        self._next = 2

    def _visit(self, client: Client, rng: random.Random) -> None:
        if rng.random() < 0.1:
            client.kv.compact(client.kv.range("lock").revision)
        changes = client.kv.watch("k", prefix=True, start_revision=self._next, timeout=1.0)
        try:
            for change in changes:
                self.seen.append((change.kv.key, change.kv.value))
                self._next = change.kv.mod_revision + 1
                if self._stop.is_set() or rng.random() < 0.01:
                    break
        except AdminError as error:
            if error.code is Code.COMPACTED:
                self.told.add(len(self.seen))
                self._next = int(error.details["first_index"])
        finally:
            changes.close()

    def check(self, state: KvModel) -> int:
        """Check that each change was seen once and in order; return their number.

        Raises:
            Violation: A change was missed without an error, or was seen twice.
        """
        changes = [change for _, made in state.revisions for change in made.items()]
        at = 0
        for number, change in enumerate(self.seen):
            if number in self.told and change in changes[at:]:
                at = changes.index(change, at)
            if at == len(changes) or change != changes[at]:
                raise Violation("watch", f"{change} came after {changes[:at][-1:]}, as {number}.")
            at += 1
        return len(self.seen)
