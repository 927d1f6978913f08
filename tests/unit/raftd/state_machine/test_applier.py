"""Applying entries: in order, exactly once, and with the same result on every member."""

from __future__ import annotations

import random

import pytest

from raft.eraftpb import ConfState, Entry, EntryConfChange
from raft.errors import InvariantViolation
from raftd.state_machine.applier import (
    Applied,
    Applier,
    ApplyError,
    ApplyOutcome,
    EntryKind,
)
from raftd.state_machine.clock import ClusterClock
from raftd.state_machine.interface import (
    ApplyContext,
    CommandRefused,
    MachineError,
    Reader,
    StateMachine,
)
from raftd.state_machine.sessions import KEPT_MS
from raftd.state_machine.write_buffer import WriteBuffer
from raftd.storage.cluster_settings import ClusterSettings
from raftd.storage.kvstore import ColumnFamily
from raftd.storage.log_store import LogStore
from raftwire.envelope import pack_origin
from raftwire.proto.peer_pb2 import ControlCommand, ExpireSessions, SetAddr, SetSettings, VerifyAt
from tests.harness.memory_store import MemoryStore
from tests.unit.raftd.builders import (
    ADDRESSES,
    advance_clock,
    bootstrap,
    conf_entry,
    control,
    entry,
    members,
    no_conf,
    proposal,
    stored_records,
)


def nested(depth: int) -> int:
    return nested(depth - 1) + 1 if depth else 0


class Adder(StateMachine):
    """A state machine that adds numbers; other commands are refused or fail."""

    name = "adder"

    def __init__(self) -> None:
        self.advanced: list[int] = []

    def open(self, reader: Reader) -> None:
        self.total = int(reader.get(b"total") or b"0")

    def apply(self, context: ApplyContext, command: bytes) -> bytes:
        if command == b"bad":
            raise CommandRefused("no")
        if command == b"half":
            context.put(b"total", b"-1")
            raise CommandRefused("after writing")
        if command == b"crash":
            context.put(b"total", b"-1")
            self.total = -1
            raise ZeroDivisionError("oops")
        if command == b"surrogate":
            raise CommandRefused("no \ud800")
        if command == b"key":
            context.put("total", b"1")  # type: ignore[arg-type]
        if command == b"text":
            return "1"  # type: ignore[return-value]
        if command == b"disk":
            raise OSError("no descriptors left")
        if command.startswith(b"deep"):
            return b"%d" % nested(int(command[4:] or b"1000000"))
        assert int(context.get(b"total") or b"0") == self.total
        self.total += int(command)
        context.put(b"total", b"%d" % self.total)
        return b"%d@%d" % (self.total, context.index)

    def advance(self, context: ApplyContext) -> None:
        self.advanced.append(context.log_time_ms)
        if context.log_time_ms == 13:
            context.put(b"total", b"-1")
            raise ZeroDivisionError("oops")

    def query(self, reader: Reader, request: bytes) -> bytes:
        return reader.get(b"total") or b"0"


def adder(settings: ClusterSettings | None = None) -> tuple[LogStore, Applier]:
    store = bootstrap(machine="adder", settings=settings)
    return store, Applier(store, Adder(), no_conf)


def run(store: LogStore, by: Applier, *new: Entry) -> list[Applied]:
    batch = store.new_batch()
    store.append(batch, new)
    applied = by.apply(batch, new)
    store.write(batch)
    return applied


def test_entries_are_applied_in_order_and_answered() -> None:
    store, by = adder()
    found = run(store, by, entry(2), proposal(3, b"5"), proposal(4, b"bad"), proposal(5, b"2"))
    assert [(each.index, each.kind, each.outcome, each.result) for each in found] == [
        (2, EntryKind.NOOP, ApplyOutcome.APPLIED, b""),
        (3, EntryKind.PROPOSAL, ApplyOutcome.APPLIED, b"5@3"),
        (4, EntryKind.PROPOSAL, ApplyOutcome.REFUSED, b"no"),
        (5, EntryKind.PROPOSAL, ApplyOutcome.APPLIED, b"7@5"),
    ]
    assert [(each.node, each.incarnation, each.sequence) for each in found[1:]] == [
        (1, 7, 3),
        (1, 7, 4),
        (1, 7, 5),
    ]
    assert by.query(b"") == b"7"
    assert (by.index, store.applied.index) == (5, 5)


