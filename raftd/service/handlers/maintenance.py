"""Maintenance requests: outcomes of idempotency keys, snapshots, log compaction."""

import asyncio
import contextlib
import hashlib
import zlib
from collections.abc import AsyncIterator, Iterator
from typing import Final

from google.protobuf.message import Message

from raftd.consensus.health import why_not_serving
from raftd.service.handler import Caller, Handler, seconds_of
from raftd.service.service import HandlerGroup
from raftd.service.watch import require_sound, require_still_sound
from raftd.snapshot.snapshots import info_of
from raftd.state_machine.applier import ApplyOutcome
from raftd.state_machine.hosted import read_refusal
from raftd.storage.log_store import BOOTSTRAP_INDEX
from raftwire.admin import Request
from raftwire.errors import AdminError, Code, Outcome
from raftwire.limits import KIB
from raftwire.proto import admin_pb2 as pb

_CHUNK_BYTES: Final = 256 * KIB

_CONFIRM_ELECTIONS: Final = 10
"""Election timeouts that a backup waits for its read. Its own deadline is for making the file."""


class DataService(HandlerGroup):
    def handlers(self) -> dict[str, Handler]:
        return {
            "outcome": self._outcome,
            "snapshot_create": self._snapshot_create,
            "snapshot_list": self._snapshot_list,
            "snapshot_save": self._snapshot_save,
            "compact": self._compact,
        }

    async def _outcome(self, caller: Caller, request: Request) -> Message:
        await self._service.linearize(request)
        require_sound(self._member)
        applier = self._member.applier
        key = request.outcome.key.encode()
        record = applier.sessions.lookup(key)
        forgotten_index = applier.sessions.forgotten_index(applier.index)
        if record is None:
            state = "expired" if applier.sessions.remains(key) else "not_seen"
            return pb.OutcomeReply(state=state, forgotten_index=forgotten_index)
        refused, result = record.outcome == ApplyOutcome.REFUSED, record.result or b""
        return pb.OutcomeReply(
            state="refused" if refused else "applied",
            index=record.index,
            term=record.term,
            result=read_refusal(result)[0].encode() if refused and result else result,
            forgotten_index=forgotten_index,
        )

    async def _snapshot_create(self, caller: Caller, request: Request) -> Message:
        if not self._view.has_data and why_not_serving(self._view.facts()) is None:
            # With a majority, the first election is waited for. Not by `wait_for_data`: unlike a
            # watch, a snapshot may begin before this node has caught up.
            seconds = min(seconds_of(request), _CONFIRM_ELECTIONS * self._node.election_timeout)
            await self._node.until(lambda: self._view.has_data, self._node.loop.time() + seconds)
        self._require_data("make the snapshot")
        started = self._node.loop.time()
        try:
            async with asyncio.timeout(seconds_of(request)):
                file = await self._member.snapshots.verified()
        except TimeoutError:
            raise AdminError(
                Code.TIMEOUT,
                "the snapshot is being made and not finished yet",
                hint="see `raftctl snapshot list` in a while, or give a longer --timeout",
                outcome=Outcome.UNKNOWN,
            ) from None
        took_ms = int((self._node.loop.time() - started) * 1000)
        return pb.SnapshotCreateReply(snapshot=info_of(file), took_ms=took_ms)

    async def _snapshot_list(self, caller: Caller, request: Request) -> Message:
        return pb.SnapshotListReply(snapshots=map(info_of, self._member.snapshots.files.list()))

    async def _snapshot_save(self, caller: Caller, request: Request) -> AsyncIterator[Message]:
        forced = request.snapshot_save.force
        stale = request.snapshot_save.allow_stale or bool(forced and self._view.outvoted_at)
        if not stale:
            await self._confirm_current(request)
        else:
            self._require_data("take the backup")
        file = await self._member.snapshots.compared()
        info, restored = info_of(file), self._member.peers.timeline
        info.outvoted = bool(self._view.outvoted_at)
        info.differs_from.extend(self._member.witnesses.differing())
        if restored is not None and restored.begun and restored.timeline is not None:
            info.timeline.id, info.timeline.index = restored.timeline.id, restored.timeline.index
            info.timeline.origin, info.timeline.above = restored.origin, restored.above
        digest, times_outvoted = hashlib.sha256(), self._view.times_outvoted
        # Open from here on: it stays readable when a newer one takes its place.
        with self._disk_advice(), self._member.snapshots.files.open(file) as source:
            if not forced:
                require_sound(self._member)
            yield pb.SnapshotSaveReply(snapshot=info, stale=stale)
            offset = 0
            while offset < file.size:
                data = self._member.snapshots.files.read_chunk(file, source, _CHUNK_BYTES)
                yield pb.SnapshotSaveReply(offset=offset, data=data, crc32=zlib.crc32(data))
                offset += len(data)
                digest.update(data)
                await asyncio.sleep(0)
                if not info.outvoted:  # Also after the last chunk, which has not been sent yet.
                    require_still_sound(self._member, times_outvoted)
        if digest.digest() != file.sha256:
            # The client sees it too, and gets a new file at its next attempt.
            self._member.snapshots.files.remove_damaged(file)

    @contextlib.contextmanager
    def _disk_advice(self) -> Iterator[None]:
        """Convert a failure to open or read a snapshot file to an AdminError."""
        try:
            yield
        except OSError as error:
            hint = f"repeat the command, and check the disk of node {self._node.id}"
            raise AdminError(Code.INTERNAL, str(error), hint=hint) from None

    def _require_data(self, action: str) -> None:
        if self._member.applier.index <= BOOTSTRAP_INDEX:
            raise AdminError(
                Code.PRECONDITION,
                f"node {self._node.id} holds no data: it has never taken part in its cluster",
                hint=f"{action} on another node",
            )

    async def _confirm_current(self, request: Request) -> None:
        """Wait until this node has applied every acknowledged write; AdminError if it cannot."""
        seconds = min(seconds_of(request), _CONFIRM_ELECTIONS * self._node.election_timeout)
        try:
            await self._service.linearize(Request(deadline_ms=int(seconds * 1000)))
        except AdminError as error:
            require_sound(self._member)
            raise AdminError(
                error.code,
                f"no backup was made, because it might lack acknowledged writes: {error.message}",
                hint="take it on another node, or when the cluster is healthy; after a disaster, "
                "raftctl snapshot save --stale takes what this node has",
                retryable=False,  # A client would repeat it for as long as a backup may take.
                details=error.details,
            ) from error

    async def _compact(self, caller: Caller, request: Request) -> Message:
        wanted = request.compact
        applied = self._member.applier.index
        last = wanted.to_index or max(0, applied - wanted.keep)
        if last > applied:
            raise AdminError(
                Code.OUT_OF_RANGE,
                f"entry {last} is not applied on node {self._node.id} yet; the last one that is has"
                f" index {applied}",
                hint="give an index up to that one",
                details={"applied": applied},
            )
        if not wanted.force:
            self._spare_followers(last)
        dropped = self._member.compaction.drop_before(last + 1)
        return pb.CompactReply(dropped=dropped, first_index=self._member.store.first_index())

    def _spare_followers(self, last: int) -> None:
        """Refuse to drop entries if an active follower would then need a snapshot."""
        node = self._node
        if not node.is_leader:
            return
        lagging = [
            (progress.matched, peer_id)
            for peer_id, progress in self._view.members.iter()
            if peer_id != node.id
            and progress.matched < last
            # A connected follower counts even if it has been slow to answer for a moment.
            and (progress.recent_active or node.cluster.reachable(peer_id))
        ]
        if lagging:
            matched, peer_id = min(lagging)
            raise AdminError(
                Code.PRECONDITION,
                f"node {peer_id} holds the log up to {matched} only; dropping entries up to {last}"
                " would make it need a snapshot",
                hint=f"compact up to {matched}, wait for it, or insist with --yes",
                details={"slowest": peer_id, "matched": matched},
            )
