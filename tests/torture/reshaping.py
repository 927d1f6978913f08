"""Changes of membership between hosts whose links are partly cut or slow.

``python -m tests.torture --mode namespaces --faults reshape`` runs only these.
"""

from __future__ import annotations

import os
import time
from itertools import permutations

from raftwire import AdminError, Client, Code
from tests.harness.checkers import Violation
from tests.harness.processes import wait_for
from tests.torture.membership import Membership, newcomer
from tests.torture.proxy import CUT

_COMMAND_SECONDS = 6.0
_WRITE_SECONDS = 15.0
"""Far more than two election timeouts, for a busy machine, but less than any handicap lasts."""
_KBIT, _BACKLOG_ENTRIES, _ENTRY_BYTES = 1000, 20, 250_000
"""Few entries, which take a slow node 40 s."""


class Reshape(Membership):
    """A handicap, then a change. The cluster must serve, and keep the promise of the reply."""

    name = "change members under a handicap"
    kind = "reshape"
    weight = 2.0
    victims = ()

    def begin(self):
        scene, rng = self.scene, self.rng
        scene.asked(lambda client: client.wait("healthy"), 10.0)
        self.old = scene.voters()
        new = [newcomer(scene) for _ in range(rng.choice((0, 1, 3, 3)))]
        self.target = sorted({*self.old, *new} - {*rng.sample(self.old, len(new) or 1)})
        # Without a newcomer a voter is demoted, and promoted again in the end.
        learners = [] if new else sorted({*self.old} - {*self.target})
        self.note = f"{self.old} to {self.target}, {self.handicap(new)}"
        asked = scene.leader_now()
        if not self.serves(2.0):
            self.note += ", which alone stops the writes"
            return
        try:
            with Client(str(scene.nodes[asked].socket), timeout=_COMMAND_SECONDS) as client:
                reply = client.member_change(self.target, learners)
        except AdminError as error:
            self.note += f" ({error.code}: {error.message})"
            self.require_service("after a change that is not done")
        else:
            self.require_service("after a change that is reported done")
            self.stop_tolerated(reply.quorum_after.tolerance)
        self.done = True

    def handicap(self, new):
        """Give the cluster a lasting handicap, and return it in words."""
        scene, rng = self.scene, self.rng
        kind = rng.choice(("apart", "cut", "one way", "behind", "frozen", "nothing"))
        others = sorted({*self.target} - {scene.leader_now()})
        if kind in ("behind", "frozen"):
            victim = rng.choice(others)
            if kind == "frozen":
                scene.freeze([victim])
            else:
                scene.network.throttle(victim, _KBIT)
                for _ in range(_BACKLOG_ENTRIES):
                    scene.asked(lambda client: client.propose(os.urandom(_ENTRY_BYTES), noop=True))
            return f"{victim} {kind}"
        if kind == "nothing":
            return "no handicap"
        group = new if kind == "apart" and len(new) > 1 else rng.sample([*self.old, *new], 2)
        links = [tuple(group)] if kind == "one way" else list(permutations(group, 2))
        scene.network.rule(links, CUT)
        time.sleep(rng.choice((0.0, 0.0, 1.0, 4.0)))  # Health may or may not have noticed.
        return f"{links} cut"

    def serves(self, seconds):
        """Return whether a leader commits an entry in this time."""
        scene, end = self.scene, time.monotonic() + seconds
        while time.monotonic() < end:
            for node_id in (k for k, one in scene.statuses().items() if one.role == "leader"):
                try:
                    with Client(str(scene.nodes[node_id].socket), timeout=2.0) as client:
                        client.propose(b"", noop=True)  # It leaves the checked history alone.
                except AdminError:
                    continue
                return True
            time.sleep(0.05)
        return False

    def require_service(self, when):
        if not self.serves(_WRITE_SECONDS):
            raise Violation("membership", f"no write succeeds {when}: {self.note}")

    def stop_tolerated(self, count):
        running = sorted({*self.target} - self.scene.stopped)
        self.victims = self.rng.sample(running, count)
        self.note += f", done; {self.victims} killed"
        self.scene.strike(self.victims)
        self.require_service(f"without {self.victims}, which the reply tolerates")

    def end(self):
        """Lift the handicap: a change that waits must then end by itself."""
        scene = self.scene
        scene.network.heal()
        scene.thaw()
        scene.revive(self.victims)
        waited = f"({Code.TIMEOUT_UNKNOWN}: the change is recorded" in self.note
        if waited:
            wait_for(f"the voters {self.target}", lambda: scene.voters() == self.target)
        self.settled(self.target)
        for node_id in sorted(scene.nodes.keys() - scene.voters()):
            if node_id in self.old and len(self.target) < len(self.old):
                scene.asked(lambda client, one=node_id: client.member_promote(one, wait=True))
            else:
                self.dismiss(node_id)
