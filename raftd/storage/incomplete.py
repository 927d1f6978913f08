"""Marks a store whose log may lack entries that its node has acknowledged.

The mark is a file beside the database, so it survives restarts. `raftd.consensus.lost_entries`
restricts the node's votes while it exists, and removes it. An operator who removes it accepts the
possible loss.
"""

import json
from typing import Final

from raftd.storage.kvstore import UNREADABLE, KeyValueStore

SIDE_INCOMPLETE: Final = "incomplete"

TERM_UNKNOWN: Final = b"{}\n"
"""The contents before the database is open. The stored term then bounds the missing entries."""


def mark_incomplete(kv: KeyValueStore, term: int) -> None:
    """Record that entries of terms up to ``term`` may be missing. Blocks."""
    kv.side_write(SIDE_INCOMPLETE, json.dumps({"term": term}).encode() + b"\n")


def load_incomplete(kv: KeyValueStore, stored_term: int) -> int | None:
    """Return the last term of which entries may be missing; None if the log is complete.

    A mark without a term gets ``stored_term`` now, before elections raise it. Blocks.
    """
    data = kv.side_read(SIDE_INCOMPLETE)
    if data is None:
        return None
    try:
        return int(json.loads(data)["term"])
    except UNREADABLE:
        mark_incomplete(kv, stored_term)
        return stored_term
