"""Requests as lists of repeated operations, and the random changes by which they are searched."""

from __future__ import annotations

import random
from collections.abc import Iterator
from dataclasses import dataclass, fields, replace
from itertools import product

from raftwire.proto import kv_pb2 as pb
from tests.costs.states import ENTRY_BYTES_MAX, State

_WAYS = ("txn",) * 6 + ("command", "command", "query", "query", "steps", "steps", "watch")
_CHOICES = {
    "kind": ("range",) * 5 + ("compare", "delete", "delete", "put"),
    "repeat": (1, 1, 10, 100, 490, 990),
    "region": range(3),
    "span": ("region", "region", "half", "all", "slice", "gap", "key"),
    "backwards": (False, True),
    "revision": (None, None, *range(7)),
    "revision_step": (0, 0, 1),
    "limit": (0, 0, 1, 100),
    "sort_target": (0, 0, 0, pb.KvRange.MOD, pb.KvRange.VALUE),
    "descending": (False, False, True),
    "returns": ("pairs", "pairs", "keys", "count", "exact count", "nothing"),
}
_COMMANDS = ("operation", "operation", "in steps", "revoke", "compact", "deny", "allow")
_FEW = 25
_PADDING = (0,) * 8 + (9000, 900_000)
_PADDED = {"compare": b"\x0a\x00", "success": b"\x12\x00", "failure": b"\x1a\x00"}
"""An empty part for each list of a transaction."""
_PLACES = (*_PADDED, "nested")


