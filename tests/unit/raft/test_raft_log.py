"""raft_log.py: stored and unstable entries of one node as one log."""

from __future__ import annotations

from itertools import product
from typing import Any

import pytest
from hypothesis import given, settings, strategies as st

from raft.errors import (
    Compacted,
    InvariantViolation,
    MessageRefused,
    SnapshotTemporarilyUnavailable,
    Unavailable,
)
from raft.logger import NullLogger
from raft.raft_log import RaftLog
from raft.storage import MemStorage
from raft.util import NO_LIMIT, entry_size
from tests.harness.builders import a_snapshot, entries
from tests.unit.raft.invariants import check_unstable

Log = RaftLog[MemStorage]


def terms_of(log: Log) -> list[int]:
    """Return the terms of all entries of the log."""
    return [entry.term for entry in log.all_entries()]


def log_of(*terms: int, unstable: int = 0) -> Log:
    """Return a log with these terms from index 1 on; the last `unstable` entries are not stored."""
    storage = MemStorage()
    all_entries = entries(*enumerate(terms, 1))
    stable = len(all_entries) - unstable
    storage.append(all_entries[:stable])
    log = RaftLog(storage)
    log.append(all_entries[stable:])
    return log


def compacted_log(*terms: int, start: int, start_term: int = 1) -> Log:
    """Return a log with these terms after a snapshot at `start`."""
    storage = MemStorage()
    storage.apply_snapshot(a_snapshot(start, start_term))
    storage.append(entries(*enumerate(terms, start + 1)))
    return RaftLog(storage)


def store_unstable(log: Log) -> None:
    """Write the unstable entries to the storage, as an application does."""
    unstable = log.unstable_entries()
    if unstable:
        log.store.append(unstable)
        log.stable_entries(unstable[-1].index, unstable[-1].term)


def test_an_empty_log() -> None:
    log = log_of()
    assert (log.first_index(), log.last_index(), log.last_term()) == (1, 0, 0)
    assert (log.term(0), log.commit_info()) == (0, (0, 0))
    assert log.match_term(0, 0)
    assert log.all_entries() == log.unstable_entries() == log.next_entries() == []


def test_a_log_that_starts_with_a_snapshot() -> None:
    log = compacted_log(3, 3, start=5, start_term=2)
    assert (log.committed, log.applied, log.persisted) == (5, 5, 7)
    assert (log.first_index(), log.last_index(), log.last_term()) == (6, 7, 3)
    assert "last_index=7" in repr(log)


def test_a_term_beyond_the_end_matches_nothing_not_even_0() -> None:
    log = log_of(1)
    assert log.term(2) == 0
    assert not log.match_term(2, 0)
    assert not log.maybe_commit(2, 0)


def test_the_term_of_a_pending_snapshot_is_known() -> None:
    log = log_of(1, 1)
    log.restore(a_snapshot(9, 4))
    assert (log.term(9), log.term(10), log.last_term()) == (4, 0, 4)
    with pytest.raises(Compacted):
        log.term(8)
    log.append(entries((10, 5), (11, 6)))
    assert [log.term(index) for index in (9, 10, 11)] == [4, 5, 6]
    # Entries can be reported as stored before the snapshot is.
    log.stable_to(10, 5)
    assert log.term(9) == 4


def test_a_compacted_term_is_never_read_as_0() -> None:
    # raft#31: a probe then failed, or matched an entry that differs.
    log = compacted_log(3, start=5)
    for index in (4, 0, -1):
        with pytest.raises(Compacted):
            log.term(index)
        assert not log.match_term(index, 0)


def test_append_never_replaces_committed_entries() -> None:
    log = log_of(1, 2)
    log.commit_to(2)
    with pytest.raises(InvariantViolation, match="committed"):
        log.append(entries((2, 3)))
    assert terms_of(log) == [1, 2]


def test_an_append_that_contradicts_a_committed_entry_is_an_invariant_violation() -> None:
    log = log_of(1, 2, 3)
    log.commit_to(2)
    with pytest.raises(InvariantViolation, match="differs from a committed one"):
        log.maybe_append(1, 1, 3, entries((2, 4)))
    assert (terms_of(log), log.committed) == ([1, 2, 3], 2)


@pytest.mark.parametrize(
    "added", [[(5, 3)], [(3, 3)], [(4, 3), (6, 3)], [(4, 3), (4, 3)], [(3, 3), (5, 3)]]
)
def test_entries_out_of_sequence_are_refused_and_change_nothing(
    added: list[tuple[int, int]],
) -> None:
    log = log_of(1, 2, 3)
    with pytest.raises(MessageRefused, match="index 3"):
        log.maybe_append(3, 3, 3, entries(*added))
    assert (terms_of(log), log.committed) == ([1, 2, 3], 0)


