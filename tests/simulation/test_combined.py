"""Seeds of the combined generator, and cases in which two mechanisms meet."""

from __future__ import annotations

import pytest

from raftd.consensus.sync import Lag
from raftd.storage.identity import KnownData
from raftwire.errors import Code
from raftwire.proto.admin_pb2 import MemberChangeRequest as Change
from tests.harness.cluster import Op
from tests.harness.disk import KEEP_ALL
from tests.mutation.planted.all_mutants import MUTANTS
from tests.mutation.planted.hunting import hunt
from tests.simulation.campaign import SUITE_START, run_some
from tests.simulation.combined.hosts import cut_power
from tests.simulation.combined.node import ELECTION_TICKS
from tests.simulation.combined.run import CombinedRun
from tests.simulation.engine.port import LEASE_MS
from tests.simulation.engine.swarm import MECHANISMS, draw
from tests.simulation.operating.commands import ask

OLD, NEW = (1, 2, 3), (4, 5, 6)
MOVE = {"voters": NEW, "addrs": {node_id: f"host{node_id}" for node_id in NEW}}
REPLACE = {"kind": Change.REPLACE, "id": 3, "new_id": 4, "addr": "host4"}


def test_the_seeds_violate_nothing():
    assert not run_some(SUITE_START, 4, 0, {"profile": "combined"}).failures


@pytest.mark.long
def test_the_generator_commits_entries():
    # Fixed seeds: those of some days are all idle.
    total = run_some(0, 4, 0, {"profile": "combined"})
    assert not total.failures
    assert total.committed > 10 * total.seeds


@pytest.mark.long
def test_a_seed_with_everything_is_repeated_exactly():
    first, second = (
        run_some(SUITE_START, 1, 0, {"profile": "combined", "mechanisms": MECHANISMS})
        for _ in range(2)
    )
    assert not first.failures
    assert (first.digests, first.counters) == (second.digests, second.counters)


@pytest.mark.long
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("name", [name for name in MUTANTS if name.startswith("combined-")])
def test_the_generator_finds_a_planted_bug(name):
    assert hunt(name, 0, 2000).check in MUTANTS[name].caught_by


@pytest.fixture
def cluster():
    """Return a function that starts some voters, led by node 1, and nodes up to 6 beside them."""
    runs = []

    def start(voters=3, delay_ms=2.0, mechanisms=("restarts",), **settings):
        fixed = {"voters": voters, "learners": 0, "delay_ms": (delay_ms, delay_ms)}
        run = CombinedRun(
            0, draw(0, profile="combined", mechanisms=mechanisms, **fixed, **settings)
        )
        runs.append(run)
        run.containment.begin()
        run.elect(1)
        for node_id in range(voters + 1, 7):
            run.world.ensure_node(node_id)
        run.wait(1500.0)
        return run

    yield start
    for run in runs:
        run.close()


def change(run, at, seconds=10.0, **request):
    return run.request(at, seconds, member_change=Change(**request))


def done(run, at, **request):
    answer = change(run, at, **request)
    assert answer.error is None
    return answer.response.member_change


def apart(some, others):
    return {link for one in some for other in others for link in ((one, other), (other, one))}


def heal(run):
    for node_id in run.world.nodes:
        run.reconnect(node_id)


# -- Aborted is final ------------------------------------------------------------------------------


@pytest.mark.parametrize("asked", [1, 2])
@pytest.mark.parametrize("after_ms", range(30, 330, 30))
@pytest.mark.sample(1)
def test_an_abort_at_any_step_is_final_or_too_late(cluster, asked, after_ms):
    run = cluster(delay_ms=10.0)
    ask(run.world, 1, 10.0, member_change=Change(**REPLACE))
    run.wait(after_ms)
    had_voted = 4 in frozenset().union(*run.world.checker.conf.quorums())
    answer = change(run, asked, kind=Change.ABORT)
    run.wait(3000.0)
    assert run.world.checker.conf.voters == ({1, 2, 4} if answer.error else {1, 2, 3})
    assert answer.error is None or had_voted