def test_only_proposals_of_this_process_are_returned_if_it_is_set() -> None:
    store, by = adder()
    by = Applier(store, by.machine, no_conf, own_incarnation=8)
    found = run(
        store, by, entry(2), proposal(3, b"1"), proposal(4, b"1", incarnation=8), proposal(5, b"1")
    )
    assert [each.index for each in found] == [4]


def test_applied_entries_are_skipped() -> None:
    store, by = adder()
    new = [proposal(index, b"1") for index in range(2, 6)]
    run(store, by, *new[:3])
    batch = store.new_batch()
    store.append(batch, new[3:])
    assert [each.index for each in by.apply(batch, new)] == [5]
    store.write(batch)
    assert by.query(b"") == b"4"
    with pytest.raises(InvariantViolation, match="missing"):
        by.apply(store.new_batch(), [proposal(7, b"1")])


def test_without_entries_nothing_is_written() -> None:
    store, by = adder()
    batch = store.new_batch()
    assert by.apply(batch, []) == []
    assert len(batch) == 0


def test_a_crash_at_every_step_applies_each_entry_once() -> None:
    """The applied position and the state are one batch; lost entries are applied again."""
    new = [proposal(index, b"%d" % index, key=b"k%d" % (index % 4)) for index in range(2, 12)]

    def reference() -> tuple[bytes, bytes]:
        store, by = adder()
        run(store, by, *new)
        return by.query(b""), by.digest

    expected = reference()
    for written in range(1, 10):
        store, by = adder()
        batch = store.new_batch()
        store.append(batch, new)
        store.write(batch)
        store.sync()
        for each in new[:written]:
            batch = store.new_batch()
            by.apply(batch, [each])
            store.write(batch)
        kv = store.kv
        assert isinstance(kv, MemoryStore)
        for keep in range(kv.unsynced + 1):
            found = LogStore.open(kv.clone().crash(keep))
            again = Applier(found, Adder(), no_conf)
            assert again.index == 1 + keep
            batch = found.new_batch()
            again.apply(batch, found.entries(again.index + 1, 12))
            found.write(batch)
            assert (again.query(b""), again.digest) == expected


def test_the_result_does_not_depend_on_the_batches(rng: random.Random) -> None:
    new: list[Entry] = []
    clock = 0
    for index in range(2, 200):
        kind = rng.randrange(8)
        if kind == 0:
            new.append(entry(index))
        elif kind == 1:
            new.append(advance_clock(index, 100_000, since=clock))
            clock = index
        elif kind == 2:
            expire = ExpireSessions(up_to_index=max(index - 50, 0))
            new.append(control(index, ControlCommand(expire_sessions=expire)))
        else:
            key = b"k%d" % rng.randrange(30) if kind > 4 else b""
            new.append(proposal(index, rng.choice([b"1", b"2", b"bad"]), key=key))
    seen = set()
    for _ in range(6):
        store, by = adder(ClusterSettings(sessions_max=12, session_ttl_ms=900_000))
        answers: list[tuple[object, ...]] = []
        left = list(new)
        while left:
            count = rng.randrange(1, 30)
            found = run(store, by, *left[:count])
            answers += [
                (each.index, each.outcome, each.result, each.deduplicated) for each in found
            ]
            left = left[count:]
            if rng.randrange(4) == 0:
                store = LogStore.open(store.kv)
                by = Applier(store, Adder(), no_conf)
        seen.add(
            (
                by.digest,
                by.query(b""),
                tuple(answers),
                by.sessions.counters[:2],
            )
        )
    assert len(seen) == 1


def test_different_histories_have_different_digests() -> None:
    histories = [
        [proposal(2, b"1"), proposal(3, b"2")],
        [proposal(2, b"1"), proposal(3, b"3")],
        [proposal(2, b"1"), proposal(3, b"2", term=2)],
        [proposal(2, b"1"), proposal(3, b"2", key=b"k")],
        [proposal(2, b"2"), proposal(3, b"1")],
        [proposal(2, b"1"), entry(3, 1, b"2")],
    ]
    digests = set()
    for history in histories:
        store, by = adder()
        run(store, by, *history)
        digests.add(by.digest)
    assert len(digests) == len(histories)


def test_different_results_have_different_digests() -> None:
    store, by = adder()
    run(store, by, proposal(2, b"1"))
    other_store, other = adder()
    assert isinstance(other.machine, Adder)
    plain = other.machine.apply
    other.machine.apply = lambda c, d: plain(c, d) + b"!"  # type: ignore[method-assign, assignment]
    run(other_store, other, proposal(2, b"1"))
    assert by.digest != other.digest


