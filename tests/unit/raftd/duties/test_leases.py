"""The leader's lease keeper, over a real applier and a log that the test commits."""

from dataclasses import dataclass, field
from itertools import pairwise

import pytest

from raft.eraftpb import Entry
from raftd.consensus.append_window import AppendWindow
from raftd.consensus.pending import CallbackClient
from raftd.duties.lease_expiry import (
    CHECK_SECONDS,
    CLOCK_SECONDS,
    ENDS_IN_FLIGHT_MAX,
    KEYS_IN_FLIGHT_MAX,
    RETRY_SECONDS,
    REVOCATION_SECONDS,
    LeaseKeeper,
)
from raftd.state_machine.applier import Applier
from raftd.state_machine.kv import KvMachine
from raftd.storage.cluster_settings import ClusterSettings
from raftd.storage.identity import Identity
from raftd.storage.log_store import LogStore
from raftwire import kv
from raftwire.envelope import CONTROL, PROPOSAL, pack_origin
from raftwire.errors import AdminError, Code
from raftwire.peer import ControlCommand
from raftwire.proto.kv_pb2 import KvCommand
from tests.harness.memory_store import MemoryStore


@dataclass(eq=False)
class Call:
    when: float
    callback: object
    cancelled: bool = False

    def cancel(self):
        self.cancelled = True


@dataclass
class Loop:
    """An event loop whose time the test moves."""

    now: float = 100.0
    calls: list = field(default_factory=list)

    def time(self):
        return self.now

    def call_at(self, when, callback):
        self.calls.append(Call(when, callback))
        return self.calls[-1]

    def call_soon(self, callback):
        return self.call_at(self.now, callback)


class Node:
    """A leader. Its proposals wait in `log` until they are committed."""

    id, failed = 1, False

    def __init__(self, version=2):
        self.loop, self.proposals = Loop(), self
        self.raft = self.raft_log = self
        self.append_window = AppendWindow(None)
        self.leading_term = 1
        self.store = LogStore.create(
            MemoryStore(),
            Identity(bytes(16), 1, "kv"),
            settings=ClusterSettings(cluster_version=version),
        )
        self.log = []
        self.ended = []
        self.refusal = None
        self.entries = 0
        self.restart(0)

    def restart(self, without_leader):
        """Let another node lead, which has nothing but the stored state."""
        self.log.clear()
        self.loop.calls.clear()
        self.loop.now += without_leader
        self.leading_term += 1
        self.applier = Applier(self.store, KvMachine(), None)
        self.keeper = LeaseKeeper(self, self.applier)
        self.apply(b"", b"")

    def propose(self, client, request_id, data, key, seconds, machine):
        self.ended.append((self.loop.now, KvCommand.FromString(data).lease_revoke.id))
        if self.refusal is None:
            self.log.append((client, PROPOSAL, data))
        return self.refusal

    def propose_control(self, client, request_id, data, seconds, local):
        self.log.append((client, CONTROL, data))

    def call(self, action):
        action()

    def append_ahead(self, propose):
        propose()

    def last_index(self):
        return self.applier.index + len(self.log)

    def scan(self, low, high, page_size):
        yield [Entry(context=pack_origin(kind, 1, 1, 1), data=data) for _, kind, data in self.log]

    def apply(self, context, data):
        entry = Entry(
            index=self.applier.index + 1, term=self.leading_term, context=context, data=data
        )
        batch = self.store.new_batch()
        self.store.append(batch, [entry])
        (applied,) = self.applier.apply(batch, [entry])
        self.store.write(batch)
        self.entries += 1
        self.keeper.entries_applied()
        return applied

    def command(self, data):
        return self.apply(pack_origin(PROPOSAL, 1, 1, 1), data)

    def commit(self):
        log, self.log = self.log, []
        for client, kind, data in log:
            client.proposal_applied(0, self.apply(pack_origin(kind, 1, 1, 1), data))

    def run(self, seconds, commit=True):
        loop = self.loop
        end = loop.now + seconds
        while loop.calls and (due := min(loop.calls, key=lambda call: call.when)).when <= end:
            loop.calls.remove(due)
            loop.now = max(loop.now, due.when)
            if not due.cancelled:
                due.callback()
            if commit:
                self.commit()
        loop.now = end

    def renew(self, *leases):
        results = []
        self.keeper.renew(leases, 5, results.append)
        if not results:
            self.commit()
        (result,) = results
        if isinstance(result, AdminError):
            raise result
        return result

    @property
    def leases(self):
        return self.applier.lease_holder.leases


@pytest.fixture(params=[1, 2])
def node(request):
    return Node(request.param)


def test_a_lease_expires_unless_it_is_renewed(node):
    node.command(kv.lease_grant(1, 10))
    node.run(3)
    node.command(kv.lease_grant(2, 2))
    node.run(1.9)
    assert node.ended == []
    node.run(0.1 + 2 * CHECK_SECONDS)
    assert list(node.leases) == [1]
    assert node.renew(1, 2, 3) == {1: 10, 2: 0, 3: 0}
    assert node.keeper.left([1]) == {1: 10.0}
    node.run(9.9)
    assert list(node.leases) == [1]
    node.run(1)
    assert not node.leases
    node.run(1)
    assert not node.loop.calls, "there is a timer without leases"


