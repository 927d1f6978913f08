"""``raftctl offline``: inspects, checks and salvages the data of a stopped node."""

from __future__ import annotations

import binascii
import os
import time
from collections.abc import Iterable, Mapping
from typing import Any

import click

from raftctl.command import Group, argument, command, option
from raftctl.commands.log import DECODERS, ENTRY_TYPES, RANGE, entry_fields, entry_text
from raftctl.commands.offline_tool import run_offline
from raftctl.launch import start_line
from raftctl.output import Rows, Styled, format_bytes, format_ids, format_ms, now
from raftctl.session import Session
from raftwire.proto.admin_pb2 import LogEntry

DATA_DIR = option(
    "--data-dir DIR",
    "The node's data directory.",
    click.Path(file_okay=False),
    required=True,
    callback=lambda _context, _option, given: os.path.abspath(given),
)
READ_ONLY = option(
    "--read-only",
    "Take no lock: for a read-only mount, or while raftd runs; its last writes may be missing.",
)


offline = Group("offline", "Inspect, check and salvage the data directory of a stopped node.")


@command("info", offline)
def info(session: Session, data_dir: str = DATA_DIR, read_only: bool = READ_ONLY) -> None:
    """Show node, cluster, configuration and log positions."""
    found = run_offline(session, "info", {"data_dir": data_dir, "read_only": read_only})
    session.out.result(found, lambda: session.out.pairs(_lines(found)))


def _dispute(found: Mapping[str, Any]) -> str:
    opponents = format_ids(found["differs_from"])
    return f"its data differed from that of node {opponents}, and no majority has decided"


def _lines(found: Mapping[str, Any]) -> Iterable[tuple[str, object]]:
    config = found["config"]
    yield "node", found["id"]
    yield "cluster", found["cluster_id"]
    if found["timeline"]:
        yield "timeline", found["timeline"]
    yield "holds", found["history"]
    if found["outvoted_at"]:
        yield "outvoted", Styled(f"its data differed after entry {found['outvoted_at']}", "red")
    if found["differs_from"]:
        yield "disputed", Styled(_dispute(found), "red")
    yield "state machine", found["state_machine"]
    yield "format", found["format"]
    yield "opened", f"{found['opens']} times"
    yield "term", found["term"]
    yield "vote", found["vote"] or "none"
    yield "log", f"{found['first_index']}..{found['last_index']}, last of term {found['last_term']}"
    yield "commit", found["commit"]
    yield "applied", f"{found['applied']}, hash {found['digest']}"
    joint = f" with {format_ids(config['voters_outgoing'])}" if config["joint"] else ""
    yield "voters", format_ids(config["voters"]) + joint
    yield "learners", format_ids(config["learners"])
    if config["removed"]:
        yield "removed", format_ids(config["removed"])
    yield "addresses", " ".join(f"{k}={v}" for k, v in found["addresses"].items()) or "-"
    yield "idempotency keys", found["keys"]
    yield "size", format_bytes(found["bytes"])
    for one in found["snapshots"]:
        yield "snapshot", f"index {one['index']}, {format_bytes(one['bytes'])}"
    if found["damaged"]:
        yield "damaged", Styled(found["damaged"], "red")
    if found["recovered_from"]:
        age = max(0, time.time() * 1000 - found["recovered_ms"])
        yield "recovered", f"from cluster {found['recovered_from']}, {format_ms(age)} ago"


log = Group("log", "Show the log of a stopped node.")
offline.add(log)


