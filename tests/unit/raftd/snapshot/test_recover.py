"""Plans to recover a cluster: which survivor continues, what may be lost, what is refused."""

from __future__ import annotations

from dataclasses import asdict, replace
from typing import Any

import pytest

from raft.eraftpb import ConfChange, Entry, EntryConfChange, HardState
from raftd.offline.recover import (
    Plan,
    RecoveryRefused,
    Report,
    collect,
    common_prefix,
    make_plan,
    recovered,
)
from raftd.offline.recover_apply import apply
from raftd.storage.identity import IdentityError, encode_json
from raftd.storage.kvstore import CorruptionError
from raftd.storage.log_check import check_log
from raftd.storage.log_store import LogStore
from raftd.storage.standing import Standing, save_standing
from raftwire.errors import lines_of
from tests.harness.memory_store import MemoryStore, PowerCut
from tests.harness.restoring import NOW_MS, begin_timeline
from tests.unit.raftd.builders import applier, apply as apply_entries, bootstrap, entries

NEW = bytes(range(16))
NOW = 1_800_000_000_000


def report(node_id: int, last: int = 100, term: int = 3, **other: Any) -> Report:
    """Return the report of one of three voters whose log has terms 1, 2 and ``term``."""
    values: dict[str, Any] = {
        "cluster_id": "ab" * 16,
        "node_id": node_id,
        "state_machine": "kv",
        "address": f"h{node_id}:1",
        "term": term,
        "vote": 0,
        "commit": min(last, 90),
        "applied": min(last, 90),
        "digest": "00" * 16,
        "first_index": 2,
        "last_index": last,
        "last_term": term,
        "runs": [[2, 1], [40, 2], [80, term]],
        "conf_unapplied": [],
        "config_index": 0,
        "voters": [1, 2, 3],
        "voters_outgoing": [],
        "learners": [],
        "addresses": {"1": "h1:1", "2": "h2:1", "3": "h3:1"},
        "collected_ms": NOW,
    }
    return Report(**values | other)


def of(*voters: int) -> dict[str, Any]:
    """Return the fields of a report from a cluster with these voters."""
    return {"voters": list(voters)}


def plan(*reports: Report, **options: Any) -> Plan:
    return make_plan(reports, NEW, NOW, **options)


def test_the_plan_of_a_single_survivor_names_possible_losses() -> None:
    made = plan(report(1))
    assert (made.node_id, made.lost, made.others, made.removed) == (1, [2, 3], [], [2, 3])
    assert made.may_lose
    assert made.new_cluster_id == NEW.hex() != made.old_cluster_id
    text = "\n".join(made.words)
    assert "MAY BE LOST" in text
    assert "after entry 100" in text
    assert "entries 91 to 100 are kept" in text


def test_an_incomplete_log_is_no_proof_that_nothing_is_lost() -> None:
    torn = report(1, incomplete=True)
    assert plan(torn, report(2)).may_lose
    assert not plan(report(1), report(2), force=True).may_lose
    five = of(1, 2, 3, 4, 5)
    for able in (
        [torn, report(2), report(3, incomplete=True)],
        [replace(torn, **of(1))],
        [replace(torn, **five), *(report(node_id, **five) for node_id in (2, 3, 4))],
    ):
        with pytest.raises(RecoveryRefused, match="continues by itself"):
            plan(*able)


@pytest.mark.parametrize(
    "growing", [{**of(1), "later_voters": [1, 2]}, {**of(1, 2), "voters_outgoing": [1]}]
)
def test_an_only_old_voter_that_has_lost_entries_is_left_out_of_the_next_plan(growing) -> None:
    torn, longer = replace(report(1, incomplete=True), **growing), report(2, last=105)
    longer = replace(longer, voters=torn.voters, voters_outgoing=torn.voters_outgoing)
    with pytest.raises(RecoveryRefused, match=r"node 1, .* plan again without its report"):
        plan(torn, longer)
    assert plan(longer).last_index == 105


