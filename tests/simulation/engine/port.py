"""Clients on other hosts: they use the client ports of simulated nodes, without HTTP.

Their answers are compared with the revisions of the golden log. Their writes have no client keys,
so each may be in the log only once.
"""

from __future__ import annotations

import json
import random
from asyncio import sleep
from typing import TYPE_CHECKING, Any, Final

from raftd.etcd import errors
from raftd.etcd.gateway import Gateway
from raftd.state_machine.kv.commands import commands_in
from raftd.web import server
from raftwire import kv
from raftwire.admin import Request, Response
from raftwire.proto.kv_pb2 import KvCommand
from tests.harness.checkers import Spec, Violation
from tests.harness.etcd import answered, asked

if TYPE_CHECKING:
    from tests.harness.cluster import World
    from tests.simulation.engine.engine import EngineNode

LEASE_MS: Final = 300.0
"""The duration of a lease of one second in the simulation."""
WATCHED: Final = (b"", b"p0")
"""The prefix of the keys of each watcher."""
_MEANT: Final = (
    errors.COMPACTED[1],
    errors.FUTURE[1],
    "etcdserver: requested lease not found",
)
"""Correct refusals; any other error of this kind is a bug."""


async def _post(node: EngineNode, path: str, body: bytes) -> server.Answer:
    answer = Gateway(node.port).answer(server.Request("POST", f"/v3/{path}", body=body))
    if isinstance(answer, server.Answer):
        return answer
    replied = node.port.member.loop.create_future()
    answer.reply = lambda found: replied.done() or replied.set_result(found)
    return await replied


def canonical(data: bytes) -> bytes:
    """Return a command without the options that the client port sets when it proposes it."""
    command = KvCommand.FromString(data)
    for step in commands_in(command):
        if step.HasField("range"):
            step.range.exact_count = False
        elif step.HasField("delete_range"):
            step.delete_range.in_steps = False
    return command.SerializeToString()


