"""A member goes wrong, is contained, and is repaired, while the others serve without a failure."""

import signal
import time
from contextlib import suppress
from functools import partial

from raftd import failpoints
from raftwire import AdminError, Code
from tests.harness import faulty
from tests.harness.checkers import Violation
from tests.harness.processes import DEADLINE, Threads, wait_for
from tests.torture.faults import Fault

_UNCHECKED = b"faulty/"
"""A member answers until it is outvoted, so it first goes wrong on a key that nobody reads."""


class SteadyClients(Threads):
    """For each node a client that knows no other, and has no idempotency keys to hide a failure."""

    def __init__(self, nodes):
        self.failures = []
        super().__init__(partial(self._run, node) for node in nodes)

    def _run(self, node):
        key = f"steady/{node.id}"
        with node.client(DEADLINE) as client:
            while not self._stop.wait(0.02):
                value = repr(time.monotonic()).encode()
                try:
                    client.kv.put(key, value)
                    found = client.kv.get(key)
                except AdminError as error:
                    self.failures.append(f"node {node.id}: {error}")
                    continue
                if found is None or found.value != value:
                    self.failures.append(f"node {node.id} has {found} instead of {value}")


class WrongMember(Fault):
    """Once outvoted it gets every write wrong, so the checkers see any answer that it gives."""

    name = "wrong member repaired"
    kind = "wrong"
    weight = 2.0
    alone = True
    hold = 0.0
    is_repaired = False

    def begin(self):
        scene = self.scene
        if len(scene.voters()) < 3:
            return  # Nobody can be outvoted.
        leads = self.rng.random() < 0.5
        self.node = node = scene.node(scene.leader_now() if leads else self.some(1)[0])
        crash = self.rng.choice([*failpoints.REPAIR, "", "", ""])
        self.note = f"{node.id}{' (leader)' * leads}{f', crash at {crash}' * bool(crash)}"
        if crash or not faulty.is_prepared(node):
            faulty.prepare(node)
            self._restart(f"{crash}:1" if crash else "")
        self._wait_until_compared()
        if leads:
            scene.asked(lambda client: client.transfer_leader(node.id))
        sound = [other for other in scene.all() if other is not node]
        began = time.monotonic()
        with SteadyClients(sound) as steady:
            self._go_wrong(sound[0])
            if crash:
                self._crash_in_repair()
            self._repair()
            self.progress(20)
        if failures := steady.failures + scene.failed_calls(sound, began):
            raise Violation("contained", f"calls at sound members have failed: {failures[:5]}")
        self.is_repaired = True

    def _restart(self, failpoint=""):
        self.scene.strike([self.node.id])
        if failpoint:
            self.node.variables[failpoints.VARIABLE] = failpoint
        self.scene.revive([self.node.id])
        self.node.variables.pop(failpoints.VARIABLE, None)
        wait_for(f"node {self.node.id} to answer", lambda: self.node.status() is not None)

    def _wait_until_compared(self):
        """Let earlier faults pass: a state that was just copied is no witness yet."""

        def is_compared(node):
            with suppress(AdminError), node.client() as client:
                client.wait("healthy")
                return client.verify().ok and client.repair(dry_run=True).unchanged
            return False

        for node in self.scene.all():
            wait_for(f"node {node.id} to agree with all", partial(is_compared, node))

    def _go_wrong(self, sound):
        faulty.go_wrong(self.node, _UNCHECKED)
        with sound.client(DEADLINE) as client:
            client.kv.put(_UNCHECKED, "right")
        faulty.wait_until_outvoted(self.node)
        faulty.go_wrong(self.node)
        self.progress(self.rng.choice((5, 40)))
        faulty.go_right(self.node)

    def _crash_in_repair(self):
        with suppress(AdminError):
            self._repair()
        if self.node.wait() != -signal.SIGKILL:
            raise Violation("died", f"node {self.node.id} has ended, but not at its failpoint")
        self._restart()

    def _repair(self):
        def is_done():
            try:
                with self.node.client() as client:
                    client.repair(timeout=4 * DEADLINE)
            except AdminError as error:
                if error.code != Code.NO_QUORUM:  # After a start it first has to hear the others.
                    raise
                return False
            return True

        wait_for("the repair", is_done)
        with self.node.client(DEADLINE) as client:
            if (value := client.kv.get(_UNCHECKED).value) != b"right":
                raise Violation("repair", f"node {self.node.id} still has {value}")

    def happened(self):
        return self.is_repaired
