"""Fuzzing targets for what clients send to a replicated object: values, and whole commands."""

import logging
import random

import raftd
from raftd.objects.format.batch import batch_command
from raftd.objects.format.calls import MethodSpec, ObjectCall, initialize_command
from raftd.objects.format.codec import Unstorable, decode, decode_given, encode, parse
from raftd.objects.format.features import TYPES_VERSION, features_at, using
from raftd.objects.format.nesting import parse_without_stack
from raftd.state_machine.hosted import ApplyOutcome
from raftd.storage.cluster_settings import CLUSTER_VERSION_MAX
from tests.fuzz.target import Finding, Target
from tests.objects import programs
from tests.objects.members import Member


def _values(count):
    """Return values of all storable types, after declaring their classes."""
    module, chance = programs.load(programs.PRELUDE, raftd), random.Random(1)
    programs.declare(module)
    return [programs.draw_arguments(chance, {"types"})(module)[2] for _ in range(count)]


class ObjectValues(Target):
    """A value that is accepted is stored in a form that no further call changes."""

    name = "object_value"

    def __init__(self):
        super().__init__()
        self._values = _values(120)

    def seeds(self):
        return list(dict.fromkeys(encode(value, "", exact=True) for value in self._values))

    def run(self, data):
        # Outside an entry, `encode` writes the form for a command, which is not stored.
        for cluster_version in range(TYPES_VERSION, CLUSTER_VERSION_MAX + 1):
            with using(features_at(cluster_version)):
                self._store(data)

    def _store(self, data):
        def stored():
            return encode(decode_given(data, set()), "", quiet=True)

        row = self.tried(stored, ValueError, Unstorable, RecursionError)
        if row is None:
            return
        if encode(decode(row), "", quiet=True) != row:
            raise Finding(f"it changes when it is read and written: {row!r}")
        if repr(parse_without_stack(row, dict)) != repr(parse(row)):
            raise Finding(f"the two parsers differ on {row!r}")


class _Part(raftd.Replicated):
    def __init__(self):
        self.value = None
        self.tags = raftd.ReplicatedSet()

    @raftd.replicated
    def put(self, value):
        self.value = value
        return [value, repr(value), value == self.tags]


class _Whole(_Part):
    def __init__(self):
        super().__init__()
        self.part = _Part()
        self.stock = raftd.ReplicatedDict()
        self.jobs = raftd.ReplicatedQueue()

    @raftd.replicated
    def renew(self, value):
        self.part = _Part()
        self.part.put(value)


class ObjectCommands(Target):
    """No command that a node would propose stops a member, or keeps it from starting."""

    name = "object_command"

    def __init__(self):
        super().__init__()
        self._values = _values(60)
        logging.getLogger("raftd").disabled = True

    def close(self):
        logging.getLogger("raftd").disabled = False

    def seeds(self):
        names = ["put", "renew", "part.put", "tags.add", "jobs.put", "stock.set"]
        calls = []
        for number, value in enumerate(self._values):
            path, _, name = names[number % len(names)].rpartition(".")
            arguments = ["key", value] if name == "set" else [value]
            calls.append(ObjectCall(MethodSpec(_values, name, ""), path, arguments, {}))
        initial = [["part", "@object Replicated", None], ["part.more", "@dict", '{"a":1}']]
        return [
            *(call.command(utf8=True) for call in calls),
            *(batch_command(calls[at : at + 3], (1, 2, 3), 1) for at in range(0, 18, 3)),
            initialize_command([["value", '{"$raftd":["set",[1]]}', None], *initial]),
            initialize_command([], shapes=initial),
        ]

    def run(self, data):
        member = Member(_Whole, 3)
        machine = member.machine
        try:
            lacking = machine.lacks(data, machine.features())
        except Exception:
            lacking = ""  # As in `CommandChecks.check`: applying refuses what is malformed.
        if lacking or member.apply(data).outcome != ApplyOutcome.APPLIED:
            self.refused += 1
        else:
            self.accepted += 1
        member.apply(b'["renew", [1], {}, []]')
        before = machine.query(None, b'?["@attribute", ["value"], {}, []]')
        member.restart(member.checkpoint())
        if member.machine.query(None, b'?["@attribute", ["value"], {}, []]') != before:
            raise Finding("a restart loads another value")
