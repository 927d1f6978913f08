"""``raftctl offline salvage``: builds a one-node cluster from the readable part of damaged data.

The damaged directory is only read. Every salvaged record has its latest value, unless the result
says otherwise. Like recovered data, the copy applies its log and begins a new timeline at its first
start.
"""

import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Final, TypeVar

from raft.eraftpb import ConfState, Entry, EntryNormal, HardState
from raftd.legacy import layout
from raftd.offline.opening import check_node_id, locked
from raftd.offline.protocol import Arguments, Progress, Result
from raftd.offline.recover import RecoveryRefused
from raftd.offline.restore import create_pending
from raftd.snapshot.format import FAMILIES, SnapshotHeader
from raftd.snapshot.install import put_records
from raftd.state_machine.kv.records import KEY, KEY_END
from raftd.storage import keys
from raftd.storage.bounds import bounds_of, checked_bounds
from raftd.storage.cluster_settings import ClusterSettings
from raftd.storage.data_dir import DB_DIR, bytes_in, exists, read_file, require_link_targets
from raftd.storage.identity import SIDE_IDENTITY, Identity, IdentityError
from raftd.storage.incomplete import SIDE_INCOMPLETE
from raftd.storage.kvstore import (
    NOT_SALVAGEABLE,
    ColumnFamily,
    CorruptionError,
    DataDirError,
    KeyValueStore,
)
from raftd.storage.records import AppliedState, decode_addresses, decode_entry
from raftd.storage.rocksdb import RocksStore
from raftd.storage.rocksdb_salvage import DamagedStore, Hole
from raftd.storage.standing import Standing, standing_in
from raftd.storage.timeline import TimelineState
from raftd.telemetry.timing import now_ms
from raftwire.envelope import CONTROL, pack_origin
from raftwire.limits import MIB
from raftwire.proto.peer_pb2 import ControlCommand, MakeRoom

T = TypeVar("T")

_EPOCH: Final = 1
_BATCH_BYTES: Final = MIB
_RECORD_OVERHEAD: Final = 100
_IDEMPOTENCY: Final = (keys.SESSION_BY_KEY, keys.SESSION_BY_AGE)
_LISTED_KEYS_MAX: Final = 100
"""Maximum number of lost keys listed for one hole."""


def run(arguments: Arguments) -> Result:
    """Copy everything readable to the data directory ``to``, and report what is lost."""
    target = Path(arguments["to"])
    # A failing disk is often mounted read-only. It cannot be locked, but no node can run on it.
    read_only = not os.access(arguments["data_dir"], os.W_OK)
    with locked({**arguments, "read_only": read_only}) as source:
        if Path(os.path.realpath(target)).is_relative_to(os.path.realpath(source)):
            raise DataDirError(f"--to {target} is the damaged directory, or lies in it")
        require_link_targets(source)
        if not exists(source / DB_DIR):
            raise CorruptionError(f"{source / DB_DIR} is gone", NOT_SALVAGEABLE)
        size = bytes_in(source / DB_DIR)
        with (
            closing(RocksStore.create(target)) as kv,
            _work_dir(kv.data_dir) as work,
            closing(DamagedStore(source, work, Progress("bytes copied", size))) as damaged,
        ):
            salvage = _Salvage(source, damaged)
            check_node_id(arguments, salvage.identity.node_id)
            return {**salvage.copy_to(kv), "data_dir": str(target)}


@contextmanager
def _work_dir(target: Path) -> Iterator[Path]:
    """Provide an empty folder for the copy, replacing the one that a killed attempt left."""
    work = target / "salvage.tmp"
    shutil.rmtree(work, ignore_errors=True)
    work.mkdir(mode=0o700)
    try:
        yield work
    finally:
        shutil.rmtree(work, ignore_errors=True)


