"""Loading and reading a large object do not hold up the node or its program."""

import asyncio
import random
import threading

import pytest

import raftd
from raftd.objects.apply import loader, queries
from raftd.objects.format import listing
from raftd.testing.ports import ReservedPort


class Stock(raftd.Replicated):
    def __init__(self):
        self.prices = raftd.ReplicatedDict()
        self.orders = raftd.ReplicatedQueue()
        self.tags = raftd.ReplicatedSet()


@pytest.fixture
def loads(monkeypatch):
    """Load in tiny steps; return a list that tells of each load whether it was done beforehand."""
    monkeypatch.setattr(loader, "_STEP_ROWS", 4)
    load, found = loader.Loader.load, []

    def spy(self, reader):
        found.append(reader.epoch in self._preloaded)
        return load(self, reader)

    monkeypatch.setattr(loader.Loader, "load", spy)
    return found


def fill(stock):
    keys = [f"k{number}" for number in random.Random(1).sample(range(1000), 100)]
    for start in range(0, 100, 25):
        stock.prices.update(dict.fromkeys(keys[start : start + 25], start))
    stock.orders.put_many(range(30))
    assert [stock.orders.get() for _ in range(8)] == list(range(8))
    return list(stock.prices.items()), list(range(8, 30))


def contents(stock):
    return list(stock.prices.items()), list(stock.orders)


def test_the_programs_event_loop_runs_while_a_node_loads(tmp_path, loads):
    port = ReservedPort()
    options = {"peers": {1: port.address}, "data_dir": tmp_path, "fsync": "unsafe-never"}
    with raftd.BlockingNode(1, objects={"stock": (stock := Stock())}, **options):
        expected = fill(stock)

    async def restart():
        node = raftd.Node(1, objects={"stock": (stock := Stock())}, **options)
        starting, turns = asyncio.create_task(node.start()), 0
        while len(loads) < 2 and not starting.done():
            await asyncio.sleep(0)
            turns += 1
        await starting
        await node.close()
        return turns, contents(stock)

    turns, found = asyncio.run(restart())
    port.release()
    assert (found, loads) == (expected, [True, True])
    assert turns > 50


def test_a_snapshot_is_loaded_before_it_is_installed(start, loads):
    cluster = start(Stock, 3, compact_entries=2, compact_trailing=1)
    cluster.stop(3)
    expected = fill(cluster[1])
    for id in (1, 2):
        store = cluster.node(id)._node._running().store
        cluster.wait_for(lambda store=store: store.first_index() > 12)
    cluster.restart(3)
    cluster.sync()
    assert (contents(cluster[3]), loads) == (expected, [True] * 5)


@pytest.mark.parametrize("read", [lambda d: d.copy(), lambda d: d.items, lambda d: d.values()])
def test_calls_are_applied_while_a_thread_reads_all_items(start, monkeypatch, read):
    shared = start(raftd.ReplicatedDict)[1]
    shared["a"] = 1
    before, decode = read(raftd.ReplicatedDict({"a": 1})), listing.decode

    def decode_after_a_call(data):
        monkeypatch.undo()
        writer = threading.Thread(target=shared.set, args=("b", 2), daemon=True)
        writer.start()
        writer.join(60)
        assert not writer.is_alive()
        return decode(data)

    monkeypatch.setattr(listing, "decode", decode_after_a_call)
    assert read(shared) == before
    assert shared.items == {"a": 1, "b": 2}


def test_a_client_gets_all_items_in_chunks_that_the_node_does_not_decode(start, monkeypatch):
    monkeypatch.setattr(queries, "_CHUNK_BYTES", 50)
    monkeypatch.setattr(listing, "_FRAGMENT_BYTES", 20)
    monkeypatch.setattr(listing, "decode", None)
    cluster = start(Stock)
    prices = {"$raftd": {1: 'é"\\'}, **{f"k{number}": [number] for number in range(20)}}
    with raftd.ObjectClient(cluster.socket(1)) as client:
        stock = client.connect(Stock())
        assert (stock.prices.copy(), stock.orders.items, list(stock.tags)) == ({}, [], [])
        stock.prices.update(prices)
        stock.orders.put_many(prices)
        stock.tags.update({(1, "a")})
        assert list(stock.prices.items()) == list(prices.items())
        assert stock.prices.values() == list(prices.values())
        assert stock.orders.items == list(stock.orders) == list(stock.prices) == list(prices)
        assert list(stock.tags) == [(1, "a")]
        del stock.prices["$raftd"], prices["$raftd"]
        assert stock.prices.copy() == prices
