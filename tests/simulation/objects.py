"""Replicated objects in the simulator: ``python -m tests.simulation --objects``.

Beside ``kv``, every node hosts the generated classes of `tests.objects`. Calls and batches are
proposed at any node, and repeated with their idempotency key, among all faults of the seed.

``objects``
    Each result is that of plain Python objects that get the committed calls once, in order. So is
    what a node reads after a restart, and in a snapshot.
"""

import logging
from bisect import bisect_right
from functools import partial

import raftd
from raftd.consensus.pending import CallbackClient
from raftd.objects.apply.persist import initial_values_command, shapes_command
from raftd.objects.format.features import features_at
from raftd.storage.cluster_settings import CLUSTER_VERSION_MAX, ClusterSettings
from raftwire.envelope import NAMED, split_named
from tests.harness.checkers import Violation
from tests.harness.cluster import World
from tests.objects import observe, programs
from tests.objects.run import Calls, Difference, require_equal
from tests.simulation.engine.engine import EngineNode
from tests.simulation.engine.events import CALL
from tests.simulation.engine.run import Run

NAME = "root"


class ObjectNode(EngineNode):
    # Among faults, all members are rarely connected at once, which a raise would need.
    first_settings = ClusterSettings(cluster_version=CLUSTER_VERSION_MAX)

    def named_machines(self):
        self.root = self.world.module.Root()
        return {NAME: self.root._as_state_machine()}

    def check_result(self, applied):
        context = self.world.checker.golden_entries[applied.entry_index].context
        if context[0] != NAMED:
            super().check_result(applied)
        elif applied.deduplicated:
            self.world.checker.count("object_call_repeated")
        else:
            self.world.object_applied(split_named(context)[1].decode(), applied)

    def check_state(self):
        super().check_state()
        expected = self.world.object_at(self.applier.index)
        require_equal(f"node {self.id} reads, and plain Python", self.root.peek()[0], expected)

    def propose_to_object(self, command, key):
        client = CallbackClient(lambda outcome: None)
        self.engine.propose(client, 0, command, key, self._patience(), NAME)

    def initialize_object(self):
        features = features_at(self.versions.current)
        for make in (shapes_command, initial_values_command):
            if command := make(self.root._raftd.state, features):
                self.propose_to_object(command, "")


class ObjectWorld(World):
    def __init__(self, calls, settings, timeouts):
        self.calls = calls
        self.module = programs.load(calls.code, raftd)
        programs.declare(self.module)
        self.drawn = {}  # The calls of each idempotency key that has not been applied.
        self._indexes, self._states = [0], [observe.show(calls.oracle.root)]
        super().__init__(settings, timeouts)

    def _new_node(self, node_id):
        self._make_node = ObjectNode
        return super()._new_node(node_id)

    def object_applied(self, key, applied):
        """Give the oracle a command that the first node has applied; digests cover the others."""
        if not key or applied.entry_index <= self._indexes[-1]:
            return
        if key not in self.drawn:
            raise Difference(f"the call with the key {key} was applied twice")
        self.calls.check_applied(self.drawn.pop(key), applied)
        self._indexes.append(applied.entry_index)
        self._states.append(observe.show(self.calls.oracle.root))
        self.checker.count("object_call")

    def object_at(self, index):
        return self._states[bisect_right(self._indexes, index) - 1]

    def perform(self, *args, **options):
        try:
            return super().perform(*args, **options)
        except Violation as violation:
            if isinstance(violation.__cause__, Difference):
                raise Violation("objects", str(violation.__cause__)) from None
            raise


class ObjectRun(Run):
    def __init__(self, seed, settings):
        calls = Calls(seed, {"upgrade", *programs.COSTLY}, cluster_version=3)
        super().__init__(seed, settings, partial(ObjectWorld, calls))
        self._keys = 0

    def run_with_faults(self):
        self.at(1.0, CALL, self._call)
        super().run_with_faults()

    def run(self):
        logger = logging.getLogger("raftd")
        was_disabled, logger.disabled = logger.disabled, True  # Such as warnings of slow methods.
        try:
            return super().run()
        except Difference as difference:  # At the start of a node.
            raise Violation("objects", str(difference)) from None
        finally:
            logger.disabled = was_disabled

    def _call(self):
        if self.without_faults:
            return
        world, rng = self.world, self.rng
        self._keys += 1
        key = f"object-{self._keys}"
        drawn = world.drawn[key] = [world.calls.draw() for _ in range(rng.choice((1, 1, 3)))]
        command = world.calls.command(drawn, world.module)
        for _ in range(rng.choice((1, 1, 2, 3))):
            send = partial(self._at_a_node, lambda node: node.propose_to_object(command, key))
            self.at(self.between((0.0, 100.0)), CALL, send)
        if rng.random() < 0.2:
            self._at_a_node(ObjectNode.initialize_object)
        self.at(self.between((2.0, 30.0)), CALL, self._call)

    def _at_a_node(self, action):
        node_id = self._pick_node()
        if node_id and node_id not in self.paused and not self.without_faults:
            self.world.perform(node_id, action)