def test_a_member_that_lost_the_answer_does_not_repeat_an_aborted_change(cluster):
    run = cluster()
    run.fill(4)
    answer = ask(run.world, 2, 30.0, member_change=Change(**REPLACE))
    assert run.wait(1000.0, lambda: run.world.nodes[1].planned.request is not None)
    run.freeze(2)
    done(run, 1, kind=Change.ABORT)
    run.kill(1)
    run.free_space(4)
    run.paused[2].clear()  # The answer was lost with the connection.
    run.links_change()
    run.revive(2)
    assert run.wait(30_000.0, answer.has_come)
    assert answer.error.code == Code.CANCELLED
    run.wait(3000.0)
    assert run.world.checker.conf.voters == {1, 2, 3}


@pytest.mark.long
def test_an_abort_that_only_the_new_voters_hold_is_finished_without_the_operator(cluster):
    run = cluster()
    done(run, 2, kind=Change.BEGIN, **MOVE)
    run.request(1, 3.0, transfer_leader={"id": 4})
    assert run.wait(3000.0, run.world.nodes[4].raft.is_leader)
    run.sever(apart(OLD, NEW))
    assert change(run, 4, 3.0, kind=Change.ABORT).error is not None
    run.wait(5000.0)
    heal(run)
    assert run.serves(6000.0)
    assert run.wait(3000.0, lambda: not run.world.checker.conf.joint)
    assert run.world.checker.conf.voters == {1, 2, 3}


@pytest.mark.sample(1)
@pytest.mark.parametrize("voters", [1, 2, 3])
def test_old_voters_with_torn_writes_abort_without_the_new_ones(cluster, voters):
    run = cluster(voters)
    done(run, 1, kind=Change.BEGIN, **MOVE)
    for node in run.world.nodes.values():
        cut_power(run, node, torn=True)
    run.mend_all(but=NEW)
    run.wait(3000.0)
    assert list(done(run, 1, kind=Change.ABORT).after.voters) == [*range(1, voters + 1)]
    assert run.serves(3000.0)


def test_the_force_of_an_aborted_change_does_not_hold_for_the_next(cluster):
    run = cluster()
    run.freeze(3)
    assert change(run, 1, 0.5, kind=Change.DEMOTE, id=2, unsafe=True).error is not None
    done(run, 1, kind=Change.ABORT)
    assert not run.world.nodes[1].planned._forced


# -- Done is final ---------------------------------------------------------------------------------


@pytest.mark.parametrize("asked", [1, 2])
@pytest.mark.parametrize("lost", [(), (4,), (5,), (6,)])
@pytest.mark.sample(1)
def test_the_old_nodes_may_be_deleted_as_soon_as_a_change_is_done(cluster, asked, lost):
    run = cluster()
    done(run, asked, kind=Change.CHANGE, **MOVE)
    for node in run.world.nodes.values():
        cut_power(run, node)
    run.mend_all(but={*OLD, *lost})
    assert run.serves(10_000.0)


# -- Lost sectors ----------------------------------------------------------------------------------


def withhold_commits(raft, beyond=0):
    """Keep a node's commit index at ``beyond``, or as it is, whatever others say; return it."""
    committed, step = beyond or raft.raft_log.committed, raft.step

    def step_without_commit(message):
        message.commit = min(message.commit, committed)
        step(message)

    raft.step = step_without_commit
    return committed


def lose_sector(run, node_id):
    node = run.world.nodes[node_id]
    cut_power(run, node, KEEP_ALL, torn=True)
    assert node.lose_sector(run.rng)
    run.wait(500.0)