class _Salvage:
    """Copies the records of a damaged store to a new one."""

    def __init__(self, source: Path, damaged: DamagedStore) -> None:
        self._source = source
        self._damaged = damaged
        self._lost = [
            f"the file {DB_DIR}/{name}, which the disk cannot open; if it can be rescued, salvage"
            " again to another directory"
            for name in damaged.left_out
        ]
        self._lost += damaged.lost
        self._records = 0
        self.identity = self._read_identity(source)

    def _read_identity(self, source: Path) -> Identity:
        side = source / f"{SIDE_IDENTITY}.json"
        found = self._meta(keys.IDENTITY, lambda data: Identity.decode(data, "the identity"))
        if found is None and not side.exists():
            raise CorruptionError(f"{source} does not say whose data it is", NOT_SALVAGEABLE)
        return found or Identity.decode(read_file(side), side.name)

    def _meta(self, key: bytes, decode: Callable[[bytes], T]) -> T | None:
        """Return a record of the node's metadata; None if it is lost."""
        try:
            sealed = self._damaged.get(ColumnFamily.META, key)
            return None if sealed is None else decode(keys.unseal(sealed, key.decode()))
        except CorruptionError:
            return None

    def copy_to(self, kv: KeyValueStore) -> Result:
        """Make ``kv`` the store of a new cluster with this node as its only voter."""
        if self._meta(keys.APPLIED, len) == layout.APPLIED.size:
            raise RecoveryRefused(
                f"the data is of release {layout.RELEASE}, which this command cannot salvage"
            )
        known = self._meta(keys.APPLIED, AppliedState.decode)
        self._copy_state(kv)
        header = self._header(kv, known)
        last_index, term = header.index, header.term
        if known is not None:
            last_index, term = self._copy_log(kv, known)
        if self._damaged.holes or self._damaged.lost:
            # In a new term, or `raftd.legacy` could take it for an entry of release 0.1a.
            _put_entry(kv, _forget_history(last_index + 1, term + 1))
        node_id = self.identity.node_id
        identity = replace(self.identity, cluster_id=os.urandom(16), created_ms=now_ms())
        address = header.addresses.get(node_id, "")
        pending = TimelineState(identity.cluster_id.hex())
        create_pending(kv, identity, header, _EPOCH, {node_id: address}, pending)
        found = self._meta(keys.STANDING, lambda one: standing_in(one, self.identity.cluster_id))
        standing = found or Standing()
        members = self._meta(keys.CONF_STATE, ConfState.FromString) or ConfState()
        return {
            "id": node_id,
            "cluster_id": identity.cluster_id.hex(),
            "old_cluster_id": self.identity.cluster_id.hex(),
            "address": address,
            "last_index": last_index,
            "records": self._records,
            "complete": not self._lost,
            "lost": self._lost,
            "repaired": self._damaged.repaired,
            "outvoted_at": standing.outvoted_at,
            "differs_from": standing.opponents(node_id, members),
        }

    def _copy_state(self, kv: KeyValueStore) -> None:
        epoch = self._meta(keys.EPOCH, int.from_bytes)
        if epoch is None:
            # Use the epoch that has records. The other is empty unless a snapshot was being staged.
            first = self._damaged.scan(ColumnFamily.SESSIONS, *keys.epoch_range(1))
            second = self._damaged.scan(ColumnFamily.STATE, *keys.epoch_range(1))
            epoch = int(any(first) or any(second))
            self._damaged.holes.clear()
        progress = Progress("records copied")
        chunk: list[tuple[ColumnFamily, bytes, bytes]] = []
        size = 0
        for family in FAMILIES:
            for key, value in self._damaged.scan(family, *keys.epoch_range(epoch)):
                chunk.append((family, key[1:], value))
                size += len(key) + len(value) + _RECORD_OVERHEAD
                self._records += 1
                if size >= _BATCH_BYTES:
                    put_records(kv, _EPOCH, chunk)
                    chunk, size = [], 0
                    progress(self._records)
        put_records(kv, _EPOCH, chunk)
        machine = self.identity.state_machine
        self._lost += [text for hole in self._damaged.holes for text in _describe(hole, machine)]

    def _header(self, kv: KeyValueStore, applied: AppliedState | None) -> SnapshotHeader:
        """Return the position and the settings of the copied records."""
        settings = self._meta(keys.SETTINGS, ClusterSettings.decode)
        if settings is None:
            self._lost.append("the cluster's settings; the node's options set them again")
            settings = ClusterSettings(cluster_version=self.identity.format)
        table_is_intact = applied is not None and not self._damaged.lost
        if applied is None:
            self._lost.append(
                "the position of the state in the log, and so the last writes that were only in the"
                " log: up to 512 of them"
            )
            applied = AppliedState(index=2, term=2)
        if not table_is_intact or any(map(_has_idempotency_keys, self._damaged.holes)):
            # The table could not expire its oldest keys if some of its records were missing.
            self._lost.append("all idempotency keys: a repeated write is applied again")
            _delete_idempotency_keys(kv)
            applied = AppliedState(applied.index, applied.term, applied.digest, 0, 0, applied.index)
        return SnapshotHeader(
            cluster_id=self.identity.cluster_id,
            state_machine=self.identity.state_machine,
            conf_state=ConfState(),
            addresses=self._meta(keys.ADDRESSES, decode_addresses) or {},
            applied=applied,
            settings=settings,
        )

    def _copy_log(self, kv: KeyValueStore, applied: AppliedState) -> tuple[int, int]:
        """Copy the entries after the state, up to the first lost one; return the last position."""
        index, term, cut = applied.index, applied.term, self._damaged.wal_is_cut
        try:
            while sealed := self._damaged.get(ColumnFamily.LOG, keys.pack_u64(index + 1)):
                entry = decode_entry(index + 1, sealed)
                index, term = entry.index, entry.term
                # A change of the old membership means nothing in the new cluster.
                normal = entry.entry_type == EntryNormal
                _put_entry(kv, entry if normal else Entry(index=index, term=term))
        except CorruptionError:
            cut = True
        hard_state = self._meta(keys.HARD_STATE, HardState.FromString) or HardState()
        if cut or hard_state.commit > index or self._may_be_behind(hard_state, applied):
            self._lost.append(f"all writes after log index {index}")
        return index, term

    def _may_be_behind(self, hard_state: HardState, applied: AppliedState) -> bool:
        """Return whether a start would doubt that the store has all that it had acknowledged."""
        opens = self._meta(keys.OPENS, int.from_bytes) or 0
        position = self._damaged.expected.recorded  # `DamagedStore` has checked the WAL.
        found = bounds_of(hard_state, applied.index, opens, position)
        try:
            checked_bounds(self._damaged.read_bounds(), found)
        except IdentityError, CorruptionError:
            return True
        return exists(self._source / f"{SIDE_INCOMPLETE}.json")


