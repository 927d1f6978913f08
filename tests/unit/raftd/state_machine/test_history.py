"""The bounded history of changes, and the state machine `log`."""

from __future__ import annotations

import json
import random
from itertools import islice, pairwise
from unittest.mock import Mock

import pytest

from raftd.state_machine import history as history_module
from raftd.state_machine.applier import Applier
from raftd.state_machine.clock import ClusterClock
from raftd.state_machine.history import History
from raftd.state_machine.interface import CommandRefused, HistoryCompacted
from raftd.state_machine.log import LogMachine
from raftd.state_machine.registry import UnknownStateMachine, create, names
from raftd.state_machine.write_buffer import WriteBuffer
from raftd.storage.cluster_settings import ClusterSettings
from raftd.storage.kvstore import ColumnFamily, CorruptionError
from raftwire.proto.admin_pb2 import LogReadReply
from raftwire.proto.peer_pb2 import ControlCommand, SetSettings
from tests.harness.memory_store import MemoryStore
from tests.unit.raftd.builders import (
    advance_clock,
    applier,
    apply,
    bootstrap,
    control,
    entry,
    proposal,
    stored_records,
)


def flush(context: WriteBuffer, kv: MemoryStore, journal: History) -> None:
    journal.flush(context)
    batch = kv.new_batch()
    context.flush(batch)
    kv.write(batch)
    context.settle()


def size_of(records: list[tuple[int, int, bytes]]) -> int:
    return sum(len(payload) for _, _, payload in records)


