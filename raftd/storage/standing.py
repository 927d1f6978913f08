"""What a node knows of the soundness of its state: where it came from, and who contradicts it.

It is one record in the database, so that it changes in the same batch as the state itself.
`raftd.duties.witnesses` keeps it.
"""

from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, replace
from typing import Any, Final

from raft.eraftpb import ConfState, member_ids
from raftd.storage import keys
from raftd.storage.cluster_settings import STANDING_VERSION
from raftd.storage.identity import decode_json, encode_json
from raftd.storage.kvstore import Batch, ColumnFamily
from raftd.storage.log_store import BOOTSTRAP_INDEX, LogStore

ANY_MEMBER: Final = 0
"""The source of a state that an earlier release has stored or sent; it kept no record of that."""

_WHAT: Final = "the record of the comparisons with other members"


@dataclass(frozen=True, slots=True)
class Standing:
    """The standing of a node's state."""

    copied_at: int = 0  # The index of the last snapshot that it installed; 0: none.
    # The members that this snapshot goes back to, until it is known to be right.
    sources: tuple[int, ...] = ()
    outvoted_at: int = 0  # An index at which a majority had another digest; 0: none.
    # After a repair has replaced the state: the index at which it must agree to serve again.
    repaired_at: int = 0
    # The members that differ without a majority on either side, each with the index.
    disputes: Mapping[int, int] = field(default_factory=dict)

    def opponents(self, node_id: int, members: ConfState) -> list[int]:
        """Return the other side of the disputes that are still open.

        Only a member's report ends a stored dispute, and the last member of a cluster gets none.
        """
        return [] if member_ids(members) == {node_id} else sorted(self.disputes)


def load_standing(store: LogStore, *, opened_before: int = 1) -> Standing:
    """Return the standing of a store.

    Args:
        opened_before: How often the caller has counted an opening of the store; 0 or 1.
    """
    sealed = store.kv.get(ColumnFamily.META, keys.STANDING)
    values = {} if sealed is None else decode_json(keys.unseal(sealed, _WHAT), _WHAT)
    # A recovery gives the data another cluster, in which nobody has contradicted it.
    if values.pop("cluster_id", "") != store.identity.cluster_id.hex():
        return _of_unknown_origin(store, Standing())
    kept_up = values.pop("opens") == store.opens - opened_before
    if kept_up or store.identity.format >= STANDING_VERSION:
        return _standing_of(values)
    # An earlier release may have run on this data meanwhile, and installed a snapshot.
    return _of_unknown_origin(store, _standing_of(values))


def standing_in(record: bytes, cluster_id: bytes) -> Standing:
    """Return the standing in an unsealed record, for a store that cannot be opened."""
    values = decode_json(record, _WHAT)
    del values["opens"]
    return _standing_of(values) if values.pop("cluster_id") == cluster_id.hex() else Standing()


def _standing_of(values: dict[str, Any]) -> Standing:
    values["sources"] = tuple(values["sources"])
    values["disputes"] = {int(member): index for member, index in values["disputes"].items()}
    return Standing(**values)


def _of_unknown_origin(store: LogStore, standing: Standing) -> Standing:
    if store.first_index() <= BOOTSTRAP_INDEX + 1:
        return standing  # It has the whole log, so it has applied every entry itself.
    return replace(standing, copied_at=store.first_index() - 1, sources=(ANY_MEMBER,))


def put_standing(batch: Batch, store: LogStore, standing: Standing) -> None:
    """Put the standing of a store into ``batch``."""
    values = asdict(standing) | {
        "disputes": {str(member): index for member, index in standing.disputes.items()},
        "cluster_id": store.identity.cluster_id.hex(),
        "opens": store.opens,
    }
    batch.put(ColumnFamily.META, keys.STANDING, keys.seal(encode_json(values)))


def save_standing(store: LogStore, standing: Standing) -> None:
    """Store the standing durably. Blocks."""
    batch = store.new_batch()
    put_standing(batch, store, standing)
    store.kv.write(batch)
    store.kv.sync()
