"""Applies a recovery plan to a survivor's store; `raftd.offline.recover` explains the steps."""

import shutil
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from pathlib import Path

from raft.eraftpb import ConfState, Entry, HardState
from raftd.offline.recover import Plan, RecoveryRefused, recovered
from raftd.state_machine.interface import POSITIONS_SKIPPED
from raftd.storage import keys
from raftd.storage.bounds import SIDE_BOUNDS, Bounds, save_bounds
from raftd.storage.data_dir import DB_DIR, write_file
from raftd.storage.growth import SIDE_GROWTH
from raftd.storage.identity import (
    MIXED,
    SIDE_IDENTITY,
    Identity,
    IdentityError,
    require_created_together,
    stored_identity,
)
from raftd.storage.incomplete import SIDE_INCOMPLETE
from raftd.storage.kvstore import ColumnFamily, CorruptionError, KeyValueStore, StoreWriteError
from raftd.storage.log_check import check_log
from raftd.storage.log_store import SIDE_RECOVERING, LogStore
from raftd.storage.records import encode_addresses
from raftd.storage.sync_mark import SyncMark
from raftd.storage.timeline import TimelineState, bar_earlier_releases, load_timeline, save_timeline
from raftwire._folders import sync_dir

_LOG = ColumnFamily.LOG
_META = ColumnFamily.META


@dataclass(slots=True)
class Applied:
    """The result of applying a plan."""

    backup: str  # Path of the copy of the original data; empty if none was made.
    emptied: list[int]  # Indexes of the entries that were replaced with empty ones.
    resumed: bool  # Whether an earlier attempt had been interrupted.


def apply(kv: KeyValueStore, plan: Plan, backup: str = "") -> Applied:
    """Turn a survivor's store into that of a one-node cluster. Blocks.

    Safe to interrupt and repeat: every step is idempotent, and no node starts on the store until
    the last step is done. The data is first copied to ``backup``, unless that is empty.
    """
    marker = kv.side_read(SIDE_RECOVERING)
    if marker is not None:
        new = _new_identity(kv, plan)
        store = LogStore.open_for_recovery(kv, new)
        check_interrupted(store, marker, plan)
    elif recovered(kv) == plan:
        timeline = load_timeline(kv)
        if timeline is None or timeline.begun:
            raise RecoveryRefused(
                "this plan was applied already, and the node has run since; nothing was changed"
            )
        return Applied(_if_present(backup), plan.conf_unapplied, resumed=True)
    else:
        store = LogStore.open(kv, read_only=True)
        check_store(store, plan)
        report = check_log(store)
        if report.problems:
            raise RecoveryRefused(f"the store is damaged: {'; '.join(report.problems)}")
        if backup:
            _copy_data_dir(kv, Path(backup))
        new = _new_identity(kv, plan)
        kv.side_write(SIDE_RECOVERING, plan.encode())
    # An earlier release may have been interrupted after it had applied and dropped the log.
    if store.first_index() <= plan.last_index + 1:
        _write_new_cluster(kv, store, new, plan, resumed=marker is not None)
    save_timeline(kv, TimelineState(plan.new_cluster_id))
    # Flush to table files, as when a store is created: the identity must survive loss of the WAL.
    kv.flush()
    position = kv.position()
    bounds = Bounds(
        term=store.hard_state.term,
        commit=store.hard_state.commit,
        opens=store.opens,
        sequence=position.sequence,
        wal=position.wal,
    )
    save_bounds(kv, bounds)
    bar_earlier_releases(kv, new)
    kv.side_delete(SIDE_INCOMPLETE)  # This log is all that the new cluster has.
    kv.side_delete(SIDE_GROWTH)
    kv.side_delete(SIDE_RECOVERING)
    return Applied(_if_present(backup), plan.conf_unapplied, resumed=marker is not None)


def _if_present(backup: str) -> str:
    """Return ``backup`` only if it exists: the first attempt may have run with --no-backup."""
    return backup if backup and Path(backup).exists() else ""


def _copy_data_dir(kv: KeyValueStore, target: Path) -> None:
    """Make ``target`` a data directory from which the node can start as it is now."""
    if target.exists():
        raise RecoveryRefused(f"{target}, where a copy of the data would go, exists: move it away")
    partial = target.with_name(f"{target.name}.partial")
    shutil.rmtree(partial, ignore_errors=True)
    try:
        partial.mkdir(mode=0o700)
        kv.checkpoint(str(partial / DB_DIR))
        # The copy keeps the database's id, so a later mark must not apply to it.
        with closing(SyncMark(partial)) as mark:
            mark.advance(kv.position().sequence)
        for name in (SIDE_BOUNDS, SIDE_IDENTITY, SIDE_INCOMPLETE, SIDE_GROWTH):
            if (data := kv.side_read(name)) is not None:
                write_file(partial, name, data)
        partial.rename(target)
        sync_dir(target.parent)
    except (OSError, StoreWriteError) as error:
        shutil.rmtree(partial, ignore_errors=True)
        raise RecoveryRefused(
            f"the data cannot be copied to {target} ({error.__cause__ or error}); it is unchanged;"
            " copy the directory yourself, then repeat the command with --no-backup"
        ) from error


