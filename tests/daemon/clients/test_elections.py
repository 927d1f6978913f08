"""Elections: who leads, who waits, following the leader, and changing its value."""

import asyncio
import json
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from enum import Enum

import pytest

from raftwire import AdminError, AsyncClient, LockLost, kv
from raftwire._locks._queue import Contenders, Leaders
from tests.harness import answers
from tests.harness.ctl import run_ctl
from tests.harness.processes import DEADLINE, environment, running_cluster, wait_for

TTL = 3600


def values(pairs):
    return [pair and pair.value.decode() for pair in pairs]


def take(items, count):
    return values(next(items) for _ in range(count))


def claim(client, name, value):
    """Join the queue without waiting; return the lease."""
    lease = client.kv.grant(TTL)
    client.kv.put(kv.claim_key(name, lease), value, lease=lease)
    return lease


def test_contenders_are_listed_in_the_order_of_the_queue(client):
    assert client.contenders("order") == []
    client.kv.put("order/data", "not a claim")
    claim(client, "order/inner", "another lock")
    leases = [claim(client, "order", value) for value in "cab"]
    assert values(client.contenders("order")) == ["c", "a", "b"]
    assert client.contenders("order")[0] == client.holder("order")
    client.kv.revoke(leases[0])
    assert values(client.contenders("order")) == ["a", "b"]


def test_more_contenders_than_one_response_holds(client):
    texts = [f"{number:02}" * 200_000 for number in range(30)]
    for text in texts:
        claim(client, "many", text)
    assert kv.read_query(client.query(kv.claims("many"), state_machine="kv").result).more
    assert values(client.contenders("many")) == texts
    assert take(client.observe("many"), 1) == texts[:1]


def test_an_observer_sees_each_leader_and_each_value_once(client):
    with client.observe("seen", timeout=DEADLINE) as leaders:
        assert next(leaders) is None
        with client.elect("seen", "a", ttl=TTL) as first:
            waiting = claim(client, "seen", "b")
            client.kv.put("seen/data", "not a claim")
            token = first.token
            first.proclaim("a2")
            first.proclaim("a3")
            assert (first.locked(), first.token) == (True, token)
            assert client.holder("seen").create_revision == token
        client.kv.revoke(waiting)
        claim(client, "seen", "c")
        assert take(leaders, 6) == ["a", "a2", "a3", "b", None, "c"]


def test_a_new_value_wakes_no_waiter_into_the_lock(client):
    with ThreadPoolExecutor() as threads, client.elect("kept", "a", ttl=TTL) as first:
        second = client.elect("kept", "b", ttl=TTL)
        waiting = threads.submit(second.acquire)
        wait_for("the waiter", lambda: len(client.contenders("kept")) == 2)
        first.proclaim("a2")
        client.kv.put(first.fence.key, "a3", fence=first)
        assert values(client.contenders("kept")) == ["a3", "b"]
        assert not waiting.done()
        first.release()
        assert waiting.result()
    second.release()


def test_a_fenced_swap_of_the_own_value_keeps_the_lock(client):
    with client.elect("swapped", "a", ttl=TTL) as lock:
        assert client.kv.cas(lock.fence.key, "a2", expect_value="a", fence=lock).succeeded
        assert values([client.holder("swapped")]) == ["a2"]
    assert client.kv.count("swapped/") == 0


def test_a_former_leader_cannot_proclaim(client):
    lock = client.elect("former", "a", ttl=TTL)
    with pytest.raises(LockLost, match="not acquired"):
        lock.proclaim("early")
    assert lock.acquire()
    client.kv.delete(lock.fence.key)
    with pytest.raises(LockLost):
        lock.proclaim("late")
    assert client.kv.count("former/") == 0
    with pytest.raises(LockLost):
        lock.release()


def test_an_observer_continues_after_a_compaction(client):
    first = claim(client, "compacted", "a")
    leaders = client.observe("compacted", timeout=DEADLINE)
    assert take(leaders, 1) == ["a"]
    client.kv.revoke(first)
    claim(client, "compacted", "b")
    client.kv.compact(client.kv.put("other", "").revision)
    assert take(leaders, 1) == ["b"]


def compact(client):
    client.kv.put("other", "")
    client.kv.compact(client.kv.put("other", "").revision)


def test_a_compaction_between_pages_starts_the_list_again(client, monkeypatch):
    leases = [claim(client, "paged", "x" * 400_000) for _ in range(30)]
    take_page, compactions = Contenders.take, 0

    def disturbed(self, reply):
        nonlocal compactions
        if compactions and self.revision:
            compactions -= 1
            client.kv.revoke(leases.pop(0))
            compact(client)
        return take_page(self, reply)

    monkeypatch.setattr(Contenders, "take", disturbed)
    compactions = 1
    assert [pair.lease for pair in client.contenders("paged")] == leases
    compactions = 1
    assert next(client.observe("paged")).lease == leases[0]
    compactions = 10
    with pytest.raises(AdminError, match="can no longer be read"):
        client.contenders("paged")


@pytest.mark.long
def test_an_observer_outlasts_an_outage_that_follows_a_compaction():
    async def following(items):
        return await asyncio.wait_for(anext(items), DEADLINE)

    with (
        running_cluster(3) as cluster,
        cluster.client(1, timeout=DEADLINE) as client,
        asyncio.Runner() as runner,
        ThreadPoolExecutor() as threads,
        client.observe("both") as leaders,
    ):
        other = AsyncClient.like(client)
        awaited, limited = other.observe("both"), client.observe("both", timeout=3)
        assert [next(leaders), next(limited), runner.run(following(awaited))] == [None] * 3
        claim(client, "both", "a")
        compact(client)
        cluster[2].kill()
        cluster[3].kill()
        client.timeout = other.timeout = 0.5
        waiting = [threads.submit(next, leaders), threads.submit(runner.run, following(awaited))]
        with pytest.raises(AdminError, match=r"NO_QUORUM|TIMEOUT"):
            next(limited)
        cluster.start()
        assert values(each.result(DEADLINE) for each in waiting) == ["a", "a"]
        runner.run(other.aclose())