@pytest.mark.parametrize("incomplete", [True, False])
@pytest.mark.parametrize("learners", [[], [3]])
@pytest.mark.parametrize("voters", [[1], [1, 2]])
def test_entries_that_all_voters_have_lost_are_recovered(voters, learners, incomplete) -> None:
    torn = [report(node_id, incomplete=incomplete) for node_id in voters]
    former = report(3, 105, commit=105, config_index=90, voters=voters, learners=learners)
    made = plan(*torn, former)
    assert (made.node_id, made.may_lose) == (3, True)
    with pytest.raises(RecoveryRefused, match="continues by itself"):
        plan(*torn, replace(former, commit=100))
    with pytest.raises(RecoveryRefused, match=r"only node 3 has .* --force"):
        plan(*torn, replace(former, conf_unapplied=[105]))
    assert plan(*torn, replace(former, conf_unapplied=[105]), force=True).may_lose


def test_an_unapplied_change_may_have_let_other_nodes_commit_alone() -> None:
    joint = {"voters": [4], "voters_outgoing": [1, 2, 3], "conf_unapplied": [100]}
    assert plan(*(report(k, incomplete=k == 4, **joint) for k in (1, 2, 3, 4)), force=True).may_lose
    # No report names the new voters of this Begin and Finalize.
    assert plan(*(report(k, conf_unapplied=[99, 100]) for k in (1, 2, 3)), force=True).may_lose


def test_the_voters_before_a_promotion_may_have_committed_later_entries() -> None:
    one, two, three, four = (report(k, config_index=90, **of(1, 2, 3, 4)) for k in (1, 2, 3, 4))
    assert not plan(three, four).may_lose
    two, four = replace(two, promoted=4), replace(four, promoted=4)
    assert plan(three, four).may_lose
    assert plan(replace(one, incomplete=True), three, four).may_lose
    assert not plan(two, three).may_lose
    assert not plan(replace(three, config_index=95), four).may_lose


def test_a_report_of_format_1_does_not_rule_out_a_promotion() -> None:
    def old(node_id: int, voters: int = 4, **other: Any) -> Report:
        values = {"config_index": 90, "format": 1, **of(*range(1, voters + 1))} | other
        return Report.decode(report(node_id, **values).encode(), "the report")

    assert any("collect the reports again" in line for line in plan(old(3), old(4)).words)
    assert plan(old(3), old(4)).may_lose
    assert not plan(old(3), replace(old(4), format=2)).may_lose
    assert not plan(old(4, config_index=0), old(3, config_index=0)).may_lose
    assert not plan(old(2, 3), old(3, 3), force=True).may_lose


def test_a_surviving_majority_is_told_that_an_incomplete_log_may_wait() -> None:
    joint = {"voters": [4], "voters_outgoing": [1, 2, 3], "conf_unapplied": [90], "applied": 89}
    former = [report(k, config_index=90, voters=[4], learners=[3]) for k in (1, 2)]
    with pytest.raises(RecoveryRefused, match=r"node 4 .* may wait for node 3"):
        plan(*former, report(4, incomplete=True, **joint))


def test_reports_and_plans_have_formats_of_their_own() -> None:
    made = plan(report(1))
    assert (report(1).format, made.format) == (2, 1)
    for later in report(1, format=3), replace(made, format=2), report(1, format="2"):
        with pytest.raises(RecoveryRefused, match="another version"):
            type(later).decode(later.encode(), "the file")


def test_the_survivor_with_the_newest_log_is_chosen() -> None:
    five = of(1, 2, 3, 4, 5)
    later = report(2, last=95, term=4, runs=[[2, 1], [40, 2], [80, 3], [91, 4]], **five)
    made = plan(report(1, last=100, term=3, **five), later)
    # A later term wins over a longer log, as in an election.
    assert made.node_id == 2
    assert made.others == [1]
    assert made.lost == [3, 4, 5]
    made = plan(report(1, last=100, **five), report(2, last=101, **five))
    assert made.node_id == 2


def test_nothing_is_lost_if_the_lost_nodes_were_no_majority() -> None:
    four = of(1, 2, 3, 4)
    made = plan(report(1, **four), report(2, **four))
    # Two of four are no majority.
    assert not made.may_lose
    assert "nothing that was acknowledged is lost" in "\n".join(made.words)
    assert plan(report(1, **four)).may_lose


