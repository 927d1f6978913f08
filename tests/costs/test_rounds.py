"""A round of the event loop does a bounded amount of work. Nothing here is timed."""

import asyncio
from contextlib import closing

import pytest

from raftd.state_machine import loading
from raftd.storage import rocksdb
from raftwire import kv
from raftwire.proto import kv_pb2 as pb
from tests.costs.rounds import Nodes, Rounds, install_snapshot
from tests.costs.states import Region, State


@pytest.mark.parametrize("links", [0, 5])
def test_a_round_applies_entries_for_a_tenth_of_the_election_timeout(short_dir, links):
    """Each command takes 30 ms by a false clock; each link with messages takes a turn too."""

    async def run():
        async with Nodes(short_dir, election_timeout="1s") as nodes:
            member, applied = await nodes.leader(), []
            member._writer._clock = lambda: 0.03 * len(applied)

            def worked(cost):
                applied.append(cost)
                for _ in range(links):
                    member.loop.call_soon(member.consensus.take_turn)

            member.applier.machine.on_work.append(worked)
            commands = [kv.txn(success=[kv.put(f"k{n}", "")]) for n in range(100)]
            with Rounds(applied.__len__) as rounds:
                answers = await asyncio.gather(*map(nodes.propose, commands))
            assert [kv.read_result(each.result).revision for each in answers] == [*range(2, 102)]
            assert rounds.most == 4

    asyncio.run(run())


def test_a_snapshot_is_loaded_in_steps(short_dir, monkeypatch):
    monkeypatch.setattr(loading, "STEP_RECORDS", 10)
    read, scan = [], rocksdb.RocksStore.scan

    def counted(store, family, *arguments, **options):
        for pair in scan(store, family, *arguments, **options):
            if family.name != "LOG":
                read.append(None)
            yield pair

    monkeypatch.setattr(rocksdb.RocksStore, "scan", counted)
    assert asyncio.run(install_snapshot(short_dir, 600, 200, read.__len__)) < 50


def test_a_transaction_reads_no_pair_outside_of_its_ranges(tmp_path, monkeypatch):
    keys = Region(b"b", 10, 8, 0, 10, False, False, "kept")
    with closing(State(tmp_path / "data", [keys], 4)) as state:
        ends, scan = [], state.applier.reader.scan
        monkeypatch.setattr(
            state.applier.reader,
            "scan",
            lambda start, end, **options: ends.append(end[1:2]) or scan(start, end, **options),
        )
        names = [*(f"a/{n}/" for n in range(20)), "a/", "a/1"]
        assert state.stage(kv.txn([], [kv.look(name, prefix=True) for name in names])) == "applied"
        # Twenty ranges, and for "a/" the twenty parts around the nineteen that were kept.
        assert ends == [b"a"] * 40


def test_a_transaction_goes_back_through_the_history_with_one_scan(tmp_path, monkeypatch):
    keys = Region(b"b", 100, 8, 10_240, 1, False, False, "overwritten")
    with closing(State(tmp_path / "data", [keys], 4)) as state:
        state.roll_back()  # Otherwise the newest records are in memory.
        scans, scan = [], state.applier.reader.scan
        monkeypatch.setattr(
            state.applier.reader, "scan", lambda *bounds: scans.append(bounds) or scan(*bounds)
        )
        look = pb.KvCommand(range={"key": keys.key(0), "revision": 2}).SerializeToString()
        assert state.stage(kv.txn([], [look])) == "applied"
        assert len(scans) == 1