@pytest.mark.long
def test_the_first_voter_does_not_lead_alone_after_it_has_lost_the_growth(cluster):
    run = cluster(1)
    run.world.nodes[1].note_end()
    done(run, 1, kind=Change.CHANGE, voters=OLD, addrs={2: "host2", 3: "host3"})
    lose_sector(run, 1)
    assert run.serves(10_000.0)
    run.sever(apart([1], [2, 3]))
    run.world.start(1)
    assert not run.wait(10_000.0, run.world.nodes[1].raft.is_leader)
    heal(run)
    assert run.wait(20_000.0, lambda: not run.world.nodes[1].marked)


def ask_for_growth(run, kind, new):
    """Ask node 1 to give node ``new`` a vote by an entry of this kind; return before that entry."""
    if kind == "SIMPLE":
        ask(run.world, 1, 10.0, member_change=Change(kind=Change.ADD, id=new, addr=f"host{new}"))
        prs = run.world.nodes[1].raft.prs
        assert run.wait(5000.0, lambda: new in prs.configuration.learners)
    else:
        done(run, 1, kind=Change.ADD_LEARNER, id=new, addr=f"host{new}")
        run.wait(2000.0)
        ask(run.world, 1, 10.0, member_change=Change(kind=Change.BEGIN, voters=range(1, new + 1)))


def append_growth(run, kind, new):
    """Let node 1 append a vote for node ``new``, and note that end of its log; return the index."""
    first = run.world.nodes[1]
    ask_for_growth(run, kind, new)
    assert run.wait(5000.0, lambda: first.engine.unapplied(kind) and first.flushing)
    first.note_end()
    return first.engine.unapplied(kind)[0]


@pytest.mark.sample(1)
@pytest.mark.parametrize("kind", ["SIMPLE", "BEGIN"])
def test_a_growth_is_recorded_before_its_commit_is_sent(cluster, kind):
    run = cluster(1, delay_ms=10.0)
    first, second = run.world.nodes[1], run.world.nodes[2]
    ask_for_growth(run, kind, 2)
    first.note_end()

    def flush_all_but_the_commit(flush=first.engine._flush):
        if all(index > first.raft.raft_log.committed for index in first.engine.unapplied(kind)):
            flush()

    first.engine._flush = flush_all_but_the_commit
    assert run.wait(5000.0, second.raft.promotable)
    assert first.raft.prs.voter_ids() == {1}
    run.kill(2)
    lose_sector(run, 1)
    run.world.start(1)
    assert not run.wait(10_000.0, run.world.leader)
    run.mend_all()
    assert run.serves(20_000.0)


@pytest.mark.sample(1)
@pytest.mark.parametrize("kind", ["SIMPLE", "BEGIN"])
def test_a_write_survives_the_lost_commit_of_the_growth_before_it(cluster, kind):
    run = cluster(1, delay_ms=10.0, flush_ms=(5.0, 5.0))
    world, second = run.world, run.world.nodes[2]
    withhold_commits(second.raft, beyond=append_growth(run, kind, 2) - 1)
    world.nodes[1].engine._batch_may_wait = lambda: False  # As with a large write.
    assert run.serves(1000.0)
    assert run.wait(1000.0, lambda: second.disk.platter.last >= world.checker.committed)
    run.kill(2)
    lose_sector(run, 1)
    run.mend_all()
    second.engine.lost_entries._commit_growth = lambda *_: None  # As if those reports were late.
    assert not run.wait(5000.0, world.leader)
    del second.engine.lost_entries._commit_growth
    assert run.serves(20_000.0)


