"""What ``kv`` does from cluster version 2 on, and its reads at earlier revisions."""

import random

import pytest

from raftd.state_machine.interface import CommandRefused
from raftd.state_machine.kv import KvMachine, paging, revisions, txn
from raftd.state_machine.kv.records import META_BYTES
from raftwire import kv
from raftwire.encoding import varint
from raftwire.proto import kv_pb2 as pb
from tests.etcd.replay import Context


class Store:
    def __init__(self, cluster_version=2):
        self.context, self.machine = Context(cluster_version=cluster_version), KvMachine()
        self.machine.open(self.context)

    def raw(self, data):
        self.context.index += 1
        return self.machine.apply(self.context, data)

    def apply(self, data=None, **fields):
        return pb.KvResult.FromString(self.raw(data or pb.KvCommand(**fields).SerializeToString()))

    def refusal(self, data=None, **fields):
        before = dict(self.context.records)
        with pytest.raises(CommandRefused) as raised:
            self.apply(data, **fields)
        assert self.context.records == before
        return raised.value.reason

    def query(self, **fields):
        request = pb.KvQuery(**fields).SerializeToString()
        return pb.KvQueryResult.FromString(self.machine.query(self.context, request))

    def fill(self, count, size=0):
        for first in range(0, count, 500):
            numbers = range(first, min(count, first + 500))
            self.apply(kv.txn(success=[kv.put(f"k/{n:05}", bytes(size)) for n in numbers]))
        return self.machine.revision

    def select(self, **fields):
        wanted, newest = pb.KvRange(**fields), self.machine.revision
        return self.machine.pager.read(self.context, wanted, newest, 1 << 24, may_cut=True)

    def keys(self):
        return [pair.key for pair in self.query(range={"prefix": True}).kvs]


def finished(steps, between=lambda: None):
    try:
        while True:
            next(steps)
            between()
    except StopIteration as done:
        return done.value


@pytest.fixture
def store():
    return Store()


# --- transactions -----------------------------------------------------------------------------


def test_a_transaction_returns_every_pair_of_its_ranges(store):
    store.fill(3, 600_000)
    result = store.apply(kv.txn(success=[kv.look(f"k/{n:05}") for n in range(3)]))
    assert [len(part.range.kvs) for part in result.parts] == [1, 1, 1]
    store.fill(700)
    whole, after = store.apply(
        kv.txn(success=[kv.look("k/", prefix=True), kv.look("k/00001")])
    ).parts
    assert (len(whole.range.kvs), whole.range.more, len(after.range.kvs)) == (700, False, 1)


def test_a_transaction_whose_answer_does_not_fit_changes_nothing(store):
    store.fill(8, 1_000_000)
    write = kv.put("other", "")
    for last in (kv.look("k/", prefix=True), kv.delete("k/", prefix=True, prev=True)):
        assert store.refusal(kv.txn(success=[write, last])) == "answer_too_large"


def test_a_count_is_exact_or_refused_if_asked_to_be(store, monkeypatch):
    store.fill(30)
    monkeypatch.setattr(txn, "DELETE_KEYS_MAX", 10)
    counted = {"key": b"k/", "prefix": True, "count_only": True}
    loose, exact = store.apply(
        txn={"success": [{"range": counted}, {"range": counted | {"exact_count": True}}]}
    ).parts
    assert (loose.range.count, loose.range.more, loose.range.next) == (10, True, b"k/00009")
    assert (exact.range.count, exact.range.more) == (30, False)
    monkeypatch.setattr(txn, "READ_KEYS_MAX", 20)
    first = {"range": {"key": b"k/", "prefix": True, "limit": 1, "exact_count": True}}
    assert store.refusal(txn={"success": [first]}) == "too_many_keys"


def test_a_transaction_reads_a_revision_of_its_own_batch_within_a_limit(store, monkeypatch):
    old = store.apply(kv.put("a", bytes(500))).revision
    store.apply(kv.put("a", "new"))
    steps = [{"put": {"key": b"a"}}, {"range": {"key": b"a", "revision": old}}]
    assert store.apply(txn={"success": steps}).parts[1].range.kvs[0].value == bytes(500)
    monkeypatch.setattr(txn, "REWIND_CHANGES_MAX", 1)
    assert store.refusal(txn={"success": steps}) == "too_many_keys"


