"""Coordinates a node's snapshots: creating, sending and receiving them.

The state is durable without snapshots. One is created only when a member needs it, on request, or
periodically if configured.
"""

import os
from pathlib import Path

from raft import SnapshotTemporarilyUnavailable
from raft.eraftpb import Snapshot, member_ids
from raftd.consensus.flush import Threads
from raftd.consensus.loop import RaftLoop
from raftd.consensus.persist import Replica
from raftd.snapshot.files import SnapshotFile, SnapshotStore
from raftd.snapshot.log_hold import LogHold
from raftd.snapshot.make import SnapshotMaker
from raftd.snapshot.receive import Receiver, SnapshotSession
from raftd.snapshot.send import Dial, Sender
from raftd.telemetry.timing import now_ms
from raftd.transport.inbound import Connection
from raftwire.proto.admin_pb2 import SnapshotInfo


class Snapshots:
    """A node's snapshots: combines `SnapshotMaker`, `Sender`, `Receiver` and `LogHold`."""

    def __init__(self, node: RaftLoop, replica: Replica, dial: Dial, threads: Threads) -> None:
        self._node = node
        self._store, self._applier = replica.store, replica.applier
        directory = Path(os.path.abspath(node.config.data_dir)) / "snapshots"
        cluster_id = self._store.identity.cluster_id
        self.files = files = SnapshotStore(directory, node.config.snapshot_keep, cluster_id)
        for path in files.damaged:
            node.log.warning("snapshot damaged", file=str(path), reason="it is not offered")
        self._maker = SnapshotMaker(node, replica, files, threads)
        self._sender = Sender(node, files, dial, threads)
        self._hold = LogHold(node.raft, self._sender, self._maker.next_index, node.loop.time)
        self._receiver = Receiver(node, replica, files, threads, self._maker.installed)
        self.fresh, self.send = self._maker.fresh, self._sender.send
        self.transfers = self._sender.transfers
        self._store.snapshot_provider = self._provide

    def consider(self) -> None:
        """Do due housekeeping and start a periodic snapshot. Called after entries are applied."""
        if self._sender.busy and self._node.raft.leader_id not in (0, self._node.id):
            self._sender.forget_all()
        if not self._receiver.busy:
            self.files.drop_obsolete_parts(self._applier.index)
        self._maker.consider()

    def _provide(self, request_index: int, to: int) -> Snapshot:
        """Return a snapshot for member ``to``, or start creating one if none is suitable."""
        at_least = max(request_index, self._store.first_index() - 1)
        file = self._sender.unfinished(to, at_least) or self.files.latest(at_least)
        # A member refuses a snapshot whose configuration does not include it.
        if file is not None and to in member_ids(file.header.conf_state):
            return file.message()
        self._maker.ask()
        raise SnapshotTemporarilyUnavailable

    def info(self) -> SnapshotInfo | None:
        """Describe the newest snapshot for clients."""
        file = self.files.latest()
        return None if file is None else info_of(file)

    def session(self, peer_id: int, wire: Connection) -> SnapshotSession:
        """Return the session for a member's incoming snapshot connection."""
        return SnapshotSession(self._receiver, peer_id, wire)

    def needed_from(self) -> int:
        """Return the first entry that a snapshot's receiver will need; 0 if none."""
        near = self._applier.index - self._node.config.compact_trailing // 2
        return self._hold.needed_from(self._store.first_index(), near)

    def close(self) -> None:
        """Stop making, sending and receiving."""
        self._sender.close()
        self._maker.close()
        self._receiver.close()


def info_of(file: SnapshotFile) -> SnapshotInfo:
    """Convert a snapshot file to the admin protocol's SnapshotInfo."""
    state = file.header.conf_state
    return SnapshotInfo(
        id=file.id,
        index=file.header.index,
        term=file.header.term,
        bytes=file.size,
        age_ms=max(0, now_ms() - file.header.created_ms),
        sha256=file.sha256.hex(),
        voters=sorted(state.voters),
        learners=sorted(state.learners),
    )
