"""Jobs that run on the leader: resigning, failing, and handing over."""

import asyncio
import queue
import threading
import time
from contextlib import AsyncExitStack
from dataclasses import replace

import pytest

import raftd
from raftd.embed.leadership import _hand_over
from tests.harness.processes import until


def in_thread(function, *args):
    thread = threading.Thread(target=function, args=args, daemon=True)
    thread.start()
    return thread


def consensus_of(cluster, id):
    return cluster.node(id)._node._access.running().consensus


def settled_leader(cluster):
    cluster.sync()
    node = consensus_of(cluster, cluster.leader())
    last_index = node.raft.raft_log.last_index
    cluster.wait_for(lambda: all(one.matched == last_index() for _, one in node.raft.prs.iter()))
    return node


def hold_messages(monkeypatch, node, is_released):
    """Delay the Raft messages to a node until the condition holds; its links stay up."""
    step, ticks, held = node.raw.step, node._ticks, []

    def tick(count):
        if is_released():
            node.raw.step, node._ticks = step, ticks
            for message in held:
                step(message)

    monkeypatch.setattr(node.raw, "step", held.append)
    monkeypatch.setattr(node, "_ticks", tick)


def test_a_thread_gets_terms_and_resigns(start):
    cluster, terms = start("log", 3), queue.Queue()

    def serve(id):
        for term in cluster.node(id).leadership():
            terms.put((id, term))
            term.ended.wait()

    threads = [in_thread(serve, id) for id in (1, 2, 3)]
    id, term = terms.get(timeout=60)
    for end in (
        lambda id, term: term.resign(),
        lambda id, term: cluster.node(id).resign(),
        lambda id, term: cluster.partition(id),
    ):
        end(id, term)
        assert term.ended.wait(60)
        id, later = terms.get(timeout=60)
        assert later > term
        term = later
    cluster.close()
    for thread in threads:
        thread.join(60)
        assert not thread.is_alive()


def test_the_only_member_resigns_and_gets_a_new_term(start):
    terms = start().node(1).leadership()
    first = next(terms)
    with pytest.raises(ZeroDivisionError), first:
        1 / 0  # noqa: B018
    second = next(terms)
    second.resign()
    assert first < second < next(terms)


def test_a_job_that_fails_moves_to_a_member_where_it_works(start, caplog):
    cluster, runs = start("log", 3), []

    async def job(node):
        async for term in node._node.leadership():
            async with term:
                runs.append(node.id)
                if len(runs) < 3:
                    raise ConnectionError("the database is away")
                await asyncio.Event().wait()

    async def main():
        tasks = [asyncio.create_task(job(cluster.node(id))) for id in (1, 2, 3)]
        await asyncio.to_thread(cluster.wait_for, lambda: len(runs) >= 3)
        assert sorted(runs[:3]) == [1, 2, 3]
        # A member whose job is gone does not keep the leadership when it gets it again.
        await asyncio.to_thread(cluster.node(runs[2]).resign)
        await asyncio.to_thread(cluster.wait_for, lambda: len(runs) >= 4)
        assert runs[3] == runs[2]
        await asyncio.to_thread(cluster.close)
        return await asyncio.gather(*tasks, return_exceptions=True)

    assert sorted(map(bool, asyncio.run(main()))) == [False, True, True]
    assert "a job has failed" in caplog.text


@pytest.mark.sample(1)
@pytest.mark.parametrize("has_answered", [True, False])
def test_a_failed_job_is_not_offered_to_a_frozen_member(start, monkeypatch, has_answered):
    cluster, targets, thaw = start("log", 3), [], threading.Event()
    cluster.sync()
    leader = cluster.node(cluster.node(1).leader)
    frozen = leader.id % 3 + 1
    member = leader._node._access.running()
    consensus, transfer = member.consensus, member.consensus.transfer_leader
    monkeypatch.setattr(consensus, "transfer_leader", lambda k: (targets.append(k), transfer(k)))

    monkeypatch.setattr(consensus.cluster, "reachable", lambda _: True)  # As for some seconds.
    progress = consensus.raft.prs.get(frozen)
    cluster.wait_for(lambda: progress.matched)
    cluster.node(frozen)._node._access.running().loop.call_soon_threadsafe(thaw.wait, 60)
    try:
        cluster.wait_for(lambda: not progress.is_active)
        if not has_answered:  # As if it froze before the election.
            progress.matched = 0
        handover = _hand_over(member, consensus.leading_term)
        asyncio.run_coroutine_threadsafe(handover, member.loop).result(60)
    finally:
        thaw.set()
    assert targets[0] == frozen % 3 + 1


