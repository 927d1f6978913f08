"""A member's initial values may be applied after calls that it had not seen when it sent them."""

import raftd
from raftd.objects.apply.persist import initial_values_command, shapes_command
from raftd.objects.format.features import features_at
from tests.objects.members import Member


class Part(raftd.Replicated):
    def __init__(self):
        self.count = 0
        self.index = raftd.ReplicatedDict()


class Whole(raftd.Replicated):
    def __init__(self):
        self.part = Part()

    @raftd.replicated
    def replace_part(self):
        self.part = raftd.ReplicatedCounter()


def test_they_add_nothing_to_an_object_that_has_taken_the_place_of_theirs():
    member = Member(Whole, 3)
    state, features = member.root._raftd.state, features_at(3)
    commands = [make(state, features) for make in (shapes_command, initial_values_command)]
    for command in commands:
        member.apply(command)
    member.apply(b'["replace_part",[],{},[]]')
    before = member.records()

    for command in commands:
        member.apply(command)

    assert member.records() == before
