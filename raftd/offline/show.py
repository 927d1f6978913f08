"""``raftctl offline info`` and ``offline log dump``."""

import base64
from collections.abc import Iterator
from dataclasses import asdict
from pathlib import Path
from typing import Any

from raftd.consensus.side_files import check_side_files
from raftd.offline import recover
from raftd.offline.backup import describe_configuration
from raftd.offline.history import history_of
from raftd.offline.opening import NoData, opened, snapshot_files
from raftd.offline.protocol import Arguments, Progress, Result, emit
from raftd.snapshot.files import SnapshotFile, load
from raftd.snapshot.format import SnapshotError
from raftd.state_machine.clock import ClusterClock
from raftd.storage.damage import recorded_damage, refuse_damaged
from raftd.storage.data_dir import bytes_in
from raftd.storage.entry_text import describe
from raftd.storage.kvstore import CorruptionError
from raftd.storage.standing import load_standing
from raftd.storage.timeline import TimelineState, load_timeline


def info(arguments: Arguments) -> Result:
    """Return identity, configuration and positions.

    With ``for_doctor``, return {} if there is no data, and add the damage that prevents a start.
    """
    if not arguments.get("for_doctor"):
        return _info(arguments)
    try:
        return {**_info(arguments), "refusal": _refusal(Path(arguments["data_dir"]))}
    except NoData:
        return {}


def _refusal(directory: Path) -> str:
    try:
        refuse_damaged(directory)
        check_side_files(directory)
    except CorruptionError as error:
        return str(error)
    return ""


def _info(arguments: Arguments) -> Result:
    with opened(arguments) as store:
        identity, hard_state, applied = store.identity, store.hard_state, store.applied
        last = store.last_index()
        plan, directory = recover.recovered(store.kv), Path(arguments["data_dir"])
        clock = ClusterClock(store.kv)
        clock.open(store.load_epoch())
        state, standing = load_timeline(store.kv), load_standing(store, opened_before=0)
        return {
            "cluster_id": identity.cluster_id.hex(),
            "id": identity.node_id,
            "state_machine": identity.state_machine,
            "format": identity.format,
            "created_ms": identity.created_ms,
            "opens": store.opens,
            "term": hard_state.term,
            "vote": hard_state.vote,
            "commit": max(hard_state.commit, applied.index),
            "applied": applied.index,
            "applied_term": applied.term,
            "digest": applied.digest.hex(),
            "log_time_ms": clock.now_ms,
            "first_index": store.first_index(),
            "last_index": last,
            "last_term": store.term(last),
            "config": describe_configuration(store.conf_state),
            "addresses": store.load_addresses(),
            "settings": asdict(store.load_settings()),
            "keys": applied.sessions_next - applied.sessions_oldest,
            "bytes": bytes_in(directory),
            "snapshots": [_snapshot(file) for file in _snapshots(arguments)],
            "timeline": None if state is None else _timeline(state),
            "history": history_of(store).text,
            "outvoted_at": standing.outvoted_at,
            "differs_from": standing.opponents(identity.node_id, store.conf_state),
            "damaged": recorded_damage(directory),
            "recovered_from": None if plan is None else plan.old_cluster_id,
            "recovered_ms": None if plan is None else plan.planned_ms,
        }


def _timeline(state: TimelineState) -> str:
    return state.timeline.id if state.begun and state.timeline is not None else "pending"


def _snapshots(arguments: Arguments) -> Iterator[SnapshotFile]:
    for path in snapshot_files(arguments):
        try:
            yield load(path)
        except SnapshotError, ValueError, FileNotFoundError:
            continue  # `check` reports damage, and a running node deletes old snapshots.


def _snapshot(file: SnapshotFile) -> Result:
    header = file.header
    return {
        "file": str(file.path),
        "bytes": file.size,
        "index": header.index,
        "term": header.term,
        "created_ms": header.created_ms,
    }


def dump_log(arguments: Arguments) -> Result:
    """Emit the entries of a range, one item each."""
    types, raw = arguments["types"], arguments["raw"]
    count = 0
    with opened(arguments) as store:
        end = store.last_index() + 1
        low, high = max(arguments["from"], store.first_index()), min(arguments["to"] or end, end)
        progress = Progress("log entries", high - low)
        for entry, _ in store.iterate(low, high) if low < high else ():
            if arguments.get("progress"):
                progress(entry.index - low)
            shown = describe(entry)
            if types and shown.type not in types:
                continue
            item: dict[str, Any] = {
                "entry": base64.b64encode(shown.SerializeToString()).decode("ascii")
            }
            if raw:
                item["raw"] = {
                    "entry_type": entry.entry_type,
                    "context": entry.context.hex(),
                    "data": entry.data.hex(),
                }
            emit("item", item)
            count += 1
        return {
            "entries": count,
            "first_index": store.first_index(),
            "last_index": store.last_index(),
            "commit": max(store.hard_state.commit, store.applied.index),
            "applied": store.applied.index,
        }
