"""Work on the data of a node that does not run: look, check, restore, recover.

``python -m raftd.offline VERB`` is what raftctl runs for ``raftctl offline``, ``snapshot inspect``,
``snapshot restore`` and ``recover``: raftctl itself loads no database. The arguments are one JSON
object on standard input. Each line of standard output is a JSON object with one field: ``item``
(one of many), ``progress``, and at last ``result`` or ``error``; the exit status is the error's.
"""

import base64
import hashlib
import json
import os
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from dataclasses import asdict
from pathlib import Path
from typing import Any, Final

from raft.eraftpb import ConfState
from raft.errors import InvariantViolation
from raftd.offline import recover
from raftd.offline.recover import RecoveryRefused
from raftd.snapshot.files import SnapshotFile, load
from raftd.snapshot.format import (
    SnapshotDamaged,
    SnapshotError,
    SnapshotHeader,
    SnapshotRefused,
    StreamReader,
    verify,
)
from raftd.snapshot.install import restore
from raftd.storage import keys
from raftd.storage.data_dir import DirectoryLock, check_data_dir
from raftd.storage.entry_text import describe
from raftd.storage.identity import Identity, IdentityError, NotInitialized, WrongStateMachine
from raftd.storage.kvstore import (
    ColumnFamily,
    CorruptionError,
    DataDirError,
    KeyValueStore,
    LockedError,
    StoreError,
)
from raftd.storage.log_check import check_log
from raftd.storage.log_store import LogStore
from raftd.storage.rocksdb import RocksStore
from raftd.telemetry.timing import now_ms

Arguments = Mapping[str, Any]
Result = Mapping[str, Any]

EXIT_FAILED: Final = 1
EXIT_USAGE: Final = 2
EXIT_PRECONDITION: Final = 4
EXIT_CORRUPT: Final = 9

_PROGRESS_EVERY: Final = 20_000


_ERRORS: Final[tuple[tuple[tuple[type[Exception], ...], str, int], ...]] = (
    ((LockedError,), "LOCKED", EXIT_PRECONDITION),
    ((CorruptionError, SnapshotDamaged, InvariantViolation), "CORRUPT", EXIT_CORRUPT),
    ((NotInitialized, WrongStateMachine), "PRECONDITION", EXIT_PRECONDITION),
    ((RecoveryRefused,), "PRECONDITION", EXIT_PRECONDITION),
    # Its guards say that it has lost something: as bad as a damaged block.
    ((IdentityError,), "CORRUPT", EXIT_CORRUPT),
    ((DataDirError, SnapshotRefused), "PRECONDITION", EXIT_PRECONDITION),
    ((OSError, StoreError, SnapshotError), "INTERNAL", EXIT_FAILED),
    ((KeyError, TypeError, ValueError), "USAGE", EXIT_USAGE),
    ((Exception,), "INTERNAL", EXIT_FAILED),
)


def main(argv: list[str]) -> int:
    """Carry out one verb; return the exit status."""
    os.umask(0o077)
    try:
        arguments = json.load(sys.stdin)
        if "file" in arguments:
            # Opened first: root's backup need not be readable for the user of the data.
            arguments["file"] = os.open(arguments["file"], os.O_RDONLY | os.O_CLOEXEC)
        _become_owner(arguments.get("data_dir"))
        _say("result", VERBS[argv[0]](arguments))
    except BrokenPipeError:
        return EXIT_FAILED
    except Exception as error:
        _, code, status = next(each for each in _ERRORS if isinstance(error, each[0]))
        _say("error", {"code": code, "message": str(error) or type(error).__name__})
        return status
    return 0


def _become_owner(data_dir: str | None) -> None:
    """Let root work as the user that the data belongs to, or the node could not use it later."""
    if data_dir is None or os.geteuid() != 0:
        return
    path = Path(data_dir).absolute()
    found = next(p for p in (path, *path.parents) if p.exists()).stat()
    if found.st_uid != 0:
        os.setgroups([])
        os.setgid(found.st_gid)
        os.setuid(found.st_uid)


def _say(kind: str, value: object) -> None:
    sys.stdout.write(json.dumps({kind: value}) + "\n")
    sys.stdout.flush()


# --- opening ------------------------------------------------------------------------------------


@contextmanager
def _opened(arguments: Arguments) -> Iterator[LogStore]:
    """Open the store for reading; with the lock, unless ``read_only`` asks to look beside raftd."""
    path = Path(arguments["data_dir"])
    if not path.is_dir():
        raise DataDirError(f"there is no directory {path}: is it the right one? is its disk there?")
    with ExitStack() as opened:
        if not arguments.get("read_only"):
            check_data_dir(path)
            if not (path / "identity.json").exists() and not (path / "db").exists():
                # Where there is nothing, nothing is to be left either.
                raise NotInitialized(f"{path} holds no data of a node")
            opened.callback(DirectoryLock(path).release)
        kv = opened.enter_context(
            closing(RocksStore.open_read_only(path, stopped=not arguments.get("read_only")))
        )
        yield LogStore.open(kv, read_only=True)


