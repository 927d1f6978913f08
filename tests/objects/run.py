"""One seed: random calls on three members, compared with each other and with plain Python.

The steady member never restarts, except for an upgrade. The restarting one goes back to an earlier
state of its disk, and applies the log from there. The third misses entries, and gets snapshots.
"""

import os
import random
from dataclasses import dataclass, field
from functools import partial

import raftd
from raftd.objects.apply.persist import initial_values_command, shapes_command
from raftd.objects.format.batch import batch_command, results_in
from raftd.objects.format.calls import MethodSpec, ObjectCall, outcome
from raftd.objects.format.features import features_at
from raftd.state_machine.hosted import ApplyOutcome
from tests.objects import observe, programs
from tests.objects.members import GeneratedMember
from tests.objects.plain import Oracle, summary

STEPS = 20
REFUSALS = ("Unstorable", "refused")


class Difference(AssertionError):
    pass


def require_equal(what, got, expected):
    """Raise `Difference` with the parts of two texts around their first difference."""
    if got != expected:
        start = max(len(os.path.commonprefix([got, expected])) - 100, 0)  # noqa: RUF071
        raise Difference(f"{what}:\n  {got[start:][:250]}\n  {expected[start:][:250]}")


@dataclass
class Recording:
    """What another process needs to apply the log of a seed."""

    seed: int
    source: str
    cluster_version: int
    features: list
    commands: list = field(default_factory=list)
    digests: list = field(default_factory=list)


class Calls:
    """Draws the program and the calls of a seed, and checks their results with the oracle."""

    def __init__(self, seed, without=(), cluster_version=None):
        self.chance = chance = random.Random(seed)
        self.cluster_version = cluster_version or chance.choice([2, 3, 4, 4])
        shares = {name: 0.12 if name in programs.COSTLY else 0.5 for name in programs.FEATURES}
        features = {name for name in shares if chance.random() < shares[name]} - set(without)
        if self.cluster_version < 3:
            features -= programs.NEED_VERSION_3
            if "replace" in features:  # A new object has the private values of the first one.
                features -= {"nested-private"}
        self.features = features
        self.source = programs.Program(chance, features).source
        self.code = compile(self.source, f"<seed {seed}>", "exec")
        self.oracle = Oracle(self.code, "upgrade" in features)
        self.methods = list(programs.METHODS)
        self._handles = []  # All objects that there have been: a program may keep any of them.

    def draw(self):
        """Return the path of a method, and a function that makes its arguments."""
        chance, present = self.chance, self.oracle.paths()
        self._handles += [handle for handle in present if handle not in self._handles]
        path, kind = chance.choice(chance.choice([present[:1], present, self._handles]))
        arguments = programs.draw_arguments(chance, self.features)
        if kind not in programs.COLLECTIONS:
            return path + chance.choice(self.methods), arguments
        method, _, text = chance.choice(programs.COLLECTIONS[kind])[:-1].partition("(")
        if any(at == path and other != kind for at, other in present) and method in ("add", "set"):
            return self.draw()  # Two kinds of collection have these, with other arguments.

        def selected(module):
            return eval(f"[{text}]", dict(zip("knx", arguments(module), strict=True)))

        return path + method, selected

    def command(self, drawn, module):
        """Return the command of one call, or the batch of several."""
        calls, utf8 = [], features_at(self.cluster_version).utf8_text
        for name, arguments in drawn:
            path, _, method = name.rpartition(".")
            calls.append(ObjectCall(MethodSpec(self.draw, method, ""), path, arguments(module), {}))
        if len(calls) > 1:
            return batch_command(calls, (), 1, utf8=utf8)
        return calls[0].command(utf8=utf8)

    def check_applied(self, drawn, applied):
        """Check the results of a `command`; return the calls that its batch has left out."""
        if applied.outcome != ApplyOutcome.APPLIED:
            if len(drawn) > 1:
                raise Difference(f"a batch was refused: {applied.result}")
            self.check(*drawn[0], "refused")
            return []
        results = results_in(applied.result) if len(drawn) > 1 else [applied.result]
        for (name, arguments), result in zip(drawn, results, strict=False):
            self.check(name, arguments, described(partial(outcome, result), name))
        return drawn[len(results) :]

    def check(self, name, arguments, got):
        """Compare the description of a result, or the name of an exception, with the oracle's."""
        expected = self.oracle.call(name, arguments)
        if got in REFUSALS and self.oracle.may_be_refused:
            self.oracle.undo()
        elif (got, expected) == ("KeyError", "AttributeError") and self.cluster_version < 3:
            return  # The result of 0.2.0 for a collection that is gone.
        else:
            require_equal(f"{name} gives, and in plain Python", got, expected)