# -- client keys -----------------------------------------------------------------------------------


def test_a_recent_key_is_kept_above_the_limit() -> None:
    store, by = adder(ClusterSettings(sessions_max=2))
    keys = [b"k%d" % number for number in range(5)]
    run(store, by, *(proposal(index, b"1", key=key) for index, key in enumerate(keys, 2)))
    run(store, by, advance_clock(7, KEPT_MS))
    assert [by.sessions.lookup(key) is not None for key in keys] == [True] * 5
    store = LogStore.open(store.kv)
    by = Applier(store, Adder(), no_conf)
    run(store, by, advance_clock(8, 1, since=7), proposal(9, b"1", key=b"new"))
    assert len(by.sessions) == 6
    run(store, by, advance_clock(10, KEPT_MS, since=8), proposal(11, b"1", key=b"last"))
    assert [by.sessions.lookup(key) is not None for key in (*keys, b"new", b"last")] == [
        False
    ] * 5 + [True] * 2


def test_a_key_is_applied_once_and_has_one_result() -> None:
    store, by = adder()
    first = run(store, by, proposal(2, b"5", key=b"a"), proposal(3, b"bad", key=b"b"))
    again = run(
        store,
        by,
        proposal(4, b"5", key=b"a"),
        proposal(5, b"bad", key=b"b"),
        proposal(6, b"5", key=b"a"),
    )
    assert [each.deduplicated for each in first + again] == [False, False, True, True, True]
    assert [(each.index, each.outcome, each.result) for each in again] == [
        (2, ApplyOutcome.APPLIED, b"5@2"),
        (3, ApplyOutcome.REFUSED, b"no"),
        (2, ApplyOutcome.APPLIED, b"5@2"),
    ]
    assert [each.entry_index for each in again] == [4, 5, 6]
    assert by.query(b"") == b"5"
    record = by.sessions.lookup(b"a")
    assert record is not None
    assert (record.index, record.result) == (2, b"5@2")
    assert by.sessions.lookup(b"never") is None


def test_a_key_that_is_used_for_another_command_is_refused() -> None:
    store, by = adder()
    run(store, by, proposal(2, b"5", key=b"a"))
    other, again = run(store, by, proposal(3, b"6", key=b"a"), proposal(4, b"5", key=b"a"))
    assert other.outcome is ApplyOutcome.REFUSED
    assert b"another command, at index 2" in (other.result or b"")
    assert (other.deduplicated, again.deduplicated) == (False, True)
    assert by.query(b"") == b"5"


def test_a_retry_in_the_same_batch_is_deduplicated() -> None:
    store, by = adder()
    found = run(store, by, *[proposal(index, b"5", key=b"a") for index in range(2, 5)])
    assert [each.deduplicated for each in found] == [False, True, True]
    assert by.query(b"") == b"5"


# -- control entries -------------------------------------------------------------------------------


def test_the_clock_counts_no_time_twice() -> None:
    store, by = adder()
    steps = ((2, 0, 100, 100), (3, 0, 70, 100), (4, 2, 50, 150), (5, 2, 90, 150))
    for index, since, elapsed, expected in steps:
        run(store, by, advance_clock(index, elapsed, since))
        assert by.clock.now_ms == expected
    assert isinstance(by.machine, Adder)
    assert by.machine.advanced == [100, 150]
    found = LogStore.open(store.kv)
    assert Applier(found, Adder(), no_conf).clock.now_ms == 150


def test_settings_change_in_part() -> None:
    store, by = adder(ClusterSettings(sessions_max=5, session_ttl_ms=9))
    change = SetSettings(sessions_max=7, history_count=0)
    run(store, by, control(2, ControlCommand(set_settings=change)))
    assert by.settings == ClusterSettings(sessions_max=7, session_ttl_ms=9, history_count=0)
    assert LogStore.open(store.kv).load_settings() == by.settings
    (refused,) = run(
        store, by, control(3, ControlCommand(set_settings=SetSettings(sessions_max=0)))
    )
    assert refused.outcome is ApplyOutcome.REFUSED
    assert by.settings.sessions_max == 7


