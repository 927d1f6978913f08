"""The leader fails after a step of a change, and each follower knows another part of it.

Random network faults rarely separate an entry from its commit for as long as a removal takes to be
noticed. So each seed draws how many entries and commits each follower receives. No synced write is
lost, and majorities of the old and the new voters survive, so the cluster must serve by itself.
"""

import random

import pytest

from raft import majority
from raft.eraftpb import MsgAppend, MsgAppendResponse
from raftwire.proto.admin_pb2 import MemberChangeRequest as Change
from tests.simulation.operating.commands import ask
from tests.simulation.test_combined import KEEP_ALL, cluster, cut_power, done

__all__ = ["cluster"]

IDS = range(1, 7)
WRITES = 2


def draw_voters(rng):
    """Prefer sets with few common voters, whose majorities can know different things."""
    count = rng.choice([2, 3, 3, 3, 3, 4, 5])
    while True:
        kept, added = rng.choice([0, 1, 1, 1, 1, 2, count]), rng.choice([0, 1, 2, 2, 2, 3])
        old, new = {*IDS[:count]}, {*IDS[:kept], *IDS[count:][:added]}
        if new and new != old:
            return old, new


def draw_some(rng, followers, staying):
    """Prefer leaving nodes: what only they know is the hardest for the others to learn."""
    return {k for k in followers if rng.random() < (0.15 if k in staying else 0.5)}


def limit_follower(raft, last_index, commit):
    step = raft.step

    def limited(message):
        if message.msg_type == MsgAppend:  # Shortened, not dropped: it may bring the last commit.
            message.index = min(message.index, last_index)
            del message.entries[last_index - message.index :]
        message.commit = min(message.commit, commit)
        step(message)

    raft.step = limited


def propose(run, leader, kind):
    """Return the index of the step as soon as the leader has it. Other entries may precede it."""
    entry_kind = "FINALIZE" if kind == Change.FINALIZE else "ROLLBACK"
    ask(run.world, leader.id, 5.0, member_change=Change(kind=kind, unsafe=kind == Change.FINALIZE))
    assert run.wait(2000.0, lambda: leader.engine.unapplied(entry_kind))
    return max(leader.engine.unapplied(entry_kind))


def write_before_the_commit(run, leader):
    engine, step, held = leader.engine, leader.raft.step, []
    leader.raft.step = lambda m: held.append(m) if m.msg_type == MsgAppendResponse else step(m)
    for _ in range(WRITES):
        run.wait(50.0)
        if engine.is_leader and not leader.raft.lead_transferee:
            engine.call(lambda: engine.raw.propose(b"", b""))
    run.wait(50.0)
    del leader.raft.step
    engine.call(lambda: [step(message) for message in held])


@pytest.mark.sample(1)
@pytest.mark.parametrize("seed", range(1000))
def test_the_survivors_serve(cluster, seed):
    rng = random.Random(seed)
    old, new = draw_voters(rng)
    run, members = cluster(len(old)), sorted(old | new)
    nodes = run.world.nodes
    learners = [k for k in sorted(old - new) if rng.random() < 0.15]
    addrs = {k: f"host{k}" for k in new - old}
    done(run, 1, kind=Change.BEGIN, voters=sorted(new), learners=learners, addrs=addrs)
    kind, staying = rng.choice([(Change.FINALIZE, new)] * 3 + [(Change.ABORT, old)])
    leader = nodes[min(staying) if rng.random() < 0.7 else max(staying)]
    run.request(1, 5.0, transfer_leader={"id": leader.id})
    run.wait(3000.0)
    assert run.world.leader() is leader

    followers, before = [k for k in members if k != leader.id], propose(run, leader, kind) - 1
    assert all(nodes[k].raft.raft_log.last_index() <= before for k in followers)
    informed, near = draw_some(rng, followers, staying), draw_some(rng, followers, staying)
    for node_id in followers:
        usual = 1 + WRITES if node_id in near else 1
        last_index = before + (usual if rng.random() < 0.85 else rng.randrange(WRITES + 2))
        limit_follower(
            nodes[node_id].raft, last_index, last_index if node_id in informed else before
        )
    write_before_the_commit(run, leader)
    run.wait(rng.choice([200.0, 3000.0, 3000.0, 3000.0]))  # Before or after nodes are turned away.
    run.kill(leader.id)
    for node_id in followers:
        del nodes[node_id].raft.step

    down = set()
    if rng.random() < 0.25:  # An incomplete log may wait for every voter.
        for node_id in rng.sample(followers, rng.randint(1, len(followers))):
            cut_power(run, nodes[node_id], KEEP_ALL, torn=True)
    else:
        for node_id in leader.id, *rng.sample(followers, rng.randrange(2)):
            if node_id != leader.id:
                run.kill(node_id)
            if all(len(half - down - {node_id}) >= majority(len(half)) for half in (old, new)):
                down.add(node_id)
    run.mend_all(but=down)
    assert run.serves(30_000.0)
