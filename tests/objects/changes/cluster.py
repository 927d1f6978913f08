"""Three members without consensus, each with its own release of a program."""

import sys
import types
from contextlib import suppress
from functools import lru_cache

from raftd.objects.apply.persist import initial_values_command, shapes_command
from raftd.objects.format import classes, features
from raftd.objects.format.batch import batch_command, results_in
from raftd.objects.format.calls import MethodSpec, ObjectCall, outcome
from raftd.state_machine.hosted import ApplyError, ApplyOutcome
from raftd.state_machine.interface import CannotApply
from tests.objects.members import Member

CLUSTER_VERSION = getattr(features, "SCHEMAS_VERSION", 3)


class Wrong(AssertionError):
    """The oracle is violated."""


class Refused(Exception):
    """A node has not started, or has not proposed a call."""


class Program:
    """A release in a process of its own: it has its own declared classes."""

    def __init__(self, source):
        self._declared, self.module = ({}, {}), types.ModuleType("changing")
        self.enter()
        exec(_compiled(source), vars(self.module))

    def enter(self):
        classes.BY_TYPE, classes.BY_NAME = self._declared
        sys.modules["changing"] = self.module
        return self.module


@lru_cache(64)
def _compiled(source):
    return compile(source, "<release>", "exec", dont_inherit=True)


class Node(Member):
    def __init__(self, program, cluster_version):
        self.program, self.is_up, self.failure = program, True, ""
        program.enter()
        super().__init__(self._new_root, cluster_version)
        self.saved = self.checkpoint()
        self.announced = self.machine.features()

    def _new_root(self):
        def refuse(command):
            raise RuntimeError("this member has no node")

        root = self.program.module.Root()
        root.attach(1, refuse)
        root._as_state_machine().state.sends_initial_values = True
        return root

    def start(self, program, disk):
        """Start a release on a disk; Refused leaves the member down."""
        self.program, self.is_up, self.failure = program, False, ""
        program.enter()
        try:
            self.restart(disk.clone())
        except CannotApply as error:
            raise Refused(error) from None
        self.is_up, self.announced = True, self.machine.features()


class Cluster:
    def __init__(self, source, cluster_version=CLUSTER_VERSION):
        self.nodes = [Node(Program(source), cluster_version) for _ in range(3)]
        self.cluster_version = cluster_version
        self._log, self._results = [], []  # Commands; the digest and result of each.
        self._newcomers = []  # The features of further members, which are down.
        self._keys = {}  # Idempotency keys, by position in the log.
        self.prepare(self.nodes[0])

    def running(self):
        return [node for node in self.nodes if node.is_up]

    def prepare(self, node):
        """Propose what a node does when it has started."""
        self.record(node)
        for make in (shapes_command, initial_values_command):
            node.program.enter()
            if command := make(node.machine.state, features.features_at(self.cluster_version)):
                self.propose(node, command)

    def admit(self, source):
        """Add a member that announces a release, and has not got the data yet."""
        node = Node(Program(source), self.cluster_version)
        self._newcomers.append(node.announced | getattr(node.machine, "_raftd_without_data", set()))
        self.record(self.running()[0])

    def dismiss(self):
        """Remove the members that were added."""
        self._newcomers.clear()
        self.record(self.running()[0])

    def raise_version(self, version):
        """Raise the cluster version; all members must have applied the log."""
        self.cluster_version = version
        self._log.append(None)
        self._results.append(None)
        for node in self.nodes:
            node.program.enter()
            node.raise_version(version)
        self.prepare(self.nodes[0])

    def record(self, node):
        """Propose what the leader does when the code of the members has changed."""
        node.program.enter()
        due = getattr(node.machine, "_raftd_next_command", lambda _: None)
        members = [*(each.announced for each in self.nodes), *self._newcomers]
        while node.is_up and (command := due(members)):
            if not node.machine.frees_space(command):
                raise Wrong("a full disk would refuse a command for which removals may wait")
            self.propose(node, command)
            node.program.enter()

    def call(self, node, name, *args):
        """Return the result of a call, whose arguments were made by the node's program."""
        return self.outcome(node, self.propose(node, self.command(node, name, *args)))

    def command(self, node, name, *args):
        node.program.enter()
        path, _, method = name.rpartition(".")
        call = ObjectCall(MethodSpec(outcome, method, ""), path, args, {})
        if self.cluster_version < 4 and hasattr(call, "without_notes"):
            call = call.without_notes()
        return call.command(utf8=True)

    def batch(self, node, name, arguments, key):
        """Return the encoded results of the calls that have run."""
        node.program.enter()
        calls = [ObjectCall(MethodSpec(outcome, name, ""), "", args, {}) for args in arguments]
        return results_in(self.propose(node, batch_command(calls, (), 1), key))

    def outcome(self, node, result):
        node.program.enter()
        if CLUSTER_VERSION < 4:
            return outcome(result)
        return outcome(result, node.machine.state.schemas)

    def propose(self, node, command, key=b""):
        for other in *(each.announced for each in self.nodes), *self._newcomers:
            try:
                lacking = node.machine.lacks(command, other)
            except ValueError:
                break
            if lacking:
                raise Refused(f"a member lacks {lacking}")
        with suppress(ValueError):
            members = [each.announced for each in self.nodes]
            if getattr(node.machine, "_raftd_unrecorded", lambda *_: "")(command, members):
                self.record(node)  # The node has its caller wait for that.
        self._keys[len(self._log)] = key
        self._log.append(command)
        for each in [node, *self.running()]:
            self.catch_up(each)
        if len(self._results) < len(self._log):
            raise Wrong(f"all members have stopped: {node.failure}")
        return self._results[-1][1]

    def catch_up(self, node):
        node.program.enter()
        while node.is_up and (at := node.applied) < len(self._log):
            try:
                applied = node.apply(self._log[at], self._keys.get(at, b""))
            except ApplyError as error:
                node.is_up, node.failure = False, str(error)
                return
            if applied.outcome != ApplyOutcome.APPLIED:
                raise Wrong(f"a member has skipped a call: {self._log[at]}: {applied.result}")
            if at == len(self._results):
                self._results.append((node.digest, applied.result))
            if node.digest != self._results[at][0]:
                raise Wrong(f"verify reports a difference after {self._log[at][:200]}")
