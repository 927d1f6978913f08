"""Records beside the database that a single voter has let other nodes vote.

Every other voter can ask its peers whether it has lost entries. The only voter cannot, and the
entries that made it one of several may be just those that it has lost.
"""

import json
from typing import Final, NamedTuple

from raftd.storage.kvstore import UNREADABLE, CorruptionError, KeyValueStore
from raftwire.errors import SORT_OUT, in_lines

SIDE_GROWTH: Final = "growth"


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
        raise CorruptionError(
            f"{SIDE_GROWTH}.json cannot be read ({error})",
            in_lines(
                "try to start the node once; if its data directory then has no incomplete.json, or"
                " the cluster has never had another node, remove growth.json",
                "otherwise it may have lost the addition of voters, and would lead alone without"
                " their writes: keep both files, and leave the node stopped",
                SORT_OUT,
            ),
        ) from error


def save_growth(kv: KeyValueStore, growth: Growth) -> None:
    """Replace the record durably. Blocks."""
    kv.side_write(SIDE_GROWTH, json.dumps(growth._asdict()).encode() + b"\n")