# --- earlier revisions ------------------------------------------------------------------------


def test_pages_at_any_revision_in_either_order_are_those_of_a_model(store, monkeypatch):
    monkeypatch.setattr(revisions, "_STEP_REVISIONS", 7)
    rng, states = random.Random(3), {1: {}}

    def write():
        state, key = dict(states[store.machine.revision]), b"%02d" % rng.randrange(40)
        if rng.random() < 0.7:
            state[key] = rng.randbytes(rng.choice((1, 300)))
            store.apply(kv.put(key, state[key]))
        else:
            state = {k: v for k, v in state.items() if not key <= k < key + b"\xff"}
            store.apply(kv.delete(key, prefix=True))
        states[store.machine.revision] = state
        if rng.random() < 0.3:
            store.machine.finish(store.context)

    for _ in range(40):
        write()
        pinned, descending = rng.choice((0, rng.choice(list(states)))), rng.random() < 0.5
        start, end = b"%02d" % rng.randrange(3), b"9"
        while True:
            state = states[pinned or store.machine.revision]
            expected = sorted((p for p in state.items() if start <= p[0] < end), reverse=descending)
            steps = store.select(
                key=start, range_end=end, revision=pinned, descending=descending, limit=6
            )
            page = finished(steps, write)
            assert [(k[1:], record[META_BYTES:]) for k, record in page.pairs] == expected[:6]
            assert (page.count, page.more) == (len(expected), len(expected) > 6)
            if not page.more:
                break
            last = page.pairs[-1][0][1:]
            start, end = (start, last) if descending else (last + b"\0", end)


@pytest.mark.parametrize("descending", [False, True])
@pytest.mark.parametrize("pinned", [False, True])
def test_paging_under_writes_reads_each_pair_about_twice(store, descending, pinned):
    revision = store.fill(3000)
    start, end, seen = b"k/", b"k0", 0
    store.context.scanned = 0
    while seen < 3000:
        store.apply(kv.put("unrelated", ""))
        wanted = {"key": start, "range_end": end, "descending": descending, "limit": 100}
        page = finished(store.select(**wanted, revision=revision * pinned))
        assert page.count == 3000 - seen
        seen, last = seen + len(page.pairs), page.pairs[-1][0][1:]
        start, end = (start, last) if descending else (last + b"\0", end)
    assert store.context.scanned < 2.1 * 3000  # Once for the count of the first page.


def test_a_query_far_back_asks_its_client_to_repeat_it(store, monkeypatch):
    monkeypatch.setattr(revisions, "_STEP_REVISIONS", 5)
    old = store.apply(kv.put("a", "old")).revision
    for _ in range(50):
        store.apply(kv.put("b", ""))
    store.apply(kv.delete("a"))
    answers = [store.query(get={"key": b"a", "revision": old}) for _ in range(3)]
    assert paging.REWIND_STEPS_MAX == 4
    assert [(each.more, len(each.kvs)) for each in answers] == [(True, 0), (True, 0), (False, 1)]
    assert (answers[2].kvs[0].value, answers[2].read_revision) == (b"old", old)


def test_revisions_that_cannot_be_read_are_refused(store):
    store.fill(1500)
    store.apply(kv.compact(3))
    for revision, reason in ((2, "compacted"), (5, "future_revision")):
        with pytest.raises(CommandRefused) as raised:
            store.query(range={"prefix": True, "revision": revision})
        assert raised.value.reason == reason
    assert store.query(range={"prefix": True, "revision": 3, "count_only": True}).count == 1000


# --- leases and claims ------------------------------------------------------------------------


