"""progress/inflights.py: the window of messages in flight, bounded by count and by bytes."""

from __future__ import annotations

import pytest
from hypothesis import given, strategies as st

from raft.errors import InvariantViolation
from raft.progress import Inflights
from tests.unit.raft.invariants import check_inflights


def a_window(*indexes: int, cap: int = 10, max_bytes: int = 0, size: int = 0) -> Inflights:
    """Return a window with messages of equal size at these indexes."""
    window = Inflights(cap, max_bytes)
    for index in indexes:
        window.add(index, size)
    return window


@pytest.mark.parametrize(
    ("window", "index", "reason"),
    [
        (a_window(1, 2, cap=2), 3, "full window"),
        (a_window(1, size=10, max_bytes=10), 2, "full window"),
        (a_window(5), 4, "after a later one"),
    ],
)
def test_a_message_that_must_not_be_sent_is_an_invariant_violation(
    window: Inflights, index: int, reason: str
) -> None:
    with pytest.raises(InvariantViolation, match=reason):
        window.add(index)


def test_the_last_message_may_exceed_the_bound_of_bytes() -> None:
    window = a_window(1, size=99, max_bytes=100)
    window.add(2, 500)
    assert (window.bytes, window.full()) == (599, True)


def test_a_lower_bound_applies_when_enough_messages_are_freed() -> None:
    window = a_window(1, 2, 3, cap=3)
    window.set_cap(2)
    assert (window.count, window.full()) == (3, True)
    window.free_to(1)
    assert window.full()
    window.free_to(2)
    assert not window.full()


def test_set_cap_without_bytes_keeps_their_bound() -> None:
    window = a_window(1, size=10, max_bytes=10)
    window.set_cap(5)
    assert (window.max_bytes, window.full()) == (10, True)


@given(data=st.data())
def test_a_window_behaves_as_a_list(data: st.DataObject) -> None:
    cap, max_bytes = data.draw(st.integers(1, 5)), data.draw(st.integers(0, 50))
    window = Inflights(cap, max_bytes)
    model: list[tuple[int, int]] = []
    last = 0
    for _ in range(data.draw(st.integers(1, 40))):
        action = data.draw(st.sampled_from(["add", "add", "add", "free", "first", "cap", "reset"]))
        full = len(model) >= cap or 0 < max_bytes <= sum(size for _, size in model)
        assert window.full() == full
        if action == "add" and not full:
            last += data.draw(st.integers(0, 3))
            size = data.draw(st.integers(0, 30))
            window.add(last, size)
            model.append((last, size))
        elif action == "free":
            to = data.draw(st.integers(0, last + 1))
            window.free_to(to)
            model = [(index, size) for index, size in model if index > to]
        elif action == "first":
            window.free_first_one()
            model = model[1:]
        elif action == "cap":
            cap, max_bytes = data.draw(st.integers(1, 5)), data.draw(st.integers(0, 50))
            window.set_cap(cap, max_bytes)
        elif action == "reset":
            window.reset()
            model = []
        check_inflights(window)
        assert list(window._messages) == model
        assert window.count == len(model)