def described(function, name):
    """Return the description of a function's result, or the name of its exception."""
    try:
        return summary(function(), name.rpartition(".")[2])
    except (Exception, SystemExit) as error:
        if getattr(error, "code", "") == "REFUSED":
            return "refused"
        kind = type(error).__name__
        return str(error).partition(":")[0] if kind == "MethodFailed" else kind


class Run:
    def __init__(self, seed, without=(), cluster_version=None):
        self.calls = calls = Calls(seed, without, cluster_version)
        self._chance = calls.chance
        self.recording = Recording(
            seed, calls.source, calls.cluster_version, sorted(calls.features)
        )
        module = programs.load(calls.code, raftd)
        self.steady, self.restarting, self.fed = self._members = [
            GeneratedMember(module, calls.cluster_version, "types" in calls.features)
            for _ in range(3)
        ]
        self._disk = self.restarting.checkpoint()  # What it has saved.
        self._old = list(self._members) if "upgrade" in calls.features else []
        self._upgraded = self._old and programs.load(calls.code, raftd, upgraded=True)
        self._results = []
        self._feeding = False

    def run(self):
        chance = self._chance
        self._initialize(chance.choice(self._members))
        for _ in range(STEPS):
            count = chance.choice([1, 1, 1, 2, 4])
            self._call([self.calls.draw() for _ in range(count)])
            if chance.random() < 0.5:
                self._disk = self.restarting.checkpoint()
            if chance.random() < 0.2:
                self._restart(self.restarting, self._disk)
            if chance.random() < 0.25:
                self._feed()
            if self._old and chance.random() < 0.25:
                self._upgrade(self._old.pop(chance.randrange(len(self._old))))
            if chance.random() < 0.15:
                self._look()
        self._restart(self.restarting, self.restarting.checkpoint())
        if self._feeding:
            self._feed()
        self._look()
        return self.recording

    # --- the log ------------------------------------------------------------------------------

    def _current(self):
        return self._members[:2] if self._feeding else self._members

    def _append(self, command):
        self.recording.commands.append(command)
        for member in reversed(self._current()):
            applied = self._catch_up(member)
        return applied

    def _catch_up(self, member):
        member.enter()
        commands, digests, applied = self.recording.commands, self.recording.digests, None
        while (at := member.applied) < len(commands):
            applied = member.apply(commands[at])
            if at == len(digests):
                digests.append(member.digest)
                self._results.append(applied.result)
            if member.digest != digests[at]:
                what = f"members differ at {commands[at][:200]}"
                require_equal(what, applied.result, self._results[at])
                raise Difference(what)
        return applied

    def _initialize(self, member):
        def schemas_command(*_):
            return member.machine._raftd_next_command([member.machine.features()])

        for make in (schemas_command, shapes_command, initial_values_command):
            member.enter()
            if command := make(member.machine.state, features_at(self.calls.cluster_version)):
                self._append(command)

    def _call(self, drawn):
        applied = self._append(self.calls.command(drawn, self.steady.module))
        self.steady.enter()
        for call in self.calls.check_applied(drawn, applied):
            self._call([call])

    def _look(self):
        self._call([("look", lambda module: [])])
        expected, orders = observe.show(self.calls.oracle.root), []
        for member in self._current():
            seen, order = member.root.peek()
            orders.append(order)
            require_equal("a member reads, and plain Python", seen, expected)
        if any(order != orders[0] for order in orders):
            raise Difference(f"the order of attributes differs: {orders}")
        if "upgrade" not in self.calls.features:
            records = [member.records() for member in self._current()]
            if any(each != records[0] for each in records):
                raise Difference("the stored records differ")

    # --- events -------------------------------------------------------------------------------

    def _restart(self, member, disk):
        member.enter()
        member.restart(disk.clone())
        self._catch_up(member)

    def _feed(self):
        if self._feeding:
            self.fed.enter()
            self.fed.install(self._chance.choice(self._members[:2]).checkpoint())
        self._feeding = not self._feeding

    def _upgrade(self, member):
        if self._feeding:
            self._feed()
        member.upgrade(self._upgraded)
        is_behind = member is self.restarting
        self._restart(member, self._disk if is_behind else member.checkpoint())
        if self._chance.random() < 0.5:  # Calls of other members may come before its own.
            self._call([self.calls.draw()])
        self._initialize(member)
        if not self._old:
            self.calls.methods.append("use_added")