@pytest.mark.sample(1)
@pytest.mark.parametrize(("kind", "new"), [("SIMPLE", 2), ("BEGIN", 2), ("SIMPLE", 3)])
def test_a_write_survives_on_a_voter_that_has_not_applied_its_addition(cluster, kind, new):
    run = cluster(new - 1, delay_ms=10.0, flush_ms=(5.0, 5.0))
    growth, slow = append_growth(run, kind, new), run.world.nodes[new].raft
    withhold_commits(slow, beyond=growth)
    slow.raft_log.applied_index_upper_bound = lambda: growth - 1  # As with a long backlog.
    assert run.wait(1000.0, lambda: run.world.nodes[1].applied >= growth)
    for node_id in range(2, new):
        run.kill(node_id)
    assert run.serves(1000.0)
    lose_sector(run, 1)
    run.mend_all()
    assert not run.wait(5000.0, run.world.leader)
    del slow.step, slow.raft_log.applied_index_upper_bound
    run.world.nodes[new].engine.schedule()
    assert run.serves(20_000.0)


@pytest.mark.sample(1)
@pytest.mark.parametrize("hears_commit", [False, True])
def test_a_new_voter_acknowledges_no_write_before_it_knows_that_it_votes(cluster, hears_commit):
    run = cluster(2, delay_ms=10.0, flush_ms=(5.0, 5.0))
    first, second, third = (run.world.nodes[node_id] for node_id in (1, 2, 3))
    growth = append_growth(run, "SIMPLE", 3)
    first.engine._batch_may_wait = lambda: False

    def drop(node, is_lost):
        step = node.raft.step
        node.raft.step = lambda message: None if is_lost(message) else step(message)

    drop(second, lambda sent: sent.commit >= growth or sent.index + len(sent.entries) > growth)
    drop(third, lambda sent: sent.commit >= growth and not hears_commit)
    is_acknowledged = run.serves(200.0)
    run.kill(2)
    run.kill(3)
    lose_sector(run, 1)
    run.mend_all()
    assert run.serves(20_000.0)  # The checker requires all committed entries of each leader.
    assert bool(is_acknowledged) == hears_commit


def test_a_lost_growth_counts_beside_the_voters_of_an_unapplied_change(cluster):
    run = cluster(1)
    first = run.world.nodes[1]
    done(run, 1, kind=Change.ADD_LEARNER, id=2, addr="host2")
    run.wait(2000.0)

    def note_end_after_begin(place, point=first.point):
        if place == "flushed" and first.engine.unapplied("BEGIN"):
            first.note_end()
            del first.point
        point(place)

    first.point = note_end_after_begin
    done(run, 1, kind=Change.BEGIN, voters=[1, 2])
    run.sever(apart([2], [1, 3]))
    done(run, 1, kind=Change.ABORT)
    done(run, 1, kind=Change.ADD, id=3, addr="host3", wait=True)
    assert run.serves(5000.0)
    lose_sector(run, 1)
    run.kill(3)
    heal(run)
    run.world.start(1)
    assert not run.wait(10_000.0, first.raft.is_leader)


@pytest.mark.sample(1)
@pytest.mark.parametrize("asked", [{"kind": Change.ADD}, {"kind": Change.PROMOTE}])
def test_a_lost_growth_survives_on_a_node_that_does_not_know_that_it_votes(cluster, asked):
    run = cluster(1, delay_ms=10.0)
    first, second = run.world.nodes[1], run.world.nodes[2]
    if asked["kind"] == Change.PROMOTE:
        done(run, 1, kind=Change.ADD_LEARNER, id=2, addr="host2")
    ask(run.world, 1, 10.0, member_change=Change(id=2, addr="host2", **asked))
    assert run.wait(5000.0, lambda: second.applied)
    first.note_end()
    assert run.wait(5000.0, lambda: 2 in first.raft.prs.voter_ids())
    growth = first.raft.prs.config_index
    withhold_commits(second.raft, beyond=growth - 1)
    assert run.wait(1000.0, lambda: second.disk.platter.last >= growth)
    assert not second.raft.promotable()
    run.kill(2)
    lose_sector(run, 1)
    run.mend_all()
    assert run.serves(20_000.0)