def test_a_scope_sees_only_its_own_leases(store):
    store.apply(lease_grant={"id": 1, "ttl": 9}, scope=b"a/")
    store.apply(kv.lease_grant(2, 9))
    store.apply(put={"key": b"a/x", "lease": 1}, scope=b"a/")
    store.apply(kv.put("b/x", "", lease=1))
    store.machine.finish(store.context)
    store.machine.open(store.context)
    for scope, lease in ((b"a/", 2), (b"b/", 1)):
        put = {"put": {"key": scope, "lease": lease}}
        for command in (put, {"txn": {"success": [put]}}, {"lease_revoke": {"id": lease}}):
            assert store.refusal(**command, scope=scope) == "lease_not_found"
        assert not store.query(leases={"id": lease}, scope=scope).leases
    assert [each.id for each in store.query(leases={}, scope=b"a/").leases] == [1]
    assert store.query(leases={"id": 1}, scope=b"a/").leases[0].keys == [b"a/x"]
    assert store.apply(lease_revoke={"id": 1}, scope=b"a/").deleted == 2
    assert store.machine.lease_owners == {}


def test_claims_are_found_without_reading_the_other_keys_below_their_name(store):
    store.fill(100)
    for lease in (0xB, 0xA, 0xC, 0xD, 0xE):
        store.apply(kv.lease_grant(lease, 9))
        store.apply(kv.txn(success=[kv.put(f"k/{lease:x}", "", lease=lease)]))
    store.apply(kv.put("k/inner/a", "", lease=0xA))
    store.apply(kv.put("k/c", "no claim without its lease"))
    store.apply(kv.lease_revoke(0xD))
    store.apply(kv.put("k/b", "keeps its place", lease=0xB))
    for _ in range(2):
        store.context.scanned = 0
        found = store.query(claims={"name": b"k"}).kvs
        assert [pair.key for pair in found] == [b"k/b", b"k/a", b"k/e"]
        before = {"max_create_revision": found[2].create_revision - 1, "descending": True}
        last = store.query(claims={"name": b"k", "limit": 1, **before})
        assert ([pair.key for pair in last.kvs], last.more) == ([b"k/a"], True)
        assert store.context.scanned == 0
        store.machine.finish(store.context)
        store.machine.open(store.context)


def test_a_deny_is_accepted_while_the_disks_are_full(store):
    assert store.machine.frees_space(kv.deny(["stolen"]))
    assert not store.machine.frees_space(kv.txn(failure=[kv.put("k", "")]))


# --- release 0.1a's clients --------------------------------------------------------------


def old(**fields):
    return pb.KvCommandV0(**fields).SerializeToString()


def test_their_compare_and_swap_works(store):
    def cas(**fields):
        result = pb.KvResultV0.FromString(store.raw(old(cas={"key": b"k", **fields})))
        current = result.current.value if result.HasField("current") else None
        return result.succeeded, result.deleted, current

    assert cas(mod_revision=0, put=b"no") == (False, 0, None)
    assert cas(absent=True, put=b"one") == (True, 0, b"one")
    assert cas(absent=True, put=b"two") == (False, 0, b"one")
    assert cas(mod_revision=3, put=b"two") == (False, 0, b"one")
    assert cas(mod_revision=2, put=b"two") == (True, 0, b"two")
    assert cas(value=b"two") == (True, 0, b"two")
    assert cas(present=True, delete=True) == (True, 1, None)
    assert store.refusal(old(cas={"key": b"k", "put": b""})) == "invalid"
    assert store.refusal(kv.look("k")) == "invalid"


@pytest.mark.parametrize(
    ("command", "left"),
    [
        ({"delete_range": {"prefix": True}}, []),
        ({"delete_range": {"key": b"p/", "prefix": True}}, [b"a", b"b", b"q"]),
        ({"delete_range": {"key": b"p/", "range_end": b"p0"}}, [b"a", b"b", b"q"]),
        ({"delete_range": {"key": b"a", "range_end": b"c"}}, [b"p/1", b"q"]),
        ({"delete": {"key": b"a"}}, [b"b", b"p/1", b"q"]),
    ],
)
def test_their_deletes_delete_what_they_name(store, command, left):
    store.apply(kv.txn(success=[kv.put(key, "v") for key in ("a", "b", "p/1", "q")]))
    assert store.apply(old(**command)).deleted == 4 - len(left)
    assert store.keys() == left