def test_a_conflict_is_logged() -> None:
    logged: list[dict[str, Any]] = []

    class Recorder(NullLogger):
        def info(self, event: str, /, **values: Any) -> None:
            logged.append(values)

    storage = MemStorage()
    storage.append(entries((1, 1), (2, 1)))
    log = RaftLog(storage, Recorder())
    log.maybe_append(1, 1, 0, entries((2, 2)))
    assert logged == [{"index": 2, "leader_term": 2, "last_index": 2}]


def test_find_conflict_by_term_stops_where_terms_are_unknown() -> None:
    assert log_of(2, 2).find_conflict_by_term(3, 9) == (3, 0)
    log = compacted_log(3, 3, 4, start=10, start_term=3)
    assert log.find_conflict_by_term(13, 3) == (12, 3)
    assert log.find_conflict_by_term(11, 2) == (9, 0)
    assert log.find_conflict_by_term(10, 3) == (10, 3)
    assert log.find_conflict_by_term(10, 1) == (9, 0)
    assert log.find_conflict_by_term(7, 9) == (7, 0)


@given(steps=st.lists(st.integers(0, 2), max_size=40), term=st.integers(0, 60), data=st.data())
def test_find_conflict_by_term_finds_the_same_as_a_linear_search(
    steps: list[int], term: int, data: st.DataObject
) -> None:
    terms = [1 + sum(steps[: i + 1]) for i in range(len(steps))]
    log = log_of(*terms, unstable=data.draw(st.integers(0, len(terms))))
    index = data.draw(st.integers(0, len(terms)))
    walked = index
    while walked > 0 and terms[walked - 1] > term:
        walked -= 1
    assert log.find_conflict_by_term(index, term) == (walked, terms[walked - 1] if walked else 0)


def test_commit_to_never_lowers_the_commit_index_and_never_exceeds_the_log() -> None:
    log = log_of(1, 2, 3, unstable=1)
    log.commit_to(3)
    log.commit_to(1)
    with pytest.raises(InvariantViolation, match="beyond the end") as caught:
        log.commit_to(4)
    assert caught.value.numbers == {"index": 4, "last_index": 3}
    assert log.committed == 3


def test_losing_the_last_committed_entry_is_an_invariant_violation() -> None:
    log = log_of(1, 1, 1)
    log.commit_to(1)
    log.store.compact(3)
    with pytest.raises(InvariantViolation, match="gone"):
        log.commit_info()


def test_persisted_rises_when_the_disk_has_stored_entries() -> None:
    log = log_of(1, 1, 1, unstable=2)
    assert log.persisted == 1
    # The storage does not have them yet.
    assert not log.maybe_persist(3, 1)
    store_unstable(log)
    assert log.persisted == 1
    assert log.maybe_persist(2, 1)
    assert not log.maybe_persist(2, 1)
    assert log.maybe_persist(3, 1)
    assert not log.maybe_persist(4, 1)
    assert log.persisted == 3


def test_late_acknowledgements_of_replaced_entries_are_ignored() -> None:
    # etcd#1690, raft#8, rs#403: they marked a replaced entry as durable (ABA).
    log = log_of(1)
    log.append(entries((2, 1), (3, 1)))
    store_unstable(log)
    log.maybe_append(1, 1, 0, entries((2, 2), (3, 2)))
    assert not log.maybe_persist(3, 1)
    assert not log.maybe_persist(3, 2)
    store_unstable(log)
    assert not log.maybe_persist(3, 1)
    assert log.persisted == 1
    assert log.maybe_persist(3, 2)
    assert log.persisted == 3


def test_a_snapshot_lowers_persisted_and_earlier_acknowledgements_are_ignored() -> None:
    # rs#410, rs#417: acknowledgements of earlier entries raised it above the snapshot's index.
    log = log_of(1, 1, 1, 1, 1)
    log.commit_to(2)
    log.restore(a_snapshot(4, 2))
    assert (log.persisted, log.committed) == (2, 4)
    assert not log.maybe_persist(5, 1)
    assert not log.maybe_persist(4, 2)
    log.append(entries((5, 2)))
    pending = log.unstable.snapshot
    assert pending is not None
    log.store.apply_snapshot(pending)
    log.stable_snap(4)
    assert log.maybe_persist_snap(4)
    assert not log.maybe_persist_snap(4)
    assert log.persisted == 4
    store_unstable(log)
    assert not log.maybe_persist(5, 1)
    assert log.maybe_persist(5, 2)
    assert log.persisted == 5