def test_a_failed_job_starts_no_second_candidate_during_a_transfer(start, monkeypatch):
    cluster, targets = start("log", 3), []
    cluster.sync()
    member = cluster.node(cluster.node(1).leader)._node._access.running()
    consensus, transfer = member.consensus, member.consensus.transfer_leader
    monkeypatch.setattr(consensus, "transfer_leader", lambda k: (targets.append(k), transfer(k)))
    last_in_turn = (consensus.id + 1) % 3 + 1

    async def hand_over():
        await until(lambda: consensus.raft.prs.get(last_in_turn).is_active)
        transfer(last_in_turn)
        await _hand_over(member, consensus.leading_term)

    asyncio.run_coroutine_threadsafe(hand_over(), member.loop).result(60)
    assert targets[0] == last_in_turn


def test_a_job_resigns_from_inside_its_block(tmp_path):
    from raftctl.ports import free_port

    async def main():
        peers, seen = {1: f"127.0.0.1:{free_port()}"}, []
        quick = {"heartbeat": 0.01, "election_timeout": 0.05}
        async with raftd.Node(1, peers, data_dir=tmp_path, **quick) as node:
            async for term in node.leadership():
                async with term:
                    if seen:
                        return seen[0] < term
                    seen.append(term)
                    term.resign()
                    await asyncio.Event().wait()
        return False

    assert asyncio.run(main())


@pytest.mark.parametrize("has_stack", [False, True])
def test_another_task_closes_a_generator_inside_a_term(start, has_stack):
    term = next(start().node(1).leadership())

    async def rows():
        async with AsyncExitStack() if has_stack else term as entered:
            if has_stack:
                await entered.enter_async_context(term)
            yield

    async def job(generator, closed):
        async with term:
            await asyncio.create_task(generator.aclose())
            closed.set()
            await asyncio.Future()

    async def main():
        await anext(generator := rows())
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(job(generator, closed := asyncio.Event()))
            await closed.wait()
            term.resign()  # It ends the job, and must not cancel this task.

    asyncio.run(main())


def test_another_task_closes_the_stack_to_which_a_term_was_moved(start):
    term = next(start().node(1).leadership())

    async def main():
        async with AsyncExitStack() as stack:
            await stack.enter_async_context(term)
            kept = stack.pop_all()
        await asyncio.create_task(kept.aclose())
        term.end()  # It must not cancel this task.
        await asyncio.sleep(0)

    asyncio.run(main())


class Service:
    def __init__(self, term):
        self.term = term

    async def start(self):
        await self.term.__aenter__()

    async def stop(self):
        await self.term.__aexit__(None, None, None)

    async def stop_in_job(self):
        async with self.term:
            await self.stop()
            self.term.end()
            await asyncio.Future()


@pytest.mark.parametrize("stop", [Service.stop, Service.stop_in_job])
def test_another_task_leaves_the_wrapper_of_a_term(start, stop):
    term = next(start().node(1).leadership())

    async def other_job():
        await Service(term).start()
        await asyncio.Future()

    async def main():
        await (service := Service(term)).start()
        other = asyncio.create_task(other_job())
        await asyncio.create_task(stop(service))
        with pytest.raises(RuntimeError, match="in the task that has entered"):
            await service.stop()
        term.end()  # It must not cancel this task.
        await asyncio.wait({other})
        assert other.cancelled()

    asyncio.run(main())


def test_tasks_share_the_wrapper_of_a_term(start):
    service = Service(next(start().node(1).leadership()))

    async def other_job():
        await service.start()
        await asyncio.Future()

    async def main():
        await service.start()
        other = asyncio.create_task(other_job())
        await asyncio.sleep(0)
        await service.stop()
        service.term.end()
        await asyncio.wait({other})
        assert other.cancelled()

    asyncio.run(main())


def test_a_function_that_takes_the_term_leaves_the_block_of_its_task(start):
    term = next(start().node(1).leadership())

    async def other_job(term):
        await term.__aenter__()
        await asyncio.Future()

    async def leave(term):
        await term.__aexit__(None, None, None)

    async def main():
        await term.__aenter__()
        other = asyncio.create_task(other_job(term))
        await asyncio.sleep(0)
        await leave(term)
        term.end()
        await asyncio.wait({other})
        assert other.cancelled()

    asyncio.run(main())


