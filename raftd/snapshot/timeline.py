"""The first start of restored or recovered data: agrees on a timeline, then jumps to it.

Until then the node answers clients, but has no peer links and takes no part in Raft. It polls the
other restored voters with a special handshake, and `raftd.snapshot.agreement` decides. The jump to
the timeline's index is installed like a snapshot.
"""

import asyncio
import os
import random
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final, Protocol

from raft import InvariantViolation, majority
from raft.eraftpb import Snapshot, SnapshotMetadata
from raftd.consensus.loop import RaftLoop
from raftd.consensus.persist import Replica
from raftd.snapshot.agreement import Report, new_timeline, replaces_other_data, step
from raftd.state_machine.applier import Applier
from raftd.storage.identity import SIDE_IDENTITY
from raftd.storage.kvstore import Batch
from raftd.storage.log_store import LogStore
from raftd.storage.timeline import Timeline, TimelineState, put_timeline, save_timeline
from raftd.telemetry.timing import now_ms
from raftd.transport.dial import advice_for, error_in_words
from raftwire.errors import RESTORE_ALL, SORT_OUT, Code, HelloRefused, RemoteError, in_lines
from raftwire.peer import HelloReply

_ASK_SECONDS: Final = 0.05
_RETRY_SECONDS: Final = 0.25
"""Polling intervals for a node that takes part in the agreement, and for one that does not."""

_INSIST_CHANCE: Final = 0.1

_OTHER_DATA: Final = in_lines(
    "restore no other node yet: it may have writes that the backup lacks", SORT_OUT, RESTORE_ALL
)
"""The advice about a voter that has not been restored together with this node."""

_NO_ANSWER: Final = in_lines(
    "start the voters that are down; if a majority was restored from the same file and with the"
    " same options, nothing else is needed",
    _OTHER_DATA,
)


class Network(Protocol):
    """The connections of a restored node."""

    timeline: TimelineState | None
    # For each voter missing from the agreement: the reason, and advice for the operator.
    absent: dict[int, tuple[str, str]]

    async def ask_timeline(self, peer_id: int) -> HelloReply:
        """Ask a voter for its state; raise OSError or RemoteError if it does not answer."""

    def timeline_begun(self, founders: Sequence[tuple[int, int]]) -> None:
        """Connect to the other members."""


@dataclass(frozen=True, slots=True)
class TimelineStart:
    """Moves a store to the start of its timeline; a `raftd.consensus.persist.StagedSnapshot`."""

    applier: Applier
    state: TimelineState

    def install(self, batch: Batch, log_store: LogStore, metadata: SnapshotMetadata) -> None:
        """Put the new positions of the log and of all state machines into ``batch``."""
        log_store.install_snapshot(batch, metadata)
        self.applier.term = metadata.term
        self.applier.skip_positions(metadata.index)
        self.applier.save(batch)
        put_timeline(batch, self.state)


