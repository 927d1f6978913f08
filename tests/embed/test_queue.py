"""The queue's waiting, acknowledgement and redelivery; calls through a loss of quorum."""

import asyncio
import math
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

import raftd


@pytest.fixture(params=["alone", "node", "client"])
def queue(request, start):
    if request.param == "alone":
        yield raftd.ReplicatedQueue()
        return
    cluster = start(raftd.ReplicatedQueue)
    with raftd.ObjectClient(cluster.socket(1)) as client:
        yield cluster[1] if request.param == "node" else client.connect(raftd.ReplicatedQueue())


def test_get_and_take_wait_for_an_item(queue):
    for wait in (lambda: queue.get(timeout=0.02), lambda: queue.take(timeout=0)):
        with pytest.raises(raftd.QueueEmpty):
            wait()

    async def consume():
        waiting = asyncio.gather(
            queue.get.aio(None), queue.take.aio(), asyncio.to_thread(queue.take)
        )
        await queue.put_many.aio([1, 1, 1])
        got, *taken = await waiting
        return [got, *(each.item for each in taken)]

    assert asyncio.run(consume()) == [1, 1, 1]
    assert (len(queue), queue.unacknowledged()) == (0, 2)


def test_an_item_is_delivered_until_it_is_acknowledged_and_never_early(queue):
    queue.put("job")
    began = time.monotonic()
    first = queue.take(ack_timeout=0.2)
    second = queue.take()
    assert time.monotonic() - began >= 0.2
    assert (first.attempt, second.item, second.attempt) == (1, "job", 2)
    assert not queue.ack(first.receipt)
    assert not queue.extend(first.receipt)
    assert queue.release(second.receipt)
    assert queue.extend(second.receipt, 3600)
    with pytest.raises(raftd.QueueEmpty):
        queue.take(timeout=0)
    assert queue.release(second.receipt)
    third = queue.take(timeout=0)
    with pytest.raises(TypeError, match="receipt"):
        queue.ack(third)
    assert [third.attempt, queue.ack(third.receipt), queue.ack(third.receipt)] == [3, True, False]
    assert queue.unacknowledged() == 0


def test_a_delivery_survives_a_restart_and_closing_ends_a_wait(start):
    cluster = start(raftd.ReplicatedQueue)
    cluster[1].put("job")
    cluster[1].take(ack_timeout=0.1)
    cluster.restart(1)
    assert cluster[1].take(ack_timeout=math.inf).attempt == 2
    with ThreadPoolExecutor(1) as thread:
        waiting = thread.submit(cluster[1].take)
        cluster.stop(1)
        with pytest.raises(raftd.AdminError, match="does not run"):
            waiting.result()


def test_an_unknown_outcome_names_the_key_with_which_to_repeat_the_call(start):
    cluster = start(raftd.ReplicatedQueue, 3, heartbeat=0.05, election_timeout=1)
    leader = cluster.leader()
    queue = cluster[leader]
    queue.put_many([1, 2, 3])
    # The followers store the call, and the leader never hears of that.
    member = cluster.node(leader)._node._running()
    member.consensus.raw.step = lambda message: None
    with pytest.raises(raftd.AdminError) as caught:
        queue.get.options(timeout=0.2)()
    assert caught.value.outcome == "unknown"
    cluster.kill(leader)
    again = cluster[leader % 3 + 1].get.options(
        idempotency_key=caught.value.details["idempotency_key"]
    )
    # Without the key, the first attempt would have taken an item that nobody gets.
    assert [again(), again()] == [1, 1]
    assert list(cluster[leader % 3 + 1]) == [2, 3]


@pytest.mark.parametrize(
    ("jobs", "outage"), [(300, 1), pytest.param(5000, 12, marks=pytest.mark.long)]
)
def test_no_job_is_lost_through_a_loss_of_quorum(start, jobs, outage):
    cluster = start(raftd.ReplicatedQueue, 3, fsync="always", call_timeout=120)
    home = cluster.leader()
    others = [id for id in (1, 2, 3) if id != home]
    client = raftd.ObjectClient(cluster.socket(others[0]), call_timeout=120)
    queues = [cluster[home], client.connect(raftd.ReplicatedQueue())]
    got, taken = [], []

    def finished():
        return len({*got, *taken}) == jobs

    def produce(number):
        for job in range(number, jobs, 4):
            queues[number % 2].put(job)

    def consume(number):
        queue = queues[number % 2]
        while not finished():
            try:
                if number < 2:
                    got.append(queue.get(timeout=0.2))
                    continue
                delivery = queue.take(timeout=0.2, ack_timeout=1)
                if delivery.attempt > 1 or delivery.item % 50:  # Else this consumer "dies".
                    taken.append(delivery.item)
                    queue.ack(delivery.receipt)
            except raftd.QueueEmpty:
                continue

    with client, ThreadPoolExecutor(10) as threads:
        work = [threads.submit(produce, number) for number in range(4)]
        work += [threads.submit(consume, number) for number in range(6)]
        try:
            cluster.wait_for(lambda: len(got) + len(taken) > jobs / 4)
            for id in others:
                cluster.kill(id)
            cluster.wait_for(lambda: not cluster.node(home).is_leader)
            assert not finished()
            time.sleep(outage)  # The length of the fault, not a wait for a condition.
            for id in others:
                cluster.restart(id)
            for each in work:
                each.result(timeout=200)
        finally:
            cluster.close()
            client.close()
    assert {*got, *taken} == set(range(jobs))
    assert set(Counter(got).values()) == {1}
    assert not set(got) & set(taken)
