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
    "keep every data directory; on each other node that has one, learners included, run `raftctl "
    "offline check --read-only --data-dir DIR`, and disregard those whose database is damaged",
    "compare the logs of the rest with this node's: `raftctl offline info --read-only --data-dir "
    'DIR`; if their histories differ, first follow "Members with different histories" in the '
    "manual's page on backups",
    "if no log ends after this node's, by term and then by index: remove growth.json and start "
    "all these nodes; should they not serve, follow raftctl-recover(1) with all their "
    "reports, this node's included",
    "if a log ends after this node's: leave this node stopped and start the others; once they "
    "serve, replace it under a new id; should they not serve, follow raftctl-recover(1) with their "
    "reports alone",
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