# --- looking ------------------------------------------------------------------------------------


def _info(arguments: Arguments) -> Result:
    with _opened(arguments) as store:
        identity, hard_state, applied = store.identity, store.hard_state, store.applied
        last = store.last_index()
        plan, directory = recover.recovered(store.kv), Path(arguments["data_dir"])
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
            "first_index": store.first_index(),
            "last_index": last,
            "last_term": store.term(last),
            "config": _configuration(store.conf_state),
            "addresses": store.load_addresses(),
            "settings": asdict(store.load_settings()),
            "keys": applied.sessions_next - applied.sessions_oldest,
            "bytes": sum(f.stat().st_size for f in directory.rglob("*") if f.is_file()),
            "snapshots": [_snapshot(file) for file in _snapshots(arguments)],
            "recovered_from": None if plan is None else plan.old_cluster_id,
            "recovered_ms": None if plan is None else plan.planned_ms,
        }


def _configuration(state: ConfState) -> Result:
    return {
        "index": state.config_index,
        "joint": bool(state.voters_outgoing),
        "voters": sorted(state.voters),
        "learners": sorted(state.learners),
        "voters_outgoing": sorted(state.voters_outgoing),
        "learners_next": sorted(state.learners_next),
        "removed": sorted(state.removed),
    }


def _snapshots(arguments: Arguments) -> Iterator[SnapshotFile]:
    for path in sorted(Path(arguments["data_dir"]).glob("snapshots/*.raftsnap")):
        try:
            yield load(path)
        except (SnapshotError, ValueError):
            continue  # `check` is what tells of damage.


def _snapshot(file: SnapshotFile) -> Result:
    header = file.header
    return {
        "file": str(file.path),
        "bytes": file.size,
        "index": header.index,
        "term": header.term,
        "created_ms": header.created_ms,
    }


def _log_dump(arguments: Arguments) -> Result:
    types, raw = arguments["types"], arguments["raw"]
    count = 0
    with _opened(arguments) as store:
        end = store.last_index() + 1
        low, high = max(arguments["from"], store.first_index()), min(arguments["to"] or end, end)
        for entry, _ in store.iterate(low, high) if low < high else ():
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
            _say("item", item)
            count += 1
        return {
            "entries": count,
            "first_index": store.first_index(),
            "last_index": store.last_index(),
            "commit": max(store.hard_state.commit, store.applied.index),
            "applied": store.applied.index,
        }


# --- checking -----------------------------------------------------------------------------------


def _check(arguments: Arguments) -> Result:
    """Read everything; what is damaged is an error that lists every place."""
    problems: list[str] = []
    checked: dict[str, Any] = {}
    with _opened(arguments) as store:
        last = store.last_index()
        report = check_log(store, lambda index: _say("progress", {"done": index, "total": last}))
        found = asdict(report)
        problems += found.pop("problems")
        identity = store.identity
        checked |= {"id": identity.node_id, "cluster_id": identity.cluster_id.hex(), **found}
        problems += _check_families(store.kv, checked)
    problems += _check_snapshots(arguments, checked)
    if problems:
        raise CorruptionError(f"{arguments['data_dir']}: {'; '.join(problems)}")
    return checked


def _check_families(kv: KeyValueStore, checked: dict[str, Any]) -> Iterator[str]:
    """Read every record of state and keys: RocksDB checks each block it reads."""
    for family, name in ((ColumnFamily.STATE, "state"), (ColumnFamily.SESSIONS, "keys")):
        count = size = 0
        try:
            for key, value in kv.scan(family):
                if key[:1] not in (keys.epoch_prefix(0), keys.epoch_prefix(1)):
                    yield f"the {name} hold a record under {key[:16].hex()}, which means nothing"
                    break
                count += 1
                size += len(key) + len(value)
                if count % _PROGRESS_EVERY == 0:
                    _say("progress", {"done": count, "total": 0, "note": name})
        except CorruptionError as error:
            yield f"the {name}: {error.what}"
        checked[f"{name}_records"], checked[f"{name}_bytes"] = count, size


def _check_snapshots(arguments: Arguments, checked: dict[str, Any]) -> Iterator[str]:
    checked["snapshots"] = 0
    for path in sorted(Path(arguments["data_dir"]).glob("snapshots/*.raftsnap")):
        try:
            verify(path)
        except SnapshotError as error:
            yield f"snapshot {path.name}: {error}"
        else:
            checked["snapshots"] += 1


# --- snapshots ----------------------------------------------------------------------------------


def _inspect(arguments: Arguments) -> Result:
    info = verify(arguments["file"])
    return {"sha256": info.sha256.hex(), "ok": True, **_described(info)}


def _described(info: StreamReader) -> Result:
    header = info.header
    return {
        "cluster_id": header.cluster_id.hex(),
        "state_machine": header.state_machine,
        "index": header.index,
        "term": header.term,
        "digest": header.applied.digest.hex(),
        "config": _configuration(header.conf_state),
        "addresses": dict(sorted(header.addresses.items())),
        "settings": asdict(header.settings),
        "created_ms": header.created_ms,
        "bytes": info.size,
        "records": info.records,
        "state_bytes": info.state_bytes,
    }


