"""A member's initial values may be applied after calls that it had not seen when it sent them."""

import pytest

import raftd
from raftd.objects.apply.persist import initial_values_command, shapes_command
from raftd.objects.format.features import features_at
from tests.objects.changes import late_values
from tests.objects.members import Member
from tests.objects.trials import each_trial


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


class Outer(raftd.Replicated):
    def __init__(self):
        self.whole = Whole()
        self.whole.spare = 0

    @raftd.replicated
    def run(self, statement):
        exec(statement)


@pytest.mark.sample(17)
@pytest.mark.parametrize("version", [3, 4])
@pytest.mark.parametrize("place", ["self.whole", "self.whole.part", "self.whole.part.index"])
@pytest.mark.parametrize("change", ["{} = raftd.ReplicatedCounter()", "{} = None", "del {}"])
@pytest.mark.parametrize("first", ["spare = 1", "part.count = 1", "part.index.set('a', 1)"])
def test_the_same_if_a_call_had_stored_a_part_of_that_object(version, place, change, first):
    def records(*, is_late):
        member = Member(Outer, version)
        member.apply(b'["run",["self.whole.%s"],{},[]]' % first.encode())
        commands = [
            initial_values_command(member.root._raftd.state, features_at(version)),
            b'["run",["%s"],{},[]]' % change.format(place).encode(),
        ]
        for command in reversed(commands) if is_late else commands:
            member.apply(command)
        assert not member.root._raftd.state.unstored
        return [record for record in member.records() if record[0] != b"h"]  # Has the revision.

    assert records(is_late=True) == records(is_late=False)


@pytest.mark.sample(2)
@each_trial(late_values, "Dict.*Counter")
def test_the_same_for_a_new_attribute_whoever_sends_it(declared, trial, arguments):
    trial(*arguments)
