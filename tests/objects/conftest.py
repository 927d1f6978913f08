import pytest

from raftd.objects.apply.persist import initial_values_command, shapes_command
from raftd.objects.format import classes
from raftd.objects.format.calls import MethodSpec, ObjectCall, outcome
from raftd.objects.format.features import features_at
from raftd.state_machine.hosted import ApplyOutcome
from tests.objects.members import Member


class Started(Member):
    """A member that has stored its initial values, with shorthands for tests."""

    def __init__(self, make, cluster_version=3, *, initialize=True):
        super().__init__(make, cluster_version)
        self.log = []
        self._cluster_version = cluster_version
        if initialize:
            self.initialize()

    def initialize(self):
        for make in (shapes_command, initial_values_command):
            if command := make(self.machine.state, features_at(self._cluster_version)):
                self.log.append(command)
                self.apply(command)

    @staticmethod
    def command(name, *args):
        path, _, method = name.rpartition(".")
        return ObjectCall(MethodSpec(outcome, method, ""), path, args, {}).command()

    def call(self, name, *args):
        self.log.append(self.command(name, *args))
        applied = self.apply(self.log[-1])
        assert applied.outcome == ApplyOutcome.APPLIED, applied.result
        return outcome(applied.result)

    def restarted(self, make=None):
        self.make = make or self.make
        self.restart(self.checkpoint())
        return self


@pytest.fixture
def member():
    return Started


@pytest.fixture
def declared(monkeypatch):
    """Begin without the classes that other tests have declared, and forget those of this one."""
    monkeypatch.setattr(classes, "BY_TYPE", {})
    monkeypatch.setattr(classes, "BY_NAME", {})
    return classes.BY_NAME
