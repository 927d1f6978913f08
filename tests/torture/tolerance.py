"""The promise of health as a fault: stop as many voters as it tolerates, and write."""

from __future__ import annotations

import time

from raftd.consensus.sync import REPORT_SECONDS
from tests.harness.checkers import Violation
from tests.torture.faults import Fault
from tests.torture.proxy import CUT, DRIP

_NOTICE_SECONDS = 2.0 + REPORT_SECONDS
"""Health needs a window and a report to notice that a member lags."""


class StopTolerated(Fault):
    """kill -9 of as many voters as health tolerates, while one member is slow or half cut off."""

    name = "kill the tolerated voters"
    kind = "tolerance"
    alone = True
    checked = False
    victims = ()

    def begin(self):
        scene = self.scene
        # A member that the last fault has just started would leave nothing to tolerate.
        scene.asked(lambda client: client.wait("healthy"), 10.0)
        leader = scene.leader_now()
        others = [node_id for node_id in scene.answering() if node_id != leader]
        self.rng.shuffle(others)
        handicap = self.rng.choice(("nothing", "slow", "cut")) if len(others) > 1 else "nothing"
        if handicap == "slow":
            scene.network.rule([(n, others[0]) for n in (leader, *others[1:])], DRIP)
        elif handicap == "cut":
            scene.network.rule([(others[0], others[1]), (others[1], others[0])], CUT)
        if handicap != "nothing":
            time.sleep(_NOTICE_SECONDS)
        ready = [s for s in scene.statuses().values() if s.health.state in ("healthy", "degraded")]
        if not ready:
            return
        said = max(ready, key=lambda status: status.health.tolerance)
        voters = {*said.config.voters, *said.config.voters_outgoing}
        counted = sorted(voters.intersection(said.health.in_sync))
        self.victims = self.rng.sample(counted, said.health.tolerance)
        self.note = f"{self.victims} by the word of node {said.id}; handicap: {handicap}"
        scene.strike(self.victims)
        # A member that health does not count may lag by more than any timeout.
        left = [node_id for node_id in counted if node_id not in self.victims]
        # A no-op is committed like any write, and leaves the checked history alone.
        if refusal := scene.asked(lambda client: client.propose(b"", noop=True), at=left):
            raise Violation("tolerance", f"no write succeeds without {self.note}: {refusal}")
        self.checked = True

    def end(self):
        self.scene.network.heal()
        self.scene.revive(self.victims)

    def happened(self):
        return self.checked
