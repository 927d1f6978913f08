"""The digests of recent entries and of checkpoints, by which members are compared."""

import pytest

from raftd.state_machine.digests import (
    CHECKPOINT_ENTRIES,
    RECENT_ENTRIES,
    DigestHistory,
    checkpoint_before,
)


def history(first, last, step):
    """Return the history of these entries, trimmed after every ``step``, and at the end."""
    made = DigestHistory(first, b"%d" % first)
    for index in range(first + 1, last + 1):
        made.append(b"%d" % index)
        if index % step == 0 or index == last:
            made.trim()
    return made


@pytest.mark.sample(19)
@pytest.mark.parametrize("first", [0, 1, CHECKPOINT_ENTRIES, CHECKPOINT_ENTRIES + 1, 10**15])
@pytest.mark.parametrize("step", [1, 700, CHECKPOINT_ENTRIES, 10**6])
def test_it_keeps_the_recent_digests_and_the_checkpoints_and_no_others(first, step):
    last = first + RECENT_ENTRIES + 3 * CHECKPOINT_ENTRIES
    made = history(first, last, step)
    for index in range(first - 2, last + 3):
        is_kept = index > last - RECENT_ENTRIES or checkpoint_before(index) == index
        assert made.at(index) == (b"%d" % index if first <= index <= last and is_kept else None)


def test_the_oldest_checkpoints_are_forgotten():
    last = 300 * CHECKPOINT_ENTRIES
    made = history(0, last, 5000)
    known = [index for index in range(0, last + 1, CHECKPOINT_ENTRIES) if made.at(index)]
    assert 0 < known[0] <= 50 * CHECKPOINT_ENTRIES
    assert known == list(range(known[0], last + 1, CHECKPOINT_ENTRIES))
