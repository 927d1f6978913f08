"""Restores a backup of release 0.1a, or one taken between an upgrade and the next election."""

from collections.abc import Callable
from dataclasses import replace

from raftd.legacy.convert import Conversion, Progress
from raftd.legacy.state import InheritedState, upgraded
from raftd.snapshot.format import FAMILIES, SnapshotHeader
from raftd.storage import keys
from raftd.storage.kvstore import ColumnFamily, KeyValueStore


def make_current(
    kv: KeyValueStore,
    header: SnapshotHeader,
    epoch: int,
    report: Callable[[Progress], None] = lambda progress: None,
) -> tuple[SnapshotHeader, int]:
    """Convert the records of any backup to the current format. Blocks.

    Args:
        kv: A new store, into which the backup's records were loaded under ``epoch``.
        report: Called after each step of a conversion.

    Returns:
        The updated header, and the epoch that now holds the records.
    """
    settings, old_time_ms = upgraded(header.settings), header.log_time_ms
    if old_time_ms is not None:
        state = InheritedState(kv, 1 - epoch, header.state_machine, settings, header.applied)
        for progress in Conversion(kv, epoch, old_time_ms, state).steps():
            report(progress)
        _remove(kv, epoch)
        epoch = 1 - epoch
    elif kv.get(ColumnFamily.SESSIONS, keys.epoch_prefix(epoch) + keys.INHERITED) is not None:
        state = InheritedState(kv, epoch, header.state_machine, settings, header.applied)
    else:
        return header, epoch
    state.end()
    return replace(header, applied=state.write(), settings=settings, log_time_ms=None), epoch


def _remove(kv: KeyValueStore, epoch: int) -> None:
    batch = kv.new_batch()
    for family in FAMILIES:
        batch.delete_range(family, *keys.epoch_range(epoch))
    kv.write(batch)
    for family in FAMILIES:
        kv.compact(family, *keys.epoch_range(epoch))
