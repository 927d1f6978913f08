"""Repairs an outvoted member: saves its state, and takes the majority's.

Only the state is replaced. The node keeps its log, its term and its vote, so it acknowledges and
votes throughout. It takes a snapshot of an index that it has applied itself, and applies the
entries after that index again. One batch makes the switch, so a crash leaves either state.
"""

import asyncio
import errno
from collections import Counter
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final

from raft.eraftpb import SnapshotMetadata
from raftd.consensus.flush import Threads
from raftd.consensus.health import why_no_leader
from raftd.consensus.loop import RaftLoop
from raftd.consensus.persist import Replica
from raftd.consensus.sync import REPORT_SECONDS
from raftd.consensus.tolerance import DISPUTE_ADVICE, ids_in_prose
from raftd.consensus.unexpected import result_of
from raftd.duties.witnesses import Witnesses
from raftd.failpoints import hit
from raftd.snapshot.files import SnapshotFile, SnapshotStore
from raftd.snapshot.install import Stager
from raftd.snapshot.make import SnapshotMaker
from raftd.storage.data_dir import ensure_folder
from raftd.storage.host_faults import explain
from raftd.storage.kvstore import Batch
from raftd.storage.log_store import LogStore
from raftwire._folders import sync_dir
from raftwire.errors import AdminError, Code, Outcome, in_lines

SAVED_FOLDER: Final = "saved"
"""In the data directory: the states that were replaced although they differed."""

_ATTEMPTS: Final = 3
"""Attempts in a row without progress, for each source. A damaged frame can spoil one."""

_PATIENCE_ELECTIONS: Final = 10
"""Election timeouts without an applied entry after which a repair stops waiting for more."""

AskForState = Callable[[int, int], Awaitable[None]]
"""Has a member send a snapshot of at least an index; raises AdminError if it is not installed."""


@dataclass(frozen=True, slots=True)
class Copy:
    """A staged snapshot with its sources; a `raftd.consensus.persist.StagedSnapshot`."""

    staged: Stager
    sources: Collection[int]
    witnesses: Witnesses

    def install(self, batch: Batch, log_store: LogStore, metadata: SnapshotMetadata) -> None:
        """Replace the state and the log of a member that lags."""
        self.staged.install(batch, log_store, metadata)
        self.witnesses.copied(batch, metadata.index, self.sources, repair=False)

    def obstacle(self, node: RaftLoop, store: LogStore) -> str:
        """Return why `repair` is not possible now; empty if it is."""
        header = self.staged.header
        if node.is_leader:
            return "this node still leads"
        if header.index > node.cluster.applied:
            return f"this node has applied entry {node.cluster.applied} only, not {header.index}"
        if header.index < max(store.first_index() - 1, node.raft.prs.config_index):
            return "the members have changed, or the log was compacted, since the snapshot was made"
        return "" if store.term(header.index) == header.term else "the snapshot is of another log"

    def repair(self, node: RaftLoop, replica: Replica) -> None:
        """Replace the state alone, and apply the entries after the snapshot again."""
        index = self.staged.header.index

        def switch(batch: Batch) -> None:
            self.witnesses.copied(batch, index, self.sources, repair=True)
            self.staged.replace_state(batch, replica.store)

        node.apply_again_after(index, partial(replica.replace_state, switch))


@dataclass(frozen=True, slots=True)
class RepairPlan:
    """What a repair does."""

    outvoted_at: int
    majority: list[int]
    source: int  # 0 if the state has been replaced, and only has to catch up.
    backup: Path | None


def _require_member(node: RaftLoop) -> None:
    if node.cluster.outside:
        reason = why_no_leader(node.cluster.facts())
        raise AdminError(
            Code.PRECONDITION, f"{reason.text}; only a member is repaired", hint=reason.advice
        )


def choose_source(
    node: RaftLoop, witnesses: Witnesses, failed: Collection[int] = ()
) -> tuple[list[int], int]:
    """Return the majority that outvotes this node, and the member to take the state from.

    Args:
        failed: Members that could not make or deliver a snapshot; they come last.
    """
    majority = witnesses.majority()
    if not majority:
        hint = (
            "start the other voters, and see `raftctl verify`; if they are lost, or one has caught"
            " up by a snapshot of another and is not a witness, follow raftctl-repair(1)"
        )
        if older := list(filter(witnesses.is_older, node.cluster.members.voter_ids())):
            upgrade = f"upgrade node {ids_in_prose(older)}: 0.3.0 or earlier is not a witness"
            hint = in_lines(upgrade, f"if that is not enough, {hint}")
        raise AdminError(
            Code.NO_QUORUM,
            f"node {node.id} is outvoted, but the members that it reaches now are not a majority"
            " with one state; nothing was changed",
            hint=hint,
            retryable=False,
        )
    lagging = node.cluster.facts().lagging
    # A follower, if there is one in sync: the leader has more to do.
    return majority, min(
        majority, key=lambda k: (k in failed, k in lagging, k == node.cluster.leader, k)
    )


