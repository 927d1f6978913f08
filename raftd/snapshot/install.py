"""Installs a snapshot atomically: the node always has either its old state or the new one.

STATE and SESSIONS exist in two epochs (``raftd.storage.keys``). A snapshot is first *staged* in the
inactive epoch, which nothing reads. One batch then makes that epoch the active one. The WAL is
ordered, so if that batch survives a crash, so does everything staged before it.
"""

from collections.abc import Iterable
from typing import BinaryIO

from raft.eraftpb import SnapshotMetadata
from raftd.failpoints import hit
from raftd.snapshot.format import FAMILIES, SnapshotHeader, SnapshotRefused, StreamReader
from raftd.storage import keys
from raftd.storage.identity import Identity
from raftd.storage.kvstore import Batch, ColumnFamily, KeyValueStore
from raftd.storage.log_store import LogStore


class Stager:
    """Loads a snapshot into the inactive epoch, one chunk per step, and then installs it.

    The node may keep applying entries to the active epoch meanwhile. A store can have only one
    Stager at a time.

    Args:
        identity: The store's identity. A snapshot of another cluster or state machine is refused.
        epoch: The active epoch.

    Raises:
        SnapshotDamaged, SnapshotRefused: As for StreamReader, or the snapshot is not for this node.
    """

    def __init__(self, kv: KeyValueStore, stream: BinaryIO, identity: Identity, epoch: int) -> None:
        reader = StreamReader(stream)
        self.header = reader.header
        _check_header(self.header, identity)
        clear_stage(kv, epoch)
        self._kv = kv
        self._epoch = 1 - epoch
        self._chunks = reader.chunks()

    def step(self) -> bool:
        """Stage the next chunk; return whether there is more to do."""
        records = next(self._chunks, None)
        if records is not None:
            put_records(self._kv, self._epoch, records)
        hit("snapshot.stage")
        return records is not None

    def install(self, batch: Batch, log_store: LogStore, metadata: SnapshotMetadata) -> None:
        """Add the switch to the staged state to ``batch``; ``Applier.reload`` must follow.

        Call this after the last step. Entries of the same Ready go into the same batch afterwards.
        Nothing may be applied between this call and ``reload``.

        Raises:
            SnapshotRefused: The staged snapshot does not match ``metadata``.
            raft.SnapshotOutOfDate: The node has already applied later entries.
        """
        header = self.header
        if (header.index, header.term) != (metadata.index, metadata.term):
            raise SnapshotRefused(
                f"the staged snapshot is at index {header.index}, term {header.term}; the one to"
                f" install is at index {metadata.index}, term {metadata.term}"
            )
        log_store.install_snapshot(batch, metadata)
        self.replace_state(batch, log_store)

    def replace_state(self, batch: Batch, log_store: LogStore) -> None:
        """Like `install`, but leave the log as it is. It must contain the snapshot's last entry."""
        header = self.header
        for family in FAMILIES:
            batch.delete_range(family, *keys.epoch_range(1 - self._epoch))
        log_store.set_epoch(batch, self._epoch)
        log_store.set_addresses(batch, header.addresses)
        log_store.set_settings(batch, header.settings)
        log_store.set_applied(batch, header.applied, again=True)


def put_records(
    kv: KeyValueStore, epoch: int, records: Iterable[tuple[ColumnFamily, bytes, bytes]]
) -> None:
    """Write the records of a snapshot under ``epoch``."""
    batch, prefix = kv.new_batch(), keys.epoch_prefix(epoch)
    for family, key, value in records:
        batch.put(family, prefix + key, value)
    kv.write(batch)


def clear_stage(kv: KeyValueStore, epoch: int) -> bool:
    """Delete leftovers of an unfinished staging; return whether there were any.

    ``epoch`` is the active epoch, which is not touched.
    """
    stage = keys.epoch_range(1 - epoch)
    found = any(list(kv.scan(family, *stage, limit=1)) for family in FAMILIES)
    if found:
        batch = kv.new_batch()
        for family in FAMILIES:
            batch.delete_range(family, *stage)
        kv.write(batch)
    return found


def _check_header(header: SnapshotHeader, identity: Identity) -> None:
    if header.log_time_ms is not None:
        raise SnapshotRefused(
            "the snapshot has the layout of release 0.1a; upgrade the peer that sent it"
        )
    if header.cluster_id != identity.cluster_id:
        raise SnapshotRefused(
            f"the snapshot is of cluster {header.cluster_id.hex()}, this node belongs to"
            f" {identity.cluster_id.hex()}; check which peer sent it"
        )
    if header.state_machine != identity.state_machine:
        raise SnapshotRefused(
            f"the snapshot is of the state machine {header.state_machine!r}, this node runs"
            f" {identity.state_machine!r}; check which peer sent it"
        )