def check_interrupted(store: LogStore, marker: bytes, plan: Plan) -> None:
    """Raise unless ``marker``, the contents of recovering.json, and the database fit the plan."""
    if Plan.decode(marker, "recovering.json") != plan:
        raise RecoveryRefused(
            "a recovery by another plan was begun here and not finished; finish that one, or"
            " move this directory away and put its copy, *.before-recovery, in its place"
        )
    kv = store.kv
    found = stored_identity(kv)
    cluster = found.cluster_id.hex()
    if found.node_id != plan.node_id or cluster not in (plan.old_cluster_id, plan.new_cluster_id):
        raise IdentityError(
            f"the recovery was begun on node {plan.node_id} of cluster {plan.old_cluster_id}, but"
            f" the database is that of node {found.node_id} of cluster {cluster}; {MIXED}"
        )
    with suppress(CorruptionError):  # A missing or damaged file is written anew.
        file_data = kv.side_read(SIDE_IDENTITY) or b""
        require_created_together(Identity.decode(file_data, "identity.json"), found)
    if cluster == plan.old_cluster_id:
        fits = _is_as_collected(store, plan)
    else:
        timeline = load_timeline(kv)
        has_begun = timeline is not None and timeline.begun and timeline.origin == cluster
        # A recovery adds one entry. That of 0.1a added none, and that of 0.1b skipped indexes.
        added = store.last_index() - plan.last_index
        if store.first_index() > store.last_index() and added >= POSITIONS_SKIPPED:
            added -= POSITIONS_SKIPPED
        fits = not has_begun and added in (0, 1)
    if not fits:
        raise IdentityError(
            "the database is an earlier or later copy of the one on which the recovery was begun;"
            f" {MIXED}"
        )


def _is_as_collected(store: LogStore, plan: Plan) -> bool:
    last, applied = store.last_index(), store.applied
    state = (last, store.term(last), applied.index, applied.digest.hex())
    return state == (plan.last_index, plan.last_term, plan.applied, plan.digest)


def check_store(store: LogStore, plan: Plan) -> None:
    """Raise RecoveryRefused if the store has changed since the plan's report was collected."""
    identity, last = store.identity, store.last_index()
    found = (identity.node_id, identity.cluster_id.hex())
    if found != (plan.node_id, plan.old_cluster_id):
        raise RecoveryRefused(
            f"the plan is for node {plan.node_id} of cluster {plan.old_cluster_id}, this is node"
            f" {found[0]} of cluster {found[1]}"
        )
    if not _is_as_collected(store, plan):
        raise RecoveryRefused(
            f"the data has changed since it was collected: its log ends at entry {last} of term"
            f" {store.term(last)}, the report says {plan.last_index} of term {plan.last_term};"
            " collect and plan again"
        )


def _new_identity(kv: KeyValueStore, plan: Plan) -> Identity:
    return replace(stored_identity(kv), cluster_id=bytes.fromhex(plan.new_cluster_id))


def _write_new_cluster(
    kv: KeyValueStore, store: LogStore, new: Identity, plan: Plan, *, resumed: bool
) -> None:
    batch = store.new_batch()
    emptied = [Entry(index=index, term=store.term(index)) for index in plan.conf_unapplied]
    # An empty entry, as after an election. It also ends the replay in `raftd.legacy`.
    last = Entry(index=plan.last_index + 1, term=plan.last_term + 1)
    for entry in (*emptied, last):
        sealed = keys.seal(entry.SerializeToString(), entry.index)
        batch.put(_LOG, keys.pack_u64(entry.index), sealed)
    hard_state = HardState(
        # Start a new term, so that a vote in the old cluster cannot count in the new one.
        term=max(store.hard_state.term + (0 if resumed else 1), last.term),
        # The node applies the whole log at its first start, when its state machines are loaded.
        commit=last.index,
    )
    conf_state = ConfState(
        voters=[plan.node_id], removed=plan.removed, config_index=store.applied.index
    )
    addresses = {plan.node_id: plan.address} if plan.address else {}
    batch.put(_META, keys.IDENTITY, keys.seal(new.encode()))
    batch.put(_META, keys.ADDRESSES, keys.seal(encode_addresses(addresses)))
    batch.put(_META, keys.RECOVERED, keys.seal(plan.encode()))
    store.set_hard_state(batch, hard_state)
    store.set_conf_state(batch, conf_state)
    kv.write(batch)
