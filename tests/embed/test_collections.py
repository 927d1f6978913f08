"""Collections on a cluster: what a call costs, restarts and snapshots, readers and watchers."""

import asyncio
import json
import random
import sys
import threading

import pytest

import raftd
from raftd.objects.state import history


class Store(raftd.Replicated):
    def __init__(self):
        self.total = 0
        self.left = raftd.ReplicatedDict({"a": 0, "z": 0})
        self.right = raftd.ReplicatedCounter()
        self.list = raftd.ReplicatedQueue([1, 2])

    @raftd.replicated
    def step(self):
        self.total += 1
        self.left["a"] += 1
        self.left["z"] += 1
        self.right.add()

    @raftd.readonly
    def all(self):
        return [self.total, self.left["a"], self.left["z"], self.right.value]

    @raftd.replicated
    def edit(self, seeds):
        for seed in seeds:
            edit(self.left.items, self.list.items, seed)
        if seeds[0] % 7 == 0:
            raise ValueError("undo")
        if seeds[0] % 11 == 0:
            self.left = raftd.ReplicatedDict(self.left.copy())
        return [list(self.left.items()), list(self.list)]


def edit(mapping, sequence, seed):
    draw = random.Random(seed)
    key, at = draw.choice("abcdez"), draw.randrange(-2, 3)
    actions = [
        lambda: mapping.__setitem__(key, [seed]),
        lambda: mapping.__setitem__(key, seed),
        lambda: mapping.setdefault(key, []).append(seed),
        lambda: mapping.pop(key),
        mapping.popitem,
        lambda: sequence.append([seed]),
        lambda: sequence.insert(at, seed),
        lambda: sequence.pop(at),
        lambda: sequence.pop(0),
        lambda: sequence[at].append(seed),
        sequence.reverse,
        lambda: draw.random() < 0.2 and (mapping.clear(), sequence.clear()),
    ]
    try:
        draw.choice(actions)()
    except LookupError, AttributeError:
        return


def test_collections_equal_pythons_own_through_restarts(start):
    cluster, alone, draw = start(Store), Store(), random.Random(1)
    mapping, sequence = {"a": 0, "z": 0}, [1, 2]
    for number in range(400):
        seeds = [draw.randrange(10**6) for _ in range(draw.randint(1, 6))]
        for store in (cluster[1], alone):
            if seeds[0] % 7 == 0:
                with pytest.raises(ValueError, match="undo"):
                    store.edit(seeds)
            else:
                result = store.edit(seeds)
        if seeds[0] % 7:
            for seed in seeds:
                edit(mapping, sequence, seed)
            assert result == [[list(pair) for pair in mapping.items()], sequence]
        if number % 50 == 49:
            (cluster.kill if number % 100 == 49 else cluster.stop)(1)
            cluster.restart(1)
            cluster.sync()
        for store in (cluster[1], alone):
            assert list(store.left.copy().items()) == list(mapping.items())
            assert list(store.list) == sequence


def test_a_call_reads_and_writes_only_the_items_that_it_uses(start, monkeypatch):
    from raftd.objects.state import views

    cluster = start(raftd.ReplicatedDict)
    shared, context = cluster[1], cluster.node(1)._node._running().applier.default.context
    shared.update({str(number): number for number in range(20_000)})
    used = []
    for owner, name in ((views, "decode"), (views, "encode_row"), (context, "put")):
        real = getattr(owner, name)
        monkeypatch.setattr(owner, name, lambda *a, real=real, **k: used.append(a) or real(*a, **k))
    shared.set("7", "x")
    assert (shared.pop("8"), shared["9"], len(shared), "10" in shared) == (8, 9, 19_999, True)
    assert 0 < len(used) < 12