def test_persisting_an_unknown_snapshot_is_an_invariant_violation() -> None:
    log = log_of(1, unstable=1)
    with pytest.raises(InvariantViolation, match="snapshot"):
        log.maybe_persist_snap(1)
    log.commit_to(1)
    with pytest.raises(InvariantViolation, match="snapshot"):
        log.maybe_persist_snap(1)


def test_restore_replaces_the_log() -> None:
    log = log_of(1, 1, 1, unstable=1)
    log.commit_to(1)
    log.restore(a_snapshot(9, 4))
    assert (log.first_index(), log.last_index(), log.last_term()) == (10, 9, 4)
    assert (log.committed, log.applied, log.unstable.offset) == (9, 0, 10)
    assert log.all_entries() == []
    assert log.next_entries() == []
    for index in (1, 3, 9):
        with pytest.raises(Compacted):
            log.slice(index, 10)
    log.append(entries((10, 5)))
    assert log.slice(10, 11) == entries((10, 5))


def test_a_snapshot_below_the_commit_index_is_never_restored() -> None:
    log = log_of(1, 1, 1)
    log.commit_to(3)
    with pytest.raises(InvariantViolation, match="below the commit index"):
        log.restore(a_snapshot(2, 1))


def test_the_pending_snapshot_is_returned_if_its_index_is_high_enough() -> None:
    log = log_of(1, 1)
    log.commit_to(2)
    log.store.commit_to(2)
    assert log.snapshot(0, 2).metadata.index == 2
    log.restore(a_snapshot(9, 4))
    assert log.snapshot(0, 2).metadata.index == 9
    assert log.snapshot(9, 2).metadata.index == 9
    with pytest.raises(SnapshotTemporarilyUnavailable):
        log.snapshot(10, 2)
    log.stable_snap_to(8)
    assert log.snapshot(9, 2).metadata.index == 9
    log.stable_snap_to(9)
    assert log.snapshot(0, 2).metadata.index == 2


def test_applied_never_decreases_and_never_exceeds_the_commit_index() -> None:
    log = log_of(1, 1, 1)
    log.commit_to(2)
    log.applied_to(0)
    assert log.applied == 0
    log.applied_to(2)
    log.applied_to(2)
    for index in (1, 3):
        with pytest.raises(InvariantViolation, match="applied index"):
            log.applied_to(index)
    assert log.applied == 2


def test_next_entries_start_after_a_snapshot() -> None:
    log = log_of(1, 1)
    log.restore(a_snapshot(5, 2))
    assert not log.has_next_entries()
    log.append(entries((6, 2)))
    log.commit_to(6)
    # The entry is not on disk, so it cannot be applied yet.
    assert not log.has_next_entries()
    assert log.next_entries() == []
    log.max_apply_unpersisted_log_limit = 100
    assert log.next_entries() == entries((6, 2))


def test_unpersisted_entries_are_applied_up_to_the_limit() -> None:
    log = log_of(1, 1, 1, 1, unstable=3)
    log.commit_to(4)
    assert log.applied_index_upper_bound() == 1
    assert log.next_entries() == entries((1, 1))
    log.max_apply_unpersisted_log_limit = 2
    assert log.applied_index_upper_bound() == 3
    assert [entry.index for entry in log.next_entries()] == [1, 2, 3]
    log.max_apply_unpersisted_log_limit = 9
    assert [entry.index for entry in log.next_entries()] == [1, 2, 3, 4]
    # rs#537, rs#543: entries that a leader handed out are applied even after it stepped down.
    log.max_apply_unpersisted_log_limit = 0
    log.applied_to(4)
    assert not log.has_next_entries()


def test_pages_of_committed_entries_leave_no_gap() -> None:
    # etcd 8ecce32, 2e0653d: the next page started after the requested entries, not the returned.
    log = log_of(*[1] * 50, unstable=20)
    log.max_apply_unpersisted_log_limit = 50
    log.commit_to(50)
    since, seen = 0, []
    while log.has_next_entries_since(since):
        page = log.next_entries_since(since, 20)
        assert page
        seen += [entry.index for entry in page]
        since = page[-1].index
    assert seen == list(range(1, 51))


def test_entries_from_an_index_on() -> None:
    log = log_of(1, 1, 1, unstable=1)
    assert log.entries(2) == entries((2, 1), (3, 1))
    assert log.entries(3, NO_LIMIT) == entries((3, 1))
    assert log.entries(1, 0) == entries((1, 1))
    assert log.entries(4) == log.entries(9) == []


