"""Clients that make transactions, read earlier revisions and delete large ranges.

Their answers are judged by revisions alone, so also in rounds whose log was not read whole.
"""

from __future__ import annotations

import itertools
import random
import threading
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field

from raftwire import AdminError, Client, Code, kv
from raftwire.errors import Outcome
from raftwire.proto import kv_pb2 as pb
from tests.harness.checkers import Violation
from tests.torture.remote import Connect, Sockets, Visitors

ACCOUNTS = [b"t/%d" % number for number in range(6)]
_SIZES = (300, 300, 2000, 10_200)
"""Keys of a range that is deleted; the last is more than one command deletes."""
_BATCH = 600

Pairs = dict[bytes, tuple[int, bytes]]
"""By key: the revision of its last change, and its value."""


@dataclass
class Books:
    """What clients have heard about the accounts. A value is a balance and its transfer's name."""

    states: list[tuple[int, Pairs]] = field(default_factory=list)
    """All accounts, as they were read at a revision."""
    transfers: list[Pairs] = field(default_factory=list)
    """The changes of those that were acknowledged."""
    not_applied: set[bytes] = field(default_factory=set)
    """The names of transfers that were refused, or whose comparison failed."""

    def check(self) -> None:
        """Raise a Violation unless one history of whole transfers explains it all."""
        values: dict[bytes, dict[int, bytes]] = defaultdict(dict)
        for pairs in (*self.transfers, *(pairs for _, pairs in self.states)):
            for key, (revision, value) in pairs.items():
                if (other := values[key].setdefault(revision, value)) != value:
                    raise Violation("revision", f"{key} is {value} and {other} at {revision}")
                if value.split()[1] in self.not_applied:
                    raise Violation("refused", f"{key} is {value}, which was not applied")
        changes = {key: sorted(found) for key, found in values.items()}
        for revision, pairs in self.states:
            if sorted(pairs) != ACCOUNTS or sum(int(v.split()[0]) for _, v in pairs.values()):
                raise Violation("atomic", f"revision {revision} has part of a transfer: {pairs}")
            for key, (changed, _) in pairs.items():
                earlier = changes[key][: bisect_right(changes[key], revision)]
                if earlier[-1:] != [changed]:
                    told = f"{key} at {revision} is that of {changed}, not of {earlier[-1:]}"
                    raise Violation("read", told)


def _pairs(found: Iterable[pb.KeyValue]) -> Pairs:
    return {pair.key: (pair.mod_revision, pair.value) for pair in found}


def _pages(client: Client, prefix: bytes, **fields) -> list[pb.KvQueryResult]:
    """Read a range by any way in; none if its revision is no longer kept."""
    pages: list[pb.KvQueryResult] = []
    try:
        while not pages or pages[-1].more:
            query = kv.range_(prefix, after=pages[-1].next if pages else b"", **fields)
            pages.append(kv.read_query(client.query(query).result))
    except AdminError as error:
        if error.code != Code.REFUSED or not fields.get("rev"):
            raise
        if "future revision" in error.message or error.details.get("reason") == "future_revision":
            raise Violation("order", f"an acknowledged revision is not there: {error}") from None
        return []
    return pages


