"""The four steps of ``raftctl recover``; `raftd.offline.recover` explains them."""

import json
import os
from dataclasses import asdict
from pathlib import Path
from typing import TypeVar

from raftd.legacy.directory import open_store_blocking
from raftd.legacy.switch import prepare
from raftd.offline import recover, recover_apply
from raftd.offline.check import check, check_database
from raftd.offline.opening import check_node_id, opened
from raftd.offline.protocol import Arguments, Result, conversion_progress
from raftd.offline.recover import Plan, RecoveryRefused, Report
from raftd.snapshot.files import set_aside_all
from raftd.storage.data_dir import check_data_dir
from raftd.storage.kvstore import UNREADABLE, CorruptionError
from raftd.storage.log_store import SIDE_RECOVERING, LogStore
from raftd.telemetry.timing import now_ms
from raftwire.errors import SALVAGE, in_lines

D = TypeVar("D", Report, Plan)


def collect(arguments: Arguments) -> Result:
    """Check a survivor's data and describe it."""
    with opened(arguments) as store:
        try:
            check_database(arguments, store)
        except CorruptionError as error:
            advice = in_lines("keep this directory, and recover from another survivor", SALVAGE)
            raise CorruptionError(error.what, advice) from error
        report = recover.collect(store, now_ms())
    return {"report": report.encode().decode("ascii"), **asdict(report)}


def plan(arguments: Arguments) -> Result:
    """Choose the survivor that continues."""
    reports = [
        _read(Report, text, name, "report", "collect")
        for name, text in arguments["reports"].items()
    ]
    chosen, force = arguments["survivor"], arguments["force"]
    files = {one.node_id: name for one, name in zip(reports, arguments["reports"], strict=True)}
    made = recover.make_plan(
        reports, os.urandom(16), now_ms(), chosen=chosen, force=force, files=files
    )
    return {"plan": made.encode().decode("ascii"), **asdict(made)}


def _read(kind: type[D], text: str, name: str, noun: str, step: str) -> D:
    """Decode the file of an earlier step. Errors make clear that the node's data is unaffected."""
    advice = f"the node's data is not affected; run `raftctl recover {step} --out FILE` again"
    if not text.strip():
        raise RecoveryRefused(f"{name} is empty, so it is not a {noun}; {advice}")
    try:
        values = json.loads(text)
        # With --json, the step prints the document inside its reply.
        text = values.get("data", values).get(noun, text)
        return kind.decode(text.encode(), name)
    except UNREADABLE as error:
        raise CorruptionError(f"{name} is not a complete {noun} ({error})", advice) from error
    except CorruptionError as error:
        raise CorruptionError(error.what, advice) from error


def apply(arguments: Arguments) -> Result:
    """Turn the survivor's data into a cluster of one."""
    plan = _read(Plan, arguments["plan"], "the plan", "plan", "plan")
    check_node_id(arguments, plan.node_id)
    path = Path(arguments["data_dir"])
    prepare(path)
    check_data_dir(path)
    backup = ""
    if arguments["backup"]:
        backup = str(path.absolute().with_name(f"{path.absolute().name}.before-recovery"))

    def check_before_migration(store: LogStore) -> None:
        if (marker := store.kv.side_read(SIDE_RECOVERING)) is None:
            recover_apply.check_store(store, plan)
        else:
            recover_apply.check_interrupted(store, marker, plan)

    kv = open_store_blocking(path, check_before_migration, conversion_progress())
    try:
        done = recover_apply.apply(kv, plan, backup)
    finally:
        kv.close()
    # The new cluster would refuse snapshots of the old one. But one may have later writes than the
    # survivor, or the right state where its own is wrong, and the backup has the database only.
    kept = set_aside_all(kv.data_dir, bytes.fromhex(plan.old_cluster_id))
    return {
        "id": plan.node_id,
        "cluster_id": plan.new_cluster_id,
        "snapshots_kept": list(map(str, kept)),
        **asdict(done),
    }


def verify(arguments: Arguments) -> Result:
    """Check that the data is intact and matches the plan."""
    checked = check(arguments)
    with opened(arguments) as store:
        plan = recover.recovered(store.kv)
        state = store.conf_state
        if plan is None:
            raise RecoveryRefused(f"{arguments['data_dir']} has not been recovered")
        matches_plan = (
            store.identity.cluster_id.hex() == plan.new_cluster_id
            and sorted(state.voters) == [plan.node_id]
            and store.last_index() >= plan.last_index
        )
        if not matches_plan:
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
