"""At the end of a run: a cluster is restored from a snapshot, and watchers continue there."""

from __future__ import annotations

import io
import random
from typing import TYPE_CHECKING

from raft.eraftpb import Entry
from raftd.snapshot.format import StreamReader
from raftd.state_machine.applier import Applier
from raftd.state_machine.interface import HistoryAhead, HistoryCompacted
from raftwire import kv
from raftwire.envelope import PROPOSAL, pack_origin
from tests.harness.checkers import Violation
from tests.harness.restoring import restored

if TYPE_CHECKING:
    from tests.harness.cluster import World


def check_restored(world: World, rng: random.Random) -> None:
    """Restore a snapshot, apply changes, and continue watches from before.

    Raises:
        Violation: I13, if a watcher misses a change or receives a wrong one.
    """
    if not world.files:
        return
    world.checker.count("restored")
    file = rng.choice([*world.files.values()])
    index = StreamReader(io.BytesIO(file)).header.index
    log, applier = restored(file)
    if applier.index <= world.checker.committed:
        raise Violation("I13", f"index {applier.index} is used again after a restore")

    revisions = world.checker.model.revisions
    kept = [changes for at, changes in revisions if at <= index]
    # More changes than were lost, so that some revisions have the same number as lost ones.
    new = [{b"new": b"%d" % number} for number in range(len(revisions) - len(kept) + 2)]
    context, first = pack_origin(PROPOSAL, 1, 1, 1), applier.index + 1
    entries = [
        Entry(
            index=first + n,
            term=log.hard_state.term + 1,
            context=context,
            data=kv.put(b"new", b"%d" % n),
        )
        for n in range(len(new))
    ]
    applier.apply(log.new_batch(), entries)

    for position in {
        2,
        len(kept) + 1,
        *(seen + 1 for seen in world.remote.seen if seen),
        len(revisions) + 1,
    }:
        expected = [*kept[position - 1 :], *new] if position <= len(kept) + 1 else None
        if (seen := _watch(applier, position)) not in (expected, None):
            raise Violation(
                "I13",
                f"after a restore to {len(kept)} of {len(revisions)} revisions, a watcher at "
                f"{position} receives {seen} instead of {expected}",
            )


def _watch(applier: Applier, position: int) -> list[dict[bytes, bytes]] | None:
    """Return the changes from a position on; None: the watcher must start again."""
    seen: dict[int, dict[bytes, bytes]] = {}
    more = True
    while more:
        try:
            page = applier.machine.changes(applier.reader, kv.watch(prefix=True), position)
        except HistoryAhead, HistoryCompacted:
            return None
        for event in kv.read_events(page.data).events:
            seen.setdefault(event.kv.mod_revision, {})[event.kv.key] = event.kv.value
        position, more = page.next, page.more
    return [*seen.values()]