@pytest.mark.parametrize("unstable", range(6))
def test_a_slice_can_have_stored_and_unstable_entries(unstable: int) -> None:
    log = log_of(1, 1, 2, 2, 3, unstable=unstable)
    all_entries = log.all_entries()
    size = entry_size(all_entries[0])
    for low in range(1, 7):
        for high in range(low, 7):
            wanted = all_entries[low - 1 : high - 1]
            assert log.slice(low, high) == wanted
            assert log.slice(low, high, NO_LIMIT) == wanted
            for count in range(5):
                assert log.slice(low, high, count * size) == wanted[: max(count, 1)]
                assert log.slice(low, high, (count + 1) * size - 1) == wanted[: max(count, 1)]


@pytest.mark.parametrize(("low", "high"), [(2, 1), (1, 5), (4, 5), (-1, 5), (3, -1), (5, 5)])
@pytest.mark.parametrize("unstable", [0, 2, 3])
def test_a_slice_out_of_range_is_refused(low: int, high: int, unstable: int) -> None:
    with pytest.raises(InvariantViolation, match="range"):
        log_of(1, 1, 1, unstable=unstable).slice(low, high)


def test_a_slice_below_the_first_index_is_compacted() -> None:
    log = compacted_log(1, 1, 1, start=5)
    for low in (0, 5, -1):
        with pytest.raises(Compacted):
            log.slice(low, 7)
    log.store.compact(8)
    with pytest.raises(Compacted):
        log.slice(7, 8)
    assert log.slice(8, 9) == entries((8, 1))
    assert log.slice(8, 8) == []


def test_returned_lists_belong_to_the_caller() -> None:
    for unstable in (0, 2, 3):
        log = log_of(1, 1, 1, unstable=unstable)
        log.slice(1, 4).clear()
        log.unstable_entries().clear()
        assert terms_of(log) == [1, 1, 1]


def test_a_storage_that_lost_entries_is_an_invariant_violation() -> None:
    def lost(*_: object) -> Any:
        raise Unavailable

    def none(*_: object) -> Any:
        return []

    log = log_of(1, 1, 1, unstable=1)
    storage: Any = log.store
    storage.term = lost
    storage.entries = lost
    with pytest.raises(InvariantViolation, match="does not have"):
        log.term(1)
    with pytest.raises(InvariantViolation, match="does not have"):
        log.slice(1, 3)
    storage.entries = none
    with pytest.raises(InvariantViolation, match="does not have"):
        list(log.scan(1, 3, 100))


