"""The clients inside embedded nodes."""

import asyncio

import pytest

import raftwire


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