@pytest.mark.sample(1)
@pytest.mark.parametrize("knowing", [(), (3,), (2, 3)])
def test_removed_nodes_with_torn_logs_help_voters_that_have_lost_the_removal(cluster, knowing):
    run = cluster(delay_ms=10.0)
    nodes = run.world.nodes
    done(run, 1, kind=Change.BEGIN, voters=[1, 4], addrs={4: "host4"})
    run.wait(2000.0)
    for node_id in {2, 3, 4} - {*knowing}:
        withhold_commits(nodes[node_id].raft)
    ask(run.world, 1, 10.0, member_change=Change(kind=Change.FINALIZE))
    assert run.wait(5000.0, lambda: nodes[4].engine.unapplied("FINALIZE"))
    nodes[1].note_end()
    assert run.wait(5000.0, lambda: nodes[1].raft.prs.removed)
    run.wait(100.0)
    for node_id in 2, 3, 4:
        cut_power(run, nodes[node_id], KEEP_ALL, torn=True)
    run.sever(apart([2], [3]))
    run.wait(3000.0)
    run.world.start(2)
    run.world.start(3)
    assert run.wait(10_000.0, lambda: all(nodes[i].engine.cluster.outside for i in (2, 3)))
    assert run.wait(10_000.0, lambda: not (nodes[2].outbound.link(3) or nodes[3].outbound.link(2)))
    lose_sector(run, 1)
    heal(run)
    run.mend_all()
    assert run.serves(20_000.0)


def test_the_only_voter_starts_after_a_torn_write_without_its_learner(cluster):
    run = cluster(1)
    done(run, 1, kind=Change.ADD, id=2, addr="host2", wait=True)
    done(run, 1, kind=Change.DEMOTE, id=2)
    for node in run.world.nodes.values():
        cut_power(run, node, torn=True)
    run.mend_all(but={2})
    assert run.serves(5000.0)


@pytest.mark.sample(1)
@pytest.mark.parametrize("idle", [True, False])
def test_a_former_leader_never_applies_entries_whose_replacement_it_has_lost(cluster, idle):
    run = cluster()
    world, first = run.world, run.world.nodes[1]
    run.sever(apart([1], [2, 3]))
    for number in range(20):
        key = b"ghost%d" % number
        world.invoke(Op(key, "put", key, b"v", b"", 0, world.encode_op("put", key, b"v", b"")), 1)
    assert run.wait(10_000.0, lambda: world.leader() not in (None, first))
    heal(run)
    assert run.wait(5000.0, lambda: first.durable_vote()[0] == world.leader().raft.term)
    first.note_end()
    assert run.wait(5000.0, lambda: first.applied == world.checker.committed)
    run.wait(500.0)
    lose_sector(run, 1)
    world.start(1)
    assert idle or run.serves(1000.0)
    assert run.wait(5000.0, lambda: not first.up)
    assert world.checker.counters["loss_proven"] == 1


# -- Read leases -----------------------------------------------------------------------------------


@pytest.mark.long
def test_a_read_lease_ends_with_the_voters_that_granted_it(cluster):
    run = cluster(mechanisms=("read_leases",))
    world = run.world
    for node_id, node in world.nodes.items():
        ticks = world.rollout = max(ELECTION_TICKS) if node_id <= 3 else min(ELECTION_TICKS)
        while node.raft.config.election_tick != ticks or node.config.read_mode != "lease":
            run.kill(node_id)
            world.start(node_id)
    run.wait(2 * run.election_ms)
    run.elect(1)
    done(run, 1, kind=Change.BEGIN, voters=(1, 4, 5), addrs={4: "host4", 5: "host5"})
    ask(world, 1, 5.0, member_change=Change(kind=Change.FINALIZE))
    assert run.wait(5000.0, lambda: world.nodes[4].raft.prs.voter_ids() == {1, 4, 5})
    run.cut |= apart([1], range(2, 7))
    before = world.checker.committed
    assert run.wait(5000.0, lambda: world.checker.committed > before)
    assert world.nodes[1].raft.is_leader()
    world.invoke(read := Op(b"", "get", b"k0", b"", b"", 0, b""), 1)
    assert not run.wait(100.0, lambda: read.returned)