def test_in_a_joint_configuration_the_old_majority_alone_may_have_written() -> None:
    joint = of(1, 4, 5) | {"voters_outgoing": [1, 2, 3], "config_index": 7}
    # 2 and 3 are a majority of the old voters, so they could have rolled the change back.
    made = plan(report(1, **joint), report(4, **joint))
    assert made.lost == [2, 3, 5]
    assert made.may_lose
    # The new voters can do nothing without the old ones.
    assert not plan(report(1, **joint), report(2, **joint)).may_lose


def test_a_majority_that_survives_needs_no_recovery() -> None:
    with pytest.raises(RecoveryRefused, match="start them"):
        plan(report(1), report(2))
    assert plan(report(1), report(2, last=101), force=True).node_id == 2


def test_the_newest_configuration_is_used() -> None:
    grown = of(1, 2, 3, 4, 5) | {"config_index": 60}
    # Nodes 1 and 2 are a majority of the three old voters, but not of the five new ones.
    made = plan(report(1, last=50), report(2, **grown))
    assert made.lost == [3, 4, 5]
    assert made.node_id == 2


@pytest.mark.parametrize(
    ("reports", "options", "words"),
    [
        ((), {}, "no report"),
        ((report(1), report(2, cluster_id="cd" * 16)), {}, "different clusters"),
        ((report(1), report(1)), {}, "same node"),
        ((report(1, voters=[]),), {}, "never been part"),
        ((report(1),), {"chosen": 2}, "no report of node 2"),
        (
            (report(1, voters=[1, 2, 3, 4, 5]), report(2, last=99, voters=[1, 2, 3, 4, 5])),
            {"chosen": 2},
            "node 1 holds more",
        ),
    ],
)
def test_invalid_input_is_refused(
    reports: tuple[Report, ...], options: dict[str, Any], words: str
) -> None:
    with pytest.raises(RecoveryRefused, match=words):
        plan(*reports, **options)


def test_the_common_prefix_of_two_logs() -> None:
    one = report(1, last=100, commit=59, applied=59, runs=[[2, 1], [40, 2], [80, 3]])
    assert common_prefix(one, one) == 100
    assert common_prefix(one, report(2, last=90)) == 90
    other = report(2, last=100, term=4, runs=[[2, 1], [40, 2], [60, 4]])
    assert common_prefix(one, other) == 59
    made = plan(replace(one, voters=[1, 2, 3, 4, 5]), replace(other, voters=[1, 2, 3, 4, 5]))
    assert "up to entry 59, dropping 41 entries" in "\n".join(made.words)


def test_reports_and_plans_are_checked_when_they_are_read() -> None:
    one = report(1)
    assert Report.decode(one.encode(), "1.json") == one
    made = plan(one)
    assert Plan.decode(made.encode(), "plan.json") == made
    with pytest.raises(RecoveryRefused, match="not a raftd recovery plan"):
        Plan.decode(one.encode(), "1.json")
    with pytest.raises(CorruptionError, match=r"1\.json"):
        Report.decode(one.encode().replace(b"100", b"200"), "1.json")


# --- applying ---------------------------------------------------------------------------------


def survivor() -> tuple[MemoryStore, LogStore]:
    """Return the store of node 1 of three: applied up to 29, the log up to 40."""
    store = bootstrap(machine="log")
    by = applier(store)
    apply_entries(store, by, entries(2, 30))
    batch = store.new_batch()
    change = Entry(
        entry_type=EntryConfChange, index=33, term=2, data=ConfChange().SerializeToString()
    )
    store.append(batch, [*entries(30, 33, term=2), change, *entries(34, 41, term=2)])
    store.set_hard_state(batch, HardState(term=5, vote=3, commit=31))
    store.write(batch)
    store.sync()
    assert isinstance(store.kv, MemoryStore)
    kv = store.kv.crash()
    return kv, LogStore.open(kv, read_only=True)