class Repair:
    """The repair of this node. It goes on if its client leaves.

    Args:
        is_occupied: Returns whether a snapshot is being installed, or the leader's received.
    """

    def __init__(
        self,
        node: RaftLoop,
        replica: Replica,
        witnesses: Witnesses,
        files: SnapshotStore,
        maker: SnapshotMaker,
        threads: Threads,
        is_occupied: Callable[[], bool],
    ) -> None:
        self._node, self._replica, self._store = node, replica, replica.store
        self._witnesses = witnesses
        self._files, self._maker, self._threads = files, maker, threads
        self._task: asyncio.Task[RepairPlan] | None = None
        self._saving: asyncio.Task[None] | None = None
        self.awaits = 0  # The member whose snapshot is awaited; 0: none.
        self.log_needed_from = 0  # The first entry that must be kept meanwhile; 0: none.
        self._is_occupied = is_occupied

    # --- the former state ---------------------------------------------------------------------

    def _backup_path(self) -> Path:
        """Return the file for the present state. A later one replaces only what it continues."""
        standing = self._witnesses.standing
        since = standing.outvoted_at or min(standing.disputes.values(), default=0)
        folder = self._files.directory.with_name(SAVED_FOLDER)
        return folder / f"differs-{since}-after-{standing.copied_at}.raftsnap"

    async def save_if_different(self) -> None:
        """Before the state is replaced, keep it as a backup if another member contradicts it."""
        standing = self._witnesses.standing
        if not (standing.outvoted_at or standing.disputes):
            return
        # A repair and a leader's snapshot may both ask, and the file can be moved only once.
        if self._saving is None or self._saving.done():
            self._saving = asyncio.create_task(self._save(self._backup_path()), name="save")
        await result_of(self._node, self._saving, AdminError)

    async def _intact_snapshot(self) -> SnapshotFile:
        """Return a verified snapshot of the present state. That of an idle node may be old."""
        for _ in range(_ATTEMPTS):
            file = await self._maker.fresh()
            await self._files.remove_if_damaged(file, self._threads.run)
            if self._files.find(file.id):
                return file
        raise OSError(errno.EIO, "its snapshots cannot be read back as they were written")

    async def _save(self, path: Path) -> None:
        def move(file: SnapshotFile) -> None:
            ensure_folder(path.parent)
            file.path.replace(path)
            sync_dir(path.parent)
            sync_dir(path.parent.parent)

        def refusal(error: OSError, hint: str) -> AdminError:
            return AdminError(
                Code.PRECONDITION,
                f"the state of node {self._node.id} cannot be saved as {path}, so it was not"
                f" replaced: {error.strerror}",
                hint=hint,
            )

        try:
            file = await self._intact_snapshot()
        except OSError as error:
            raise refusal(error, explain(error).advice) from None
        try:
            await self._threads.run(partial(move, file))
        except OSError as error:
            raise refusal(
                error,
                f"{path.parent} must be a folder that the node can write to, on the same file"
                f" system as {self._files.directory}",
            ) from None
        hit("repair.saved")
        self._node.log.warning("state saved", file=str(path), applied=file.header.index)

    # --- the command --------------------------------------------------------------------------

    async def plan(self) -> RepairPlan | None:
        """Return what `run` would do; None if this node is sound. AdminError if it cannot."""
        node, witnesses = self._node, self._witnesses
        index = node.cluster.applied

        def is_known() -> bool:
            if witnesses.standing.outvoted_at:
                return bool(witnesses.majority())
            return witnesses.is_compared(index) and not witnesses.differing()

        await node.until(is_known, node.loop.time() + REPORT_SECONDS)
        standing = witnesses.standing
        if standing.outvoted_at or witnesses.differing():
            _require_member(node)
        if standing.repaired_at:
            return RepairPlan(standing.outvoted_at, witnesses.majority(), 0, None)
        if standing.outvoted_at:
            majority, source = choose_source(node, witnesses)
            return RepairPlan(standing.outvoted_at, majority, source, self._backup_path())
        if differing := witnesses.differing():
            raise AdminError(
                Code.PRECONDITION,
                f"the data of node {ids_in_prose(differing)} differs from that of node {node.id},"
                " but no state has a majority; nothing was changed",
                hint=DISPUTE_ADVICE,
            )
        return None

    async def run(self, ask: AskForState) -> RepairPlan | None:
        """Repair this node, or wait for the repair that runs; None if it needs none."""
        plan = None if self._task else await self.plan()
        # Another request may have begun it meanwhile.
        if self._task is None and plan is not None:
            self._task = asyncio.create_task(self._run(plan, ask), name="repair")
            self._task.add_done_callback(self._ended)
        return None if self._task is None else await result_of(self._node, self._task, AdminError)

    def _ended(self, task: "asyncio.Task[RepairPlan]") -> None:
        self._task = None
        if not task.cancelled() and (error := task.exception()) is not None:
            self._node.log.warning("not repaired", reason=str(error))

    async def _run(self, plan: RepairPlan, ask: AskForState) -> RepairPlan:
        node, witnesses = self._node, self._witnesses
        if plan.source:
            await self._after_other_snapshot()
            await self.save_if_different()
            plan = replace(plan, source=await self._take_state(plan, ask))
        await self._while_applying(
            lambda: node.failed or not witnesses.standing.repaired_at, witnesses.ask
        )
        if node.failed:
            raise AdminError(
                Code.SHUTTING_DOWN,
                f"node {node.id} has stopped during its repair",
                hint="its log has the cause; start it again, and repeat the command",
                outcome=Outcome.UNKNOWN,
                retryable=False,
            )
        if witnesses.standing.repaired_at:
            raise AdminError(
                Code.TIMEOUT,
                f"node {node.id} has the majority's state, but has not compared it with another"
                " member yet",
                hint="it serves again as soon as it has; `raftctl health` shows what is missing",
                outcome=Outcome.APPLIED,
                retryable=False,
            )
        if witnesses.standing.outvoted_at:
            raise AdminError(
                Code.OUTVOTED,
                f"node {node.id} took the majority's state, but differs again after later entries",
                hint="the cause is still there: compare its code, its Python and its hardware with"
                " those of the others, correct that, and repeat the command",
                outcome=Outcome.APPLIED,
            )
        return plan

    async def _take_state(self, plan: RepairPlan, ask: AskForState) -> int:
        """Have the state replaced; return the member that was asked last."""
        majority, source = plan.majority, plan.source
        # By source, since each has a file of its own.
        failures: Counter[int] = Counter()
        most_received: Counter[int] = Counter()
        failed: set[int] = set()
        try:
            while True:
                self.awaits, self.log_needed_from = source, self._store.first_index()
                before = self._files.partial_bytes()
                try:
                    await ask(source, self._lowest_useful_index())
                    return source
                except AdminError as error:
                    failures[source] += 1
                    received = self._files.partial_bytes()
                    if received != before and received > most_received[source]:
                        failures[source], most_received[source] = 0, received
                    tries_again = error.retryable
                    if error.code == Code.QUOTA or failures[source] >= _ATTEMPTS:
                        failed.add(source)
                        tries_again = not failed.issuperset(majority)
                    elif tries_again:
                        await asyncio.sleep(self._node.election_timeout)
                    # A file that has arrived is installed without its sender.
                    await self._after_other_snapshot()
                    if self.awaits == 0:
                        return source  # Only the answer was lost.
                    _require_member(self._node)
                    if not tries_again:
                        error.retryable = False
                        raise
                majority, source = choose_source(self._node, self._witnesses, failed)
        finally:
            self.awaits = self.log_needed_from = 0

    async def _after_other_snapshot(self) -> None:
        """Wait until this node would accept a snapshot for the repair."""
        node = self._node
        while self._is_occupied():
            await node.until(lambda: not self._is_occupied(), node.loop.time() + REPORT_SECONDS)

    def _lowest_useful_index(self) -> int:
        """Return the index below which a snapshot cannot repair this node.

        The log must continue it. And the node must not apply again what it has got wrong, also in
        an earlier repair: the same entry would probably go wrong again.
        """
        standing = self._witnesses.standing
        continued = max(self._store.first_index() - 1, self._node.raft.prs.config_index)
        return max(continued, standing.outvoted_at, standing.copied_at + 1)

    async def switch_to(self, copy: Copy, file: SnapshotFile, gives_way: Callable[[], bool]) -> str:
        """Replace the state by the awaited snapshot; return the reason if that is not possible."""
        node = self._node
        await self._while_applying(
            lambda: (
                gives_way() or (not node.is_leader and node.cluster.applied >= file.header.index)
            )
        )
        if obstacle := copy.obstacle(node, self._store):
            return obstacle
        if not self._witnesses.standing.outvoted_at:
            return "this node is not outvoted"
        if not self.awaits:
            return "the repair has been given up"
        # No file of the former state may outlive it: it could be sent to another member.
        self._maker.abandon()
        self._files.remove_all_but(file)
        hit("repair.switch")
        copy.repair(node, self._replica)
        hit("repair.switched")
        self.awaits = self.log_needed_from = 0
        return ""

    async def _while_applying(
        self, done: Callable[[], bool], meanwhile: Callable[[], None] = lambda: None
    ) -> None:
        """Wait until ``done``, for as long as this node makes progress towards its commit index."""
        node = self._node
        patience = max(REPORT_SECONDS, _PATIENCE_ELECTIONS * node.election_timeout)

        def is_done() -> bool:
            meanwhile()
            return done()

        while True:
            before, goal = node.cluster.applied, node.cluster.position().committed
            if await node.until(is_done, node.loop.time() + patience):
                return
            if before >= goal or node.cluster.applied == before:
                return

    def close(self) -> None:
        """Stop; the command can be repeated after the next start."""
        for task in (self._task, self._saving):
            if task is not None:
                task.cancel()
