"""Planted bugs that let a quantity exceed its limit, in a burst or after a restart."""

from __future__ import annotations

from tests.mutation.planted.mutants import plant

_SCANS = "tests/daemon/storage/test_scans.py::test_"
_DELETES = "tests/daemon/clients/test_large_deletes.py::test_"
_ROUNDS = "tests/costs/test_rounds.py::test_"
_RESTARTS = "tests/daemon/limits/test_restarts.py::test_"


def _plant(name: str, what: str, test: str, edit: tuple[str, str, str]) -> None:
    plant(f"bounds-{name}", what, "test", edit, needs={"test": test})


_plant(
    "scan-past-the-end",
    "a scan steps over the deleted keys after its range",
    f"{_SCANS}a_scan_leaves_the_deleted_keys_beside_its_range_alone",
    ("raftd.storage.rocksdb_scans:bounded_iterator", "if end is not None:", "if False:"),
)
_plant(
    "scan-past-the-start",
    "a reverse scan steps over the deleted keys before its range",
    f"{_SCANS}a_reverse_scan_does_not_cross_even_a_few_deleted_keys",
    ("raftd.storage.rocksdb_scans:_back_to", "if key == first:", "if False:"),
)
_plant(
    "transaction-past-its-ranges",
    "from its second range on, a transaction reads up to the next pair",
    f"{_ROUNDS}a_transaction_reads_no_pair_outside_of_its_ranges",
    (
        "raftd.state_machine.kv.txn:Transaction._scans",
        "self._version >= BOUNDED_SCANS_VERSION",
        "False",
    ),
)
_plant(
    "overlaps-read-again",
    "each range of a transaction steps over the same deleted keys",
    "tests/costs/test_scans.py::test_a_transaction_scans_a_deleted_range_twice",
    ("raftd.state_machine.kv.scans:Scans.scan_part", "self._first = False", "pass"),
)
_plant(
    "hidden-record-for-free",
    "a range of one replaced key costs less than in 0.3.0, so members may differ",
    "tests/costs/test_scans.py::test_ranges_of_changed_keys_cost_what_they_did_in_0_3_0",
    (
        "raftd.state_machine.kv.txn:Transaction._scan",
        "unpack_meta(record)[0] != self._revision",
        "False",
    ),
)
_plant(
    "free-look-ahead",
    "a transaction does not pay for the pair that a range has read ahead",
    "tests/costs/test_scans.py::test_a_pair_that_is_only_looked_at_is_paid_for",
    ("raftd.state_machine.kv.scans:Scans._read", "self._meter.add(size)", "pass"),
)
_plant(
    "turn-by-cost-alone",
    "a turn applies entries for as long as their counted cost is low",
    f"{_ROUNDS}a_round_applies_entries_for_a_tenth_of_the_election_timeout",
    ("raftd.consensus.persist:Replica._within_turn", "clock() >= deadline or ", ""),
)
_plant(
    "budget-for-each-ready",
    "each Ready of a round has the whole time for applying",
    f"{_ROUNDS}a_round_applies_entries_for_a_tenth_of_the_election_timeout",
    (
        "raftd.consensus.turn_budget:TurnBudget.spend",
        "self._call_soon(self._renew)",
        "self._renew()",
    ),
)
_plant(
    "snapshot-loaded-at-once",
    "the leases and their keys are loaded in the turn that installs a snapshot",
    f"{_ROUNDS}a_snapshot_is_loaded_in_steps",
    ("raftd.state_machine.loading:Loader.load", "in self._preloaded:", "in ():"),
)
_plant(
    "log-counted-since-the-start",
    "the entries of earlier runs do not count towards the size of the log",
    f"{_RESTARTS}the_size_of_the_log",
    ("raftd.consensus.log_size:InheritedLog.measure", "not self.measuring and", "False and"),
)
_plant(
    "snapshot-bytes-since-the-start",
    "the entries of earlier runs do not count towards the next snapshot",
    f"{_RESTARTS}the_bytes_between_snapshots",
    ("raftd.snapshot.make:SnapshotMaker.count_earlier_runs", "self._config.snapshot_bytes", "0"),
)
_plant(
    "clock-stands-in-short-runs",
    "idempotency keys never age on a node that is restarted every minute",
    f"{_RESTARTS}idempotency_keys",
    ("raftd.duties.leader:LeaderDuties._interval", "if crowded else", "if False else"),
)
_plant(
    "delete-takes-later-keys",
    "a large delete removes the keys that were put after it began",
    f"{_DELETES}keys_that_are_put_after_the_first_batch_stay",
    ("raftwire._kv_delete:_in_steps", "wanted.max_mod_revision or batch.revision", "0"),
)