# -- Wrong members ---------------------------------------------------------------------------------


def test_a_leader_in_a_dispute_lets_the_member_lead_that_can_bring_up_a_witness(cluster):
    run = cluster()
    nodes = run.world.nodes
    run.kill(3)
    nodes[1].mistakes = 1
    run.serves(1000.0)
    assert run.wait(5000.0, nodes[1].witnesses.differing)
    run.world.operate(1, "compact", 0)
    run.world.start(3)
    assert run.wait(15_000.0, lambda: nodes[1].consensus.cluster.outvoted_at)
    assert not nodes[3].wrong_since()


def test_an_abort_without_a_leader_is_not_refused_on_one_members_word(cluster):
    run = cluster(2, delay_ms=10.0)
    nodes = run.world.nodes
    done(run, 1, kind=Change.ADD_LEARNER, id=3, addr="host3")
    run.fill(4)
    ask(run.world, 1, 1.0, member_change=Change(kind=Change.ADD_VOTER, id=4, addr="host4"))
    assert run.wait(3000.0, nodes[3].raft.is_in_membership_change)
    run.cut |= apart([1], [3])
    assert run.wait(3000.0, lambda: not nodes[2].raft.is_in_membership_change())
    run.kill(1)
    run.wait(3000.0)
    assert nodes[3].raft.is_in_membership_change()
    assert change(run, 3, kind=Change.ABORT).error.code in (Code.NO_QUORUM, Code.NO_LEADER)


def test_newer_received_files_do_not_displace_the_snapshot_of_the_own_state(cluster):
    run = cluster()
    files, made = run.world.nodes[2].snapshots.files, []
    for _ in range(2):
        run.serves(1000.0)
        made.append(run.request(2, 3.0, snapshot_create={}).response.snapshot_create.snapshot.id)
    files.keep, files.is_own = 1, lambda file: file.id == made[0]
    files.prune()
    assert {file.id for file in files.list()} == {*made}


def test_a_slow_disk_records_a_newcomer_without_holding_the_loop(cluster, monkeypatch):
    run = cluster(flush_ms=(5.0, 5.0))
    node, in_thread = run.world.nodes[1], []
    sync = node.kv.sync
    monkeypatch.setattr(node.kv, "sync", lambda: (in_thread.append(node.kv.deferred), sync()))
    done(run, 1, kind=Change.ADD_LEARNER, id=4, addr="host4")
    assert run.wait(2000.0, lambda: run.world.nodes[4].applied >= node.applied)
    assert 4 in KnownData(node.kv).made
    assert in_thread
    assert None not in in_thread


@pytest.mark.long
def test_a_snapshot_that_the_quorum_needs_waits_for_no_comparison(cluster):
    run = cluster()
    world, nodes = run.world, run.world.nodes
    done(run, 1, kind=Change.ADD_LEARNER, id=4, addr="host4")
    run.kill(3)
    for _ in range(15):
        assert run.serves(1000.0)
    run.wait(3000.0)
    world.operate(1, "compact", 0)
    assert run.serves(1000.0)
    run.wait(500.0)
    # The learner has applied more than the next leader can, and keeps no earlier digest.
    nodes[4].replica.save()
    run.kill(2)
    run.kill(4)
    cut_power(run, nodes[1])
    run.mend_all(but={2})
    assert nodes[4].applied > nodes[1].applied
    assert run.serves(10_000.0)


