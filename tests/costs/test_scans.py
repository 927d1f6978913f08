"""The ranges of a transaction yield what the store has, and read no part of it more than twice."""

import collections
from contextlib import closing
from dataclasses import replace
from itertools import islice

import pytest

from raftd.state_machine.kv import scans, txn, work
from raftwire import kv
from raftwire.proto import kv_pb2 as pb
from tests.costs.moves import Operation, Request
from tests.costs.states import Region, State
from tests.unit.raftd.builders import proposal

KEYS = sorted(
    bytes([letter]) + end for letter in b"abcdefgh" for end in (b"", b"\0", b"\0\0", b"x")
)


class Source:
    """Some of `KEYS`. It counts how often a scan has come past each of them, present or not."""

    def __init__(self, rng):
        share = rng.random()
        self.pairs = {key: rng.randbytes(rng.randint(0, 9)) for key in KEYS if rng.random() < share}
        self.crossed = collections.Counter()

    def __call__(self, start, end, reverse):
        for key in reversed(KEYS) if reverse else KEYS:
            if start <= key < end:
                self.crossed[key] += 1
                if key in self.pairs:
                    yield key, self.pairs[key]


def scan_at_random(rng, source, count):
    scanner = scans.Scans(source, work.Meter(lambda cost: None))
    for _ in range(count):
        start, end = sorted(rng.sample(KEYS, 2))
        if end == start + b"\0":  # One key is looked up, which steps over nothing.
            continue
        reverse, limit, before = rng.random() < 0.5, rng.choice((0, 1, 2, 99)), +source.crossed
        found = list(islice(scanner.scan(start, end, reverse), limit))
        inside = [pair for pair in source.pairs.items() if start <= pair[0] < end]
        assert found == sorted(inside, reverse=reverse)[:limit]
        assert all(start <= key < end for key in source.crossed - before)


def test_no_key_is_crossed_more_than_twice(rng):
    most = 0
    for _ in range(300):
        source = Source(rng)
        scan_at_random(rng, source, 30)
        most = max(most, *source.crossed.values(), 0)
    assert most == 2


@pytest.mark.parametrize("kept", [0, 10, 40])
def test_scans_stay_right_when_pairs_are_forgotten(rng, monkeypatch, kept):
    monkeypatch.setattr(scans, "_KEPT_BYTES_MAX", kept)
    sources = [Source(rng) for _ in range(100)]
    for source in sources:
        scan_at_random(rng, source, 30)
    assert any(count > 2 for source in sources for count in source.crossed.values())


@pytest.mark.parametrize("descending", [False, True])
def test_a_transaction_scans_a_deleted_range_twice(tmp_path, monkeypatch, descending):
    fates = {b"a": "kept", b"b": "deleted", b"c": "kept"}
    regions = [Region(name, 10, 8, 0, 10, False, False, fate) for name, fate in fates.items()]
    with closing(State(tmp_path / "data", regions, 4)) as state:
        starts, scan = [], state.applier.reader.scan
        monkeypatch.setattr(
            state.applier.reader,
            "scan",
            lambda start, end, **options: starts.append(start[1:]) or scan(start, end, **options),
        )
        look = pb.KvCommand(range={"key": b"b", "prefix": True, "descending": descending})
        assert state.stage(kv.txn([], [look.SerializeToString()] * 20)) == "applied"
        assert starts == [b"b", b"b"]


def outcomes(folder, version, regions, commands_for):
    """Return the result and the cost of some commands, each on the same state."""
    found = []
    with closing(State(folder / str(version), regions, version)) as state:
        costs = []
        state.machine.on_work.append(costs.append)
        for command in commands_for(state):
            costs.clear()
            entry = proposal(state.applier.index + 1, command)
            (applied,) = state.applier.stage(state.store.new_batch(), [entry])
            found.append((applied.result, sum(costs)))
            state.roll_back()
    return found


def test_transactions_have_the_results_of_cluster_version_3_and_cost_no_more(tmp_path, rng):
    regions = [
        Region(b"b", 40, 8, 20, 7, True, False, "overwritten"),
        Region(b"d", 40, 8, 0, 9, False, False, "deleted"),
        Region(b"f", 40, 8, 0, 40, False, False, "kept"),
    ]
    requests = [
        Request("txn", tuple(replace(Operation.draw(rng), repeat=n) for n in repeats), "", 0, None)
        for repeats in (rng.choices((1, 5), k=4) for _ in range(150))
    ]

    def commands(state):
        return [each.entry(state, 1) for each in requests]

    old, new = (outcomes(tmp_path, version, regions, commands) for version in (3, 4))
    assert len(set(old)) > 30
    for request, before, after in zip(requests, old, new, strict=True):
        assert after[0] == before[0], request
        assert after[1] <= before[1], request


def test_a_pair_that_is_only_looked_at_is_paid_for(tmp_path, monkeypatch):
    """Each range ends among the puts before a large value, which a merge has read by then."""
    monkeypatch.setattr(txn, "DELETE_KEYS_MAX", 0)  # Or it counts the pairs after its limit.
    keys = Region(b"b", 10, 8, 100_000, 1, False, False, "kept")
    rest = Operation("range", 10, 0, "rest", False, None, 0, 1, 0, False, "pairs")
    request = Request("txn", (replace(rest, kind="put", repeat=40), rest), "", 0, None)
    costs = [
        outcomes(
            tmp_path / str(size),
            4,
            [replace(keys, value_bytes=size)],
            lambda state: [request.entry(state, 1)],
        )[0][1]
        for size in (0, 100_000)
    ]
    assert costs[1] - costs[0] >= 8 * 100_000


@pytest.mark.parametrize("change", ["put", "delete", "later revision"])
def test_a_record_that_a_change_hides_is_not_read_for_each_range(tmp_path, monkeypatch, change):
    keys = Region(b"b", 3, 8, 100_000, 3, False, False, "overwritten")
    reads = Operation("range", 50, 0, "few", False, None, 0, 1, 0, False, "keys")
    operations = replace(reads, kind=change, repeat=1), reads
    if change == "later revision":
        operations = (replace(reads, revision=-2),)
    with closing(State(tmp_path / "data", [keys], 4)) as state:
        asked, get = [], state.applier.reader.get
        monkeypatch.setattr(state.applier.reader, "get", lambda key: asked.append(key) or get(key))
        assert state.stage(Request("txn", operations, "", 0, None).entry(state, 1)) == "applied"
        assert sum(key.endswith(keys.key(0)) for key in asked) == (change != "later revision")


@pytest.mark.parametrize("version", [3, 4])
def test_ranges_of_changed_keys_cost_what_they_did_in_0_3_0(tmp_path, version):
    """After a delete, a range pays for stepping over each changed key that was stored."""
    keys = Region(b"b", 2, 8, 0, 2, False, False, "kept")
    deleted, replaced, new = map(keys.key, range(3))
    changes = [kv.delete(deleted), kv.put(replaced, ""), kv.put(new, "")]
    commands = [
        kv.txn([], [*changes, pb.KvCommand(range={"key": key, "limit": 1}).SerializeToString()])
        for key in (deleted, replaced, new)
    ]
    found = outcomes(tmp_path, version, [keys], lambda state: commands)
    assert [cost for _, cost in found] == [124_361, 128_843, 126_834]
