"""Members with unequal election timeouts and lease reads, as in a rolling change of settings."""

from __future__ import annotations

from contextlib import suppress

from raftwire import AdminError, Client, kv
from tests.harness.checkers import Violation
from tests.harness.processes import wait_for
from tests.torture.faults import Fault
from tests.torture.proxy import CUT, between


class UnequalTimeouts(Fault):
    """The leader has a far longer election timeout than the others, and is then cut off."""

    name = "unequal timeouts with lease reads"
    kind = "settings"
    alone = True
    replaced = False

    def begin(self) -> None:
        scene = self.scene
        self.victim = self.rng.choice(scene.voters())
        self.note = f"{self.victim}"
        for node_id in scene.answering():
            longer = ("--election-timeout", "5s") if node_id == self.victim else ()
            scene.strike([node_id])
            scene.node(node_id).start("--read-mode", "lease", *longer)
            scene.down.discard(node_id)
        wait_for("all nodes to answer", lambda: len(scene.statuses()) == len(scene.answering()))
        if scene.asked(lambda client: client.transfer_leader(self.victim)):
            return
        self.progress(20)
        term = max(status.term for status in scene.statuses().values())
        with Client(str(scene.node(self.victim).socket), timeout=0.5, retries=False) as client:
            scene.network.rule(between([self.victim], sorted(scene.nodes)), CUT)
            with suppress(AssertionError):  # The others may be no majority.
                wait_for("another leader", lambda: self._committed_after(term) > 0, 10.0)
            committed = self._committed_after(term)
            self.replaced = committed > 0
            with suppress(AdminError):
                if (index := client.query(kv.get("k")).index) < committed:
                    raise Violation(
                        "stale", f"node {self.victim} read at {index}; {committed} was committed"
                    )

    def _committed_after(self, term: int) -> int:
        """Return the commit index of a working leader of a later term; 0 if there is none."""
        for status in self.scene.statuses().values():
            serves = status.health.state in ("healthy", "degraded")
            if status.term > term and status.role == "leader" and serves:
                return status.commit
        return 0

    def end(self) -> None:
        self.scene.network.heal()
        # With the round's settings again; it must keep its longer promise.
        self.scene.strike([self.victim])
        self.scene.revive([self.victim])

    def happened(self) -> bool:
        return self.replaced

    @property
    def hold(self) -> float:
        return 0.05