def _put_entry(kv: KeyValueStore, entry: Entry) -> None:
    batch = kv.new_batch()
    sealed = keys.seal(entry.SerializeToString(), entry.index)
    batch.put(ColumnFamily.LOG, keys.pack_u64(entry.index), sealed)
    kv.write(batch)


def _forget_history(index: int, term: int) -> Entry:
    """Return an entry that drops the watch history, which may have gaps or mention lost keys."""
    data = ControlCommand(make_room=MakeRoom()).SerializeToString()
    return Entry(index=index, term=term, context=pack_origin(CONTROL, 0, 0, 0), data=data)


def _delete_idempotency_keys(kv: KeyValueStore) -> None:
    batch, prefix = kv.new_batch(), keys.epoch_prefix(_EPOCH)
    for kind in _IDEMPOTENCY:
        batch.delete_range(ColumnFamily.SESSIONS, prefix + kind, prefix + _successor(kind))
    kv.write(batch)


def _has_idempotency_keys(hole: Hole) -> bool:
    return hole.family is ColumnFamily.SESSIONS and any(
        _overlap(hole, kind, _successor(kind)) is not None for kind in _IDEMPOTENCY
    )


def _successor(kind: bytes) -> bytes:
    return bytes([kind[0] + 1])


def _overlap(hole: Hole, start: bytes, end: bytes) -> tuple[bytes, bytes] | None:
    """Intersect a hole with ``[start, end)``; return its bounds without the prefix ``start``.

    An empty bound means unbounded. None means that they do not overlap.
    """
    after, before = hole.after[1:], None if hole.before is None else hole.before[1:]
    if after >= end or (before is not None and before <= start):
        return None
    return (
        after.removeprefix(start) if after > start else b"",
        before.removeprefix(start) if before is not None and before < end else b"",
    )


def _describe(hole: Hole, machine: str) -> Iterator[str]:
    """Describe the records lost in a hole: ``kv`` keys by name, others by their stored keys."""
    in_state = hole.family is ColumnFamily.STATE
    prefix = b"" if in_state else keys.MACHINE_RECORDS + b"kv\x00"
    start, end = prefix + KEY, prefix + KEY_END
    bounds = _overlap(hole, start, end) if in_state == (machine == "kv") else None
    if bounds is not None:
        yield f"keys of kv {_between(*bounds)}, unless the new node has them"
        names = [key[1:].removeprefix(start) for key in hole.named if start <= key[1:] < end]
        yield from (f"the key {_quoted(name)}" for name in names[:_LISTED_KEYS_MAX])
        if len(names) > _LISTED_KEYS_MAX:
            yield f"{len(names) - _LISTED_KEYS_MAX} more keys in that range"
    if bounds is None or not all(bounds):
        owner = f"the state machine {machine!r}" if in_state else "named state machines and raftd"
        yield f"records of {owner} {_between(hole.after[1:], (hole.before or b'')[1:])}"


def _between(after: bytes, before: bytes) -> str:
    low = f"after {_quoted(after)}" if after else "from the first"
    high = f"before {_quoted(before)}" if before else "to the last"
    return f"{low} and {high}" if after and before else f"{low} {high}"


def _quoted(key: bytes) -> str:
    return repr(key).removeprefix("b")