def _restore(arguments: Arguments) -> Result:
    """Make a new cluster's member out of a snapshot file, checked whole before anything is made."""
    file: int = arguments["file"]
    node_id: int = arguments["id"]
    peers = {int(node): address for node, address in arguments["peers"].items()}
    info = verify(os.dup(file))
    os.lseek(file, 0, os.SEEK_SET)
    header = info.header
    cluster_id = _new_cluster_id(header, info.sha256, peers, arguments)
    identity = Identity(cluster_id, node_id, header.state_machine, now_ms())
    kv = RocksStore.create(arguments["data_dir"])
    try:
        store = restore(kv, file, identity, ConfState(voters=sorted(peers)), peers)
        problems = check_log(store).problems
        if problems:
            words = f"what was restored is damaged: {'; '.join(problems)}"
            raise CorruptionError(words, "use another snapshot")
        store.close()
    except BaseException:
        kv.close()
        raise
    return {
        **_described(info),
        "old_cluster_id": header.cluster_id.hex(),
        "cluster_id": cluster_id.hex(),
        "id": node_id,
        "data_dir": str(arguments["data_dir"]),
        "peers": dict(sorted(peers.items())),
    }


def _new_cluster_id(
    header: SnapshotHeader, sha256: bytes, peers: Mapping[int, str], arguments: Arguments
) -> bytes:
    """Return the id of the restored cluster, the same wherever it is worked out.

    Each member is restored on its own host: from the same file and the same peers all come to the
    same id without speaking to each other.
    """
    if arguments["keep_cluster_id"]:
        return header.cluster_id
    if arguments["cluster_id"]:
        return bytes.fromhex(arguments["cluster_id"])
    text = "".join(f"{node}={peers[node]}\n" for node in sorted(peers))
    return hashlib.sha256(b"raftd restored cluster\n" + sha256 + text.encode()).digest()[:16]


# --- recovery -----------------------------------------------------------------------------------


def _collect(arguments: Arguments) -> Result:
    with _opened(arguments) as store:
        problems = check_log(store).problems
        if problems:
            raise CorruptionError(
                f"{arguments['data_dir']}: {'; '.join(problems)}",
                "nothing can be recovered from it",
            )
        report = recover.collect(store, now_ms())
    return {"report": report.encode().decode("ascii"), **asdict(report)}


def _plan(arguments: Arguments) -> Result:
    reports = [
        recover.Report.decode(text.encode(), name) for name, text in arguments["reports"].items()
    ]
    chosen, force = arguments["survivor"], arguments["force"]
    plan = recover.make_plan(reports, os.urandom(16), now_ms(), chosen=chosen, force=force)
    return {"plan": plan.encode().decode("ascii"), **asdict(plan)}


def _apply(arguments: Arguments) -> Result:
    plan = recover.Plan.decode(arguments["plan"].encode(), "the plan")
    path = Path(arguments["data_dir"])
    check_data_dir(path)
    backup = ""
    if arguments["backup"]:
        backup = str(path.absolute().with_name(f"{path.absolute().name}.before-recovery"))
        if Path(backup).exists() and not (path / "recovering.json").exists():
            words = f"{backup}, where a copy of the data would go, exists: move it away"
            raise RecoveryRefused(words)
    kv = RocksStore.open(path)
    try:
        done = recover.apply(kv, plan, backup)
    finally:
        kv.close()
    for file in path.glob("snapshots/*"):
        # They are of the old cluster: no member of the new one would accept them.
        file.unlink()
    return {"id": plan.node_id, "cluster_id": plan.new_cluster_id, **asdict(done)}


def _verify(arguments: Arguments) -> Result:
    checked = _check(arguments)
    with _opened(arguments) as store:
        plan = recover.recovered(store.kv)
        state = store.conf_state
        if plan is None:
            raise RecoveryRefused(f"{arguments['data_dir']} has not been recovered")
        whole = (
            store.identity.cluster_id.hex() == plan.new_cluster_id
            and sorted(state.voters) == [plan.node_id]
            and store.last_index() >= plan.last_index
        )
        if not whole:
            raise CorruptionError(
                f"{arguments['data_dir']} is not what the plan made of it: cluster"
                f" {store.identity.cluster_id.hex()}, voters {sorted(state.voters)}, log up to"
                f" {store.last_index()}"
            )
        return {
            **checked,
            "old_cluster_id": plan.old_cluster_id,
            "address": plan.address,
            "removed": plan.removed,
            "others": plan.others,
        }


VERBS: Final[Mapping[str, Callable[[Arguments], Result]]] = {
    "info": _info,
    "log-dump": _log_dump,
    "check": _check,
    "inspect": _inspect,
    "restore": _restore,
    "collect": _collect,
    "plan": _plan,
    "apply": _apply,
    "verify": _verify,
}


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
