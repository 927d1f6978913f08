"""The text of an exception may differ between members, so its length must decide nothing."""

import pytest

import raftd
from raftd.objects.format.batch import batch_command, results_in
from raftd.objects.format.calls import MethodSpec, ObjectCall, outcome
from tests.objects.members import Member
from tests.unit.raftd import builders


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
    return member._append(lambda *entry: builders.proposal(*entry, key=b"key"), command).result


def answers(result):
    for each in results_in(result):
        try:
            yield outcome(each)
        except SoldOut as error:
            yield str(error)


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
