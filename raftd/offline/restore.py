"""``raftctl snapshot restore``: creates the data directory of a new cluster's member from a backup.

Records are copied unchanged and no state machine runs, so the classes of an embedding program are
not needed. The node advances its index and term at its first start; see `raftd.snapshot.timeline`.
"""

import os
from collections.abc import Callable, Mapping
from contextlib import closing
from dataclasses import replace
from typing import BinaryIO

from raft.eraftpb import ConfState
from raftd.legacy.backup import make_current
from raftd.legacy.convert import Progress as ConversionProgress
from raftd.offline.backup import derived_id, describe_file, restore_origin, verify_file
from raftd.offline.protocol import Arguments, Progress, Result, conversion_progress
from raftd.snapshot.files import set_aside
from raftd.snapshot.format import SnapshotHeader, StreamReader
from raftd.snapshot.install import put_records
from raftd.storage.identity import Identity
from raftd.storage.kvstore import KeyValueStore
from raftd.storage.log_store import FIRST_APPLIED, LogStore
from raftd.storage.rocksdb import RocksStore
from raftd.storage.standing import Standing, save_standing
from raftd.storage.timeline import TimelineState, bar_earlier_releases, save_timeline
from raftd.telemetry.timing import now_ms


def run(arguments: Arguments) -> Result:
    """Restore a snapshot file, which is verified before anything is created."""
    node_id: int = arguments["id"]
    peers = {int(node): address for node, address in arguments["peers"].items()}
    with open(arguments["file"], "rb") as stream:
        verified = verify_file(stream)
        header = verified.header
        cluster_id = _cluster_id(header, verified.sha256, peers, arguments)
        identity = Identity(cluster_id, node_id, header.state_machine, now_ms())
        above = arguments.get("above", 0)
        origin = restore_origin(verified.sha256, cluster_id, peers, above)
        stream.seek(0)
        with closing(RocksStore.create(arguments["data_dir"])) as kv:
            set_aside(kv.data_dir, cluster_id, header.index)
            pending = TimelineState(origin, above)
            progress = Progress("bytes restored", verified.size)
            restore(kv, stream, identity, peers, pending, progress, conversion_progress()).close()
    return {
        **describe_file(verified),
        "old_cluster_id": header.cluster_id.hex(),
        "cluster_id": cluster_id.hex(),
        "id": node_id,
        "data_dir": str(arguments["data_dir"]),
        "peers": dict(sorted(peers.items())),
    }


def restore(
    kv: KeyValueStore,
    stream: BinaryIO,
    identity: Identity,
    peers: Mapping[int, str],
    pending: TimelineState,
    progress: Callable[[int], None] = lambda size: None,
    converting: Callable[[ConversionProgress], None] = lambda step: None,
) -> LogStore:
    """Fill an empty store from a snapshot, for one of the voters in ``peers``. Blocks.

    Raises:
        SnapshotDamaged, SnapshotRefused: The file cannot be used; the store stays uninitialized.
    """
    reader = StreamReader(stream)
    header, epoch = reader.header, 1
    for records in reader.chunks():
        put_records(kv, epoch, records)
        progress(reader.size)
    header, epoch = make_current(kv, header, epoch, converting)
    return create_pending(kv, identity, header, epoch, peers, pending)


def create_pending(
    kv: KeyValueStore,
    identity: Identity,
    header: SnapshotHeader,
    epoch: int,
    peers: Mapping[int, str],
    pending: TimelineState,
) -> LogStore:
    """Initialize a voter's store from the records under ``epoch``, with a pending timeline."""
    save_timeline(kv, pending)
    # Data at index 1, term 1 could be mistaken for an unused bootstrap and be recreated.
    term = max(header.term, FIRST_APPLIED.term + 1) if header.index == 1 else header.term
    store = LogStore.create(
        kv,
        identity,
        applied=replace(header.applied, term=term),
        conf_state=ConfState(voters=sorted(peers)),
        addresses={node_id: address for node_id, address in peers.items() if address},
        # A change of the old membership must not continue, even under the old cluster id.
        settings=replace(header.settings, planned_change=""),
        epoch=epoch,
    )
    # Restored members begin equal, so each is a witness of all that follows.
    save_standing(store, Standing())
    bar_earlier_releases(kv, store.identity)
    return store


def _cluster_id(
    header: SnapshotHeader, sha256: bytes, peers: Mapping[int, str], arguments: Arguments
) -> bytes:
    """Return the id of the restored cluster.

    Voters are restored independently but need the same id, so it is derived from the file and the
    peers. Two restores from the same inputs are distinguished by their timelines.
    """
    if arguments["keep_cluster_id"]:
        return header.cluster_id
    if arguments["cluster_id"]:
        return bytes.fromhex(arguments["cluster_id"])
    return derived_id("raftd restored cluster", sha256, peers) if len(peers) > 1 else os.urandom(16)
