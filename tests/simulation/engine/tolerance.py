"""Checks the promise of health: if it tolerates N failures, any N voters may stop.

After the faults have ended, the cluster gets one lasting handicap that leaves every member
connected to the leader. The member that promises most is then taken at its word.
"""

from __future__ import annotations

from raft.eraftpb import MsgAppend, MsgSnapshot
from raftd.consensus.sync import REPORT_SECONDS
from tests.harness.checkers import Violation
from tests.harness.disk import KEEP_ALL

SHARE = 0.25
"""Of the runs that are checked: the check takes about as long as the run."""


def _starve(run, voters):
    """One voter gets heartbeats, but neither entries nor a snapshot."""
    victim, deliver = run.rng.choice(voters), run.deliver

    def starved(m):
        if m.to != victim or m.msg_type not in (MsgAppend, MsgSnapshot):
            deliver(m)

    run.deliver = starved


def _cut(run, voters):
    """Two voters do not reach each other."""
    if len(voters) > 1:
        one, other = run.rng.sample(voters, 2)
        run.cut = {(one, other), (other, one)}
        run.links_change()


def _fill(run, voters):
    """One voter has a full disk."""
    run.world.operate(run.rng.choice(voters), "free_space", 0)


def _nothing(run, voters):
    """The cluster is as the faults have left it."""


HANDICAPS = (_starve, _cut, _fill, _nothing)


def _wait(run, milliseconds):
    end = run.now + milliseconds
    run.loop(lambda: run.now > end)


def check_tolerance(run, share=SHARE):
    """Stop as many voters as health tolerates; Violation unless a write succeeds then."""
    world, rng, settings = run.world, run.rng, run.settings
    # Without these two, Raft itself does not promise progress when only some links fail.
    if rng.random() >= share or not (settings.pre_vote and settings.check_quorum):
        return
    members = sorted(world.checker.conf.members() & world.nodes.keys())
    run.cut, run.excluded = set(), frozenset()
    for node_id in members:
        run.resume(node_id)
        world.operate(node_id, "disarm")
        world.start(node_id)
    run.links_change()
    run.after_step()
    election = settings.election_tick * settings.tick_ms
    _wait(run, 5 * election)

    followers = sorted(world.checker.conf.voters - {getattr(world.leader(), "id", 0)})
    if not followers:
        return
    handicap = rng.choice(HANDICAPS)
    handicap(run, followers)
    run.after_step()
    committed, end = world.checker.committed, run.now + 20 * election
    run.loop(lambda: world.checker.committed > committed + 5 or run.now > end)
    # The clients may only have read so far, and without an entry no member can lag.
    end += 120 * election
    run.loop(lambda: world.checker.committed > committed or run.now > end)
    run.quiet = True  # Health needs time to notice, and no further writes.
    window = max(world.nodes[n].consensus.cluster.sync.window for n in members if world.nodes[n].up)
    _wait(run, 1000 * (window + REPORT_SECONDS))

    said = {n: world.nodes[n].health() for n in members if world.nodes[n].up}
    promises = {node_id: health.tolerance for node_id, health in said.items() if health.ready}
    if not promises:
        return
    speaker = max(promises, key=promises.get)
    voters = sorted(frozenset().union(*world.checker.conf.quorums()))
    # Those that count are the ones whose loss hurts.
    counted = [voter for voter in voters if voter in said[speaker].in_sync]
    stopped = rng.sample(counted, promises[speaker])
    for node_id in stopped:
        world.crash(node_id, KEEP_ALL)
    run.after_step()
    world.checker.count(f"tolerated_{min(len(stopped), 2)}")
    _wait(run, election)  # Answers that were on their way do not count.
    run.quiet = False
    stored, end = run.stored, run.now + 120 * election + 3000.0
    run.loop(lambda: run.stored > stored or run.now > end)
    if run.stored == stored:
        raise Violation(
            "tolerance",
            f"node {speaker} tolerates {len(stopped)} failures among the voters {voters}, but no "
            f"write succeeds without {sorted(stopped)}. {handicap.__doc__}",
        )