@command("dump", log)
def dump(
    session: Session,
    range_: tuple[int, int] | None = argument("[FROM..TO]", RANGE),
    data_dir: str = DATA_DIR,
    read_only: bool = READ_ONLY,
    types: list[str] = option(
        "--type TYPES", "Only these types, as in raftctl log show.", ENTRY_TYPES, default=()
    ),
    decode: str = option(
        "--decode",
        "How to show the data. auto: as text if it is UTF-8, else as hex.",
        click.Choice(DECODERS),
        default="auto",
    ),
    raw: bool = option("--raw", "Also show the type, context and data of each entry as stored."),
) -> None:
    """Show log entries, all or those from FROM to TO, committed or not."""
    low, high = range_ or (0, 0)
    out = session.out
    rows = Rows()
    if out.machine and session.given("decode"):
        out.warn("--decode has no effect on JSON")

    def item(dumped: Mapping[str, Any]) -> None:
        entry = LogEntry.FromString(binascii.a2b_base64(dumped["entry"]))
        fields = entry_fields(entry)
        if raw:
            fields["raw"] = dumped["raw"]
        if out.format == "json":
            rows.extend([fields])
            return
        out.record(fields, entry_text(out, entry, decode))
        if raw and not out.machine:
            stored = dumped["raw"]
            context, data = stored["context"] or "-", stored["data"] or "-"
            out.line(f"       type {stored['entry_type']} context {context} data {data}", "dim")

    arguments = {
        "data_dir": data_dir,
        "read_only": read_only,
        "from": low,
        "to": high,
        "types": types,
        "raw": raw,
        "progress": out.format == "json",  # The other formats print as they read.
    }
    found = run_offline(session, "log-dump", arguments, item=item)
    if out.format == "json":
        out.result({**found, "entries": rows})


@command("check", offline)
def check(session: Session, data_dir: str = DATA_DIR, read_only: bool = READ_ONLY) -> None:
    """Verify the log, state, idempotency keys and snapshots; exit 9 on damaged or missing data.

    A node whose database was found damaged, by itself or by this command, does not start until this
    command has found the database intact. With --read-only that verdict is not changed.
    """
    found = run_offline(session, "check", {"data_dir": data_dir, "read_only": read_only})
    human = (
        f"node {found['id']} is intact: {found['entries']} entries"
        f" ({found['first_index']}..{found['last_index']}, {format_bytes(found['bytes'])}),"
        f" {found['state_records']} records of state ({format_bytes(found['state_bytes'])}),"
        f" {found['snapshots']} snapshots; checked {now()}"
    )
    cleared = f"the node may start again; cleared the verdict of {found['damage_cleared']}"
    session.out.result(found, [human, cleared] if found["damage_cleared"] else human)


@command("salvage", offline)
def salvage(
    session: Session,
    data_dir: str = DATA_DIR,
    to: str = option(
        "--to DIR",
        "The new data directory; must be empty or missing.",
        click.Path(file_okay=False),
        required=True,
    ),
) -> None:
    """Copy the readable part of damaged data to a new cluster of one node, and list the losses.

    Use it only for the last copy of the data: while the cluster has a majority, replace the member.
    The damaged directory is not changed. The new one needs free space of about twice its size.
    """
    done = run_offline(session, "salvage", {"data_dir": data_dir, "to": os.path.abspath(to)})
    address = done.pop("address") or "HOST:PORT"
    start = start_line(done["id"], done["data_dir"], {done["id"]: address})
    wrong = (
        f"MAY BE WRONG: node {done['id']} was outvoted: after entry {done['outvoted_at']} its data"
        " differed from that of the majority; prefer the data of another member, or a backup"
    )
    disputed = (
        f"MAY BE WRONG: {_dispute(done)}; compare the data before you let clients in; to compare it"
        ' with running members, start it as raftctl-repair(1) says under "Disputes", not as below'
    )
    human = [
        f"salvaged node {done['id']} to {done['data_dir']}: {done['records']} records, the log up"
        f" to index {done['last_index']}, cluster {done['cluster_id']}",
        *(f"repaired: {text}" for text in done["repaired"]),
        *(Styled(f"LOST: {text}", "red") for text in done["lost"]),
        *([Styled(wrong, "red")] if done["outvoted_at"] else []),
        *([Styled(disputed, "red")] if done["differs_from"] else []),
        *(["all that this node had stored was read"] if done["complete"] else []),
        "next:",
        f"  {start}",
    ]
    session.out.result({**done, "next": start}, human)
