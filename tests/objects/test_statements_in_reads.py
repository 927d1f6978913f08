"""Any sequence of statements in a read gives what plain Python gives, and leaves no trace."""

import pytest

from tests.objects.changes import equal_values, reads

pytestmark = pytest.mark.usefixtures("declared")

_LISTS = "{0: [*range(6)], 1: [*range(6)]}"
_INDEXES = "{0: (rows := [[n] for n in range(6)]), 1: rows.copy()}"


@pytest.mark.long
@pytest.mark.parametrize("seeds", [100, pytest.param(3000, marks=pytest.mark.long)])
def test_random_statements(seeds):
    for seed in range(seeds):
        reads.run(seed)


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (_LISTS, "out = repr(X.values()), repr(X.items())"),
        (_LISTS, "it = iter(X.values()); del X[0]; out = next(it)"),
        (_LISTS, "heapq.heappop(X[0]); out = X.pop(0)"),
        (_LISTS, "a = X[0]; del X[1]; [each.reverse() for each in X.values()]; out = [] + a"),
        (_INDEXES, "X[0][1].append(1); out = X[1][1]"),
        ("[[n] for n in range(6)]", "heapq.heappop(X).append(1)"),
        ("set(range(6))", "a = b = X; b |= {7}; b |= {8}; out = set(a)"),
        ("[0]", "a = X; a += range(6); b = X; a.pop(); out = [] + b"),
    ],
)
def test_sequences_that_few_seeds_reach(value, text):
    for name in ("self._table", "self.table")[: 1 if value is _INDEXES else 2]:
        lines = [f"out = {name}", *text.replace("X", name).split("; ")]
        steps = [("linearizable", [*lines]) for _ in range(4)]
        reads.check(f"{name} = {value}", [*steps, ("call", lines[:1])])


def test_plain_reads_do_not_get_the_value_that_is_kept_for_calls():
    steps = [
        ("plain", ["self._table.add(1)"]),
        ("linearizable", ["self._table -= {7}", "self._is_built = True"]),
        ("plain", ["self._table.clear()"]),
        ("call", ["out = self._table"]),
    ]
    reads.check("self._table = {0}", steps)


@pytest.mark.sample(11)
@pytest.mark.parametrize(("change", "place"), equal_values.CASES)
def test_a_change_to_an_equal_value(change, place):
    equal_values.compare(change, place)


@pytest.mark.sample(3)
@pytest.mark.parametrize("case", equal_values.SHARD_CASES, ids=str)
def test_a_swap_of_equal_collections(case):
    equal_values.compare_shards(*case)


def test_a_scan_of_many_private_instances_warns_of_its_cost(caplog):
    setup = (
        "import dataclasses, raftd; Row = raftd.storable(dataclasses.make_dataclass('Row', 'n'));"
        " self._scanned = [*map(Row, range(9))]"
    )
    reads.check(setup, [("plain", ["out = self._scanned[3].n"])])
    assert "local=" not in caplog.text
    reads.check(setup, [("plain", ["out = sum(row.n for row in self._scanned)"])])
    assert "_scanned compares a large object" in caplog.text