class FirstStart:
    """Begins the timeline of a node whose data is pending. Does nothing on other nodes."""

    def __init__(self, node: RaftLoop, replica: Replica, network: Network) -> None:
        self._node, self._replica, self._network = node, replica, network
        self._store, self._applier = replica.store, replica.applier
        self._reports: dict[int, Report] = {}
        self._report_changed = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        self._voters = sorted(self._store.conf_state.voters)
        state = network.timeline
        node.held = state is not None and not state.begun
        if state is not None and state.timeline is not None and state.begun:
            self._admit_earlier_releases(state.timeline)

    def start(self) -> None:
        """Start the agreement, if the data is pending."""
        if self._node.held and self._network.timeline is not None:
            self._task = asyncio.create_task(self._run(self._network.timeline), name="timeline")

    def close(self) -> None:
        """Stop the agreement. It resumes at the next start."""
        if self._task is not None:
            self._task.cancel()

    async def _run(self, state: TimelineState) -> None:
        node = self._node
        others = [voter for voter in self._voters if voter != node.id]
        for peer_id in others:
            self._network.absent[peer_id] = "it has not answered yet", _NO_ANSWER
        pollers = [asyncio.create_task(self._poll(peer_id)) for peer_id in others]
        try:
            # First apply the log that a recovery left, which needs this program's state machines.
            while self._applier.index < self._store.last_index():
                await node.changed()
            await self._begin(await self._agree(state))
        except Exception as error:
            node.fail(error)
        finally:
            for task in pollers:
                task.cancel()

    async def _poll(self, peer_id: int) -> None:
        """Poll another voter and keep its report up to date."""
        while True:
            try:
                reply = await self._network.ask_timeline(peer_id)
                state = TimelineState.decode(reply.timeline_state)
            except (OSError, RemoteError, ValueError) as error:
                self._reports.pop(peer_id, None)
                differs = isinstance(error, HelloRefused) and error.code == Code.CLUSTER_MISMATCH
                advice = _OTHER_DATA if differs else advice_for(error) or _NO_ANSWER
                self._note_absent(peer_id, error_in_words(error), advice)
                pause = _RETRY_SECONDS
            else:
                self._reports[peer_id] = Report(
                    state, reply.data_made_ms, reply.serving, reply.data_known_ms
                )
                pause = _RETRY_SECONDS if state.begun else _ASK_SECONDS
            self._report_changed.set()
            await asyncio.sleep(pause * random.uniform(0.5, 1.5))  # noqa: S311  (jitter)

    def _note_absent(self, peer_id: int, reason: str, advice: str) -> None:
        if self._network.absent.get(peer_id) != (reason, advice):
            self._network.absent[peer_id] = reason, advice
            self._node.log.warning("peer unreachable", peer=peer_id, reason=reason, advice=advice)

    async def _agree(self, state: TimelineState) -> TimelineState:
        """Run the agreement until a timeline is chosen, and return the final state."""
        node, made_ms = self._node, self._store.identity.created_ms
        while True:
            self._report_changed.clear()
            reports = {**self._reports, node.id: Report(state, made_ms)}
            insist = random.random() < _INSIST_CHANCE  # noqa: S311  (breaks ties)
            after = step(node.id, reports, len(self._voters), self._propose, insist=insist)
            if after.begun:
                return after
            if after != state:
                save_timeline(self._store.kv, after)
                state = self._network.timeline = after
                continue
            self._check_earlier_timelines(made_ms)
            await self._report_changed.wait()

    def _propose(self, founders: Mapping[int, Report]) -> Timeline:
        index, term = self._applier.index, self._node.raft.term
        return new_timeline(os.urandom(16).hex(), index, term, now_ms(), founders)

    def _check_earlier_timelines(self, made_ms: int) -> None:
        """Report peers on an earlier restore's timeline; raise if this node can never join."""
        node_id, replaced = self._node.id, 0
        for peer_id, report in self._reports.items():
            if report.state.begun:
                self._note_absent(
                    peer_id, "it runs the timeline of an earlier restore", _OTHER_DATA
                )
                replaced += report.serving and replaces_other_data(node_id, made_ms, report)
        if replaced >= majority(len(self._voters)):
            raise HelloRefused(
                Code.DATA_LOST,
                f"node {node_id} was restored again, but a majority still serves the earlier"
                " restore, in which this node has voted and acknowledged writes",
                _OTHER_DATA,
            )

    async def _begin(self, state: TimelineState) -> None:
        node, timeline = self._node, state.timeline
        assert timeline is not None
        metadata = SnapshotMetadata(
            conf_state=self._store.conf_state, index=timeline.index, term=timeline.term
        )
        self._replica.staged = TimelineStart(self._applier, state)
        node.raft.become_follower(timeline.term, 0)
        if not node.raft.restore(Snapshot(metadata=metadata)):
            raise InvariantViolation(
                "the timeline begins below the restored data", {"index": timeline.index}
            )
        node.schedule()
        while self._applier.index < timeline.index:
            await node.changed()
        self._store.sync()
        self._admit_earlier_releases(timeline)
        node.log.info("timeline begun", timeline=timeline.id, index=timeline.index)
        node.held = False
        self._network.timeline = state
        self._network.timeline_begun(timeline.founders)

    def _admit_earlier_releases(self, timeline: Timeline) -> None:
        """Undo `raftd.storage.timeline.bar_earlier_releases`. Repeated at start, for crashes."""
        store = self._store
        identity = store.identity.encode()
        if store.last_index() == timeline.index and store.kv.side_read(SIDE_IDENTITY) != identity:
            store.kv.side_write(SIDE_IDENTITY, identity)
