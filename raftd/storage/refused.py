"""Marks the data of a first start that another member has refused.

A start without the volume leaves such data beneath the mount point. It looks like that of a first
member that waits for the others, so `--bootstrap never` would open it when the volume is missing
again, and such directories could form an empty cluster.

The data is marked, not deleted: the member that refused may be the one that is wrong, and a third
may have recorded this data already.
"""

from typing import Final

from raftd.storage.identity import KnownData
from raftd.storage.log_store import LogStore

SIDE_REFUSED: Final = "refused"


def is_unused(store: LogStore) -> bool:
    """Return whether this is a first member that has not yet met its cluster."""
    return store.is_new and not KnownData(store.kv).made


def mark_refused(store: LogStore) -> None:
    """Record a refusal, unless the data is in use. Blocks."""
    if is_unused(store) and not _is_marked(store):
        store.kv.side_write(SIDE_REFUSED, b"{}\n")


def is_left_over(store: LogStore) -> bool:
    """Return whether the data was refused, and has not been used since."""
    return _is_marked(store) and is_unused(store)


def forget_refusal(store: LogStore) -> None:
    """Remove the mark from data that has been used since. Blocks."""
    if _is_marked(store) and not is_unused(store):
        store.kv.side_delete(SIDE_REFUSED)


def _is_marked(store: LogStore) -> bool:
    return store.kv.side_read(SIDE_REFUSED) is not None
