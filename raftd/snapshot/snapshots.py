"""Coordinates a node's snapshots: creating, sending and receiving them.

The state is durable without snapshots. One is created only when a member needs it, on request, or
periodically if configured.
"""

from collections.abc import Iterable
from functools import partial
from itertools import filterfalse
from pathlib import Path

from raft import SnapshotTemporarilyUnavailable
from raft.eraftpb import Message, MsgSnapshot, Snapshot, member_ids
from raftd.consensus.context import Timer
from raftd.consensus.flush import Threads
from raftd.consensus.log_size import InheritedLog
from raftd.consensus.loop import RaftLoop
from raftd.consensus.persist import Replica
from raftd.consensus.sync import REPORT_SECONDS
from raftd.duties.witnesses import Witnesses
from raftd.snapshot.files import (
    SNAPSHOTS_DIR,
    SnapshotFile,
    SnapshotStore,
    index_of,
    keep_as_former,
)
from raftd.snapshot.log_hold import SILENCE_SECONDS, LogHold
from raftd.snapshot.make import SnapshotMaker
from raftd.snapshot.receive import Receiver, SnapshotSession
from raftd.snapshot.repair import Repair
from raftd.snapshot.send import Dial, Sender
from raftd.storage.host_faults import HostFault, explain
from raftd.storage.unverified import load_unverified, write_unverified
from raftd.telemetry.timing import now_ms
from raftd.transport.inbound import Connection
from raftwire.errors import AdminError, Code, RemoteError
from raftwire.proto.admin_pb2 import SnapshotInfo


