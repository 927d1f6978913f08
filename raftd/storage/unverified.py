"""The ids of the snapshot files that are not known to be of this node's state.

A restarted node has no digests below its applied index, so it could not tell them from its own.
The WAL is ordered: a state that is saved after this record does not survive a crash without it.
"""

from collections.abc import Iterable
from typing import Final

from raftd.storage import keys
from raftd.storage.kvstore import ColumnFamily, KeyValueStore

_WHAT: Final = "the record of unverified snapshots"


def load_unverified(kv: KeyValueStore) -> frozenset[str]:
    """Return the stored ids."""
    sealed = kv.get(ColumnFamily.META, keys.UNVERIFIED)
    return frozenset(() if sealed is None else keys.unseal(sealed, _WHAT).decode().split())


def write_unverified(kv: KeyValueStore, ids: Iterable[str]) -> None:
    """Replace the stored ids, without a flush."""
    batch = kv.new_batch()
    batch.put(ColumnFamily.META, keys.UNVERIFIED, keys.seal(" ".join(sorted(ids)).encode()))
    kv.write(batch)