def test_an_opponent_that_has_only_reconnected_counts_for_the_quorum(cluster):
    run = cluster()
    world, nodes = run.world, run.world.nodes
    run.kill(3)
    nodes[1].mistakes = 1
    while not nodes[1].witnesses.differing():
        run.serves(1000.0)
    world.operate(1, "compact", 0)
    world.operate(2, "compact", 0)
    run.mend(3)
    run.wait(3000.0)
    leader = world.leader()
    # That is how the opponent looks after an election, until its first acknowledgement.
    lagging = dict.fromkeys({1, 2, 3} - {leader.id}, Lag("is 1 entries behind"))
    leader.consensus.cluster.sync.lagging = lambda _: lagging
    run.wait(500.0)
    assert not nodes[3].witnesses.standing.sources


def test_a_backup_outlasts_the_pruning_of_its_file(cluster):
    run = cluster(delay_ms=20.0)
    node, answers = run.world.nodes[1], []
    files = node.snapshots.files
    is_compared, node.witnesses.is_compared = node.witnesses.is_compared, lambda _: False
    run.ask(1, 5.0, answers.append, snapshot_save={})
    assert run.wait(1000.0, files.list)
    assert run.serves(1000.0)
    newer = run.request(1, 1.0, snapshot_create={}).response.snapshot_create.snapshot
    files.keep = 1
    files.prune()
    node.witnesses.is_compared = is_compared
    assert run.wait(4000.0, lambda: answers)
    assert answers[0].response.snapshot_save.snapshot.index >= newer.index


def test_a_state_that_began_at_the_latest_version_is_a_witness_after_a_restart(cluster):
    run = cluster(mechanisms=("objects",))
    run.world.operate(2, "compact", 0)
    run.wait(1000.0)
    run.kill(2)
    run.world.start(2)
    assert run.world.nodes[2].witnesses.standing.sources == ()


def test_a_member_that_has_lost_the_record_of_its_dispute_learns_it_again(cluster):
    run = cluster()
    world, third = run.world, run.world.nodes[3]
    run.kill(2)
    third.mistakes, third.witnesses.heard = 1, lambda peer_id, report: None  # It records nothing.
    while not world.nodes[1].witnesses.differing():
        run.serves(1000.0)
        run.wait(1500.0)
    third.save()
    cut_power(run, third, KEEP_ALL, torn=True)
    world.start(2)
    world.nodes[1].witnesses.heard = lambda peer_id, report: None  # The dispute stays open.
    assert run.serves(10_000.0)
    run.kill(2)
    world.operate(1, "compact", 0)
    run.kill(1)
    run.wait(1000.0)
    run.mend_all(but={2})
    assert run.wait(5000.0, third.witnesses.differing) == [1]


def test_a_repair_gives_way_to_the_snapshot_by_which_the_member_catches_up(cluster):
    run = cluster()
    world, nodes, answers = run.world, run.world.nodes, []
    nodes[3].mistakes = 1
    while not nodes[3].witnesses.standing.outvoted_at:
        run.serves(1000.0)
    run.cut |= apart([1], [3])
    assert run.serves(1000.0)
    world.operate(1, "compact", 0)
    nodes[3].witnesses.majority = lambda: [2]  # As if the link had broken just after the plan.
    run.ask(3, 30.0, answers.append, repair={})
    run.wait(500.0)
    run.cut.clear()
    assert run.wait(4000.0, lambda: nodes[3].applied >= nodes[1].applied)
    del nodes[3].witnesses.majority
    assert run.wait(20_000.0, lambda: answers)
    assert answers[0].error is None
    assert not nodes[3].wrong_since()


def test_a_repair_takes_no_member_that_is_in_a_dispute_for_a_part_of_the_majority(cluster):
    run = cluster()
    world, nodes = run.world, run.world.nodes
    done(run, 1, kind=Change.ADD_LEARNER, id=4, addr="host4")
    nodes[4].mistakes = 1
    while not nodes[4].witnesses.majority():
        run.serves(1000.0)
    run.cut |= apart([2], [1, 3])
    nodes[3].mistakes = 1
    while not nodes[1].witnesses.differing():
        run.serves(1000.0)
    for node_id in (1, 3):
        world.operate(node_id, "compact", 0)
    run.cut.clear()
    run.wait(3000.0)
    assert "nothing was changed" in run.request(4, 30.0, repair={}).error.message