@dataclass(frozen=True)
class Operation:
    """A comparison or a command, repeated over the slices of a region."""

    kind: str
    repeat: int
    region: int
    span: str
    backwards: bool
    revision: int | None
    revision_step: int
    limit: int
    sort_target: int
    descending: bool
    returns: str

    @classmethod
    def draw(cls, rng: random.Random) -> Operation:
        return cls(**{name: rng.choice(choices) for name, choices in _CHOICES.items()})

    def mutated(self, rng: random.Random) -> Operation:
        name = rng.choice(fields(self)).name
        return replace(self, **{name: rng.choice(_CHOICES[name])})

    def keys(self, state: State, number: int) -> dict:
        region = state.regions[self.region % len(state.regions)]
        place = self.repeat - 1 - number if self.backwards else number
        first, end = (region.count * each // self.repeat for each in (place, place + 1))
        if self.span == "few":  # In turn, so that no small cache has them.
            return {"key": region.key(number % _FEW)}
        if self.span == "rest" and self.kind == "put":  # A new key, where such a range begins.
            return {"key": region.key(first) + b"!%d" % number}
        if self.span == "key" or self.kind == "put":
            return {"key": region.key(max(first, place))}
        return {
            "region": {"key": region.prefix, "prefix": True},
            "half": {"key": region.prefix, "range_end": region.key(region.count // 2)},
            "all": {"prefix": True},
            "slice": {"key": region.key(first), "range_end": region.key(end)},
            "rest": {"key": region.key(first) + b"!", "range_end": region.key(region.count)},
            "gap": {"key": region.key(first) + b"!", "prefix": True},
        }[self.span]

    def revision_in(self, state: State, number: int = 0) -> int:
        if self.revision is None:
            return 0
        first = state.revisions[self.revision % len(state.revisions)]
        return min(first + number * self.revision_step, state.revisions[-1])

    def range(self, state: State, number: int = 0) -> pb.KvRange:
        return pb.KvRange(
            **self.keys(state, number),
            revision=self.revision_in(state, number),
            limit=self.limit,
            sort_target=self.sort_target,
            descending=self.descending,
            keys_only=self.returns == "keys",
            count_only=self.returns.endswith("count"),
            exact_count=self.returns == "exact count",
            min_mod_revision=2**60 if self.returns == "nothing" else 0,
        )

    def command(self, state: State, number: int = 0) -> pb.KvCommand:
        if self.kind == "range":
            return pb.KvCommand(range=self.range(state, number))
        wanted = self.keys(state, number) | {"prev_kv": self.returns == "keys"}
        if self.kind == "put":
            return pb.KvCommand(put=wanted | {"ignore_value": self.returns == "count"})
        return pb.KvCommand(delete_range=wanted)

    def add_to(self, txn: pb.KvTxn, state: State, size_left: int) -> int:
        """Add its repetitions while they fit into an entry; return the size that is left."""
        for number in range(self.repeat):
            if self.kind == "compare":
                test = {"value": b"?"} if self.returns == "pairs" else {"version": 2**60}
                relation = pb.KvCompare.NOT_EQUAL
                part = pb.KvCompare(**self.keys(state, number), relation=relation, **test)
            else:
                part = self.command(state, number)
            if (size_left := size_left - part.ByteSize() - 4) < 0:
                break
            (txn.compare if self.kind == "compare" else txn.success).append(part)
        return size_left


@dataclass(frozen=True)
class Request:
    """A request, and the circumstances in which it arrives.

    Attributes:
        way: In the log, as a transaction or another command; or as a query, as a read of etcd's
            API in steps, or as a watch. All but a transaction use the first operation alone.
        padding: Empty parts of a transaction, or names to deny or allow.
        unsaved: A command that was applied just before, and whose writes are still in memory.
        padded: The list of a transaction that begins with the padding; or "nested", for
            an empty comparison and a padded transaction inside.
    """

    way: str
    operations: tuple[Operation, ...]
    command: str
    padding: int
    unsaved: Operation | None
    padded: str = "failure"

    @classmethod
    def draw(cls, rng: random.Random) -> Request:
        operations = tuple(Operation.draw(rng) for _ in range(rng.choice((1, 1, 2))))
        way, command, padding = map(rng.choice, (_WAYS, _COMMANDS, _PADDING))
        return cls(way, operations, command, padding, None)

    @property
    def family(self) -> str:
        if self.way == "command":
            return f"command: {self.command}"
        if self.way != "txn":
            return self.way
        if self.padding:
            return "txn with padding"
        past = any(each.kind == "range" and each.revision is not None for each in self.operations)
        return "txn at earlier revisions" if past else "txn"

    def mutated(self, rng: random.Random) -> Request:
        operations, chance = list(self.operations), rng.random()
        at = rng.randrange(len(operations))
        if chance < 0.1:
            delete = replace(Operation.draw(rng), kind="delete", repeat=1, returns="pairs")
            return replace(self, unsaved=None if self.unsaved else delete)
        if chance < 0.15:
            padding, command, padded = map(rng.choice, (_PADDING, _COMMANDS, _PLACES))
            return replace(self, padding=padding, command=command, padded=padded)
        if chance < 0.35 and self.way == "txn":
            operations.insert(at, Operation.draw(rng))
        elif chance < 0.45 and len(operations) > 1:
            del operations[at]
        else:
            operations[at] = operations[at].mutated(rng)
        return replace(self, operations=tuple(operations))

    def entry(self, state: State, scale: float) -> bytes:
        """Return the command that it proposes."""
        first, padding = self.operations[0], int(self.padding * scale)
        command = pb.KvCommand()
        if self.way == "txn":
            left = ENTRY_BYTES_MAX - 2 * padding - 32
            if self.padded != "nested":
                command.txn.MergeFromString(_PADDED[self.padded] * padding)
            elif padding:
                command.txn.compare.add()
                command.txn.failure.add().txn.MergeFromString(_PADDED["compare"] * padding)
            for operation in self.operations:
                left = operation.add_to(command.txn, state, left)
        elif self.command == "revoke":
            command.lease_revoke.id = state.regions[first.region % len(state.regions)].lease
        elif self.command == "compact":
            command.compact.revision = first.revision_in(state) or state.revisions[-1]
        elif self.command in ("deny", "allow"):
            command.deny.MergeFromString(b"\x0a\x00" * padding)
            command.deny.allow = self.command == "allow"
        elif self.command == "in steps":
            wanted = first.keys(state, 0) | {"max_mod_revision": first.revision_in(state)}
            command = pb.KvCommand(delete_range=wanted | {"in_steps": True})
        else:
            command = first.command(state)
        return command.SerializeToString()


def sweep(regions: int) -> Iterator[Request]:
    """Yield a transaction for each way of repeating an operation, and of padding.

    Which requests a search climbs to depends on measured times, so it may miss these in one run.
    """
    plain = Operation("range", 490, 0, "region", False, None, 0, 0, 0, False, "pairs")
    operations = (
        replace(plain, kind="compare"),
        replace(plain, kind="delete"),
        replace(plain, returns="exact count"),
        replace(plain, returns="exact count", descending=True),
        replace(plain, returns="exact count", revision=-2),
        replace(plain, limit=1),
        replace(plain, limit=1, descending=True),
    )
    places = [(0, "all"), *product(range(regions), ("region", "slice", "gap", "rest"))]
    for operation, (region, span) in product(operations, places):
        yield Request("txn", (replace(operation, region=region, span=span),), "operation", 0, None)
    for region in range(regions):
        rest = replace(plain, region=region, span="rest", limit=1)
        # Counting uses up a limit, after which a range reads no further than it must.
        count = replace(plain, region=region + 1, repeat=10, returns="count")
        yield Request("txn", (count, replace(rest, kind="put"), rest), "operation", 0, None)
        reads = replace(rest, span="few", repeat=970)
        yield Request("txn", (replace(reads, revision=-2),), "operation", 0, None)
        for kind in ("put", "delete"):
            yield Request(
                "txn", (replace(reads, kind=kind, repeat=_FEW), reads), "operation", 0, None
            )
    for padded, span in product(_PLACES, ("key", "all")):
        parts = replace(plain, kind="compare", span=span), replace(plain, repeat=1, span="key")
        yield Request("txn", parts, "operation", max(_PADDING), None, padded)