@pytest.mark.parametrize("resigns", [False, True])
def test_a_leader_with_a_slow_disk_votes_before_it_stops(start, monkeypatch, resigns):
    monkeypatch.setattr("raftd.consensus.loop.INLINE_SECONDS_MAX", 0)
    cluster = start("log", 2, election_timeout=1.0)  # The successor needs both votes.
    cluster.sync()
    leader = cluster.leader()
    old, new = (cluster.node(k)._node._access.running().consensus for k in (leader, 3 - leader))
    term = old.leading_term
    monkeypatch.setattr(old._flusher, "_sync", lambda: time.sleep(0.05))
    if resigns:
        cluster.node(leader).resign()
    cluster.stop(leader)
    cluster.wait_for(lambda: new._led_term > term)


def test_a_stopping_leader_asks_its_only_successor_twice(start, monkeypatch):
    cluster, targets = start("log", 2), []
    cluster.sync()
    leader = cluster.leader()
    consensus = cluster.node(leader)._node._access.running().consensus
    monkeypatch.setattr(consensus.raft, "_check_quorum_active", lambda: None)
    monkeypatch.setattr(consensus, "hand_over", targets.append)  # As if each transfer timed out.
    cluster.stop(leader)
    assert targets == [3 - leader] * 2


def test_a_stopping_leader_that_has_lost_its_quorum_stays_to_vote(start, monkeypatch):
    cluster = start("log", 2, election_timeout=1.0)  # The successor needs both votes.
    old = settled_leader(cluster)
    new = consensus_of(cluster, 3 - old.id)
    term, hand_over = old.leading_term, old.hand_over
    monkeypatch.setattr(old, "hand_over", lambda k: (hand_over(k), old.step_down()))
    hold_messages(monkeypatch, new, lambda: not old.is_leader)
    cluster.stop(old.id)
    cluster.wait_for(lambda: new._led_term > term)


def test_the_second_offer_is_made_although_the_first_has_ticks_left(start, monkeypatch):
    cluster, targets = start("log", 2), []
    raft = settled_leader(cluster).raft
    monkeypatch.setattr(raft, "tick_heartbeat", raft.bcast_heartbeat)  # A pause loses ticks.
    monkeypatch.setattr(raft, "_send_timeout_now", targets.append)
    cluster.stop(raft.id)
    assert targets == [3 - raft.id] * 2


@pytest.mark.sample(1)
@pytest.mark.parametrize("has_write", [False, True])
def test_a_node_that_is_elected_while_it_stops_hands_over(start, monkeypatch, has_write):
    cluster, targets = start("log", 3, election_timeout=1.0), []
    old = settled_leader(cluster)
    new = consensus_of(cluster, old.id % 3 + 1)
    hand_over = new.hand_over
    monkeypatch.setattr(new, "hand_over", lambda k: (targets.append(k), hand_over(k)))
    # Its stop begins as a follower that waits for a write, or as a candidate.
    for id in {new.id} if has_write else {1, 2, 3} - {new.id}:
        hold_messages(monkeypatch, consensus_of(cluster, id), lambda: new.closing)
    old.loop.call_soon_threadsafe(old.hand_over, new.id)
    if has_write:
        in_thread(cluster.node(new.id).propose, b"x")
    cluster.wait_for(lambda: len(new.proposals) or new.raft.term > old.raft.term)
    cluster.stop(new.id)
    assert targets


def test_a_stopping_leader_does_not_wait_for_a_successor_that_has_left(start, monkeypatch):
    cluster, targets = start("log", 3), []
    node = settled_leader(cluster)
    member = cluster.node(node.id)._node._access.running()
    # The stop ends before the first offer would.
    monkeypatch.setattr(member, "config", replace(member.config, election_timeout=3600.0))
    hand_over = node.hand_over
    monkeypatch.setattr(node, "hand_over", lambda k: (targets and hand_over(k), targets.append(k)))
    stopping = in_thread(cluster.stop, node.id)
    cluster.kill(cluster.wait_for(lambda: targets)[0])
    stopping.join()
    assert len(set(targets)) == 2