def test_an_observer_has_a_timeout(client):
    leaders = client.observe("silent", timeout=1)
    with pytest.raises(AdminError, match="TIMEOUT"):
        take(leaders, 2)


def test_with_asyncio(single):
    async def main():
        async with AsyncClient(single, timeout=DEADLINE) as client:
            leaders = client.observe("async")
            seen = [await anext(leaders)]
            async with client.elect("async", "a", ttl=TTL) as lock:
                await lock.proclaim("b")
                assert values(await client.contenders("async")) == ["b"]
            seen += [await anext(leaders) for _ in range(3)]
            await leaders.aclose()
            return values(seen)

    assert asyncio.run(main()) == [None, "a", "b", None]


@pytest.mark.long
def test_an_observer_outlasts_a_restart_of_all_members():
    with running_cluster(3) as cluster, cluster.client(timeout=DEADLINE) as client:
        first = claim(client, "restart", "a")
        claim(client, "restart", "b")
        with ThreadPoolExecutor() as threads, client.observe("restart") as leaders:
            assert take(leaders, 1) == ["a"]
            following = threads.submit(take, leaders, 1)
            for node in cluster.running():
                node.kill()
            cluster.start()
            client.kv.revoke(first)
            assert following.result(DEADLINE) == ["b"]


def test_an_outage_may_begin_while_the_program_handles_the_first_leader():
    with running_cluster(1) as cluster, cluster.client(timeout=DEADLINE) as client:
        first = claim(client, "outage", "a")
        leaders, changes = client.observe("outage"), client.kv.watch("outage/", prefix=True)
        assert take(leaders, 1) == ["a"]
        cluster[1].kill()
        client.timeout = 0.1
        with ThreadPoolExecutor() as threads, leaders, changes:
            waiting = [threads.submit(next, items) for items in (leaders, changes)]
            with pytest.raises(AdminError, match="CONNECT"):
                client.kv.get("k", timeout=0.5)
            client.timeout = DEADLINE
            cluster.start()
            client.kv.revoke(first)
            leader, change = (each.result(DEADLINE) for each in waiting)
        assert (leader, change.type) == (None, change.DELETE)


def test_raftctl_lists_follows_and_proclaims(client, single):
    raftctl = [sys.executable, "-m", "raftctl", "-s", single]
    arguments = ["--json", "elect", "shell", "--follow"]
    with subprocess.Popen(
        [*raftctl, *arguments], env=environment(), stdout=subprocess.PIPE, text=True
    ) as follower:
        try:
            lines = [follower.stdout.readline()]
            proclaim = '"$@" kv put "$RAFTCTL_LOCK_KEY" new --fenced'
            command = ["elect", "shell", "--value", "old", "--", "sh", "-c", proclaim, "sh"]
            subprocess.run([*raftctl, *command, *raftctl], env=environment(), check=True)
            lines += [follower.stdout.readline() for _ in range(3)]
        finally:
            follower.kill()
    answers.check(arguments, "".join(lines))
    seen = [json.loads(line)["kv"] for line in lines]
    assert [pair and pair["value"] for pair in seen] == [None, "old", "new", None]

    for value in "ba":
        claim(client, "shell", value)
    listing = ["-s", single, "elect", "shell", "--contenders"]
    assert run_ctl(*listing).out.split()[1::2] == ["VALUE", "b", "a"]
    rows = run_ctl(*listing, "--json").json["data"]["contenders"]
    assert [row["kv"]["value"] for row in rows] == ["b", "a"]
    assert run_ctl(*listing, "--follow").code == 2


def test_a_reader_may_change_the_pair_that_it_has_observed(client):
    lease = claim(client, "edited", "a")
    with client.observe("edited", timeout=DEADLINE) as leaders:
        leader = next(leaders)
        leader.key = leader.key.removeprefix(b"edited/")
        client.kv.revoke(lease)
        assert next(leaders) is None


@pytest.mark.sample(1)
@pytest.mark.parametrize("is_async", [False, True])
def test_compactions_do_not_restart_the_timeout_of_an_observer(client, monkeypatch, is_async):
    take_reply, give_up_at = Leaders.take, time.monotonic() + DEADLINE

    def disturbed(self, reply):
        assert time.monotonic() < give_up_at
        compact(client)
        return take_reply(self, reply)

    async def follow():
        async with AsyncClient.like(client) as other:
            return [leader async for leader in other.observe("unchanged", timeout=1)]

    monkeypatch.setattr(Leaders, "take", disturbed)
    # The last watch has a quarter of a second to connect, which a busy host may not give it.
    with pytest.raises(AdminError, match=r"TIMEOUT|CONNECT: \S+ does not answer"):
        asyncio.run(follow()) if is_async else list(client.observe("unchanged", timeout=1))


def test_a_name_may_be_a_member_of_an_enum(client):
    name = Enum("Job", {"REPORT": "report"}, type=str).REPORT
    with client.elect(name, "first", ttl=TTL, timeout=0):
        assert not client.lock("report").acquire(blocking=False)
        assert values(client.contenders(name))[:1] == take(client.observe(name), 1) == ["first"]


def test_the_key_of_a_claim_formats_a_name_that_is_not_a_string():
    assert kv.claim_key(7, 255) == b"7/ff"
