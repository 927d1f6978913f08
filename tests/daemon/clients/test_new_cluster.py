"""A watch or an observer ends when its cluster is made anew, and only then."""

import asyncio
import shutil
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import contextmanager
from types import SimpleNamespace

import pytest

from raftwire import AdminError, AsyncClient, Client, Code, kv
from tests.harness.ctl import raftctl
from tests.harness.processes import DEADLINE, running_cluster, wait_for


def claim(client, value):
    lease = client.kv.grant(3600)
    client.kv.put(kv.claim_key("job", lease), value, lease=lease)
    return lease


@contextmanager
def readers(node):
    """Yield functions that return the next value of a watch and an observer, of both clients."""
    with node.client(DEADLINE) as client, asyncio.Runner() as runner:
        other = AsyncClient(str(node.socket), timeout=DEADLINE)
        watch, observer = client.kv.watch("job/", prefix=True), client.observe("job")
        awatch, aobserver = other.kv.watch("job/", prefix=True), other.observe("job")

        async def take(items):
            return await asyncio.wait_for(anext(items), DEADLINE)

        runner.run(awatch.start())
        claim(client, "old")
        nexts = [
            lambda: next(watch).kv.value,
            lambda: next(observer).value,
            lambda: runner.run(take(awatch)).kv.value,
            lambda: runner.run(take(aobserver)).value,
        ]
        assert [read() for read in nexts] == [b"old"] * 4
        yield nexts
        runner.run(other.aclose())


def make_anew(cluster):
    cluster[1].kill()
    shutil.rmtree(cluster[1].data_dir)
    cluster.start()


def check_all_end(nexts):
    for read in nexts:
        with pytest.raises(AdminError, match="made anew") as raised:
            read()
        assert raised.value.code == Code.CLUSTER_MISMATCH


@pytest.mark.sample(1)
@pytest.mark.parametrize(("old_writes", "new_writes"), [(20, 0), (0, 20)])
def test_a_new_cluster_with_the_same_id_ends_them(old_writes, new_writes):
    with running_cluster(1, "--state-machine", "kv") as cluster:
        with cluster[1].client(DEADLINE) as client:
            for _ in range(old_writes):
                client.kv.put("other", "")
        with readers(cluster[1]) as nexts:
            make_anew(cluster)
            with cluster[1].client(DEADLINE) as client:
                for _ in range(new_writes):
                    client.kv.put("other", "")
                claim(client, "new")
            check_all_end(nexts)


@pytest.mark.long
def test_a_new_cluster_whose_clock_has_not_begun_ends_them():
    with running_cluster(1, "--state-machine", "kv") as cluster, readers(cluster[1]) as nexts:
        # As when a waiting client writes before the new leader has heard from every member.
        cluster[1].arguments += ["--max-cluster-version", "1"]
        make_anew(cluster)
        with cluster[1].client(DEADLINE) as client:
            for _ in range(20):
                claim(client, "new")
        check_all_end(nexts)


@pytest.mark.long
def test_they_outlast_the_beginning_of_the_clock():
    options = "--state-machine", "kv", "--max-cluster-version", "1"
    with running_cluster(1, *options) as cluster, readers(cluster[1]) as nexts:
        cluster[1].kill()
        cluster[1].arguments += ["--history-age", "8s"]  # The clock then advances sooner.
        cluster.start()
        with cluster[1].client(DEADLINE) as client:

            def has_begun():
                client.kv.put("other", "")
                client.kv.get("other")
                return client.last.query.birth_ms > 1

            wait_for("the clock to begin", has_begun)
            held = client.holder("job")
            client.kv.put(held.key, "later", lease=held.lease)
        assert [read() for read in nexts] == [b"later"] * 4


@pytest.mark.long
def test_they_outlast_a_restore_that_has_all_their_changes(short_dir):
    with running_cluster(1, "--state-machine", "kv") as cluster, readers(cluster[1]) as nexts:
        node, saved = cluster[1], short_dir / "saved"
        raftctl("snapshot", "save", saved, node=node)
        node.kill()
        shutil.rmtree(node.data_dir)
        where = ["--data-dir", node.data_dir, "--peers", f"1={node.address}"]
        raftctl("snapshot", "restore", saved, "--id", 1, *where)
        cluster.start()
        with node.client(DEADLINE) as client:
            held = client.holder("job")
            client.kv.put(held.key, "restored", lease=held.lease)
        assert [read() for read in nexts] == [b"restored"] * 4


@pytest.mark.long
def test_a_watch_from_a_future_revision_outlasts_a_restart():
    with running_cluster(1, "--state-machine", "kv") as cluster, cluster.client() as client:
        start = client.kv.put("a", "").revision + 3
        watch = client.kv.watch("a", start_revision=start, timeout=DEADLINE)
        with ThreadPoolExecutor(1) as pool:
            first = pool.submit(next, watch)
            wait_for("the first response", lambda: watch.revision)
            cluster[1].kill()
            cluster.start()
            for key in "xyz":
                client.kv.put("a", "", timeout=DEADLINE, idempotency_key=key)
            assert first.result().kv.mod_revision == start


@pytest.mark.long
def test_they_wait_at_a_member_that_lags_and_has_no_quorum():
    with running_cluster(3, "--state-machine", "kv") as cluster:
        cluster.catch_up()
        cluster[3].terminate()
        cluster.settle([1, 2])
        link = cluster.folder / "link"
        link.symlink_to(cluster[1].socket)
        moving = SimpleNamespace(socket=link, client=lambda _: Client(str(link), timeout=DEADLINE))
        with readers(moving) as nexts, ThreadPoolExecutor(2) as pool:
            cluster[1].kill()
            cluster[2].kill()
            link.unlink()
            link.symlink_to(cluster[3].socket)
            cluster[3].start()
            wait_for("the lagging member", cluster[3].status)
            waiting = [pool.submit(nexts[0]), pool.submit(nexts[2])]
            assert not wait(waiting, timeout=5).done  # Longer than a member waits for a leader.
            cluster.start()
            with cluster.client(timeout=DEADLINE) as client:
                held = client.holder("job")
                client.kv.put(held.key, "later", lease=held.lease, idempotency_key="later")
            values = [each.result() for each in waiting] + [nexts[1](), nexts[3]()]
            assert values == [b"later"] * 4


@pytest.mark.sample(1)
@pytest.mark.parametrize(("version", "old_entries"), [(4, 0), (1, 30)])
def test_a_new_cluster_that_has_compacted_its_history_ends_an_observer(version, old_entries):
    options = "--state-machine", "kv", "--max-cluster-version", str(version)
    with running_cluster(1, *options) as cluster, cluster.client(timeout=DEADLINE) as client:
        for _ in range(old_entries):
            client.propose(b"", noop=True)
        with readers(cluster[1]) as nexts:
            make_anew(cluster)
            for _ in range(4):
                claim(client, "new")
            client.kv.compact(client.kv.put("other", "").revision)
            check_all_end(nexts[1::2])
