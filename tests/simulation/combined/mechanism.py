"""What a run asks of each of its mechanisms."""

from __future__ import annotations

from tests.simulation.engine.events import CALL


class Mechanism:
    """Something that happens to a cluster, with the properties that must hold in spite of it."""

    weight = 1.0
    """How often it strikes, compared with the others."""

    def __init__(self, run):
        self.run, self.world, self.rng = run, run.world, run.rng

    def strike(self):
        """Act now. It must not wait: later parts go through `later`."""

    def is_in_force(self):
        """Return whether it affects the cluster now, without a strike."""
        return False

    def before_storm(self):
        """Prepare a phase with faults; it may wait."""

    def at_moment(self):
        """An election, a step of a change or an answer to the operator has just happened."""

    def after_fault(self):
        """Another mechanism has just handicapped a node or a link."""

    def after_record(self, node):
        """A node has just written a record that replaces entries, or has applied a change."""

    def at_failpoint(self, node, name):
        """A node is passing one of the daemon's failpoints; an `Interruption` ends its turn."""

    def calm(self):
        """End all faults; it may wait."""

    def check(self):
        """Check the cluster once it serves again; it may wait."""

    def later(self, milliseconds, action):
        """Call ``action`` after some time, unless this phase with faults is over by then."""
        storm = self.run.storm
        self.run.at(milliseconds, CALL, lambda: self.run.storm is storm and action())

    def running(self):
        """Return the nodes that run and are not frozen."""
        return [self.world.nodes[i] for i in self.run.responsive(self.world.nodes)]

    def some_node(self):
        """Return the leader, or any node that runs; None if none does."""
        running, leader = self.running(), self.world.leader()
        if leader in running and self.rng.random() < 0.4:
            return leader
        return self.rng.choice(running) if running else None
