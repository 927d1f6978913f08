"""log_unstable.py: entries and snapshots that are not in the storage yet."""

from __future__ import annotations

import pytest
from hypothesis import given, strategies as st

from raft.eraftpb import Entry, Snapshot
from raft.errors import InvariantViolation
from raft.log_unstable import Unstable
from tests.harness.builders import a_snapshot, entries
from tests.unit.raft.invariants import check_unstable


def unstable(*positions: tuple[int, int], snapshot: int = 0) -> Unstable:
    """Return an unstable log of (index, term) positions, after an optional snapshot."""
    log = Unstable(positions[0][0])
    if snapshot:
        log.restore(a_snapshot(snapshot))
    log.truncate_and_append(entries(*positions))
    return log


def test_entries_are_kept_while_a_snapshot_before_them_is_pending() -> None:
    log = unstable((5, 1), (6, 1), snapshot=4)
    log.hand_over(list(log.entries))
    assert (log.offset, len(log)) == (5, 2)
    log.stable_snap_to(4)
    log.hand_over(list(log.entries))
    assert (log.offset, len(log)) == (7, 0)


def test_acknowledgements_of_replaced_entries_are_ignored() -> None:
    log = unstable((5, 1), (6, 1), (7, 1))
    log.truncate_and_append(entries((6, 2), (7, 2)))
    assert not log.stable_to(7, 1)
    assert (log.offset, len(log)) == (5, 3)


@pytest.mark.parametrize("added", [[(8, 1)], [(6, 1), (8, 1)], [(6, 1), (6, 1)]])
def test_a_gap_is_refused(added: list[tuple[int, int]]) -> None:
    log = unstable((5, 1))
    with pytest.raises(InvariantViolation, match="gap"):
        log.truncate_and_append(entries(*added))
    assert log.entries == entries((5, 1))


def test_entries_that_a_pending_snapshot_covers_are_not_replaced() -> None:
    log = unstable((5, 1), snapshot=4)
    with pytest.raises(InvariantViolation, match="snapshot"):
        log.truncate_and_append(entries((4, 2)))


@pytest.mark.parametrize(("low", "high"), [(4, 6), (7, 6), (5, 9), (-3, 6), (9, 9), (3, 3)])
def test_a_slice_out_of_range_is_refused(low: int, high: int) -> None:
    # A negative position must not count from the end of the list.
    with pytest.raises(InvariantViolation):
        unstable((5, 1), (6, 1), (7, 1)).slice(low, high)


def test_a_slice_is_measured_again_after_its_entries_were_replaced() -> None:
    log = unstable((5, 1), (6, 1))
    assert len(log.slice(5, 7, 100)) == 2
    log.truncate_and_append([Entry(index=6, term=2, data=b"x" * 100)])
    assert len(log.slice(5, 7, 100)) == 1
    log.restore(a_snapshot(4, 3))
    log.truncate_and_append(entries((5, 3), (6, 3)))
    assert len(log.slice(5, 7, 100)) == 2


@given(data=st.data())
def test_an_unstable_log_behaves_as_a_list(data: st.DataObject) -> None:
    log = Unstable(1)
    offset = 1
    model: list[Entry] = []
    snapshot: Snapshot | None = None
    term, last_term = 1, 0
    for _ in range(data.draw(st.integers(1, 20))):
        action = data.draw(
            st.sampled_from(["append", "append", "stable", "restore", "stable_snap"])
        )
        term += data.draw(st.integers(0, 1))
        if action == "append":
            lowest = 1 if snapshot is None else snapshot.metadata.index + 1
            first = data.draw(st.integers(lowest, offset + len(model)))
            added = entries(*((first + i, term) for i in range(data.draw(st.integers(1, 5)))))
            log.truncate_and_append(added)
            last_term = term
            if first < offset:
                offset, model = first, []
            model = model[: first - offset] + added
        elif action == "stable":
            index = data.draw(st.integers(0, offset + len(model) + 1))
            acked = data.draw(st.integers(1, term))
            position = index - offset
            found = 0 <= position < len(model) and model[position].term == acked
            assert log.stable_to(index, acked) == found
            if found:
                offset, model = index + 1, model[position + 1 :]
        elif action == "restore":
            snapshot = a_snapshot(offset + data.draw(st.integers(0, 9)), term)
            log.restore(snapshot)
            last_term = term
            offset, model = snapshot.metadata.index + 1, []
        else:
            index = data.draw(st.integers(0, offset + 3))
            found = snapshot is not None and snapshot.metadata.index == index
            assert log.stable_snap_to(index) == found
            if found:
                snapshot = None
        check_unstable(log)
        assert (log.offset, log.entries, log.snapshot) == (offset, model, snapshot)
        assert len(log) == len(model)
        assert (log.next_index, log.last_term) == (offset + len(model), last_term)
        terms = {entry.index: entry.term for entry in model}
        if snapshot is not None:
            terms[snapshot.metadata.index] = snapshot.metadata.term
            assert log.maybe_first_index() == snapshot.metadata.index + 1
        else:
            assert log.maybe_first_index() is None
        for index in range(-1, log.next_index + 2):
            assert log.maybe_term(index) == terms.get(index)
        assert log.maybe_last_index() == max(terms, default=None)
        low = data.draw(st.integers(0, len(model)))
        high = data.draw(st.integers(low, len(model)))
        assert log.slice(offset + low, offset + high) == model[low:high]
        limited = log.slice(offset + low, offset + high, 8)
        assert limited == model[low : low + len(limited)]
        assert limited or low == high