def test_a_run_ends_when_a_change_gives_the_majority_to_members_with_one_mistake(cluster):
    run = cluster()
    world, nodes = run.world, run.world.nodes
    done(run, 1, kind=Change.ADD_LEARNER, id=4, addr="host4")
    run.wait(3000.0)
    run.kill(3)
    nodes[1].mistakes = nodes[4].mistakes = 1
    while not nodes[2].witnesses.differing():
        run.serves(1000.0)
    assert not world.has_wrong_majority()
    run._rounds = lambda: change(run, 1, kind=Change.CHANGE, voters=(1, 2, 4))
    run.phases()
    assert world.checker.counters["wrong_majority"] == 1
    assert world.checker.conf.quorums() == ({1, 2, 4},)


def test_a_wrong_voter_and_its_copy_do_not_outvote_the_member_that_they_remove(cluster):
    run = cluster(voters=2, mechanisms=("wrong_members",))
    wrong, sound = run.world.nodes[1], run.world.nodes[2]
    wrong.mistakes = 1
    data = run.world.encode_op("put", b"k", b"v", b"")
    run.world.invoke(Op(b"k", "put", b"k", b"v", b"", 0, data), 1)
    run.wait(3000.0)
    run.world.operate(1, "compact", 0)
    done(run, 1, kind=Change.REPLACE, id=2, new_id=4, addr="host4")
    assert run.world.nodes[4].wrong_since()
    run.wait(5000.0)
    # The link to a removed node stays open for a moment, so a report may still arrive.
    sound.conditions.heard(1, wrong.conditions.own(2))
    assert not sound.wrong_since()
    assert not sound.witnesses.standing.outvoted_at


# -- A nearly full disk ----------------------------------------------------------------------------


@pytest.mark.parametrize("writes_at", [1, 2])
def test_leases_end_while_writes_wait_for_the_append_window(cluster, writes_at):
    run, writes = cluster(), []
    run._renew = lambda client, lease: None  # Their holders have died.
    leader = run.world.nodes[1]
    leases = leader.applier.lease_holder.leases

    def invoke(node_id, kind, key, value):
        data = run.world.encode_op(kind, key, value, b"")
        run.world.invoke(op := Op(key, kind, key, value, b"", 0, data), node_id)
        return op

    def write_until(milliseconds, condition):
        end = run.now + milliseconds
        while run.now < end and not condition():
            for _ in range(12 - sum(not op.returned for op in writes)):
                writes.append(invoke(writes_at, "put", b"k%d" % len(writes), b"v"))
            run.wait(2.0)
        return condition()

    for lease in range(1, 21):
        invoke(1, "grant", b"%d" % lease, b"1")
    assert run.wait(LEASE_MS / 2, lambda: len(leases) == 20)
    leader.fix_append_window(2)
    assert write_until(2 * LEASE_MS, lambda: len(leases) < 20)
    before = len(writes)
    assert write_until(1000.0, lambda: not leases)
    assert len(writes) - before >= 10, "the ends leave a share of the window to the clients"


def test_a_change_ends_while_writes_wait_for_the_append_window(cluster):
    run = cluster(delay_ms=10.0)
    done(run, 1, kind=Change.BEGIN, voters=(1, 2, 3, 4), addrs={4: "host4"})
    run.world.nodes[1].fix_append_window(1)
    for key in (b"k%d" % number for number in range(200)):
        data = run.world.encode_op("put", key, b"v", b"")
        run.world.invoke(last := Op(key, "put", key, b"v", b"", 0, data), 1)
    assert change(run, 1, 0.9, kind=Change.FINALIZE).error is None
    assert not last.returned
