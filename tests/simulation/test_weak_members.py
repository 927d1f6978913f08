"""Some seeds with lost sectors and unequal timeouts; ``make sim-weak`` runs more."""

from collections import Counter

import pytest

from raftd.consensus.read_lease import ReadLease
from tests.simulation.engine.lost_sectors import LostSectors
from tests.simulation.engine.unequal import UnequalTimeouts

SEEDS_MAX = 200


def run_until(make, *events):
    """Run seeds, which must violate nothing, until each of the events has happened."""
    counters = Counter()
    for seed in range(SEEDS_MAX):
        outcome = make(seed).run()
        assert outcome.violation is None, f"seed {seed}"
        counters.update(outcome.counters)
        if all(counters[event] for event in events):
            return
    pytest.fail(f"one of {events} has never happened")


def first_violation(make):
    violations = (make(seed).run().violation for seed in range(SEEDS_MAX))
    return next(filter(None, violations)).check


def test_lost_sectors_lose_no_committed_entry():
    run_until(LostSectors, "committed_entries_lost", "all_incomplete")


def test_unequal_timeouts_allow_no_stale_read():
    run_until(UnequalTimeouts, "read_by_lease")


@pytest.mark.long
def test_a_node_that_forgets_its_dropped_tail_is_found():
    assert first_violation(lambda seed: LostSectors(seed, marks=False)) == "I4"


@pytest.mark.long
@pytest.mark.parametrize(
    ("method", "replacement"),
    [("_limit", lambda self, peer_id, ticks: ticks), ("_stored_us", lambda self: 0)],
    ids=["the leader's own timeout", "no promise after a restart"],
)
def test_a_lease_that_outlasts_a_promise_is_found(monkeypatch, method, replacement):
    monkeypatch.setattr(ReadLease, method, replacement)
    assert first_violation(UnequalTimeouts) == "I11"