class Remote:
    """The clients of all ports, and what they have seen."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.sent: dict[bytes, Spec] = {}
        """Writes that are not in the log yet, by their command."""
        self.seen = [0] * len(WATCHED)
        """The revision up to which each watcher has all changes; 0: it has not started."""
        self._streams: list[object] = [None] * len(WATCHED)
        self._number = self._compacted = 0
        self._lease = b"1"
        self._told = 1

    def choose(self, rng: random.Random) -> tuple[Any, ...]:
        """Choose a request: the name of a method, and its arguments."""
        self._number += 1
        key, new, model = b"p%d" % rng.randrange(2), b"%d" % self._number, self._world.checker.model
        kinds = ("watch", "read", "put", "delete", "cas", "hold", "grant", "compact")
        kind = rng.choices(kinds, (3, 6, 3, 2, 3, 1, 1, 0.3))[0]
        if kind == "watch":
            return kind, rng.randrange(len(WATCHED))
        if kind == "read":
            past = rng.randrange(max(1, self._told - 9), self._told + 1)
            return kind, rng.choice((key, *WATCHED)), past if rng.random() < 0.3 else 0
        if kind == "grant":
            self._lease = b"%d" % (10**9 + self._number)
            return "write", kind, self._lease, b"1", b""
        if kind == "compact":
            self._compacted = max(self._compacted + 1, self._told)
            return "write", kind, b"%d" % self._compacted, b"", b""
        if kind == "delete":
            return "write", "put", key, b"", new
        other = {"hold": self._lease, "cas": model.value(key, model.index)}.get(kind, b"")
        return "write", kind, key, new, other

    async def _ask(self, node: EngineNode, request: Request, **more: object) -> Response | None:
        """Return the answer; None if the request has failed."""
        path, body = asked(request)
        text = json.dumps(body | more).encode()
        answer = await _post(node, path, text)
        assert isinstance(answer.body, bytes | bytearray)
        found = json.loads(answer.body)
        self._world.checker.count(f"port_{path}_{answer.status}")
        if answer.status == 200:
            return answered(request, found.get("result", found))
        fine = answer.status in (429, 503) or found["message"] in _MEANT
        self._check(fine, "I14", node, text, found)
        return None

    def _check(self, holds: bool, check: str, node: EngineNode, *told: object) -> None:
        if not holds:
            raise Violation(check, f"the client port of node {node.id}: {' '.join(map(str, told))}")

    async def read(self, node: EngineNode, prefix: bytes, past: int) -> None:
        """Read keys at the current revision, or at an earlier one."""
        model, request = self._world.checker.model, Request()
        floor = len(model.revisions)
        request.query.data = kv.range_(prefix)
        if (response := await self._ask(node, request, revision=past)) is None:
            return
        found = kv.read_query(response.query.result)
        self._told = max(self._told, found.revision)
        state = model.state(model.revisions[(past or found.revision) - 1][0])
        expected = {key: value for key, value in state.items() if key.startswith(prefix)}
        seen = {pair.key: pair.value for pair in found.kvs}
        fine = found.revision >= floor and seen == expected
        self._check(fine, "I11", node, past, found.revision, seen, "not", floor, expected)

    async def write(
        self, node: EngineNode, kind: str, key: bytes, value: bytes, other: bytes
    ) -> None:
        """Change something; a request that fails is not repeated."""
        model, request = self._world.checker.model, Request()
        floor = len(model.revisions)
        request.propose.data = self._world.encode_op(kind, key, value, other)
        self.sent[canonical(request.propose.data)] = (kind, key, value, other)
        if kind == "grant":
            model.promised[key] = self._world.time + int(value) * LEASE_MS
        response = await self._ask(node, request)
        if response is None or kind in ("grant", "compact"):
            return
        result = kv.read_result(response.propose.result)
        self._told = max(self._told, result.revision)
        index, changes = model.revisions[result.revision - 1]
        if result.succeeded and (value or result.deleted):
            fine = result.revision > floor and changes == {key: value}
        else:
            now = kv.current(result)
            seen = now.value if now else b""
            fine = result.revision >= floor and seen == model.value(key, index) != other
        self._check(fine, "I12", node, kind, key, value, other, result, "changes:", changes)

    async def renew(self, node: EngineNode, lease: int, asked_at: float) -> None:
        """Renew a lease; its client measures the time from its request."""
        request = Request()
        request.leases.ids.append(lease)
        response = await self._ask(node, request)
        if response is not None and (left_ms := response.leases.leases[0].left_ms):
            until = asked_at + left_ms / 1000 * LEASE_MS
            self._world.checker.model.renewed(b"%d" % lease, self._world.time, until)
            self._world.checker.count("lease_renewed")

    async def watch(self, node: EngineNode, number: int) -> None:
        """Continue the watch at this node, after the last revision that was seen."""
        request, seen = Request(), self.seen[number]
        start = seen + 1 if seen else 0
        request.watch.data = kv.watch(WATCHED[number], prefix=True, start_revision=start)
        text = json.dumps(asked(request)[1]).encode()
        had_data = node.engine.cluster.has_data
        answer = await _post(node, "watch", text)
        if isinstance(answer.body, bytes | bytearray):
            may_refuse = not had_data or node.engine.cluster.outside
            self._check(may_refuse and answer.status == 503, "I14", node, text, answer.body)
            return
        stream = self._streams[number] = answer.body
        async for line in stream:
            found = json.loads(line).get("result")
            if found is None or self._streams[number] is not stream:
                return
            if "compact_revision" in found:
                first = int(found["compact_revision"])
                self._check(first > self.seen[number] + 1, "I13", node, found, self.seen)
                self.seen[number] = first - 1
                await self.watch(node, number)
                return
            if "created" in found:
                self.seen[number] = seen or int(found["header"]["revision"])
            else:
                self._watched(node, number, answered(request, found).watch.data)
            await sleep(0.005)  # Its client is not faster.

    def _watched(self, node: EngineNode, number: int, data: bytes) -> None:
        """Check that the watcher has received each change up to this revision once."""
        found, seen = kv.read_events(data), self.seen[number]
        events = [(e.kv.mod_revision, e.kv.key, e.kv.value) for e in found.events]
        expected = [
            (revision, key, value)
            for revision in range(seen + 1, found.revision + 1)
            for key, value in self._world.checker.model.revisions[revision - 1][1].items()
            if key.startswith(WATCHED[number])
        ]
        order = [event[0] for event in events]
        fine = sorted(events) == sorted(expected) and order == sorted(order)
        self._check(fine, "I13", node, events, "not", expected, "of", seen, "to", found.revision)
        self.seen[number] = max(seen, found.revision)
        self._world.checker.count("watched", len(events))
