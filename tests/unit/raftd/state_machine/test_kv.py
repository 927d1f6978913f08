"""The state machine `kv`: its commands, and a comparison with a simple model."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any, NoReturn, cast

import pytest
from hypothesis import HealthCheck, given, settings, strategies as st

from raftd.service.changes import WatchNotifier
from raftd.state_machine import history as history_module
from raftd.state_machine.interface import CommandRefused, HistoryCompacted
from raftd.state_machine.kv import (
    machine as kv_module,
    ranges as ranges_module,
    txn as txn_module,
    version1,
)
from raftd.state_machine.kv.ranges import watched
from raftd.storage.cluster_settings import ClusterSettings
from raftwire import kv as wire
from raftwire.peer import ControlCommand
from raftwire.proto.kv_pb2 import (
    KeyValue,
    KvCommand,
    KvCompare,
    KvDeleteRange,
    KvLeaseGrant,
    KvLeaseRevoke,
    KvPut,
    KvQueryResult,
    KvRange,
    KvResult,
    KvTxn,
    KvWatch,
    KvWatchEvent,
)
from tests.unit.raftd.builders import control
from tests.unit.raftd.state_machine.kv_bench import Bench


def set_limit(monkeypatch, name, value):
    users = [
        each for each in (kv_module, ranges_module, txn_module, version1) if hasattr(each, name)
    ]
    assert users
    for module in users:
        monkeypatch.setattr(module, name, value)


def put(key: bytes, value: bytes, *, prev: bool = False, lease: int = 0) -> bytes:
    return wire.put(key, value, prev=prev, lease=lease)


def delete(key: bytes, *, prev: bool = False) -> bytes:
    return delete_range(key, prev=prev)


def delete_range(
    key: bytes, end: bytes = b"", *, prefix: bool = False, prev: bool = False
) -> bytes:
    command = KvDeleteRange(key=key, range_end=end, prefix=prefix, prev_kv=prev)
    return KvCommand(delete_range=command).SerializeToString()


def txn(
    compare: Sequence[KvCompare] = (), success: Sequence[bytes] = (), failure: Sequence[bytes] = ()
) -> bytes:
    command = KvTxn(
        compare=compare,
        success=[KvCommand.FromString(each) for each in success],
        failure=[KvCommand.FromString(each) for each in failure],
    )
    return KvCommand(txn=command).SerializeToString()


def look(key: bytes, **fields: object) -> bytes:
    return KvCommand(range=KvRange(key=key, **fields)).SerializeToString()  # type: ignore[arg-type]


def grant(lease: int, ttl: int = 10) -> bytes:
    return KvCommand(lease_grant=KvLeaseGrant(id=lease, ttl=ttl)).SerializeToString()


def revoke(lease: int) -> bytes:
    return KvCommand(lease_revoke=KvLeaseRevoke(id=lease)).SerializeToString()


# -- commands --------------------------------------------------------------------------------------


def test_revisions_and_versions_as_in_etcd() -> None:
    bench = Bench()
    assert bench.result(put(b"a", b"1")) == KvResult(revision=2, succeeded=True)
    assert bench.result(put(b"b", b"1")).revision == 3
    assert bench.result(put(b"a", b"2")).revision == 4
    assert bench.get(b"a") == KeyValue(
        key=b"a", value=b"2", create_revision=2, mod_revision=4, version=2
    )
    assert bench.result(delete(b"a")) == KvResult(revision=5, succeeded=True, deleted=1)
    assert bench.get(b"a") is None
    assert bench.result(delete(b"a")) == KvResult(revision=5, succeeded=True)
    bench.result(put(b"a", b""))
    assert bench.get(b"a") == KeyValue(
        key=b"a", value=b"", create_revision=6, mod_revision=6, version=1
    )


def test_previous_pairs_are_returned_on_request() -> None:
    bench = Bench()
    assert not bench.result(put(b"a", b"1", prev=True)).prev
    assert bench.result(put(b"a", b"2", prev=True)).prev[0].value == b"1"
    assert list(bench.result(delete(b"a", prev=True)).prev) == [
        KeyValue(key=b"a", value=b"2", create_revision=2, mod_revision=3, version=2)
    ]
    assert not bench.result(delete(b"a", prev=True)).prev


@pytest.mark.parametrize("there", [False, True])
def test_compare_and_swap(there: bool) -> None:
    for expect, holds in (
        ({"expect_absent": True}, not there),
        ({"expect_present": True}, there),
        ({"expect_revision": 3}, there),
        ({"expect_revision": 2}, False),
        ({"expect_value": b"v"}, there),
        ({"expect_value": b""}, False),
    ):
        bench = Bench()
        bench.result(put(b"other", b"1"))
        if there:
            bench.result(put(b"k", b"v"))
        before = bench.get(b"k")
        revision = bench.machine.revision
        found = bench.result(wire.cas(b"k", b"new", **expect))
        assert found.succeeded == holds
        assert found.revision == revision + holds
        now = bench.get(b"k")
        assert wire.current(found) == now
        assert (now.value == b"new" if now else False) if holds else now == before
        found = bench.result(wire.cas(b"k", None, expect_present=True))
        assert (found.deleted, bench.get(b"k")) == (int(now is not None), None)


# -- transactions ----------------------------------------------------------------------------------


def test_a_transaction_is_one_revision() -> None:
    bench = Bench()
    bench.run(put(b"a", b"1"), put(b"b/1", b"1"), put(b"b/2", b"1"))
    found = bench.result(
        txn(
            [KvCompare(key=b"a", version=1), KvCompare(key=b"b/", prefix=True, value=b"1")],
            [
                put(b"a", b"2", prev=True),
                delete_range(b"b/", prefix=True, prev=True),
                txn([KvCompare(key=b"a", value=b"1")], [put(b"c", b"3")]),
                look(b"", prefix=True),
            ],
        )
    )
    assert (found.succeeded, found.revision, found.deleted) == (True, 5, 2)
    first, second, inner, last = found.parts
    assert [each.value for each in first.prev] == [b"1"]
    assert [each.key for each in second.prev] == [b"b/1", b"b/2"]
    # It compares the state before the transaction, and reads earlier writes of the transaction.
    assert inner.succeeded
    assert [(each.key, each.value, each.mod_revision) for each in last.range.kvs] == [
        (b"a", b"2", 5),
        (b"c", b"3", 5),
    ]
    events, following, _ = bench.watch(KvWatch(key=b"", prefix=True, start_revision=5))
    assert [(each.type, each.kv.key) for each in events] == [
        (KvWatchEvent.PUT, b"a"),
        (KvWatchEvent.DELETE, b"b/1"),
        (KvWatchEvent.DELETE, b"b/2"),
        (KvWatchEvent.PUT, b"c"),
    ]
    assert following == 6


def test_comparisons_as_in_etcd() -> None:
    bench = Bench()
    bench.run(put(b"x", b""), put(b"k", b"m"), put(b"k", b"m"), grant(9), put(b"l", b"", lease=9))
    equal, greater, less, unequal = range(4)
    for expected, relation, fields in (
        (True, equal, {"key": b"k", "create_revision": 3}),
        (True, equal, {"key": b"k", "mod_revision": 4}),
        (True, equal, {"key": b"k", "version": 2}),
        (True, equal, {"key": b"l", "lease": 9}),
        (True, greater, {"key": b"k", "value": b"l"}),
        (True, less, {"key": b"k", "value": b"ma"}),
        (False, unequal, {"key": b"k", "value": b"m"}),
        # A key that does not exist has the numbers 0 and no value.
        (True, equal, {"key": b"none", "version": 0}),
        (False, unequal, {"key": b"none", "create_revision": 0}),
        (False, unequal, {"key": b"none", "value": b"x"}),
        (False, equal, {"key": b"none", "value": b""}),
        # All keys of a range must match.
        (False, greater, {"key": b"", "prefix": True, "version": 1}),
        (True, greater, {"key": b"k", "range_end": b"l", "version": 1}),
    ):
        compare = KvCompare(relation=relation, **fields)  # type: ignore[arg-type]
        assert bench.result(txn([compare])).succeeded == expected, (relation, fields)


def test_a_refused_transaction_changes_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    set_limit(monkeypatch, "DELETE_KEYS_MAX", 3)
    set_limit(monkeypatch, "TXN_COMMANDS_MAX", 5)
    set_limit(monkeypatch, "PAGE_BYTES_MAX", 200)
    bench = Bench()
    bench.run(*[put(b"%d" % number, b"v" * 99) for number in range(4)])
    for reason, commands in (
        ("twice", [put(b"a", b""), put(b"a", b"")]),
        ("twice", [put(b"a", b""), delete_range(b"a", b"b")]),
        ("twice", [delete_range(b"a", b"b"), txn(success=[put(b"a", b"")])]),
        ("no lease 5", [put(b"a", b""), put(b"b", b"", lease=5)]),
        ("more than 3 keys", [put(b"a", b""), delete_range(b"0", b"9")]),
        ("more than 3 keys", [delete_range(b"0", b"2"), delete_range(b"2", b"4")]),
        ("more than 3 keys", [put(b"a", b""), look(b"0", range_end=b"9", descending=True)]),
        ("previous pairs", [delete_range(b"0", b"3", prev=True)]),
        ("at most 5 commands", [put(b"%d" % number, b"") for number in range(10, 15)]),
        ("puts, deletes, ranges", [put(b"a", b""), grant(1)]),
        ("not 0", [put(b"a", b""), look(b"")]),
    ):
        before = bench.machine.digest(bench.by.reader)
        assert reason in bench.refusal(txn(success=commands))
        assert bench.machine.digest(bench.by.reader) == before
    assert "at most 5 commands" in bench.refusal(txn([KvCompare(key=b"a", version=0)] * 5))


def test_the_ranges_of_a_transaction_share_one_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    bench = Bench()
    bench.run(*[put(b"%d" % number, b"v" * 99) for number in range(5)])
    everything = txn(success=[look(b"", prefix=True)] * 3)
    set_limit(monkeypatch, "PAGE_PAIRS_MAX", 7)
    assert [len(each.range.kvs) for each in bench.result(everything).parts] == [5, 2, 0]
    set_limit(monkeypatch, "PAGE_BYTES_MAX", 250)
    parts = bench.result(everything).parts
    assert [(len(each.range.kvs), each.range.more) for each in parts] == [
        (2, True),
        (2, True),
        (0, True),
    ]
    set_limit(monkeypatch, "DELETE_KEYS_MAX", 7)
    parts = bench.result(txn(success=[look(b"", prefix=True, count_only=True)] * 3)).parts
    assert [(each.range.count, each.range.more) for each in parts] == [
        (5, False),
        (2, True),
        (0, True),
    ]


# -- leases ----------------------------------------------------------------------------------------


def test_the_keys_of_a_lease_are_deleted_with_it() -> None:
    bench = Bench()
    bench.run(grant(7, 30), grant(8), put(b"a", b"1", lease=7), put(b"b", b"1", lease=7))
    bench.run(put(b"c", b"1", lease=7), put(b"d", b"1", lease=8), put(b"e", b"1"))
    # A put without a lease detaches the key, one with another lease moves it.
    bench.run(put(b"b", b"2"), put(b"c", b"2", lease=8), delete(b"d"), put(b"d", b"2"))
    bench.restart()
    assert bench.machine.leases == {7: 30, 8: 10}
    assert [lease.keys for lease in bench.leases(7).leases] == [[b"a"]]
    assert [lease.keys for lease in bench.leases(8).leases] == [[b"c"]]
    # The entry is of term 1, but a leader of term 2 has given the lease its full time.
    assert "later leader" in bench.refusal(bench.machine.end_lease(7, term=2))
    found = bench.result(bench.machine.end_lease(7, term=1))
    assert (found.deleted, found.more) == (1, False)
    assert [each.key for each in bench.range(key=b"", prefix=True).kvs] == [b"b", b"c", b"d", b"e"]
    events, _, _ = bench.watch(KvWatch(key=b"a", start_revision=found.revision))
    assert [each.type for each in events] == [KvWatchEvent.DELETE]
    assert "no lease 7" in bench.refusal(revoke(7))
    assert "no lease 7" in bench.refusal(put(b"a", b"", lease=7))
    assert [lease.id for lease in bench.leases().leases] == [8]
    assert not bench.leases(7).leases


def test_a_lease_with_many_keys_is_revoked_in_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    set_limit(monkeypatch, "DELETE_KEYS_MAX", 3)
    bench = Bench()
    bench.run(grant(1), *[put(b"%d" % number, b"", lease=1) for number in range(7)])
    found = [bench.result(revoke(1)) for _ in range(3)]
    assert [(each.deleted, each.more) for each in found] == [(3, True), (3, True), (1, False)]
    assert not bench.machine.leases


@pytest.mark.sample(1)
@pytest.mark.parametrize(("version", "steps"), [(3, 1), (4, 2)])
def test_a_lease_with_long_keys_is_revoked_in_shorter_steps(version, steps):
    bench = Bench(ClusterSettings(cluster_version=version))
    bench.run(grant(1), *[put(b"%16384d" % number, b"", lease=1) for number in range(400)])
    assert sum(bench.result(revoke(1)).deleted for _ in range(steps)) == 400
    assert not bench.machine.leases


def test_invalid_leases_are_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    set_limit(monkeypatch, "LEASES_MAX", 2)
    bench = Bench()
    bench.run(grant(1))
    assert "exists already" in bench.refusal(grant(1))
    assert "random number" in bench.refusal(grant(0))
    assert "random number" in bench.refusal(grant(1 << 63))
    assert "not 0" in bench.refusal(grant(2, 0))
    bench.run(grant(2))
    assert "2 leases already" in bench.refusal(grant(3))


def test_a_value_or_a_lease_can_be_kept() -> None:
    bench = Bench()
    assert "no such key" in bench.refusal(keep(b"k", ignore_value=True))
    bench.run(grant(5), put(b"k", b"v", lease=5))
    bench.run(keep(b"k", ignore_value=True, lease=5))
    assert bench.get(b"k") == KeyValue(
        key=b"k", value=b"v", create_revision=2, mod_revision=3, version=2, lease=5
    )
    bench.run(keep(b"k", value=b"w", ignore_lease=True))
    found = bench.get(b"k")
    assert found is not None
    assert (found.value, found.lease) == (b"w", 5)


def keep(key: bytes, **fields: object) -> bytes:
    return KvCommand(put=KvPut(key=key, **fields)).SerializeToString()  # type: ignore[arg-type]


def test_a_compaction_removes_history_and_no_keys() -> None:
    bench = Bench()
    bench.run(put(b"a", b"1"), put(b"a", b"2"), put(b"b", b"3"))
    assert "newest" in bench.refusal(wire.compact(5))
    assert bench.result(wire.compact(3)).revision == 4
    bench.restart()
    with pytest.raises(HistoryCompacted):
        bench.watch(KvWatch(key=b"a", start_revision=2))
    events, _, _ = bench.watch(KvWatch(key=b"a", range_end=b"\x00", start_revision=3))
    assert [each.kv.key for each in events] == [b"a", b"b"]
    assert [each.key for each in bench.range(key=b"b", range_end=b"\x00").kvs] == [b"b"]
    assert "forgotten" in bench.refusal(wire.compact(2))


def test_denied_clients_are_stored() -> None:
    bench = Bench()
    assert list(bench.result(wire.deny(["one", "two"])).denied) == ["one", "two"]
    assert list(bench.result(wire.deny(["one"], allow=True)).denied) == ["two"]
    bench.restart()
    assert bench.machine.denied == {"two"}


# -- deleting --------------------------------------------------------------------------------------


def test_delete_range_is_one_revision() -> None:
    bench = Bench()
    for key in (b"a", b"b/1", b"b/2", b"b\xff", b"c"):
        bench.result(put(key, b"v"))
    found = bench.result(delete_range(b"b/", prefix=True))
    assert (found.deleted, found.revision) == (2, 7)
    found = bench.result(delete_range(b"a", b"c"))
    assert (found.deleted, found.revision) == (2, 8)
    assert bench.result(delete_range(b"x", b"z")).revision == 8
    assert [each.key for each in bench.range(key=b"", prefix=True).kvs] == [b"c"]
    events, _, _ = bench.watch(KvWatch(key=b"", prefix=True, start_revision=7))
    assert [(each.type, each.kv.key, each.kv.mod_revision) for each in events] == [
        (KvWatchEvent.DELETE, b"b/1", 7),
        (KvWatchEvent.DELETE, b"b/2", 7),
        (KvWatchEvent.DELETE, b"a", 8),
        (KvWatchEvent.DELETE, b"b\xff", 8),
    ]


def test_a_delete_of_a_range_is_recorded_also_behind_a_put() -> None:
    """Of two commands in one the last counts."""
    bench = Bench()
    bench.run(put(b"a", b"1"), put(b"b", b"2"))
    command = put(b"c", b"3") + delete_range(b"", prefix=True)
    assert bench.machine.recorded(command) == "kv_delete_range"
    assert bench.result(command).deleted == 2


def test_a_range_too_large_to_delete_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    set_limit(monkeypatch, "DELETE_KEYS_MAX", 3)
    bench = Bench()
    bench.run(*[put(b"%d" % number, b"") for number in range(4)])
    assert "more than 3 keys" in bench.refusal(delete_range(b"", prefix=True))
    assert bench.result(delete_range(b"0", b"3")).deleted == 3


@pytest.mark.parametrize(
    ("command", "reason"),
    [
        (b"\xff\xff", "not a command"),
        (b"", "not a command"),
        (put(b"", b"v"), "1 to 16384 bytes, not 0"),
        (put(b"k" * 16385, b"v"), "not 16385"),
        (delete(b""), "not 0"),
        (txn([KvCompare(key=b"k")]), "what it compares"),
        (look(b"k"), "not a command"),
        (delete_range(b""), "not 0"),
        (delete_range(b"a", b"b", prefix=True), "not both"),
    ],
)
def test_invalid_commands_are_refused(command: bytes, reason: str) -> None:
    bench = Bench()
    assert reason in bench.refusal(command)
    assert bench.machine.revision == 1


@pytest.mark.parametrize("query", [b"\xff\xff", b"", wire.get(b"")])
def test_invalid_queries_are_refused(query: bytes) -> None:
    with pytest.raises(CommandRefused):
        Bench().by.query(query)


def test_pages_are_bounded_and_complete(monkeypatch: pytest.MonkeyPatch) -> None:
    set_limit(monkeypatch, "PAGE_PAIRS_MAX", 7)
    set_limit(monkeypatch, "COUNT_MAX", 11)
    bench = Bench()
    keys = [b"k%02d" % number for number in range(20)] + [
        b"k%02d\x00" % number for number in (3, 9)
    ]
    keys.sort()
    bench.run(*[put(key, b"v" + key) for key in keys], put(b"l", b""))
    for limit in (0, 1, 5, 7, 100):
        found: list[bytes] = []
        after = b""
        while True:
            page = bench.range(key=b"k", prefix=True, limit=limit, after=after)
            assert 0 < len(page.kvs) <= min(limit or 7, 7)
            found += [each.key for each in page.kvs]
            assert all(each.value == b"v" + each.key for each in page.kvs)
            if not page.more:
                break
            after = page.next
        assert found == keys
    total, after = 0, b""
    while True:
        page = bench.range(key=b"k", prefix=True, count_only=True, after=after)
        total += page.count
        assert page.count <= 11
        if not page.more:
            break
        after = page.next
    assert total == len(keys)
    only = bench.range(key=b"k", prefix=True, keys_only=True, limit=2)
    assert [(each.key, each.value) for each in only.kvs] == [(b"k00", b""), (b"k01", b"")]
    assert [each.key for each in bench.range(key=b"k05").kvs] == [b"k05"]
    assert [each.key for each in bench.range(key=b"k18", range_end=b"l").kvs] == [b"k18", b"k19"]


def test_a_page_is_bounded_in_bytes(monkeypatch: pytest.MonkeyPatch) -> None:
    set_limit(monkeypatch, "PAGE_BYTES_MAX", 1000)
    bench = Bench()
    bench.run(*[put(b"%d" % number, b"x" * 600) for number in range(3)], put(b"9", b"x" * 5000))
    assert [len(bench.range(key=b"", prefix=True, after=after).kvs) for after in (b"", b"2")] == [
        1,
        1,
    ]


# -- watching --------------------------------------------------------------------------------------


def test_a_watch_sees_each_change_once_in_order() -> None:
    bench = Bench()
    bench.run(put(b"a/1", b"1"), put(b"b", b"1"), put(b"a/1", b"2"), delete(b"a/1"))
    watch = KvWatch(key=b"a/", prefix=True, start_revision=1, prev_kv=True)
    events, following, more = bench.watch(watch)
    assert (following, more) == (6, False)
    assert [
        (each.type, each.kv.mod_revision, each.kv.value, each.prev.value) for each in events
    ] == [
        (KvWatchEvent.PUT, 2, b"1", b""),
        (KvWatchEvent.PUT, 4, b"2", b"1"),
        (KvWatchEvent.DELETE, 5, b"", b"2"),
    ]
    assert bench.watch(watch, following) == ([], 6, False)
    bench.run(put(b"a/2", b"3"))
    events, following, _ = bench.watch(watch, following)
    assert [(each.kv.key, each.kv.mod_revision) for each in events] == [(b"a/2", 6)]
    assert following == 7


def test_a_watch_without_a_revision_begins_with_the_next() -> None:
    bench = Bench()
    bench.run(put(b"a", b"1"))
    events, following, _ = bench.watch(KvWatch(key=b"a"))
    assert (events, following) == ([], 3)


def test_a_change_wakes_only_the_watches_that_it_concerns(monkeypatch: pytest.MonkeyPatch) -> None:
    """The others are woken together, later, to tell how far they have read."""
    bench = Bench()
    bench.run(*[put(b"a", b"")] * 10)

    async def watch() -> None:
        loop, changes = asyncio.get_running_loop(), asyncio.Queue[None]()
        # The clock stands still at first, or a pause of the process would wake all at once.
        clock, start = loop.time, loop.time()
        monkeypatch.setattr(loop, "time", lambda: start)
        node = SimpleNamespace(
            changed=changes.get, cluster=SimpleNamespace(outside=False, outvoted_at=0)
        )
        bell = WatchNotifier(
            cast("Any", SimpleNamespace(loop=loop, consensus=node, applier=bench.by))
        )
        watches = [KvWatch(key=b"%d" % number) for number in range(100)]
        watches += [KvWatch(key=b"7", range_end=b"8"), KvWatch(key=b"x", prefix=True)]
        waiting = {
            loop.create_task(
                bell.wait(bench.machine, watched(each.SerializeToString())[1:], 12, reported=True)
            ): each.key
            for each in watches
        }
        await asyncio.sleep(0)
        bench.run(put(b"0", b""))
        bench.run(put(b"7", b""), delete(b"0"), put(b"71", b""))
        seven = KvWatch(key=b"7").SerializeToString()
        late = loop.create_task(bell.wait(bench.machine, watched(seven)[1:], 16, reported=True))
        await asyncio.sleep(0)
        changes.put_nowait(None)
        woken, rest = await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
        assert sorted(waiting[each] for each in woken) == [b"0", b"7", b"7", b"71"]
        assert {each.result() for each in woken} == {12}
        monkeypatch.setattr(loop, "time", clock)
        assert {await each for each in rest} == {16}
        assert await late == 16  # It has read everything before.
        # Changes that came before it waited did not concern it: its client is told all the same.
        assert await bell.wait(bench.machine, watched(seven)[1:], 16, reported=False) == 16

    monkeypatch.setattr("raftd.service.changes._PROGRESS_SECONDS", 0.01)
    asyncio.run(watch())


def test_the_newest_changes_are_found_without_looking_at_all_recent_ones() -> None:
    class Recent(deque[tuple[int, bytes]]):
        def __iter__(self) -> NoReturn:
            raise AssertionError("it was read from the oldest on")

    bench = Bench()
    bench.run(put(b"a", b""))
    bench.machine.history._recent = Recent(bench.machine.history._recent)
    assert len(bench.watch(KvWatch(key=b"a", start_revision=2))[0]) == 1


def test_the_history_is_limited_and_an_error_has_its_first_revision(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(history_module, "BLOCK_RECORDS", 5)
    bench = Bench(ClusterSettings(history_count=10))
    for number in range(31):
        bench.run(put(b"k", b"%d" % number), put(b"k", b"%d" % number))
    with pytest.raises(HistoryCompacted) as raised:
        bench.watch(KvWatch(key=b"k", start_revision=1))
    assert (raised.value.wanted, raised.value.first) == (1, 52)
    for _ in range(2):
        events, following, _ = bench.watch(KvWatch(key=b"k", start_revision=52, prev_kv=True))
        assert [each.kv.mod_revision for each in events] == list(range(52, 64))
        # Each change has the pair before, also the first that is kept.
        assert [each.prev.mod_revision for each in events] == list(range(51, 63))
        assert following == 64
        bench.restart()


def test_the_history_is_read_in_pages() -> None:
    bench = Bench()
    for low in range(0, 3000, 500):
        bench.run(*[put(b"%d" % number, b"x" * 100) for number in range(low, low + 500)])
    for _ in range(2):
        seen: list[int] = []
        start, more, pages = -1, True, 0
        while more:
            events, start, more = bench.watch(
                KvWatch(key=b"", prefix=True, start_revision=100), start
            )
            seen += [each.kv.mod_revision for each in events]
            pages += 1
        assert seen == list(range(100, 3002))
        assert pages > 2
        bench.restart()


# -- comparison with a model -----------------------------------------------------------------------


@dataclass
class Model:
    """A simple implementation of `kv`."""

    revision: int = 1
    pairs: dict[bytes, KeyValue] = field(default_factory=dict)
    events: list[tuple[int, int, bytes, bytes]] = field(default_factory=list)

    def put(self, key: bytes, value: bytes) -> KeyValue:
        self.revision += 1
        old = self.pairs.get(key)
        new = KeyValue(
            key=key,
            value=value,
            create_revision=old.create_revision if old else self.revision,
            mod_revision=self.revision,
            version=old.version + 1 if old else 1,
        )
        self.pairs[key] = new
        self.events.append((self.revision, KvWatchEvent.PUT, key, value))
        return new

    def delete(self, keys: list[bytes]) -> int:
        found = sorted(key for key in keys if key in self.pairs)
        if found:
            self.revision += 1
        for key in found:
            del self.pairs[key]
            self.events.append((self.revision, KvWatchEvent.DELETE, key, b""))
        return len(found)


KEYS = st.binary(min_size=1, max_size=2) | st.sampled_from([b"a", b"ab", b"a\xff", b"b", b"\xff"])
VALUES = st.binary(max_size=4)
COMMANDS = st.one_of(
    st.tuples(st.just("put"), KEYS, VALUES),
    st.tuples(st.just("delete"), KEYS),
    st.tuples(st.just("prefix"), st.binary(max_size=2)),
    st.tuples(st.just("range"), KEYS, KEYS),
    st.tuples(st.just("cas-revision"), KEYS, VALUES, st.integers(0, 12)),
    st.tuples(st.just("cas-value"), KEYS, VALUES, VALUES),
    st.tuples(st.just("cas-absent"), KEYS, VALUES),
    st.tuples(st.just("cas-delete"), KEYS),
)


def against(model: Model, step: tuple[object, ...]) -> tuple[bytes, KvResult]:
    """Return the command of a step, and the answer of the model."""
    kind, key, *rest = step
    assert isinstance(key, bytes)
    if kind == "put":
        value = rest[0]
        assert isinstance(value, bytes)
        model.put(key, value)
        return put(key, value), KvResult(revision=model.revision, succeeded=True)
    if kind in {"delete", "prefix", "range"}:
        if kind == "delete":
            command, doomed = delete(key), [key]
        elif kind == "prefix":
            command = delete_range(key, prefix=True)
            doomed = [each for each in model.pairs if each.startswith(key)]
        else:
            end = rest[0]
            assert isinstance(end, bytes)
            command = delete_range(key, end)
            doomed = [each for each in model.pairs if key <= each and (each < end or end == b"\0")]
        deleted = model.delete(doomed)
        return command, KvResult(revision=model.revision, succeeded=True, deleted=deleted)
    old = model.pairs.get(key)
    if kind == "cas-revision":
        holds = (old.mod_revision if old else 0) == rest[1]
        fields: dict[str, object] = {"expect_revision": rest[1]}
    elif kind == "cas-value":
        holds, fields = old is not None and old.value == rest[1], {"expect_value": rest[1]}
    elif kind == "cas-absent":
        holds, fields = old is None, {"expect_absent": True}
    else:
        holds, fields = old is not None, {"expect_present": True}
    deleted = 0
    value = None if kind == "cas-delete" else rest[0]
    assert value is None or isinstance(value, bytes)
    if holds and value is None:
        deleted = model.delete([key])
    elif holds and value is not None:
        model.put(key, value)
    look = KvResult(succeeded=True, range=KvQueryResult())
    if key in model.pairs:
        look.range.kvs.append(model.pairs[key])
    parts = [KvResult(succeeded=True, deleted=deleted), look] if holds else [look]
    result = KvResult(revision=model.revision, succeeded=holds, deleted=deleted, parts=parts)
    return wire.cas(key, value, **fields), result  # type: ignore[arg-type]


@pytest.mark.sample(1)
@pytest.mark.parametrize("history", [0, 7])
@settings(max_examples=80, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(groups=st.lists(st.lists(COMMANDS, min_size=1, max_size=6), max_size=12), data=st.data())
def test_against_a_model(
    groups: list[list[tuple[object, ...]]],
    data: st.DataObject,
    history: int,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """With batches of any size, restarts between them, and pages of any size."""
    monkeypatch.setattr(history_module, "BLOCK_RECORDS", 4)
    bench, model = Bench(ClusterSettings(history_count=history)), Model()
    for batch in groups:
        expected = [against(model, step) for step in batch]
        found = bench.run(*[command for command, _ in expected])
        answers = [KvResult.FromString(each.result or b"") for each in found]
        assert answers == [result for _, result in expected]
        if data.draw(st.booleans()):
            bench.restart()
    pairs = [model.pairs[key] for key in sorted(model.pairs)]
    limit = data.draw(st.integers(1, 5))
    paged: list[KeyValue] = []
    after = b""
    while True:
        page = bench.range(key=b"", prefix=True, limit=limit, after=after)
        assert page.revision == model.revision
        paged += page.kvs
        if not page.more:
            break
        after = page.next
    assert paged == pairs
    prefix = data.draw(st.binary(max_size=1))
    page = bench.range(key=prefix, prefix=True, count_only=True)
    assert page.count == sum(key.startswith(prefix) for key in model.pairs)
    first = bench.machine.history.first
    start = data.draw(st.integers(first, max(first, model.revision + 1)))
    events, following, more = bench.watch(KvWatch(key=prefix, prefix=True, start_revision=start))
    newest = model.revision if model.events else 0
    assert (following, more) == (max(start, newest + 1), False)
    assert [(each.kv.mod_revision, each.type, each.kv.key, each.kv.value) for each in events] == [
        event for event in model.events if event[0] >= start and event[2].startswith(prefix)
    ]


def test_the_digest_depends_on_the_commands_only() -> None:
    commands = [put(b"%d" % (number % 7), b"%d" % number) for number in range(50)]
    one, other = Bench(ClusterSettings(history_count=12)), Bench(ClusterSettings(history_count=12))
    one.run(*commands)
    for command in commands:
        other.run(command)
    assert one.machine.digest(one.by.reader) == other.machine.digest(other.by.reader)
    other.run(put(b"1", b"x"))
    assert one.machine.digest(one.by.reader) != other.machine.digest(other.by.reader)


# -- large values ----------------------------------------------------------------------------------


@pytest.fixture
def large() -> Bench:
    """A store with 20 values of a megabyte, which belong to lease 1."""
    bench = Bench()
    bench.run(grant(1), *(put(b"%02d" % n, bytes(1_000_000), lease=1) for n in range(20)))
    bench.restart()
    return bench


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    "command",
    [
        delete_range(b"", prefix=True),
        revoke(1),
        txn([], [put(b"%02d" % n, b"") for n in range(20)]),
    ],
    ids=["delete", "revoke", "overwrite"],
)
def test_removing_much_data_does_not_copy_it_to_the_history(large: Bench, command: bytes) -> None:
    before = large.machine.history.bytes
    revision = large.result(command).revision
    assert large.machine.history.bytes - before < 1000
    events, _, _ = large.watch(KvWatch(prefix=True, prev_kv=True), revision)
    assert [each.HasField("prev") for each in events] == [False] * 20


def test_a_short_transaction_cannot_read_or_copy_gigabytes(large: Bench) -> None:
    assert "MiB" in large.refusal(txn([KvCompare(key=b"00", version=1)] * 100))
    assert "MiB" in large.refusal(txn([], [delete_range(b"", prefix=True)] * 10))
    assert "MiB" in large.refusal(txn([], [look(b"", prefix=True, count_only=True)] * 10))
    keep = [KvCommand(put=KvPut(key=b"%02d" % n, ignore_value=True)) for n in range(20)]
    assert "too many" in large.refusal(txn([], [each.SerializeToString() for each in keep]))
    assert large.result(keep[0].SerializeToString()).succeeded


@pytest.mark.sample(2)
@pytest.mark.parametrize("only", ["prefix", "keys_only", "count_only"])
def test_a_page_reads_few_large_values(
    large: Bench, only: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    large.run(put(b"not saved", b""))
    scan, read = large.store.kv.scan, []

    def counted(*args: Any, **options: Any) -> Iterator[tuple[bytes, bytes]]:
        for pair in scan(*args, **options):
            read.append(pair)
            yield pair

    monkeypatch.setattr(large.store.kv, "scan", counted)
    page, keys = KvQueryResult(more=True), 0
    while page.more:
        read.clear()
        page = large.range(**{"prefix": True, only: True}, after=page.next)
        keys += page.count + len(page.kvs)
        assert len(read) <= 5
    assert keys == 21


def test_deletes_copy_nothing_while_the_disks_are_full(large: Bench) -> None:
    batch, full = (
        large.store.new_batch(),
        [control(large.by.index + 1, ControlCommand(make_room={}))],
    )
    large.store.append(batch, full)
    large.by.apply(batch, full)
    large.store.write(batch)
    for key in (b"00", b"01"):
        large.restart()
        large.run(delete(key))
    assert large.machine.history.bytes < 1000
    large.run(put(b"there is room", b""), delete(b"02"))
    assert large.machine.history.bytes > 1_000_000