class Snapshots:
    """A node's snapshots: `SnapshotMaker`, `Sender`, `Receiver`, `LogHold` and `Repair`."""

    def __init__(
        self,
        node: RaftLoop,
        replica: Replica,
        witnesses: Witnesses,
        dial: Dial,
        threads: Threads,
        inherited: InheritedLog,
        data_dir: Path,
    ) -> None:
        self._node, self._witnesses = node, witnesses
        self._store, self._applier = replica.store, replica.applier
        directory = data_dir / SNAPSHOTS_DIR
        cluster_id = self._store.identity.cluster_id
        self.files = files = SnapshotStore(directory, node.config.snapshot_keep, cluster_id)
        for path in files.damaged:
            node.log.warning("snapshot damaged", file=str(path), reason="it is not offered")
        files.on_damaged, files.on_unreadable = self._on_damaged, self._on_unreadable
        files.on_undeletable = lambda error: node.log.warning(
            "old snapshot not deleted", reason=str(error)
        )
        ahead = [file for file in files.list() if file.header.index > self._applier.index]
        self._unverified = load_unverified(self._store.kv)
        """Ids of files that are not known to be of this node's state."""
        self._add_unverified(*(file.id for file in ahead))
        # They may have outlived a later database. An outvoted node's are the majority's.
        self._found_at_start = frozenset(() if node.cluster.outvoted_at else self._unverified)
        files.is_own = self._is_own
        files.prune()  # A crash may have come first, or the limit is lower now.
        self._maker = SnapshotMaker(node, replica, files, threads)
        self._maker.count_earlier_runs(inherited)
        self._sender = Sender(node, files, witnesses, dial, threads)
        self._hold = LogHold(node.raft, self._sender, self._maker.next_index, node.loop.time)
        self.repair = Repair(
            node, replica, witnesses, files, self._maker, threads, self._is_occupied
        )
        self._receiver = Receiver(
            node,
            replica,
            files,
            witnesses,
            self.repair,
            threads,
            self._add_unverified,
            self._maker.installed,
        )
        self._releases: dict[int, Timer] = {}  # Of the files of interrupted repairs, by member.
        self._requests: dict[int, object] = {}  # Identifies each member's last one for a repair.
        self._served: dict[int, object] = {}  # The last of them that has begun a transfer.
        self.fresh, self.verified = self._maker.fresh, self._maker.verified
        self.send, self.transfers = self._sender.send, self._sender.transfers
        self._store.snapshot_provider = self._provide

    @property
    def is_receiving(self) -> bool:
        """Whether a snapshot is being received or installed."""
        return self._receiver.busy

    def _is_occupied(self) -> bool:
        return self._receiver.is_occupied()

    def consider(self) -> None:
        """Do due housekeeping and start a periodic snapshot. Called after entries are applied."""
        if self._sender.busy and self._node.raft.leader_id not in (0, self._node.id):
            self._sender.forget_all()
        self._receiver.end_obsolete()
        self._receiver.drop_obsolete_parts()
        if self._unverified and not self._receiver.busy:
            self._verify_files()
        self._maker.consider()

    def _on_damaged(self, file: SnapshotFile, reason: str) -> None:
        self._node.log.error("snapshot damaged", file=str(file.path), reason=reason)
        self._maker.lost(file, reason, HostFault.DISK_ERROR)

    def _on_unreadable(self, file: SnapshotFile, error: OSError) -> None:
        reason = error.strerror or str(error)
        self._node.log.error("snapshot unreadable", file=str(file.path), reason=reason)
        self._maker.lost(file, reason, explain(error))

    def _is_own(self, file: SnapshotFile) -> bool:
        """Return whether a file is of this node's state: one that was not installed may not be."""
        digest = self._applier.digests.at(file.header.index)
        if digest is None:
            return file.id not in self._unverified
        return digest == file.header.applied.digest

    def _verify_files(self) -> None:
        """Remove or set aside the files that this node has passed with another state."""
        unverified = set(self._unverified)
        for file in self.files.list():
            if file.id not in unverified or file.header.index > self._applier.index:
                continue
            if self._is_own(file):
                unverified.remove(file.id)
                continue
            try:
                self._dispose_of(file)
            except OSError as error:
                raise OSError(
                    f"{file.path} may hold another state than this node's, and cannot be removed"
                    f" ({error.strerror}); move it out of the data directory, and start the node"
                    " again"
                ) from error
        self._set_unverified(filterfalse(self.files.confirm_gone, unverified))

    def _dispose_of(self, file: SnapshotFile) -> None:
        """Delete a file of another state, or rename it if it may be the last copy."""
        # A crash before its installation leaves a file that the next transfer supersedes.
        is_superseded = file.header.index <= self._witnesses.standing.copied_at
        if file.id in self._found_at_start and not is_superseded:
            kept = keep_as_former(file.path)
            self._node.log.warning("snapshot of lost data kept", file=str(kept))
        else:
            self.files.remove(file)

    def _add_unverified(self, *ids: str) -> None:
        self._set_unverified(self._unverified.union(ids))

    def _set_unverified(self, ids: Iterable[str]) -> None:
        if (unverified := frozenset(ids)) != self._unverified:
            self._unverified = unverified
            write_unverified(self._store.kv, unverified)
        self._applier.keeps_digests_at = tuple(map(index_of, unverified))

    def _provide(self, request_index: int, to: int) -> Snapshot:
        """Return a snapshot for member ``to``, or start creating one if none is suitable."""
        if self._node.cluster.outvoted_at:
            raise SnapshotTemporarilyUnavailable
        at_least = max(request_index, self._store.first_index() - 1)
        file = self._sender.unfinished(to, at_least) or self.files.latest(at_least)
        # A member refuses a snapshot whose configuration does not include it.
        if file is None or to not in member_ids(file.header.conf_state):
            if (failure := self._maker.ask()) is not None:
                self._node.cluster.sync.snapshot_unavailable(to, *failure)
            raise SnapshotTemporarilyUnavailable
        self._node.cluster.sync.snapshot_available(to)
        if not self._witnesses.may_send(file.header.index, to):
            raise SnapshotTemporarilyUnavailable
        return file.message()

    async def compared(self, file: SnapshotFile | None = None) -> SnapshotFile:
        """Wait a moment until a snapshot was compared with the other members' states; return it.

        It is a fresh one if ``file`` is None, or is deleted meanwhile, or is of a state that has
        been replaced. Open it without waiting.
        """
        file = file or await self.fresh()
        deadline = self._node.loop.time() + REPORT_SECONDS
        while True:
            is_compared = partial(self._witnesses.is_compared, file.header.index)
            await self._node.until(is_compared, deadline)
            # Comparisons say nothing about a former state. A failed switch leaves the old index.
            since = min(self._witnesses.standing.copied_at, self._applier.index)
            if file.header.index >= since and self.files.find(file.id):
                return file
            file = await self.fresh()

    async def send_for_repair(self, to: int, at_least: int) -> None:
        """Send an outvoted member the majority's state; AdminError unless it is installed."""
        node = self._node
        request = self._requests[to] = object()
        # An earlier file is of a replaced state, which `confirmed` says nothing about.
        at_least = max(at_least, self._witnesses.standing.copied_at)
        # Only the same file lets an interrupted transfer continue.
        file = self.files.find(self.files.for_repair.get(to, ""))
        if file is None or file.header.index < at_least:
            file = await self.fresh(at_least)
        file = await self.compared(file)
        if self._requests[to] is not request:
            raise AdminError(Code.SNAPSHOT_BUSY, f"node {to} has repeated its request")
        if self._witnesses.confirmed < file.header.index or node.cluster.outvoted_at:
            raise AdminError(
                Code.NO_QUORUM,
                f"no majority confirms the state of node {node.id} at entry {file.header.index}",
                hint="see `raftctl verify`",
            )
        message = Message(msg_type=MsgSnapshot, from_=node.id, to=to, snapshot=file.message())
        self._cancel_release(to)
        self._served[to] = request
        self.files.for_repair[to], reason = file.id, "it was cancelled"
        try:
            reason = await self._sender.transfer(file, message, repair=True)
        except (OSError, RemoteError) as error:
            reason = str(error) or repr(error)
        finally:
            if self._served[to] is request:  # Otherwise a later transfer needs the file.
                at = node.loop.time() + (SILENCE_SECONDS if reason else 0)
                self._releases[to] = node.loop.call_at(at, partial(self._release, to))
        if reason:
            raise AdminError(
                Code.SNAPSHOT_BUSY,
                f"node {to} has not installed the snapshot of node {node.id}: {reason}",
                hint="its state is unchanged; correct that, and repeat the command",
            )
        node.log.info("snapshot sent", to=to, index=file.header.index)

    def _cancel_release(self, to: int) -> None:
        if (timer := self._releases.pop(to, None)) is not None:
            timer.cancel()

    def _release(self, to: int) -> None:
        """Stop keeping the file of a member's repair."""
        if self.files.for_repair.pop(to, None):
            self.files.prune()

    def info(self) -> SnapshotInfo | None:
        """Describe the newest snapshot for clients."""
        file = self.files.latest()
        return None if file is None else info_of(file)

    def session(self, peer_id: int, wire: Connection) -> SnapshotSession:
        """Return the session for a member's incoming snapshot connection."""
        return SnapshotSession(self._receiver, peer_id, wire)

    def tick(self) -> None:
        """Note which members answer, for `needed_from`, and which no longer need their files."""
        self._hold.tick()

    def needed_from(self, near: int) -> int:
        """Return the first entry that a snapshot's receiver needs to reach ``near``; 0 if none."""
        needed = self._hold.needed_from(self._store.first_index(), near)
        own = self.repair.log_needed_from
        # A repair's log may exceed the quota, as its staged copy does, but must not fill the disk.
        if own and self._store.kv.free_bytes() >= self._node.config.min_free_disk:
            return min(own, needed or own)
        return needed

    def wanted_from(self) -> int:
        """Return the first entry to keep because of differing data or its repair; 0 if none."""
        return self.repair.log_needed_from or self._witnesses.log_needed_from()

    def close(self) -> None:
        """Stop making, sending and receiving."""
        self.files.for_repair.clear()  # So that no late release touches the folder.
        for timer in self._releases.values():
            timer.cancel()
        self.repair.close()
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
