"""``raftctl offline check``: reads all of a node's data, and sets or clears its damage marker."""

from collections.abc import Iterator
from dataclasses import asdict
from pathlib import Path
from typing import Any

from raftd.consensus.side_files import check_side_files
from raftd.offline.backup import verify_file
from raftd.offline.opening import opened, snapshot_files
from raftd.offline.protocol import Arguments, Progress, Result
from raftd.snapshot.format import SnapshotDamaged, SnapshotRefused
from raftd.storage import keys
from raftd.storage.damage import clear_damage, record_damage, recorded_damage
from raftd.storage.kvstore import ColumnFamily, CorruptionError, KeyValueStore
from raftd.storage.log_check import check_log
from raftd.storage.log_store import LogStore

_EPOCHS = (keys.epoch_prefix(0), keys.epoch_prefix(1))


def check(arguments: Arguments) -> Result:
    """Check the database, the snapshots and the other files; CorruptionError if one is damaged."""
    with opened(arguments) as store:
        checked = check_database(arguments, store)
        checked["snapshots"] = _check_snapshots(arguments)
        check_side_files(Path(arguments["data_dir"]))
    return checked


def check_database(arguments: Arguments, store: LogStore) -> dict[str, Any]:
    """Read the whole database and return its statistics.

    Unless ``read_only`` is set, also record or clear the damage marker that blocks a start.
    """
    path, first = Path(arguments["data_dir"]), store.first_index()
    progress = Progress("log entries", store.last_index() + 1 - first)
    found = asdict(check_log(store, lambda index: progress(index - first)))
    problems: list[str] = found.pop("problems")
    checked = {"id": store.identity.node_id, "cluster_id": store.identity.cluster_id.hex(), **found}
    problems += _check_metadata(store.kv)
    problems += _check_records(store.kv, checked)
    stopped = not arguments.get("read_only")
    if problems:
        if stopped:
            record_damage(path, "; ".join(problems))
        raise CorruptionError(f"{path}: {'; '.join(problems)}")
    earlier_damage = recorded_damage(path)
    if earlier_damage and stopped:
        clear_damage(path)
    return {**checked, "damage_cleared": earlier_damage if stopped else ""}


def _check_metadata(kv: KeyValueStore) -> Iterator[str]:
    try:
        for key, sealed in kv.scan(ColumnFamily.META):
            keys.unseal(sealed, f"the record {key.decode(errors='replace')}")
    except CorruptionError as error:
        yield error.what


def _check_records(kv: KeyValueStore, checked: dict[str, Any]) -> Iterator[str]:
    """Read every replicated record, so that RocksDB verifies the checksum of each block."""
    for family, name in ((ColumnFamily.STATE, "state"), (ColumnFamily.SESSIONS, "keys")):
        progress = Progress(f"records of {name}")
        count = size = 0
        try:
            for key, value in kv.scan(family):
                if key[:1] not in _EPOCHS:
                    yield f"the {name}: there is an unknown record, {key[:16].hex()}"
                    break
                count += 1
                size += len(key) + len(value)
                progress(count)
        except CorruptionError as error:
            yield f"the {name}: {error.what}"
        checked[f"{name}_records"], checked[f"{name}_bytes"] = count, size


def _check_snapshots(arguments: Arguments) -> int:
    """Return the number of intact snapshot files; CorruptionError if one is damaged."""
    intact = 0
    problems = []
    for path in snapshot_files(arguments):
        try:
            with open(path, "rb") as stream:
                verify_file(stream)
        except FileNotFoundError:
            continue  # A running node has replaced it by a newer one.
        except SnapshotRefused:
            continue  # Written by a later release; the node does not use it.
        except SnapshotDamaged as error:
            problems.append(f"snapshot {path.name}: {error}")
        except OSError as error:  # That of a read does not name the file.
            raise OSError(error.errno, error.strerror, str(path)) from None
        else:
            intact += 1
    if problems:
        raise CorruptionError(
            f"{arguments['data_dir']}: {'; '.join(problems)}",
            "the database itself is intact; remove the damaged files from snapshots/, the node"
            " makes new ones when it needs them",
        )
    return intact