def test_a_survivor_becomes_a_cluster_of_one() -> None:
    kv, store = survivor()
    found = collect(store, NOW)
    assert (found.last_index, found.last_term, found.commit) == (40, 2, 31)
    assert found.conf_unapplied == [33]
    made = plan(found)
    done = apply(kv, made)
    assert done.emptied == [33]
    assert not done.resumed
    kv = kv.crash()
    again = LogStore.open(kv)
    assert again.identity.cluster_id == NEW
    assert (again.identity.node_id, again.identity.state_machine) == (1, "log")
    state = again.conf_state
    assert (list(state.voters), list(state.removed)) == ([1], [2, 3])
    hard_state = again.hard_state
    assert (hard_state.term, hard_state.vote, hard_state.commit) == (6, 0, AFTER)
    begin_timeline(again)
    # All entries except the membership change are applied, and no index is used again.
    assert (again.last_index(), again.applied.index) == (NOW_MS * 1000, NOW_MS * 1000)
    assert again.load_addresses() == {1: "h1:1"}
    assert not check_log(again).problems
    assert recovered(kv) == made


def test_a_plan_fits_only_the_data_it_was_made_for() -> None:
    kv, store = survivor()
    made = plan(collect(store, NOW))
    batch = store.new_batch()
    store.append(batch, entries(41, 42, term=2))
    store.write(batch)
    kv.sync()
    kv = kv.crash()
    with pytest.raises(RecoveryRefused, match="changed since it was collected"):
        apply(kv, made)
    with pytest.raises(RecoveryRefused, match="node 2"):
        apply(kv, replace(made, node_id=2))
    assert LogStore.open(kv).identity.cluster_id.hex() == made.old_cluster_id


AFTER = 41


def test_after_a_crash_at_any_step_the_recovery_can_be_repeated() -> None:
    kv, store = survivor()
    made = plan(collect(store, NOW))
    seen: set[str] = set()
    stop = 0
    finished = False
    while not finished:
        copy = kv.clone()
        copy.steps_left = stop
        try:
            apply(copy, made)
            finished = True
        except PowerCut:
            pass
        copy.steps_left = None
        for keep in sorted({0, copy.unsynced}):
            found = copy.clone().crash(keep)
            now = _which(found)
            seen.add(now)
            if now != "new":
                # The same command again completes the recovery.
                apply(found, made)
            final = LogStore.open(found.crash())
            assert final.identity.cluster_id == NEW
            assert list(final.conf_state.voters) == [1]
            assert final.last_index() == AFTER
            assert not check_log(final).problems
        stop += 1
    assert seen == {"old", "between", "new"}
    assert stop > 4


def _which(kv: MemoryStore) -> str:
    try:
        opened = LogStore.open(kv, read_only=True)
    except IdentityError as error:
        return "between" if "recover apply" in str(error) else str(error)
    return "new" if opened.identity.cluster_id == NEW else "old"


def test_an_interrupted_recovery_is_completed_only_by_the_same_plan() -> None:
    kv, store = survivor()
    made = plan(collect(store, NOW))
    kv.steps_left = 1
    with pytest.raises(PowerCut):
        apply(kv, made)
    kv.steps_left = None
    with pytest.raises(IdentityError, match="recover apply"):
        LogStore.open(kv)
    with pytest.raises(RecoveryRefused, match="another plan"):
        apply(kv, replace(made, new_cluster_id="77" * 16))
    assert apply(kv, made).resumed
    assert LogStore.open(kv.crash()).identity.cluster_id == NEW


# --- claims that nothing is lost --------------------------------------------------------------


def test_choosing_a_shorter_log_may_lose_writes() -> None:
    made = plan(report(1, last=100), report(2, last=85), chosen=2, force=True)
    text = "\n".join(made.words)
    assert made.may_lose
    assert "MAY BE LOST: entries 86 to 100 of node 1" in text
    assert "nothing that was acknowledged is lost" not in text
    assert "never committed" not in text


def test_an_unapplied_membership_change_may_have_given_the_lost_nodes_a_majority() -> None:
    # Node 2 may have applied entry 95, which adds node 3 or removes node 1.
    assert not plan(report(1, **of(1, 2))).may_lose
    assert plan(report(1, conf_unapplied=[95], **of(1, 2))).may_lose


