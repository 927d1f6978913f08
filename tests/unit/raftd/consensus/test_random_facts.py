"""Health, tolerance and `member status` on random facts.

The refusal of an expired request is such a judgement too: if it raises, the client gets no answer.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import fields, replace
from itertools import combinations
from random import Random
from types import SimpleNamespace as Stub
from typing import Any

import pytest

from raft import majority
from raft.eraftpb import ConfState, member_ids
from raftd.consensus import health
from raftd.consensus.causes import Cause, write_refusal
from raftd.consensus.facts import Facts, MemberStatus
from raftd.consensus.sync import Lag
from raftd.consensus.tolerance import assess, obstacles, repairs
from raftd.membership.checks import judge_change
from raftd.membership.planned import PlannedChange
from raftd.membership.preview import configuration_message
from raftd.membership.status import next_step, phase_of
from raftd.membership.target import Kind, target_of
from raftwire.expiry import RENEWAL
from raftwire.proto.admin_pb2 import MemberChangeReply

SEED, COUNT = 1, 2000
IDS = frozenset(range(1, 8))
FULL = write_refusal("its disk is full", "free space")
LAGS = Lag("is lagging"), Lag("has not reported", False), Lag("is stuck", failure=FULL)


def some(rng: Random, among: Collection[Any], share: float = 0.0) -> list[Any]:
    """Return a subset; by default mostly an empty one, since one fault hides another."""
    share = share or rng.choice([0, 0, 0, 0, 0, 0.2, 0.6])
    return [one for one in sorted(among) if rng.random() < share]


def random_voters(rng: Random) -> frozenset[int]:
    return frozenset(rng.sample(sorted(IDS), rng.randint(1, 5)))


def random_config(rng: Random) -> ConfState:
    new = random_voters(rng)
    old = rng.choice([frozenset(), frozenset(), new, random_voters(rng), random_voters(rng)])
    learners = some(rng, IDS - new - old, 0.4)
    return ConfState(
        voters=new,
        voters_outgoing=old,
        learners=learners,
        learners_next=some(rng, old - new),
        learners_outgoing=some(rng, IDS - old) if old else (),
        awaiting_promotion=some(rng, learners, 0.4),
        auto_leave=bool(old) and rng.random() < 0.5,
    )


def random_facts(rng: Random) -> Facts:
    """Return facts within the rules of `ClusterView.facts`. Reports outlast links and members."""
    config = random_config(rng)
    status = rng.choice([*MemberStatus, *[MemberStatus.MEMBER] * 30])
    if status is MemberStatus.WAITING and rng.random() < 0.5:
        config = ConfState()
    members = member_ids(config)
    node = rng.choice(sorted(members)) if status is MemberStatus.MEMBER else max(IDS) + 1
    others, missing = members - {node}, some(rng, members - {node})
    connected, cut = members - {*missing}, rng.choice([0, 0, 0.1, 0.5])
    may_lead = node in (*config.voters, *config.voters_outgoing)
    leader = rng.choice([0, node if may_lead else 0, *rng.sample(sorted(IDS - {node}), 2)])
    incomplete = some(rng, connected)
    is_alone = node in incomplete and (config.voters_outgoing or config.voters) == [node]
    ending = bool(config.voters_outgoing) and rng.random() < 0.2
    unmet = () if leader or config.voters_outgoing else tuple(some(rng, others))
    facts = Facts(
        node_id=node,
        term=rng.randint(1, 9),
        status=status,
        config=config,
        leader=leader,
        led_by_later_voters=leader != node and rng.random() < 0.1,
        commits=leader != node or rng.random() < 0.9,
        missing=dict.fromkeys(missing, "connection refused"),
        lagging={k: rng.choice(LAGS) for k in some(rng, connected)},
        unreached={k: some(rng, members - {k}, cut) for k in some(rng, IDS - {node}, 0.9) if cut},
        stalled_index=9 * (rng.random() < 0.05),
        changing=rng.random() < 0.1,
        finalizing=some(rng, members, 0.5) if ending else (),
        rolling_back=ending and rng.random() < 0.5,
        future_voters=() if config.voters_outgoing else some(rng, IDS),
        remedies=dict.fromkeys(some(rng, missing), "check its certificate"),
        unmet=unmet,
        has_data=not unmet and status is not MemberStatus.WAITING and rng.random() < 0.9,
        has_had_leader=not unmet and rng.random() < 0.5,
        incomplete=incomplete,
        lost_voters=some(rng, IDS - {node}) if node in incomplete else (),
        longer_logs=some(rng, IDS - {node}, 0.3) if is_alone else (),
        only_copies=some(rng, IDS, 0.05) if incomplete else (),
        refusals=dict.fromkeys(some(rng, IDS | {node}), FULL),
        differing=some(rng, others),
        outvoted=dict.fromkeys(some(rng, members | {node}), 9),
        lacking_code=dict.fromkeys(some(rng, IDS), "a method"),
        apply_lag=rng.randrange(10),
        apply_lag_max=rng.choice([0, 8]),
        expiring={what: rng.randint(-9, 9) ** 7 for what in some(rng, RENEWAL)},
        failure="a disk error" * (rng.random() < 0.01),
    )
    if rng.random() < 0.9:
        return facts
    later = random_config(rng)
    unknown = dict.fromkeys(some(rng, member_ids(later) - members, 0.5), "no address")
    return replace(facts, later=replace(facts, config=later, missing={**facts.missing, **unknown}))


@pytest.fixture(scope="module")
def samples() -> list[Facts]:
    rng = Random(SEED)
    return [random_facts(rng) for _ in range(COUNT)]


def test_every_fact_varies(samples: list[Facts]) -> None:
    for name in (field.name for field in fields(Facts)):
        assert any(getattr(one, name) != getattr(samples[0], name) for one in samples), name


def test_every_problem_has_a_text_and_advice(samples: list[Facts]) -> None:
    causes = set()
    for facts in samples:
        found, refusal = health.judge(facts), health.why_not_serving(facts)
        for problem in filter(None, (*found.reasons, refusal, health.why_no_leader(facts))):
            causes.add(problem.cause)
            assert problem.what, facts
            assert problem.advice, facts
            is_joint = (facts.later or facts).config.voters_outgoing
            assert is_joint or "member abort" not in problem.advice, facts
        if refusal and refusal.cause is Cause.CATCHING_UP:
            assert health.why_no_leader(facts) == refusal, facts
        assert health.knows_its_lag(facts) or not found.ready, facts
        assert not (found.ready and refusal and facts.has_data), facts
    assert causes == {*Cause}


def test_the_tolerance_rests_on_sound_and_linked_voters(samples: list[Facts]) -> None:
    for facts in samples:
        if not (found := health.judge(facts)).tolerance:
            continue
        counted = frozenset().union(*facts.voter_sets).intersection(found.in_sync)
        faulty = facts.missing, facts.lagging, facts.incomplete, facts.refusals, facts.outvoted
        assert all(map(counted.isdisjoint, faulty)), facts
        assert all(counted.isdisjoint(facts.unreached.get(k, ())) for k in counted), facts
        for failed in combinations(counted, found.tolerance):
            left = counted.difference(failed)
            assert all(len(left & half) >= majority(len(half)) for half in facts.voter_sets), facts


def test_a_change_has_obstacles_or_voters_that_can_serve(samples: list[Facts]) -> None:
    rng = Random(SEED)
    for facts in samples:
        voters = random_voters(rng)
        if facts.status is not MemberStatus.MEMBER or voters == facts.voter_sets[-1]:
            continue
        case = facts, voters
        assert repairs(obstacles(facts, voters)) or assess(facts, voters).spare >= 0, case
        request = Kind(kind=Kind.CHANGE, voters=voters, unsafe=rng.random() < 0.3)
        reply = MemberChangeReply(before=configuration_message(facts.config))
        judge_change(reply, request, target_of(request, facts.config), facts)
        assert reply.quorum_after.tolerance <= len(voters) - majority(len(voters)), case


def node_with(facts: Facts) -> Any:
    """Return as much of a node as `member status` reads."""
    config, leads = facts.config, facts.leader == facts.node_id
    is_ending = facts.rolling_back or facts.node_id in facts.finalizing
    pending = ["ROLLBACK" if facts.rolling_back else "FINALIZE"] if is_ending else []
    pending += ["BEGIN"] if facts.changing else []
    raft = Stub(
        prs=Stub(
            config_index=config.config_index,
            to_conf_state=lambda: config,
            is_in_membership_change=lambda: bool(config.voters_outgoing),
        ),
        membership_log=[Stub(kind=Stub(name=name)) for name in pending],
        campaigns_for_rollback=False,
        leave_joint=Stub(requested=False),
    )
    reported = config if facts.status is MemberStatus.LEFT_OUT else None
    view = Stub(facts=lambda: facts, status=facts.status, reported_config=reported)
    return Stub(raft=raft, cluster=view, is_leader=leads, leading_term=0, loop=None, log=None)


def random_plan(rng: Random) -> Kind:
    kinds = Kind.CHANGE, Kind.BEGIN, Kind.FINALIZE, Kind.ADD, Kind.REMOVE, Kind.REPLACE
    node, new = rng.sample(sorted(IDS), 2)
    kind, unsafe = rng.choice([*kinds, Kind.PROMOTE, Kind.DEMOTE]), rng.random() < 0.2
    return Kind(kind=kind, id=node, new_id=new, voters=random_voters(rng), unsafe=unsafe)


def test_member_status_always_has_a_next_step(samples: list[Facts]) -> None:
    rng, phases = Random(SEED), set()
    for facts in samples:
        applier: Any = Stub(settings=Stub(planned_change=""), left_as_learner={})
        planned = PlannedChange(node := node_with(facts), applier, b"")
        if facts.has_data and rng.random() < 0.5:
            plan = planned.command(random_plan(rng)).plan_change
            applier.settings.planned_change = plan.SerializeToString().hex()
        phases.add(phase := phase_of(node, planned))
        why, advice = next_step(node, planned)
        is_idle = not (planned.waits_for() or why) and phase == "stable"
        assert advice or is_idle, (facts, planned.request)
    assert phases == {"stable", "preparing", "entering", "joint", "leaving", "aborting"}