def test_all_entries_can_run_during_a_compaction(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    log = log_of(1, 1, 1)
    first_index = log.store.first_index
    calls = []

    def compacting_first_index() -> int:
        first = first_index()
        calls.append(first)
        if len(calls) == 1:
            log.store.compact(3)
        return first

    monkeypatch.setattr(log.store, "first_index", compacting_first_index)
    assert log.all_entries() == entries((3, 1))


@pytest.mark.parametrize("unstable", [0, 5, 20])
@pytest.mark.parametrize("page", [0, 5, 30, 10_000])
def test_scan_returns_a_range_in_pages(unstable: int, page: int) -> None:
    # raft#32, rs#530: a search for membership entries loaded all unapplied entries at once.
    log = log_of(*[1] * 20, unstable=unstable)
    pages = list(log.scan(3, 19, page))
    assert all(pages)
    assert [entry.index for part in pages for entry in part] == list(range(3, 19))
    size = entry_size(log.slice(1, 2)[0])
    assert all(len(part) <= max(page // size, 1) for part in pages)
    assert list(log.scan(3, 3, page)) == []


class Model:
    """A log as one list of terms, from index 1 on, that is never compacted."""

    def __init__(self) -> None:
        self.terms: list[int] = []
        self.committed = 0
        self.applied = 0
        self.durable: list[int] = []

    @property
    def persisted(self) -> int:
        """The index up to which the disk has the present log."""
        count = 0
        for ours, disk in zip(self.terms, self.durable, strict=False):
            if ours != disk:
                break
            count += 1
        return count

    def maybe_append(
        self, index: int, term: int, committed: int, terms: list[int]
    ) -> tuple[int, int] | None:
        if index > len(self.terms) or (self.terms[index - 1] if index else 0) != term:
            return None
        conflict = 0
        for offset, new in enumerate(terms):
            position = index + offset
            if position >= len(self.terms) or self.terms[position] != new:
                self.terms[position:] = terms[offset:]
                conflict = position + 1
                break
        self.committed = max(self.committed, min(committed, index + len(terms)))
        return conflict, index + len(terms)


@settings(max_examples=150)
@given(data=st.data())
def test_a_log_behaves_as_a_list_of_terms(data: st.DataObject) -> None:
    storage = MemStorage()
    log, model = RaftLog(storage), Model()
    term = 1
    in_flight: list[tuple[int, int, list[int]]] = []
    for _ in range(data.draw(st.integers(1, 25))):
        term += data.draw(st.integers(0, 1))
        action = data.draw(
            st.sampled_from(
                ["append", "receive", "receive", "store", "synced", "commit", "apply", "compact"]
            )
        )
        if action == "append":
            count = data.draw(st.integers(0, 4))
            first = len(model.terms) + 1
            assert log.append(entries(*((first + i, term) for i in range(count)))) == (
                len(model.terms) + count
            )
            model.terms += [term] * count
        elif action == "receive":
            # Another leader has a later term: index and term identify an entry.
            term += 1
            index = data.draw(st.integers(model.committed, len(model.terms) + 1))
            in_log = model.terms[index - 1] if 0 < index <= len(model.terms) else 0
            prev = data.draw(st.sampled_from([in_log, in_log, term]))
            keep = data.draw(st.integers(0, 3))
            added = model.terms[index : index + keep]
            added += [max([term, *added])] * data.draw(st.integers(0, 3))
            committed = data.draw(st.integers(0, len(model.terms) + 2))
            sent = entries(*enumerate(added, index + 1))
            got = log.maybe_append(index, prev, committed, sent)
            assert got == model.maybe_append(index, prev, committed, added)
        elif action == "store":
            unstable = log.unstable_entries()
            if unstable:
                storage.append(unstable)
                last = unstable[-1]
                log.stable_entries(last.index, last.term)
                assert log.unstable_entries() == []
                in_flight.append((last.index, last.term, list(model.terms)))
        elif action == "synced" and in_flight:
            # Acknowledgements arrive in order, some after their entries were replaced.
            index, acked, model.durable = in_flight.pop(0)
            log.maybe_persist(index, acked)
        elif action == "commit":
            index = data.draw(st.integers(0, len(model.terms) + 1))
            asked = data.draw(st.integers(0, term))
            good = model.committed < index <= len(model.terms) and model.terms[index - 1] == asked
            assert log.maybe_commit(index, asked) is good
            if good:
                model.committed = index
        elif action == "apply":
            got_entries = log.next_entries(data.draw(st.sampled_from([None, 0, 10, NO_LIMIT])))
            if got_entries:
                assert got_entries[0].index == model.applied + 1
                model.applied = got_entries[-1].index
                assert model.applied <= min(model.committed, log.persisted)
                log.applied_to(model.applied)
        elif action == "compact":
            bound = min(model.applied, log.unstable.offset - 1) + 1
            storage.compact(data.draw(st.integers(0, bound)))

        check_unstable(log.unstable)
        first = log.first_index()
        assert (log.last_index(), log.committed) == (len(model.terms), model.committed)
        last_term = model.terms[-1] if model.terms else 0
        assert log.last_term() == last_term
        for other in product(
            (last_term - 1, last_term, last_term + 1), range(log.last_index() + 2)
        ):
            assert log.is_up_to_date(other[1], other[0]) == (other >= (last_term, log.last_index()))
        committed_term = model.terms[model.committed - 1] if model.committed else 0
        assert log.commit_info() == (model.committed, committed_term)
        assert log.applied == model.applied
        # The disk has all entries up to `persisted`, with their present terms.
        assert log.persisted <= model.persisted
        assert [e.term for e in log.all_entries()] == model.terms[first - 1 :]
        for index in range(first, len(model.terms) + 1):
            assert log.term(index) == model.terms[index - 1]
        high = min(model.committed, log.persisted)
        assert log.has_next_entries() is (high > model.applied)
        assert [e.index for e in log.next_entries()] == list(range(model.applied + 1, high + 1))


@pytest.mark.parametrize("first", [2, 3, 4])
def test_entries_that_replace_stored_ones_are_applied_only_once_stored(first: int) -> None:
    log = log_of(1, 1, 1)
    assert log.append(entries((first, 2))) == first
    assert log.persisted == first - 1
    log.commit_to(first)
    assert log.has_next_entries()
    log.applied_to(first - 1)
    assert not log.has_next_entries()