class Transfers(Visitors):
    """Moves amounts between accounts, and reads them as they are and as they were."""

    def __init__(self, sockets: Sockets, seed: object, remote: Connect) -> None:
        super().__init__(sockets, f"transfers {seed}", remote, 2)
        self.books = Books()
        self.past_reads = 0
        self._names = itertools.count(1)
        self._newest = 0  # The highest revision in any answer so far.
        self._lock = threading.Lock()

    def _visit(self, client: Client, rng: random.Random) -> None:
        for _ in range(10):
            if self._stop.wait(rng.random() * 0.2):
                return
            floor, opened = self._newest, bool(self.books.states)
            (page,) = _pages(client, b"t/")
            self._heard(page.revision, floor)
            if not (page.kvs or opened):
                absent = [kv.KvCompare(key=ACCOUNTS[0], version=0)]
                client.kv.txn(absent, [kv.put(key, "0 first") for key in ACCOUNTS])
                continue
            self.books.states.append((page.revision, _pairs(page.kvs)))
            past = min(rng.choice(self.books.states[-20:])[0] + rng.randrange(5), page.revision)
            if pages := _pages(client, b"t/", rev=past):
                self._read_past(past, [pair for each in pages for pair in each.kvs])
            self._transfer(client, rng, _pairs(page.kvs), past if rng.random() < 0.5 else 0)

    def _read_past(self, revision: int, found: Iterable[pb.KeyValue]) -> None:
        self.books.states.append((revision, _pairs(found)))
        self.past_reads += 1

    def _transfer(self, client: Client, rng: random.Random, seen: Pairs, past: int) -> None:
        name, amount, floor = b"%d" % next(self._names), rng.randrange(100), self._newest
        values = {
            key: b"%d %b" % (int(seen[key][1].split()[0]) + change, name)
            for key, change in zip(rng.sample(ACCOUNTS, 2), (amount, -amount), strict=True)
        }
        look = pb.KvCommand(range={"key": b"t/", "range_end": b"t0", "revision": past})
        steps = [*(kv.put(*pair) for pair in values.items()), look.SerializeToString()]
        try:
            result = client.kv.txn([kv.KvCompare(key=k, value=seen[k][1]) for k in values], steps)
        except AdminError as error:
            if error.outcome is Outcome.NOT_APPLIED:
                self.books.not_applied.add(name)
            raise
        self._heard(result.revision, floor + result.succeeded)
        if not result.succeeded:
            self.books.not_applied.add(name)
            return
        self.books.transfers.append({key: (result.revision, each) for key, each in values.items()})
        if past:
            self._read_past(past, result.parts[-1].range.kvs)
        else:
            self.books.states.append((result.revision, _pairs(result.parts[-1].range.kvs)))

    def _heard(self, revision: int, floor: int) -> None:
        if revision < floor:
            raise Violation("order", f"an answer has revision {revision}, not {floor} or later")
        with self._lock:
            self._newest = max(self._newest, revision)

    def check(self, tally) -> None:
        if self.failures:
            raise self.failures[0]
        self.books.check()
        tally.transactions += len(self.books.transfers)
        tally.past_reads += self.past_reads


class Sweeper(Visitors):
    """Fills one range after the other and deletes it, repeating each step until it is answered."""

    def __init__(self, sockets: Sockets, seed: object, remote: Connect) -> None:
        super().__init__(sockets, f"sweeper {seed}", remote)
        self.deleted: list[int] = []
        """The sizes of the ranges that are gone."""
        self._size = self._filled = self._full_at = 0

    def _visit(self, client: Client, rng: random.Random) -> None:
        prefix, closed = b"d%d/" % len(self.deleted), b"d%d0" % len(self.deleted)
        self._size = self._size or rng.choice(_SIZES)
        while self._filled < self._size and not self._stop.is_set():
            end = min(self._filled + _BATCH, self._size)
            puts = [kv.put(b"%b%d" % (prefix, number), "") for number in range(self._filled, end)]
            # A batch without an answer may be applied late; not after the range was closed.
            client.kv.txn([kv.KvCompare(key=closed, version=0)], puts)
            self._filled = end
        if self._stop.is_set():
            return
        if not self._full_at:
            revision = client.kv.put(closed, "").revision
            self._expect(client, prefix, self._size)
            self._full_at = revision
        result = client.kv.delete(prefix, prefix=True)
        if result.deleted > self._size:
            raise Violation("delete", f"{result.deleted} of {self._size} keys were deleted")
        self._expect(client, prefix, 0)
        self._expect(client, prefix, self._size, rev=self._full_at)
        if not kv.read_query(client.query(kv.get(closed)).result).kvs:
            raise Violation("delete", f"the key after the range {prefix} was deleted with it")
        self.deleted.append(self._size)
        pause, self._size, self._filled, self._full_at = 1 + self._size / 1500, 0, 0, 0
        self._stop.wait(pause)

    @staticmethod
    def _expect(client: Client, prefix: bytes, count: int, rev: int = 0) -> None:
        pages = _pages(client, prefix, count_only=True, rev=rev)
        if pages and (found := sum(page.count for page in pages)) != count:
            raise Violation("delete", f"{prefix} has {found} keys at {rev or 'last'}, not {count}")

    def check(self, tally) -> None:
        if self.failures:
            raise self.failures[0]
        tally.ranges_deleted += len(self.deleted)
        tally.large_ranges_deleted += self.deleted.count(max(_SIZES))