FIVE = of(1, 2, 3, 4, 5)


def test_a_sound_survivor_is_preferred_to_an_outvoted_one_with_a_longer_log() -> None:
    reports = report(1, last=105, outvoted_at=50, **FIVE), report(2, **FIVE)
    made = plan(*reports)
    text = "\n".join(made.words)
    assert (made.node_id, made.may_lose) == (2, True)
    assert "node 1 is outvoted: after entry 50" in text
    assert "MAY BE LOST: entries 101 to 105 of node 1" in text
    assert "MAY BE WRONG" not in text
    assert plan(*reports, chosen=2) == made
    with pytest.raises(RecoveryRefused, match="node 1 is outvoted"):
        plan(*reports, chosen=1)
    for made in (plan(*reports, chosen=1, force=True), plan(reports[0])):
        assert made.node_id == 1
        assert any(words.startswith("MAY BE WRONG: node 1") for words in made.words)


def test_a_report_says_that_its_node_is_outvoted() -> None:
    store = bootstrap(MemoryStore())
    assert collect(store, NOW).outvoted_at == 0
    save_standing(store, Standing(outvoted_at=7))
    assert collect(LogStore.open(store.kv, read_only=True), NOW).outvoted_at == 7


@pytest.mark.parametrize(
    "other",
    [
        {"cluster_id": "cd" * 16},
        {"timeline": "pending 00"},
        {"birth": "2@2"},
        {"last": 85, "term": 4},  # Elected among old copies, without entries 80 to 90.
        {"runs": [[2, 1], [40, 2], [70, 3]]},  # The same, and they have reached the same term.
    ],
)
def test_the_operator_chooses_between_histories(other: dict[str, Any]) -> None:
    mine = {"timeline": "none", "birth": "1@2"}
    reports = report(1, **mine), report(2, **mine | other), report(3, **mine | other)
    with pytest.raises(RecoveryRefused, match="each may have writes") as refused:
        plan(*reports, files={1: "my report", 2: "b", 3: "c"}, force=True)
    _, first, second = lines_of(str(refused.value))
    assert first.endswith("`raftctl recover plan 'my report' --out plan.json`")
    assert second.endswith("`raftctl recover plan b c --out plan.json`")


def test_a_report_of_an_earlier_release_is_read_and_fits_any_history() -> None:
    values = asdict(report(2, last=101, **FIVE))
    for added in ("timeline", "birth", "history", "outvoted_at", "differs_from", "samples"):
        del values[added]
    earlier = Report.decode(encode_json(values), "2.json")
    assert plan(report(1, timeline="none", birth="1@2", **FIVE), earlier).node_id == 2


def test_a_plan_says_which_logs_it_could_not_compare() -> None:
    longer = report(1, 200, commit=200, applied=200, samples=[[81, 7], [128, 8], [200, 9]])

    def doubts(**other: Any) -> list[str]:
        words = plan(longer, report(2, **other), force=True).words
        return [line for line in words if "COMPARED" in line]

    (doubt,) = doubts(first_index=100, runs=[[100, 3]], samples=[[100, 5]])
    assert "node 2 may have acknowledged writes that node 1 lacks" in doubt
    assert not doubts(samples=[[81, 7], [100, 5]])
    assert not doubts(last=200, commit=200, applied=200)


@pytest.mark.parametrize("applied", [90, 95])
def test_the_report_of_a_learner_does_not_hide_a_lost_growth(applied: int) -> None:
    torn = report(1, incomplete=True, later_voters=[1, 2, 3], **of(1))
    made = plan(report(4, applied=applied, **of(1)), torn)
    assert (made.lost, made.may_lose) == ([2, 3], True)


@pytest.mark.parametrize("incomplete", [False, True])
def test_a_refusal_names_an_unapplied_change_that_may_need_lost_nodes(incomplete: bool) -> None:
    survivors = [replace(report(k, incomplete=incomplete), conf_unapplied=[95]) for k in (1, 2, 3)]
    with pytest.raises(RecoveryRefused, match=r"entry 95 .* elect no leader, .*raftctl health"):
        plan(*survivors)
