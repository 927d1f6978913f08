"""Reads all claims to a lock, and follows its holder. Sans-I/O."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from copy import copy
from itertools import groupby
from typing import Any, Final

from raftwire import admin, kv
from raftwire._kv_calls import read
from raftwire._trail import Trail
from raftwire.admin import Aggregate, Call, Stream
from raftwire.errors import AdminError, Code
from raftwire.kv import KeyValue, KvQueryResult, KvWatchEvent, KvWatchEvents

_RESTARTS_MAX: Final = 3
"""How often the pages are read again because their revision was compacted meanwhile."""


def _place(claim: KeyValue) -> tuple[int, bytes]:
    return claim.create_revision, claim.key


class Contenders(Aggregate[list[KeyValue]]):
    """The claims to a lock at one revision, the holder's first.

    The node's index of claims answers in one response. If there are too many for that, or the node
    has no index, the keys below the lock's name are read in pages.
    """

    paged = True

    def __init__(self, name: str, timeout: float | None) -> None:
        super().__init__(read(kv.claims(name), timeout=timeout))
        self._name, self._timeout = name, timeout
        self._scans = False
        self._restarts = 0
        self._claims: list[KeyValue] = []

    def _scan(self, after: bytes) -> None:
        self._scans = True
        query = kv.range_(self._name + "/", after=after, rev=self.revision)
        self.call = read(query, timeout=self._timeout)

    def take(self, reply: KvQueryResult) -> Iterable[Any]:
        self.revision = self.revision or reply.revision
        if reply.more and not self._scans:
            self._scan(b"")
            return ()
        self._claims += kv.lock_claims(reply.kvs, self._name)
        self.done = not reply.more
        if reply.more:
            self._scan(
                reply.next or kv.KvQuery.FromString(self.call.request.query.data).range.after
            )
        return ()

    def recovers(self, error: AdminError) -> bool:
        if error.code != Code.REFUSED:
            return False
        if self._scans:
            if error.details.get("reason") != "compacted" or self._restarts == _RESTARTS_MAX:
                return False
            self._restarts += 1
            self.revision, self._claims = 0, []
        self._scan(b"")
        return True

    def result(self) -> list[KeyValue]:
        return sorted(self._claims, key=_place)


class Leaders(Stream[KeyValue | None]):
    """The holder of a lock, now and after each change of the holder or its value; None: it is free.

    It reads the claims, and then applies the changes below the lock's name to them.
    """

    endless = True

    def __init__(self, name: str, timeout: float | None) -> None:
        self._name, self._timeout = name, timeout
        self._claims: dict[bytes, KeyValue] = {}
        self._leader: KeyValue | None = None
        self._has_reported = False
        self.trail = Trail()
        self._read_claims()

    def _read_claims(self) -> None:
        self._reading = Contenders(self._name, self._timeout)
        self.paged = True
        self._continue_with(self._reading.call)

    def _continue_with(self, call: Call[Any]) -> None:
        assert self.trail is not None
        assert call.convert is not None
        self.call = call.returning(self.trail.noting(call.convert))

    def _watch_after(self, revision: int) -> None:
        self.revision, self.paged = max(self.revision, revision), False
        request = kv.watch(self._name + "/", prefix=True, start_revision=self.revision + 1)
        call = admin.watch(request, state_machine="kv", timeout=self._timeout)
        self._continue_with(call.returning(lambda reply: kv.read_events(reply.data)))

    def take(self, reply: KvQueryResult | KvWatchEvents) -> Iterable[KeyValue | None]:
        if isinstance(reply, KvWatchEvents):
            self._watch_after(reply.revision)
            return list(self._apply(reply.events))
        self._reading.take(reply)
        self._continue_with(self._reading.call)
        if not self._reading.done:
            return ()
        self._claims = {claim.key: claim for claim in self._reading.result()}
        self._watch_after(self._reading.revision)
        self.has_begun = True
        return list(self._report())

    def recovers(self, error: AdminError) -> bool:
        if self.paged:
            recovered = self._reading.recovers(error)
            self._continue_with(self._reading.call)
            return recovered
        if error.code == Code.COMPACTED:  # The present leader matters more than those between.
            self._read_claims()
        return self.paged

    def _apply(self, events: Iterable[KvWatchEvent]) -> Iterator[KeyValue | None]:
        for _, together in groupby(events, lambda event: event.kv.mod_revision):
            leader, may_differ = self._leader, False
            for event in together:
                pair = event.kv
                if kv.lock_claims([pair], self._name):
                    self._claims[pair.key] = pair
                    may_differ |= leader is None or _place(pair) <= _place(leader)
                else:  # Also a delete, whose event has no lease.
                    self._claims.pop(pair.key, None)
                    may_differ |= leader is not None and pair.key == leader.key
            if may_differ:
                yield from self._report()

    def _report(self) -> Iterator[KeyValue | None]:
        leader = min(self._claims.values(), key=_place, default=None)
        if leader != self._leader or not self._has_reported:
            self._leader, self._has_reported = leader, True
            yield copy(leader)  # The reader may change it.
