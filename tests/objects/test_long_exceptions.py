"""The text of an exception may differ between members, so its length must decide nothing."""

from dataclasses import replace

import pytest

import raftd
from raftd.objects.format import features
from raftd.objects.format.batch import batch_command, results_in
from raftd.objects.format.calls import MethodSpec, ObjectCall, outcome
from tests.objects.changes import kinds, places
from tests.objects.changes.cluster import Cluster, Program, Wrong
from tests.objects.changes.run import Run
from tests.objects.members import Member


class SoldOut(Exception):
    pass


def member_with(text, cluster_version=4):
    class Shop(raftd.Replicated):
        def __init__(self):
            self.sold = 0

        @raftd.replicated
        def order(self, number):
            if number % 2 == 0:
                raise SoldOut(text)
            self.sold += 1
            return number

    return Member(Shop, cluster_version)


def order(number):
    return ObjectCall(MethodSpec(outcome, "order", ""), "", (number,), {})


def apply_with_key(member, command):
    return member.apply(command, b"key").result


def answers(result):
    for each in results_in(result):
        try:
            yield outcome(each)
        except SoldOut as error:
            yield str(error)


@pytest.mark.sample(1)
@pytest.mark.parametrize("text", ["x" * 300, "é" * 300, "x" * 40_000], ids=len)
def test_members_end_a_batch_at_the_same_call_and_remember_each_outcome(text):
    command = batch_command([order(number) for number in range(256)], (), 1)
    terse, wordy = member_with("no"), member_with(text)
    expected = list(answers(apply_with_key(terse, command)))
    first = list(answers(apply_with_key(wordy, command)))
    assert terse.root.sold == wordy.root.sold > 100
    assert first == [text if each == "no" else each for each in expected]

    apply_with_key(terse, command)
    again = list(answers(apply_with_key(wordy, command)))
    assert (len(again), again[1::2]) == (len(first), first[1::2])
    assert all(each == text or "too long to keep" in each for each in again[::2])
    assert terse.digest == wordy.digest


def test_members_agree_on_a_repeated_call_whose_exception_only_one_can_keep():
    members = member_with("no"), member_with("x" * 40_000)
    for member in members * 2:
        with pytest.raises(SoldOut):
            outcome(apply_with_key(member, order(0).command()))
    assert members[0].digest == members[1].digest


def test_at_version_3_a_long_exception_ends_its_batch_and_is_not_remembered():
    member, command = member_with("x" * 40_000, 3), batch_command([order(0), order(1)], (), 1)
    assert len(results_in(apply_with_key(member, command))) == 1
    assert results_in(apply_with_key(member, command)) == [None]


@pytest.mark.usefixtures("declared")
def test_a_hook_that_fails_on_an_exception_does_not_undo_the_batch():
    class Amount:
        pass

    raftd.storable(Amount, encode=lambda amount: amount.cents, decode=Amount)
    members = member_with("no"), member_with(Amount())
    for member in members:
        member.apply(batch_command([order(1), order(2), order(3)], (), 1))
        assert member.root.sold == 2
    assert members[0].digest == members[1].digest


def added_field():
    return next(case for case in kinds.cases() if case.name == "dataclass: a field is added")


@pytest.mark.usefixtures("declared")
def test_members_agree_on_a_repeated_call_whose_result_only_one_has_kept():
    method = "    @raftd.replicated\n    def order(self, n): return [build(1)] * n"
    old, new = (each + places.source("list") + method for each in added_field().releases)
    nodes, command = Cluster(old, 3).nodes[:2], order(650).command()
    nodes[1].start(Program(new), nodes[1].checkpoint())
    is_kept = []
    for node in nodes:
        node.program.enter()
        apply_with_key(node, command)
        node.raise_version(4)
        is_kept.append(apply_with_key(node, command) is not None)
    assert is_kept == [True, False]
    assert nodes[0].digest == nodes[1].digest


@pytest.mark.long
@pytest.mark.usefixtures("declared")
def test_the_generator_notices_if_the_text_of_an_exception_ends_a_batch(monkeypatch):
    monkeypatch.setattr(features, "_ALL", replace(features._ALL, shortens_failures=False))
    case = added_field()
    with pytest.raises(Wrong, match="@batch"):
        all(Run(case, "list", seed).run() for seed in range(200))