def test_nothing_else_is_taken_for_one_of_their_deletes(store):
    store.apply(kv.put("A", "v"))
    unknown_step = pb.KvCommand.FromString(b"\x5a\x00")
    for command in (
        old(delete_range={"key": b"A", "range_end": b"\0"}),
        pb.KvCommand(txn={"success": [unknown_step]}).SerializeToString(),
        pb.KvCommand(
            txn={"compare": [{"key": b"A"}], "success": [unknown_step]}
        ).SerializeToString(),
    ):
        assert store.refusal(command) == "invalid"
    assert store.apply(old(delete={"key": b"A", "prev_kv": True})).prev[0].value == b"v"


def field(number, data):
    return varint(number << 3 | 2) + varint(len(data)) + data


def nested(depth):
    return field(3, field(2, nested(depth - 1))) if depth else kv.put("k", "v")


@pytest.mark.parametrize(
    "branches",
    [
        field(2, nested(49)),
        field(2, nested(60) + field(15, b"scope")),
        field(2, field(1, b"\x0a\x09short")),
        field(2, kv.put("k", "v")) + field(3, nested(49)),
        field(2, kv.put("k", "v")) + field(3, b"\xff"),
    ],
    ids=["deep", "deep with a scope", "malformed", "deep failure", "malformed failure"],
)
def test_from_version_4_an_unreadable_transaction_is_not_one_of_their_deletes(branches):
    earlier, store = Store(cluster_version=3), Store(cluster_version=4)
    for each in (earlier, store):
        each.apply(kv.put(b"\x01", "v"))
    assert earlier.apply(field(3, branches)).deleted == 1  # As members of 0.3.0 do.
    assert store.refusal(field(3, branches)) == "invalid"


@pytest.mark.parametrize(
    "end", [b"c", b"2024-", b"\x0a", b"\x1a\xff", b"\x12\x05ab", b"\xff" * 300]
)
def test_their_deletes_still_work_at_version_4(end):
    store = Store(cluster_version=4)
    store.apply(kv.put(b"\x01", "v"))
    assert store.apply(old(delete_range={"key": b"\x01", "range_end": end})).deleted == 1


COMPARISON = field(1, pb.KvCompare(key=b"k", version=0).SerializeToString())
MALFORMED = b"\x0a\x09short"
UNREADABLE_COMMANDS = {
    "range": field(4, MALFORMED),
    "lease": field(5, b"\x08\x80"),
    "cas": field(9, MALFORMED),
    "delete": field(10, MALFORMED),
    "truncated": kv.put("k", "v" * 200)[:-1],
    "trailing byte": kv.delete("k") + b"\n",
    "scope first": field(15, b"scope") + nested(49),
    "scope last": field(2, MALFORMED) + field(15, b"scope"),
}


@pytest.mark.parametrize("compare", [b"", COMPARISON, field(1, MALFORMED)])
@pytest.mark.parametrize("name", UNREADABLE_COMMANDS)
def test_an_unreadable_command_of_any_kind_deletes_nothing(compare, name):
    command = field(3, compare + field(2, UNREADABLE_COMMANDS[name]))
    assert Store(cluster_version=4).refusal(command) == "invalid"


def test_any_data_after_a_comparison_deletes_nothing():
    command = field(3, COMPARISON + field(2, b"put k v"))
    assert Store(cluster_version=4).refusal(command) == "invalid"


@pytest.mark.parametrize("start", [b"", b"\n", b"\n\x01a", b" "])
@pytest.mark.parametrize("end", [b"z", b"zz", b"2024-", b"20" + b"7" * 48, b"Bob", b'"a"', b"\xff"])
def test_their_deletes_up_to_a_text_work_at_version_4(start, end):
    store = Store(cluster_version=4)
    store.apply(kv.put("!", "v"))
    assert store.apply(old(delete_range={"key": start, "range_end": end})).deleted == 1