def test_a_lease_that_is_renewed_in_time_costs_no_entry(node):
    node.command(kv.lease_grant(1, 9))
    before = node.entries
    for _ in range(20):
        node.run(3)
        assert node.renew(1) == {1: 9}
    assert node.entries == before


@pytest.mark.sample(1)
def test_revoked_leases_leave_the_queues(node):
    for lease in range(1, 1501):
        node.command(kv.lease_grant(lease, 10))
    for lease in range(1, 1500):
        node.command(kv.lease_revoke(lease))
    assert len(node.keeper._queue) < 1100
    assert len(node.keeper._record_queue) < 1100
    node.run(9)
    node.command(kv.lease_grant(7, 10))
    node.run(9)
    assert list(node.leases) == [7], "a lease that was granted again has its full time"


@pytest.mark.parametrize("term_seconds", [0.6, 2, 6, 9])
def test_remaining_time_survives_elections(term_seconds):
    node = Node()
    node.command(kv.lease_grant(1, 10))
    led = elections = 0
    while node.leases:
        assert led < 100
        node.run(term_seconds)
        led, elections = led + term_seconds, elections + 1
        if node.leases:
            node.restart(without_leader=0)
    lived = node.ended[0][0] - 100
    assert 10 <= lived <= 10 + 5 + elections * (CLOCK_SECONDS + CHECK_SECONDS)


def test_at_cluster_version_1_a_new_leader_gives_the_full_time():
    node = Node(1)
    node.command(kv.lease_grant(1, 10))
    node.run(9)
    assert node.entries == 2, "an earlier release could not apply a deadline"
    node.restart(1)
    assert node.keeper.left([1]) == {1: 10}


@pytest.mark.parametrize("recorded", [True, False])
def test_a_renewal_removes_the_deadline_before_it_counts(recorded):
    node = Node()
    node.command(kv.lease_grant(1, 10))
    node.run(9, commit=recorded)
    assert node.renew(1) == {1: 10}
    node.commit()
    node.restart(0)
    assert node.keeper.left([1]) == {1: 10}


def test_a_renewal_fails_if_its_lease_ends_before_its_entry_is_applied():
    node, results = Node(), []
    node.command(kv.lease_grant(1, 10))
    node.run(9)
    node.keeper.renew([1], 30, results.append)
    node.run(11, commit=False)
    node.commit()
    assert (results, node.leases) == ([{1: 0}], {})


def test_a_deadline_does_not_end_a_later_lease_with_the_same_id():
    node = Node()
    node.command(kv.lease_grant(1, 10))
    node.run(6, commit=False)
    assert node.log
    node.command(kv.lease_revoke(1))
    node.command(kv.lease_grant(1, 100))
    node.commit()
    node.restart(0)
    assert node.keeper.left([1]) == {1: 100}


def test_an_end_waits_for_a_revocation_that_is_in_the_log(node):
    node.command(kv.lease_grant(1, 1))
    for command in (b"\xff", kv.lease_revoke(1), kv.lease_grant(1, 100)):
        node.log.append((CallbackClient(), PROPOSAL, command))
    node.run(5, commit=False)
    node.commit()
    assert node.renew(1) == {1: 100}


def test_a_lease_expires_although_its_revocation_was_not_applied(node):
    node.command(kv.lease_grant(1, 1))
    of_another_term = node.applier.lease_holder.end_lease(1, node.leading_term - 1)
    node.log.append((CallbackClient(), PROPOSAL, of_another_term))
    node.run(5, commit=False)
    node.commit()
    node.run(2 * CHECK_SECONDS)
    assert not node.leases


def test_a_revocation_by_a_client_of_another_prefix_does_not_delay_the_end():
    node = Node()
    node.command(kv.lease_grant(1, 1))
    command = KvCommand(lease_revoke={"id": 1}, scope=b"other/")
    node.log.append((CallbackClient(), PROPOSAL, command.SerializeToString()))
    node.run(2, commit=False)
    assert node.ended


def test_deadlines_of_an_earlier_leader_are_refused():
    node = Node()
    node.command(kv.lease_grant(1, 10))
    node.run(6, commit=False)
    ((_, _, data),) = node.log
    assert ControlCommand.FromString(data).lease_deadlines.leases == [1]
    node.restart(0)
    node.apply(pack_origin(CONTROL, 1, 1, 1), data)
    assert not node.applier.lease_deadlines.deadlines


def test_a_leader_keeps_no_time_before_it_has_applied_its_own_entry():
    node = Node()
    node.command(kv.lease_grant(1, 10))
    node.run(9)
    node.leading_term += 1
    node.run(20)
    assert node.ended == []
    with pytest.raises(AdminError):
        node.keeper.left([1])


@pytest.mark.sample(1)
def test_ends_in_flight_are_bounded_and_not_repeated(node):
    for lease in range(1, 1001):
        node.command(kv.lease_grant(lease, 1))
    node.run(20, commit=False)
    assert len(node.ended) == ENDS_IN_FLIGHT_MAX
    node.commit()
    node.run(CHECK_SECONDS)
    assert sorted(lease for _, lease in node.ended) == list(range(1, 1001))
    assert not node.leases