def test_the_address_of_a_member_changes() -> None:
    store, by = adder()
    before = by.addresses
    run(store, by, control(2, ControlCommand(set_addr=SetAddr(id=2, addr="new:2"))))
    assert by.addresses == {**ADDRESSES, 2: "new:2"}
    assert before == ADDRESSES
    (refused,) = run(store, by, control(3, ControlCommand(set_addr=SetAddr(id=9, addr="x:9"))))
    assert refused.outcome is ApplyOutcome.REFUSED
    assert LogStore.open(store.kv).load_addresses() == by.addresses


def test_members_compare_digests_at_one_entry() -> None:
    seen = []
    for _ in range(2):
        store, by = adder()
        mark = control(3, ControlCommand(verify_at=VerifyAt(nonce=b"n")))
        run(store, by, proposal(2, b"1"), mark)
        seen.append(by.verified)
    assert seen[0] == seen[1]
    assert seen[0] is not None
    assert seen[0][:2] == (b"n", 3)


# -- membership ------------------------------------------------------------------------------------


def test_a_change_adds_addresses_and_removes_unused_ones() -> None:
    store = bootstrap(machine="adder")
    states = iter(
        [
            ConfState(voters=[1, 2, 4], voters_outgoing=[1, 2, 3], learners_next=[3]),
            ConfState(voters=[1, 4], learners=[3]),
        ]
    )
    by = Applier(store, Adder(), lambda _: next(states))
    (found,) = run(store, by, conf_entry(2, {4: "h4:4", 9: "stranger:9"}))
    assert (found.kind, found.node, found.incarnation) == (EntryKind.CONF, 1, 7)
    assert by.addresses == {**ADDRESSES, 4: "h4:4"}
    run(store, by, conf_entry(3))
    assert by.addresses == {1: "h1:1", 3: "h3:3", 4: "h4:4"}
    again = LogStore.open(store.kv)
    assert again.load_addresses() == by.addresses
    assert again.conf_state == ConfState(voters=[1, 4], learners=[3])
    assert again.applied.index == 3


def test_a_refused_change_has_a_result() -> None:
    def refuse(_: Entry) -> ConfState:
        raise CommandRefused("nothing to finalize")

    store = bootstrap(machine="adder")
    by = Applier(store, Adder(), refuse)
    (found,) = run(store, by, conf_entry(2, {1: "moved:1"}))
    assert (found.outcome, found.result) == (ApplyOutcome.REFUSED, b"nothing to finalize")
    assert store.conf_state == members()
    assert by.addresses == ADDRESSES
    assert store.applied.index == 2


# -- errors ----------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "wrong",
    [
        Entry(index=2, term=1, context=b"\x01short"),
        Entry(index=2, term=1, context=pack_origin(3, 1, 7, 1)),
        Entry(index=2, term=1, context=pack_origin(2, 1, 7, 1), data=b"\xff\xff"),
        Entry(index=2, term=1, context=pack_origin(2, 1, 7, 1)),
        Entry(index=2, term=1, entry_type=EntryConfChange, data=b"\xff\xff"),
    ],
)
def test_unknown_entries_stop_the_node(wrong: Entry) -> None:
    store, by = adder()
    with pytest.raises(ApplyError, match="entry 2 cannot be applied"):
        by.apply(store.new_batch(), [wrong])


@pytest.mark.parametrize("key", [b"", b"k"])
@pytest.mark.parametrize(
    ("command", "words"),
    [
        (b"half", b"after writing"),
        (b"surrogate", rb"no \ud800"),
        (b"crash", b"ZeroDivisionError"),
        (b"deep", b"RecursionError"),
        (b"key", b"TypeError"),
        (b"text", b"TypeError"),
    ],
)
def test_a_command_with_an_exception_is_refused_and_changes_nothing(
    command: bytes, words: bytes, key: bytes
) -> None:
    store, by = adder()
    failed, after = run(store, by, proposal(2, command, key=key), proposal(3, b"5"))
    assert failed.outcome is ApplyOutcome.REFUSED
    assert words in (failed.result or b"")
    assert after.result == b"5@3"
    run(store, by, advance_clock(4, 13))
    assert by.query(b"") == b"5"


def test_the_result_does_not_depend_on_the_callers_stack() -> None:
    """The two commands need about as much stack as is usually left, and more."""
    seen = set()
    for depth in (0, 300, 600):
        store, by = adder()

        def below(left: int, store: LogStore = store, by: Applier = by) -> list[Applied]:
            if left:
                return below(left - 1)
            return run(store, by, proposal(2, b"deep500"), proposal(3, b"deep2000"))

        seen.add(tuple((each.outcome, each.result) for each in below(depth)))
    assert seen == {((ApplyOutcome.APPLIED, b"500"), (ApplyOutcome.APPLIED, b"2000"))}


