"""A cluster of programs that embed their nodes, and a round of torture on it."""

import subprocess
import sys
import time
from collections import Counter
from importlib import import_module
from pathlib import Path

import raftd
from tests.harness.checkers import Violation
from tests.harness.processes import DEADLINE, environment, wait_for
from tests.torture.embedded.history import History
from tests.torture.round import Round
from tests.torture.scene import GUARD, Scene, TorturedNode

NODE_CLASSES = ("Node", "BlockingNode", "SharedNode")


class Program(TorturedNode):
    """``program.py`` in the place of a daemon. Each start uses the next class of node."""

    modules = ()
    starts = 0

    def interpreter(self):
        """Return the command of its Python, and the environment."""
        return [sys.executable, "-P"], environment()

    def start(self, *more):
        python, variables = self.interpreter()
        self.starts += 1
        kind = NODE_CLASSES[(self.id + self.starts) % len(NODE_CLASSES)]
        command = [*GUARD, *self.prefix, *python, Path(__file__).with_name("program.py"), kind]
        command += [",".join(self.modules), "--id", str(self.id), "--data-dir", self.data_dir]
        with self.log_path.open("ab") as log:
            self.process = subprocess.Popen(
                [*command, "--admin-socket", self.socket, *self.arguments, *more],
                env=variables | self.variables,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )


class EmbeddedScene(Scene):
    where = "embedded"
    program = Program
    modules = ("bank", "shop")

    def __init__(self, *arguments, on_disk=False):
        super().__init__(*arguments, on_disk=on_disk)
        self.history = History(self.folder)

    def _new(self, node_id):
        address, listen = self._place(node_id)
        node = self.nodes[node_id] = self.program(node_id, address, self.folder, listen=listen)
        node.modules, self.last_id = self.modules, max(self.last_id, node_id)
        return node

    def failed_calls(self, nodes, since):
        return self.history.failures_after(since, {node.pid for node in nodes})

    def wait_for_calls(self):
        """Wait until a new call has returned in every program."""
        now = time.monotonic()

        def served():
            self.check_alive()
            return self.history.callers_after(now) >= {node.pid for node in self.all()}

        wait_for("a call of every program to return", served)

    def check_calls(self):
        """Check all calls so far and the state of every member; return the calls by their ends."""
        ends = Counter()
        for name in self.modules:
            ends += self.history.check(name, lambda name=name: self._states(name))
        for node in self.all():
            # A SharedNode starts a failed node again, and so would hide it.
            if node.said("the node has failed") or node.said("Traceback"):
                raise Violation("died", f"node {node.id} has failed; see {node.log_path.name}")
        return ends

    def _states(self, name):
        make, states = import_module(f"{__package__}.{name}").make, {}
        for node in self.all():
            with raftd.ObjectClient(node.socket, call_timeout=DEADLINE) as client:
                states[node.id] = client.connect(make(), name).state()
        return states


class EmbeddedRound(Round):
    """The faults of a round, with the programs' own calls as the load."""

    def _run_in(self, scene):
        began, tally = time.monotonic(), self.tally
        try:
            self._torture(scene, scene.history)
            tally.seconds, tally.deaths = time.monotonic() - began, scene.deaths
            self._calm(scene, scene.history)
            scene.wait_for_calls()
            tally.object_calls = scene.check_calls()
            self._verify(scene)
        except BaseException:
            self._heal(scene)
            raise
