"""The clients inside embedded nodes."""

import asyncio
import math

import pytest

import raftd
import raftwire
from raftctl.ports import free_port
from raftd.storage.kvstore import LockedError
from raftd.testing.ports import ReservedPort


def test_propose_takes_the_idempotency_key_under_both_names(start):
    cluster = start()
    node = cluster.node(1)

    async def by_async_client(command, **key):
        async with raftwire.AsyncClient(cluster.socket(1)) as client:
            return await client.propose(command, **key)

    def by_node(command, **key):
        return node._wait(node._node.propose(command, **key))

    ways = [node.propose, by_node, node.client.propose]
    ways.append(lambda command, **key: asyncio.run(by_async_client(command, **key)))
    for number, propose in enumerate(ways):
        propose(b"once", idempotency_key=f"k{number}")
        assert node.client.propose(b"once", key=f"k{number}").deduplicated
        with pytest.raises(TypeError, match="only one"):
            propose(b"never", key="a", idempotency_key="b")


def test_nodes_have_leases_that_renew_themselves(start):
    node = start().node(1)
    with node.lease(60) as lease:
        node.kv.put("here", "", lease=lease)

    async def in_its_loop(inner):
        async with inner.lease(60) as lease:
            await inner.kv.put("there", "", lease=lease)
            return await inner.kv.count()

    assert node._wait(in_its_loop(node._node)) == 1
    # And from another loop, while the node's own has used the client.
    assert asyncio.run(in_its_loop(node._node)) == 1
    assert node.kv.count() == 0


def test_a_newcomer_that_adds_itself_is_told_to_ask_a_member(start, short_dir):
    cluster, port = start(), ReservedPort()
    options = {"join": [cluster.peers[1]], "listen": port.address, "fsync": "unsafe-never"}
    with raftd.BlockingNode(2, data_dir=short_dir / "2", **options) as newcomer:
        with pytest.raises(raftd.AdminError, match="not a member yet") as refused:
            newcomer.client.member_add(2, port.address)
        error = refused.value
        assert (error.code, error.outcome) == ("NOT_MEMBER", "not_applied")
        assert "on a member" in error.hint
        cluster.node(1).client.member_add(2, port.address, wait=True, timeout=60)
        newcomer.ready(timeout=60)
        assert newcomer.client.member_demote(2, timeout=60).after.learners == [2]
    port.release()


@pytest.mark.timeout(30)
@pytest.mark.parametrize("timeout", [None, math.inf])
def test_a_lock_does_not_wait_for_ever_at_a_closed_node(start, timeout):
    node = start().node(1)
    node.kv.put("k", "v")
    node.close()
    node.client.timeout = 0.2
    with pytest.raises(raftd.AdminError, match="SHUTTING_DOWN"):
        node.lock("job").acquire(timeout=timeout)


@pytest.mark.timeout(30)
def test_a_watch_does_not_wait_for_ever_at_a_closed_node(start):
    node = start().node(1)
    node.kv.put("k", "v")
    changes = node.kv.watch("k")
    node.close()
    node.client.timeout = 0.2
    with pytest.raises(raftd.AdminError, match="SHUTTING_DOWN"):
        next(changes)


def test_the_advice_for_a_notebook_awaits_the_close_of_a_node(short_dir):
    async def run_cell_twice():
        peers = {1: f"127.0.0.1:{free_port()}"}
        async with raftd.Node(1, peers, data_dir=short_dir / "data"):
            with pytest.raises(LockedError, match=r"await node\.close"):
                await raftd.Node(1, peers, data_dir=short_dir / "data").start()

    asyncio.run(run_cell_twice())


def test_a_client_reads_a_nested_attribute_by_its_path(start):
    """As in 0.3.0, though plain Python has no such lookup."""

    class Till(raftd.Replicated):
        def __init__(self):
            self.cash = self._float = 1

        @raftd.replicated
        def pay(self):
            self.cash = self._float = 2

    class Shop(raftd.Replicated):
        def __init__(self):
            self.till, self.stock = Till(), raftd.ReplicatedDict()

    with raftd.ObjectClient(start(Shop).socket(1)) as client:
        shop = client.connect(Shop())
        shop.till.pay()
        shop.stock["a"] = 1
        paths = "till.cash", "till._float", "till.none", "stock.items.a"
        assert [getattr(shop, path, None) for path in paths] == [2, 2, None, None]
