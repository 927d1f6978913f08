"""A delete of more keys than one command may take."""

from contextlib import nullcontext

import pytest

from raftwire import kv
from tests.harness.processes import DEADLINE, running_cluster

KEYS = 22_500


def fill(client):
    puts = [kv.put(f"big/{number:05}", "") for number in range(KEYS)]
    commands = (kv.txn(success=puts[at : at + 125]) for at in range(0, KEYS, 125))
    assert not any(each.error for each in client.propose_many(commands, state_machine="kv"))


@pytest.mark.sample(1)
@pytest.mark.parametrize("fenced", [False, True])
def test_keys_that_are_put_after_the_first_batch_stay(client, fenced):
    later = [b"big/15000", b"big/15001", b"big/20000x", b"big/z"]

    def put_later(deleted):
        if not counts:
            for key in later:
                client.kv.put(key, "later")
        counts.append(deleted)

    counts = []
    client.kv.delete("big/", prefix=True)
    fill(client)
    with client.lock("deleter", ttl=3600) if fenced else nullcontext() as lock:
        result = client.kv.delete("big/", prefix=True, progress=put_later, fence=lock)
    assert [pair.key for pair in client.kv.range("big/")] == later
    assert result.deleted == counts[-1] == sum(part.deleted for part in result.parts) == KEYS - 2


def test_a_cluster_of_version_2_deletes_in_counted_batches():
    with (
        running_cluster(1, "--max-cluster-version", "2") as cluster,
        cluster.client(timeout=DEADLINE) as client,
    ):
        fill(client)
        result = client.kv.delete("big/", prefix=True)
        assert (result.deleted, client.kv.count("big/")) == (KEYS, 0)
