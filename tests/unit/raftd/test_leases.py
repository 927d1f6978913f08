"""The time that leases have left, which the leader keeps."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import pairwise
from typing import NoReturn

import pytest

from raftd.consensus.lease_expiry import LOOK_SECONDS, RETRY_SECONDS, LeaseKeeper
from raftd.consensus.pending import Client
from raftd.state_machine.kv.machine import KvMachine
from raftwire.errors import AdminError, Code
from raftwire.proto.kv_pb2 import KvCommand


@dataclass
class Loop:
    """An event loop whose time the test moves."""

    now: float = 100.0
    calls: list[tuple[float, Callable[[], None]]] = field(default_factory=list)

    def time(self) -> float:
        return self.now

    def call_at(self, when: float, callback: Callable[[], None]) -> Loop:
        self.calls.append((when, callback))
        return self

    def cancel(self) -> None:
        self.calls.clear()

    def run(self, seconds: float) -> None:
        end = self.now + seconds
        while self.calls and min(self.calls, key=lambda call: call[0])[0] <= end:
            due = min(self.calls, key=lambda call: call[0])
            self.calls.remove(due)
            self.now = max(self.now, due[0])
            due[1]()
        self.now = end


class Node:
    """The leader of term 1, and the leases of its state machine."""

    def __init__(self) -> None:
        self.loop = Loop()
        self.leading_term = 1
        self.machine = KvMachine()
        self.proposed: list[tuple[float, int, Client]] = []
        self.refusal: AdminError | None = None
        self.keeper = LeaseKeeper(self, self.machine, self.loop)  # type: ignore[arg-type]

    def propose(
        self, client: Client, request_id: int, data: bytes, key: str, seconds: float
    ) -> AdminError | None:
        lease = KvCommand.FromString(data).lease_revoke.id
        self.proposed.append((self.loop.now, lease, client))
        return self.refusal

    def grant(self, lease: int, ttl: int) -> None:
        self.machine.leases[lease] = ttl
        self.machine.changed_leases.add(lease)
        self.keeper.entries_applied()

    def revoke(self, lease: int) -> None:
        del self.machine.leases[lease]
        self.machine.changed_leases.add(lease)
        self.keeper.entries_applied()

    def ended(self) -> list[int]:
        return [lease for _, lease, _ in self.proposed]


@pytest.fixture
def node() -> Node:
    return Node()


def test_a_lease_expires(node: Node) -> None:
    node.grant(1, 10)
    node.loop.run(3)
    node.grant(2, 2)
    node.loop.run(1.9)
    assert node.proposed == []
    node.loop.run(0.1 + 2 * LOOK_SECONDS)
    assert node.ended() == [2]
    node.revoke(2)
    assert node.keeper.renew([1, 2, 3]) == {1: 10, 2: 0, 3: 0}
    assert node.keeper.left([1]) == {1: 10.0}
    node.loop.run(9.9)
    assert node.ended() == [2], "it was renewed"
    node.loop.run(1)
    assert node.ended() == [2, 1]


def test_a_lease_of_thousands_costs_what_it_costs_alone(node: Node) -> None:
    class Leases(dict[int, int]):
        def keys(self) -> NoReturn:
            raise AssertionError("all leases were looked at")

        __iter__ = keys

    for lease in range(3000):
        node.grant(lease, 10)
    node.machine.leases = Leases(node.machine.leases)
    for lease in range(2999):
        node.revoke(lease)
    node.loop.run(9)
    assert node.keeper.renew([2999]) == {2999: 10}
    assert len(node.keeper._queue) < 1100, "those that have ended are still there"
    node.grant(2998, 10)
    node.loop.run(9)
    assert node.ended() == [], "a lease that was granted again has its full time"


def test_after_an_election_every_lease_has_its_full_time(node: Node) -> None:
    node.grant(1, 10)
    node.loop.run(9)
    node.leading_term = 0
    node.loop.run(20)
    assert node.proposed == [], "only a leader ends leases"
    node.leading_term = 3
    node.keeper.entries_applied()
    node.loop.run(9.9)
    assert node.proposed == []
    node.loop.run(1)
    assert node.ended() == [1]


def test_a_lease_is_not_renewed_while_its_revocation_may_be_applied(node: Node) -> None:
    refused, unknown = AdminError(Code.OVERLOADED, ""), AdminError(Code.TIMEOUT_UNKNOWN, "")
    node.grant(1, 1)
    node.loop.run(1 + LOOK_SECONDS)
    assert node.keeper.renew([1]) == {1: 0}
    node.proposed[0][2].request_failed(0, refused)
    assert node.keeper.renew([1]) == {1: 1}, "the revocation was refused"
    node.loop.run(1 + LOOK_SECONDS)
    node.proposed[1][2].request_failed(0, unknown)
    node.loop.run(RETRY_SECONDS + LOOK_SECONDS)
    node.proposed[2][2].request_failed(0, refused)
    assert node.keeper.renew([1]) == {1: 0}, "an earlier revocation may still be applied"


def test_a_refused_revocation_is_repeated(node: Node) -> None:
    node.refusal = AdminError(Code.OVERLOADED, "not now")
    node.grant(1, 1)
    node.loop.run(5)
    times = [when for when, _, _ in node.proposed]
    assert len(times) >= 3
    assert all(later - earlier >= RETRY_SECONDS for earlier, later in pairwise(times))
    node.revoke(1)
    count = len(times)
    node.loop.run(5)
    assert len(node.proposed) == count
    assert not node.loop.calls, "there is a timer without leases"


def test_a_refusal_from_an_earlier_term_is_ignored(node: Node) -> None:
    node.grant(1, 1)
    node.loop.run(1 + LOOK_SECONDS)
    node.leading_term = 2
    node.keeper.entries_applied()
    node.loop.run(2)
    assert len(node.proposed) >= 2
    node.proposed[0][2].request_failed(0, AdminError(Code.OVERLOADED, ""))
    assert node.keeper.renew([1]) == {1: 0}