@pytest.mark.long
def test_other_threads_never_see_half_a_call(start):
    store, stop, torn = start(Store)[1], threading.Event(), []

    def read():
        while not stop.is_set():
            one_by_one = [store.right.value, store.left["z"], store.total, store.left["a"]]
            for seen in (store.all(), list(store.left.items.values())):
                if len(set(seen)) > 1 or one_by_one != sorted(one_by_one):
                    torn.append((seen, one_by_one))

    interval = sys.getswitchinterval()
    sys.setswitchinterval(1e-5)
    reader = threading.Thread(target=read)
    reader.start()
    try:
        for _ in range(300):
            store.step()
    finally:
        stop.set()
        reader.join()
        sys.setswitchinterval(interval)
    assert not torn


def test_the_state_of_a_node_changes_only_by_calls(start):
    store = start(Store)[1]
    with pytest.raises(AttributeError, match=r"Store\.total belongs to a node"):
        store.total = 5
    with pytest.raises(TypeError, match="copy of replicated state"):
        store.left.items["a"] = 1
    with pytest.raises(TypeError, match="copy of replicated state"):
        store.list.items.append(1)


@pytest.mark.long
def test_a_member_that_gets_a_snapshot_has_the_state_and_tells_its_watchers(start):
    cluster = start(Store, 3, compact_entries=10, compact_trailing=10)
    lagging = next(id for id in (1, 2, 3) if id != cluster.leader())
    writer, left = cluster[cluster.leader()], cluster[lagging].left
    writer.step()
    cluster.sync()
    watch = raftd.Watch(cluster[lagging])
    cluster.partition(lagging)
    for _ in range(200):
        writer.step()
    writer.left.pop("a")
    writer.left.set("a", 1)
    assert cluster[lagging].total == 1
    cluster.heal()
    cluster.sync()
    assert list(left.items()) == [("z", 201), ("a", 1)]
    with pytest.raises(raftd.ChangesLost):
        list(zip(watch, range(1000), strict=False))
    writer.left.set("last", 1)
    assert any(change.key == "last" for change in watch)


def test_a_slow_watcher_is_told_and_closing_the_node_ends_a_watch(start, monkeypatch):
    monkeypatch.setattr(history, "HISTORY_BYTES_MAX", 2000)
    cluster = start(raftd.ReplicatedCounter)
    counter = cluster[1]
    watch = raftd.Watch(counter)
    for _ in range(20):
        counter.add()
    with pytest.raises(raftd.ChangesLost):
        next(watch)

    async def follow():
        seen = []
        await counter.add.aio()
        async for change in watch:
            seen.append(change.value)
            await (counter.add.aio() if len(seen) < 3 else asyncio.to_thread(cluster.stop, 1))
        return seen

    assert asyncio.run(follow()) == [21, 22, 23]


def test_the_fast_path_of_set_stores_and_returns_what_the_general_one_does(start):
    class General(raftd.ReplicatedDict):
        name = "ReplicatedDict"

    def run(kind):
        cluster = start(kind)
        node = cluster.node(1)
        # Rows have the indexes of their entries, and a start may propose its schemas twice.
        node.ready()
        cluster.wait_for(lambda: node.client.propose(b"", noop=True).index >= 20)
        cluster[1].set("first", 0)
        watch = raftd.Watch(cluster[1])
        results = [
            node.propose(json.dumps(["set", arguments, {}, []]).encode())
            for arguments in (["a", 1], ["a", 1], ["b", {"$raftd": [2]}], ["a", None], [7, "é"])
        ]
        records = node.wait_for(lambda node: list(node._running().applier.reader.scan()))
        return results, records, [next(watch) for _ in range(4)], cluster[1].copy()

    assert run(raftd.ReplicatedDict) == run(General)


def test_a_watcher_at_a_revision_that_a_restore_has_lost_is_told():
    restored = history.History()
    restored.reset(10)
    restored.add(5000, (("set", "value", None, b"1"),))
    assert restored.after(12) is None
    assert [revision for revision, _ in restored.after(10)] == [5000]


def test_a_python_set_is_added_in_the_same_order_in_every_process():
    class Tags(raftd.Replicated):
        def __init__(self):
            self.tags = raftd.ReplicatedSet()

        @raftd.replicated
        def add(self, text):
            self.tags.update(set(text))

    tags = Tags()
    tags.add("hgfedcba")
    assert "".join(tags.tags) == "abcdefgh"