def test_an_error_of_the_operating_system_stops_the_node() -> None:
    store, by = adder()
    with pytest.raises(MachineError, match="entry 2 on this node"):
        by.apply(store.new_batch(), [proposal(2, b"disk")])
    assert store.applied.index == 1


# -- the records a machine sees --------------------------------------------------------------------


def test_a_context_sees_its_writes_over_the_store(rng: random.Random) -> None:
    """Compared with a dict: puts, deletes, range deletes and scans, before and after writes."""
    alphabet = [bytes((a, b)) for a in b"abc" for b in b"\x00xz\xff"] + [b"a", b"b", b""]
    for _ in range(40):
        kv = MemoryStore()
        context = WriteBuffer(kv, 0, ClusterSettings(), ClusterClock(kv))
        model: dict[bytes, bytes] = {}
        for number in range(60):
            action = rng.randrange(7)
            key, other = rng.choice(alphabet), rng.choice(alphabet)
            if action <= 2:
                # Long records are not kept in memory.
                model[key] = b"%d" % number * rng.choice((1, 600))
                context.put(key, model[key])
            elif action == 3:
                context.delete(key)
                model.pop(key, None)
            elif action == 4:
                context.delete_range(key, other)
                model = {each: value for each, value in model.items() if not key <= each < other}
            elif action == 5:
                batch = kv.new_batch()
                context.flush(batch)
                kv.write(batch)
                context.settle()
            assert context.get(key) == model.get(key)
            limit = rng.randrange(4)
            end = other if rng.randrange(2) else None
            wanted = [
                (each, model[each])
                for each in sorted(model)
                if key <= each and (end is None or each < end)
            ]
            assert list(context.scan(key, end, limit=limit)) == wanted[: limit or None]
        batch = kv.new_batch()
        context.flush(batch)
        kv.write(batch)
        assert list(stored_records(kv, 0).scan()) == sorted(model.items())
        assert list(stored_records(kv, 1).scan()) == []


def test_a_scan_does_not_see_later_changes() -> None:
    kv, found = MemoryStore(), []
    batch = kv.new_batch()
    for key in (b"a", b"b", b"c"):
        batch.put(ColumnFamily.STATE, b"\x00" + key, b"")
    kv.write(batch)
    context = stored_records(kv)
    context.put(b"b", b"not saved")
    for key, _ in context.scan():
        found.append(key)
        context.delete_range(b"a", b"z")
    assert found == [b"a", b"b", b"c"]
    assert list(context.scan()) == []


def test_a_scan_with_a_limit_reads_no_further(monkeypatch: pytest.MonkeyPatch) -> None:
    """A transaction may hold a thousand of them, after as many puts that are not saved."""
    kv, read = MemoryStore(), []
    batch = kv.new_batch()
    for number in range(100):
        batch.put(ColumnFamily.STATE, b"\x00%03d" % number, b"")
    kv.write(batch)
    context, scan = stored_records(kv), kv.scan
    monkeypatch.setattr(kv, "scan", lambda *where, **how: map(noted, scan(*where, **how)))

    def noted(pair: tuple[bytes, bytes]) -> tuple[bytes, bytes]:
        read.append(pair)
        return pair

    for number in range(100):
        context.put(b"%03d" % number, b"new")
    assert list(context.scan(limit=1)) == [(b"000", b"new")]
    assert len(read) <= 2


def test_short_records_are_cached_unless_their_range_is_deleted() -> None:
    """Long ones are not: a client may ask for any number of keys that do not exist."""
    asked: list[bytes] = []

    class Store(MemoryStore):
        def get(self, cf: ColumnFamily, key: bytes) -> bytes | None:
            asked.append(key)
            return super().get(cf, key)

    context = stored_records(Store())
    for key in (b"short", b"long" * 4000):
        for _ in range(3):
            assert context.get(key) is None
    assert [len(key) for key in asked][-4:] == [6, 16001, 16001, 16001]
    for start, stays in ((b"a", True), (b"s", False)):
        asked.clear()
        context.delete_range(start, start + b"z")
        context.flush(context._kv.new_batch())
        context.settle()
        assert context.get(b"short") is None
        assert asked == [b"\x00short"] * (not stays)
