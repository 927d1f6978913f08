"""Another thread may add to a class, or declare one, while this one inspects it."""

import enum
import sys
from collections import Counter
from contextlib import contextmanager
from dataclasses import dataclass

import pytest

import raftd
from raftd.objects.proxy import _assigned_by

pytestmark = pytest.mark.usefixtures("declared")


@contextmanager
def _meanwhile(action):
    """Run an action before the first few executions of each line of `raftd.objects`."""
    seen = Counter()

    def trace(frame, event, _):
        if not frame.f_globals.get("__name__", "").startswith("raftd.objects."):
            return None
        seen[place := (frame.f_code, frame.f_lasti)] += 1
        if event == "line" and seen[place] <= 40:
            action()
        return trace

    former = sys.gettrace()
    sys.settrace(trace)
    try:
        yield
    finally:
        sys.settrace(former)


@pytest.mark.parametrize("changed", ["Base", "Job", "Helper"])
def test_a_class_that_gains_attributes(member, changed):
    """As from the first ``copy.copy``, read of ``__annotations__`` or use by raftd."""

    class Base(raftd.Replicated):
        pass

    @dataclass
    class Job:
        size: int = 1

    class Helper:
        count = 0

    kind, added = locals()[changed], []

    def change():
        if len(added) < 37:
            added.append(f"__cache_{len(added)}__")
            setattr(kind, added[-1], None)
        else:
            while added:
                delattr(kind, added.pop())

    with _meanwhile(change):
        raftd.storable(Job)

        class Shop(Base):
            def __init__(self):
                self.jobs, self._helper, self._last = [], Helper(), Job()

            @raftd.replicated
            def add(self, job):
                self.jobs.append(job)
                self._last.size += job.size + self._helper.count
                return self._last.size

        node = member(Shop, 4)
        assert node.call("add", Job(2)) == 3
        assert node.restarted().call("add", Job(4)) == 7
        assert "size" in set(_assigned_by(Shop))


def test_classes_that_are_declared_while_a_member_lists_its_own(member):
    kinds = [enum.Enum(f"Kind{number}", "A") for number in range(200)]
    machine = member(raftd.ReplicatedCounter, 4).machine
    before = machine.features()
    with _meanwhile(lambda: kinds and raftd.storable(kinds.pop())):
        assert len(machine.features()) > len(before)
