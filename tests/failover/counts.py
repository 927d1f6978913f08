"""What one client program has noticed of one fault, and whether that is worse than with etcd."""

from collections import Counter
from dataclasses import dataclass, field

WORKERS = 6
WATCHERS = {"go": 24, "aetcd": 3, "raftwire": 3}
"""Go's client may reopen a watch on any member, so it gets more of them."""

IN_FLIGHT = WORKERS // 2
"""Calls that may be in flight at one member at the moment of a fault."""

ELECTION_SECONDS = 1.0
"""The default election timeout of both systems."""


@dataclass
class Counts:
    """The events of `tests.failover.clients`, summed up."""

    done: int = 0
    gap: float = 0.0
    troubles: Counter = field(default_factory=Counter)  # By kind and reason.

    def add(self, kind, detail):
        if kind == "done":
            self.done += 1
        elif kind == "gap":
            self.gap = max(self.gap, detail)
        else:
            self.troubles[kind, detail] += 1

    def of(self, wanted):
        return sum(count for (kind, _), count in self.troubles.items() if kind == wanted)


def worse(ours, theirs):
    """Return the counts in which ``ours`` is worse by more than chance.

    It is chance whether a worker has a call in flight at the moment of a fault, and when within an
    election timeout the election begins. A watch that has ended may be reopened on the same member,
    and end again.
    """
    found = {
        "failed calls": ours.of("failed") > theirs.of("failed") + IN_FLIGHT,
        "wrong answers": ours.of("wrong") > 0,
        "ended watches": ours.of("ended") > 2 * theirs.of("ended"),
        "lost locks": ours.of("lost") > 0,
        "longest gap": ours.gap > theirs.gap + ELECTION_SECONDS,
    }
    return [name for name, is_worse in found.items() if is_worse]