def test_ends_leave_half_of_an_append_window_to_clients(node):
    node.append_window.size = 6
    for lease in range(1, 11):
        node.command(kv.lease_grant(lease, 1))
    node.run(2, commit=False)
    assert len(node.ended) == 3
    node.commit()
    node.run(CHECK_SECONDS)
    assert not node.leases


def test_keys_in_flight_are_bounded(node):
    for lease in (1, 2, 3):
        node.command(kv.lease_grant(lease, 1))
        puts = [kv.put(b"%d/%d" % (lease, n), b"", lease=lease) for n in range(600)]
        node.command(kv.txn([], puts))
    assert 600 < KEYS_IN_FLIGHT_MAX < 1200
    node.run(5, commit=False)
    assert len(node.ended) == 1
    node.commit()
    node.run(1)
    assert not node.leases


def test_a_lease_is_not_renewed_while_its_end_may_be_applied():
    node = Node(1)
    refused, unknown = AdminError(Code.OVERLOADED, ""), AdminError(Code.TIMEOUT_UNKNOWN, "")
    node.command(kv.lease_grant(1, 1))
    node.run(1 + CHECK_SECONDS, commit=False)
    assert node.renew(1) == {1: 0}
    node.log.pop()[0].request_failed(0, refused)
    assert node.renew(1) == {1: 1}, "the end was refused"
    node.run(1 + CHECK_SECONDS, commit=False)
    node.log.pop()[0].request_failed(0, unknown)
    node.run(RETRY_SECONDS + CHECK_SECONDS, commit=False)
    node.log.pop()[0].request_failed(0, refused)
    assert node.renew(1) == {1: 0}, "an earlier end may still be applied"


def test_a_lease_is_not_renewed_once_its_revocation_has_begun(node, monkeypatch):
    monkeypatch.setattr("raftd.state_machine.kv.txn.DELETE_KEYS_MAX", 2)
    node.command(kv.lease_grant(1, 10))
    node.command(kv.txn([], [kv.put(key, b"", lease=1) for key in "abcde"]))
    node.command(kv.lease_revoke(1))
    assert node.renew(1) == {1: 0}
    node.leading_term += 1
    node.apply(b"", b"")
    assert node.renew(1) == {1: 0}, "in a later term"
    node.run(11)
    assert not node.leases, "its expiry completes the revocation"
    node.command(kv.lease_grant(1, 10))
    assert node.renew(1) == {1: 10}


@pytest.fixture
def half_revoked(monkeypatch):
    monkeypatch.setattr("raftd.state_machine.kv.txn.DELETE_KEYS_MAX", 2)
    node = Node(3)
    node.command(kv.lease_grant(1, 600))
    node.command(kv.txn([], [kv.put(key, b"", lease=1) for key in "abcdefg"]))
    node.command(kv.lease_revoke(1))
    return node


def test_a_revocation_in_progress_survives_a_restart(half_revoked):
    node = half_revoked
    node.restart(1)
    assert (node.renew(1), node.keeper.left([1])) == ({1: 0}, {1: 0})
    node.command(kv.put("late", b"", lease=1))
    assert node.applier.reader.get(b"klate") is None
    node.run(2 * CHECK_SECONDS)
    assert not node.leases, "the new leader completes it"
    assert not list(node.applier.reader.scan(b"k", b"o"))
    node.command(kv.lease_grant(1, 10))
    node.restart(1)
    assert node.renew(1) == {1: 10}


def test_the_leader_completes_a_revocation_only_if_its_client_stops(half_revoked):
    node = half_revoked
    node.run(REVOCATION_SECONDS - 1)
    node.command(kv.lease_revoke(1))
    node.run(REVOCATION_SECONDS - 1)
    assert not node.ended
    node.run(2)
    assert not node.leases


def test_a_refused_end_is_repeated_after_a_pause(node):
    node.refusal = AdminError(Code.OVERLOADED, "not now")
    node.command(kv.lease_grant(1, 1))
    node.run(5)
    times = [when for when, _ in node.ended]
    assert len(times) >= 3
    assert all(later - earlier >= RETRY_SECONDS for earlier, later in pairwise(times))


def test_a_refusal_from_an_earlier_term_is_ignored():
    node = Node(1)
    node.command(kv.lease_grant(1, 1))
    node.run(1 + CHECK_SECONDS, commit=False)
    client = node.log.pop()[0]
    node.leading_term += 1
    node.apply(b"", b"")
    node.run(2, commit=False)
    assert node.log
    client.request_failed(0, AdminError(Code.OVERLOADED, ""))
    assert node.renew(1) == {1: 0}


def test_leases_that_are_due_together_end_in_the_order_of_their_records(node):
    for lease in (3, 1, 2):
        node.run(CHECK_SECONDS / 10)
        node.command(kv.lease_grant(lease, 1))
    node.run(2)
    assert [lease for _, lease in node.ended] == [1, 2, 3]