def test_the_history_depends_only_on_its_records(
    rng: random.Random, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Compared with a list: limits of count, bytes and age, with flushes and restarts."""
    monkeypatch.setattr(history_module, "CHUNK_BYTES", 200)
    monkeypatch.setattr(history_module, "RECENT_BYTES", 500)
    monkeypatch.setattr(history_module, "BLOCK_RECORDS", 6)
    monkeypatch.setattr(history_module, "BLOCK_BYTES", 90)
    for _ in range(60):
        limits = ClusterSettings(
            history_count=rng.choice([0, 1, 5, 40]),
            history_bytes=rng.choice([0, 50, 500]),
            history_age_ms=rng.choice([0, 30]),
        )
        kv = MemoryStore()
        clock = ClusterClock(kv)
        context = WriteBuffer(kv, 0, limits, clock)
        journal = History(b"j")
        blocks: list[list[tuple[int, int, bytes]]] = [[]]
        model: list[tuple[int, int, bytes]] = []
        first = 1
        number = 0
        for context.index in range(1, 81):
            if not rng.randrange(3):
                clock.advance(context.index, clock.advanced_at, rng.randrange(9))
            if rng.randrange(5):
                number += rng.randrange(1, 4)
                payload = bytes(rng.randrange(40))
                journal.append(context, number, payload)
                blocks[-1].append((number, context.index, payload))
            too_old = clock.index_older_than(limits.history_age_ms or 10**9)
            if (
                len(blocks[-1]) == 6
                or size_of(blocks[-1]) >= 90
                or (blocks[-1] and blocks[-1][-1][1] <= too_old)
            ):
                blocks.append([])
            journal.trim(context)
            while len(blocks) > 1 and (
                0 < limits.history_count <= sum(map(len, blocks[1:]))
                or 0 < limits.history_bytes <= sum(map(size_of, blocks[1:]))
                or blocks[0][-1][1] <= too_old
            ):
                first = blocks.pop(0)[-1][0] + 1
            model = [record for block in blocks for record in block]
            assert (journal.first, journal.last, journal.count) == (first, number, len(model))
            assert journal.bytes == size_of(model)
            if rng.randrange(3):
                continue
            flush(context, kv, journal)
            reader = stored_records(kv)
            if rng.randrange(2):
                journal = History(b"j")
                journal.open(reader)
            start = rng.randrange(first, number + 3)
            found: list[tuple[int, int, bytes]] = []
            following, more = start, True
            while more:
                page = journal.read(reader, following, rng.randrange(1, 9), 100)
                found += page.records
                following, more = page.next, page.more
            assert found == [each for each in model if each[0] >= start]
            limits_of_page = rng.randrange(1, 9), rng.choice([0, 30, 100])
            for page in islice(journal.pages(reader, start, *limits_of_page), len(found) + 2):
                assert page == journal.read(reader, start, *limits_of_page)
                assert page.records == [found.pop(0) for _ in page.records]
                start = page.next
            assert not found
            if first > 1:
                with pytest.raises(HistoryCompacted):
                    journal.read(reader, first - 1)
        flush(context, kv, journal)
        stored = [key for key, _ in kv.scan(ColumnFamily.STATE)]
        assert len(stored) <= len(model) + len(blocks), "chunks of removed records are stored"


def test_each_forgotten_chunk_is_deleted_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(history_module, "BLOCK_RECORDS", 2)
    kv = MemoryStore()
    context = WriteBuffer(kv, 0, ClusterSettings(history_count=2), ClusterClock(kv))
    context.delete_range = Mock(wraps=context.delete_range)
    history = History(b"j")
    for context.index in range(1, 11):
        history.append(context, context.index, b"payload")
        flush(context, kv, history)
    ranges = [call.args for call in context.delete_range.call_args_list]
    assert len(ranges) == 4
    assert all(before[1] == after[0] for before, after in pairwise(ranges))
    assert len(list(stored_records(kv).scan(b"jc", b"jd"))) == 2


def test_damaged_chunks_are_refused() -> None:
    kv = MemoryStore()
    context = WriteBuffer(kv, 0, ClusterSettings(), ClusterClock(kv))
    journal = History(b"j")
    for number in range(1, 5):
        journal.append(context, number, b"payload")
    flush(context, kv, journal)
    ((key, chunk),) = [each for each in stored_records(kv).scan() if each[0].startswith(b"jc")]
    for cut in (1, 10, len(chunk) - 1):
        context.put(key, chunk[:-cut])
        batch = kv.new_batch()
        context.flush(batch)
        kv.write(batch)
        fresh = History(b"j")
        fresh.open(stored_records(kv))
        with pytest.raises(CorruptionError, match="cut short"):
            fresh.read(stored_records(kv), 1)


# -- the state machine `log` -----------------------------------------------------------------------


def log_machine(by: Applier) -> LogMachine:
    assert isinstance(by.machine, LogMachine)
    return by.machine


def test_the_log_is_read_by_index() -> None:
    store = bootstrap()
    by = applier(store)
    apply(store, by, [entry(2), proposal(3, b"a"), proposal(4, b"b"), entry(5)])
    apply(store, by, [proposal(6, b"c", term=2)])
    machine = log_machine(by)
    records, following, more = machine.read(by.reader, 0)
    assert [(each.index, each.term, each.data) for each in records] == [
        (3, 1, b"a"),
        (4, 1, b"b"),
        (6, 2, b"c"),
    ]
    assert (following, more) == (7, False)
    assert [each.index for each in machine.read(by.reader, 5)[0]] == [6]
    assert machine.read(by.reader, 3, count_max=1)[1:] == (4, True)
    assert json.loads(by.query(b"")) == {"first": 1, "last": 6, "count": 3, "bytes": 27}
    with pytest.raises(CommandRefused):
        by.query(b"?")


def test_following_the_log() -> None:
    store = bootstrap()
    by = applier(store)
    machine = log_machine(by)
    page = machine.changes(by.reader, b"", -1)
    assert (page.empty, page.next, page.more) == (True, 1, False)
    apply(store, by, [proposal(2, b"a"), proposal(3, b"b")])
    page = machine.changes(by.reader, b"", page.next)
    found = LogReadReply.FromString(page.data)
    assert [(each.index, each.data) for each in found.entries] == [(2, b"a"), (3, b"b")]
    assert machine.changes(by.reader, b"3", -1).next == 4
    assert machine.changes(by.reader, b"", -1).next == 4
    with pytest.raises(CommandRefused):
        machine.changes(by.reader, b"x", -1)


def test_the_log_survives_compaction_and_is_limited_by_settings(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(history_module, "BLOCK_RECORDS", 2)
    store = bootstrap(settings=ClusterSettings(history_count=4))
    by = applier(store)
    apply(store, by, [proposal(index, b"%d" % index) for index in range(2, 12)])
    batch = store.new_batch()
    store.compact(batch, 11)
    store.write(batch)
    machine = log_machine(by)
    assert [each.index for each in machine.read(by.reader, 8)[0]] == [8, 9, 10, 11]
    with pytest.raises(HistoryCompacted, match="no longer kept"):
        machine.read(by.reader, 7)
    change = SetSettings(history_count=2, history_age_ms=1000)
    apply(store, by, [control(12, ControlCommand(set_settings=change))])
    assert machine.history.first == 10
    apply(store, by, [advance_clock(13, 1), advance_clock(14, 5000, since=13)])
    assert machine.history.count == 0
    apply(store, by, [proposal(15, b"new")])
    assert [each.index for each in machine.read(by.reader, 12)[0]] == [15]


# -- names -----------------------------------------------------------------------------------------


def test_state_machines_by_name() -> None:
    assert {"kv", "log"} <= set(names())
    assert create("log").name == "log"
    assert create("kv").name == "kv"
    with pytest.raises(UnknownStateMachine, match=r"'nope'.*there are: .*kv, log"):
        create("nope")
