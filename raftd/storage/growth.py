"""Records beside the database that a single voter has let other nodes vote.

Every other voter can ask its peers whether it has lost entries. The only voter cannot, and the
entries that made it one of several may be just those that it has lost.
"""

import json
from typing import Final, NamedTuple

from raftd.storage.kvstore import UNREADABLE, CorruptionError, KeyValueStore
from raftwire.errors import in_lines

SIDE_GROWTH: Final = "growth"

# Without the record, only the other logs show whether this one has lost the addition of voters.
_ADVICE: Final = in_lines(
    "keep every data directory; on each node that has one, learners included, run `raftctl "
    "offline check --read-only --data-dir DIR` and `raftctl offline info --read-only --data-dir "
    "DIR`",
    "if the lines `holds` show different histories, or nodes were started from old copies, each "
    "side may have writes of its own: choose one; stop and disregard the other nodes, and those "
    "with no data",
    "stop and disregard each node whose database is damaged (a damaged growth.json does not "
    "count); unless an intact log is known to be as new, it may have the only copy of some "
    "writes: save them with `raftctl offline salvage --data-dir DIR --to NEW_DIR`",
    "if this node remains, and no remaining log ends after its own, by term and then by index: "
    "remove growth.json and start the remaining nodes; should they not serve, follow "
    "raftctl-recover(1) with all their reports, this node's included",
    "otherwise leave this node stopped and start the other remaining nodes; once they serve, "
    "replace it under a new id if it is a member; should they not serve, follow "
    "raftctl-recover(1) with their reports alone",
)


class Growth(NamedTuple):
    """A membership entry that this node has stored, and the voters that it leads to."""

    term: int
    entry: int
    voters: list[int]
    # The same entry; but for a Finalize, which is recorded before its commit, the Begin.
    committed_term: int = 0
    committed_entry: int = 0


def load_growth(kv: KeyValueStore) -> Growth | None:
    """Return the record; None if there is none. Blocks."""
    data = kv.side_read(SIDE_GROWTH)
    return None if data is None else parse_growth(data)


def parse_growth(data: bytes) -> Growth:
    """Return the record in the file's contents; CorruptionError if they are damaged."""
    try:
        found = json.loads(data)
        voters = [*map(int, found["voters"])]
        committed = int(found.get("committed_term", 0)), int(found.get("committed_entry", 0))
        return Growth(int(found["term"]), int(found["entry"]), voters, *committed)
    except UNREADABLE as error:
        raise CorruptionError(f"{SIDE_GROWTH}.json cannot be read ({error})", _ADVICE) from error


def save_growth(kv: KeyValueStore, growth: Growth) -> None:
    """Replace the record durably. Blocks."""
    kv.side_write(SIDE_GROWTH, json.dumps(growth._asdict()).encode() + b"\n")
