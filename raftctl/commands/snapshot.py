"""``raftctl snapshot``: creates, lists, saves, inspects and restores snapshots."""

from __future__ import annotations

import os
import re
import sys
import time
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO, Final

import click
from click.core import ParameterSource

from raftctl.command import Group, argument, command, option
from raftctl.commands.snapshot_history import check_same_history, read_former
from raftctl.commands.snapshot_size import near_limit
from raftctl.errors import CtlError
from raftctl.files import PRESENT_FILE, new_file
from raftctl.options import ADDRESSES
from raftctl.output import format_bytes, format_ids, format_ms
from raftctl.progress_bar import Bars
from raftctl.session import Session
from raftwire import admin
from raftwire.errors import AdminError, Code
from raftwire.message_json import to_dict

if TYPE_CHECKING:
    from io import BufferedRandom

    from raftwire.proto.admin_pb2 import SnapshotInfo

MAKE_TIMEOUT: Final = 600.0
"""Seconds that making a snapshot may take."""

_ABOVE_MAX: Final = 8 * 10**15
"""Leaves enough numbers below 2^53 for the new timeline."""

_SKEW_MS: Final = 60_000

_UNCONFIRMED: Final = (Code.NO_LEADER, Code.NO_QUORUM, Code.NOT_MEMBER, Code.REMOVED_MEMBER)
"""Errors of a node that cannot confirm that its state is current."""

snapshot = Group(
    "snapshot",
    """Create, list, save, check and restore snapshots.

    A snapshot contains the state at one log index, the idempotency keys and the membership. Nodes
    create snapshots themselves for members that lag far behind; you need them only for backups.
    """,
)


@command("create", snapshot, "On a running node")
def create(session: Session) -> None:
    """Create a snapshot of the node's state and keep it on the node."""
    with Bars(session.out, "snapshot") as bars:
        bars.update(0, 0, 0, "the node is writing the snapshot")
        reply = session.call(admin.snapshot_create(), timeout=MAKE_TIMEOUT)
    made = reply.snapshot
    _warn_of_size(session, made)
    human = (
        f"snapshot {made.id} index={made.index} term={made.term} {format_bytes(made.bytes)}"
        f" in {format_ms(reply.took_ms)}"
    )
    session.out.result(reply, human)


@command("list", snapshot, "On a running node")
def list_(session: Session) -> None:
    """List the snapshots on the node, the newest first."""
    reply = session.call(admin.snapshot_list())
    cells = [
        (
            one.index,
            one.term,
            format_bytes(one.bytes),
            format_ms(one.age_ms),
            format_ids(one.voters),
            format_ids(one.learners),
            one.id,
        )
        for one in reply.snapshots
    ]
    headers = ["INDEX", "TERM", "SIZE", "AGE", "VOTERS", "LEARNERS", "ID"]
    none = "no snapshots: one is created when a member needs it, or by `snapshot create`"
    human = (lambda: session.out.table(headers, cells)) if cells else none
    session.out.result(reply, human, rows="snapshots")


@command("save", snapshot, "On a running node")
def save(
    session: Session,
    file: str = argument("FILE|-"),
    force: bool = option(
        "--force",
        "Replace FILE, unless it is a backup from another history. "
        "Save even an outvoted node's state, but only to a new FILE or to standard output.",
    ),
    discard_history: bool = option(
        "--discard-history", "Replace FILE even if it has data that this cluster has lost."
    ),
    stale: bool = option(
        "--stale", "Save this node's state without a quorum; it may lack acknowledged writes."
    ),
) -> None:
    """Save a new snapshot to FILE; - writes it to standard output.

    The snapshot has every write that was acknowledged before the command. A node that cannot
    confirm this with a majority refuses. The node continues to work. FILE appears when it is
    complete, on disk and verified, and only with --discard-history does it replace a backup from
    another history: of another cluster, or from before this one was restored or started empty.
    """
    out = session.out
    if file == "-":
        if discard_history or out.machine:
            flag = "--discard-history" if discard_history else "the output format"
            out.warn(f"{flag} has no effect on a snapshot on standard output")
        info = _fetch(session, sys.stdout.buffer, stale=stale, outvoted=force)
        sys.stdout.buffer.flush()
        out.note(f"index {info.index}, {info.bytes} bytes, sha256 {info.sha256}")
        return
    path = Path(file)
    if path.exists() and not (force or discard_history):
        message = f"{path} exists already."
        raise CtlError(Code.PRECONDITION, message, hint="use --force to replace it")
    # Read it first: a concurrent backup could legitimately replace it with a later one.
    former = None if discard_history else read_former(path)
    with new_file(path) as stream:
        # A nightly job has --force, and must not put wrong data in the place of a sound backup.
        may_be_wrong = force and not path.exists()
        info = _fetch(session, stream, stale=stale, outvoted=may_be_wrong)
        _compare(stream, info, path.parent)
        # Only now: another host may have saved to the same name meanwhile.
        if (info.outvoted or info.differs_from) and path.exists():
            raise _kept(path, info)
        if former is not None:
            check_same_history(path, former, Path(stream.name), info.timeline)
    quality = f"{'POSSIBLY STALE' if stale else 'current'}, verified"
    if info.outvoted or info.differs_from:
        quality = "OUTVOTED" if info.outvoted else "DIFFERS FROM ANOTHER MEMBER"
    human = (
        f"saved {path}: index={info.index} term={info.term} {format_bytes(info.bytes)},"
        f" {quality} (sha256 {info.sha256[:16]}...)"
    )
    out.result({"file": str(path), **to_dict(info), "stale": stale or info.outvoted}, human)


def _kept(path: Path, info: SnapshotInfo) -> CtlError:
    """Return the refusal to replace a file by a state that may be wrong."""
    others = "the majority" if info.outvoted else f"node {format_ids(info.differs_from)}"
    return CtlError(
        Code.OUTVOTED if info.outvoted else Code.PRECONDITION,
        f"{path} was kept: this node's data differs from that of {others}, and may be wrong.",
        hint="save it to a new file, and see `raftctl verify`",
    )


def _fetch(session: Session, stream: BinaryIO, *, stale: bool, outvoted: bool) -> SnapshotInfo:
    """Write a new snapshot to a stream, verifying the checksums of each chunk and the whole.

    Args:
        outvoted: Take it even if the node is outvoted.
    """
    done = 0
    try:
        with session.client() as client, Bars(session.out, "snapshot") as bars:

            def write(data: bytes) -> None:
                nonlocal done
                stream.write(data)
                done += len(data)
                bars.update(0, done, 0, "bytes received")

            bars.update(0, 0, 0, "the node is writing the snapshot")
            timeout = session.settings.deadline(MAKE_TIMEOUT)
            try:
                info = client.snapshot_save(write, allow_stale=stale, timeout=timeout)
            except AdminError as error:
                if error.code != Code.OUTVOTED or done or not outvoted:
                    raise
                info = client.snapshot_save(write, force=True, timeout=timeout)
    except CtlError as error:
        if error.code == Code.OUTVOTED:
            error.hint = (
                "no backup was made; take it on another node; to keep this node's data for"
                " analysis, give --force and a new file"
            )
        if not stale and not done and error.code in _UNCONFIRMED:
            error.hint = (
                "no backup was made; take it on another node, or when the cluster is healthy;"
                " after a disaster, --stale takes what this node has"
            )
        raise
    if info.outvoted:
        session.out.warn("this node is outvoted: the snapshot is not of the cluster's state")
    elif info.differs_from:
        session.out.warn(
            f"this node's data differs from that of node {format_ids(info.differs_from)}, and may"
            " be wrong; see `raftctl verify`"
        )
    if stale:
        session.out.warn(
            "this snapshot was not confirmed by a majority, and may lack acknowledged"
            f" writes after index {info.index}"
        )
    _warn_of_size(session, info)
    return info


def _warn_of_size(session: Session, info: SnapshotInfo) -> None:
    if text := near_limit(info.bytes):
        session.out.warn(f"{text}: delete keys or keep less history")


def _compare(stream: BufferedRandom, info: SnapshotInfo, folder: Path) -> None:
    """Read a file back from the disk and compare it with what was written."""
    import hashlib

    stream.flush()
    os.fsync(stream.fileno())
    if hasattr(os, "posix_fadvise"):
        # Drop the page cache, or the disk would not be read at all.
        os.posix_fadvise(stream.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    stream.seek(0)
    if hashlib.file_digest(stream, "sha256").hexdigest() != info.sha256:
        raise CtlError(
            Code.CORRUPT,
            f"{folder} returned other data than was written to it.",
            hint="save it to another disk: this one is faulty",
        )


@command("inspect", snapshot, "With files")
def inspect(session: Session, file: Path = argument("FILE", PRESENT_FILE)) -> None:
    """Read a snapshot file, verify it and show its contents; exit 9 if it is damaged."""
    from raftctl.commands.offline_tool import run_offline

    found = run_offline(session, "inspect", {"file": _regular(file)})
    session.out.result(found, lambda: session.out.pairs(_described(found)))


def _regular(file: Path) -> str:
    """Return the absolute path of a snapshot file, which another process will read twice."""
    if not file.is_file():
        message = f"{file} is not a regular file."
        raise CtlError("FILE", message, hint="write the snapshot to a file first")
    return os.path.realpath(file)


def _described(found: Mapping[str, Any]) -> Iterable[tuple[str, object]]:
    config = found["config"]
    yield "format version", found["format_version"]
    yield "cluster", found["cluster_id"]
    yield "state machine", found["state_machine"]
    yield "index", found["index"]
    yield "term", found["term"]
    yield "voters", format_ids(config["voters"])
    yield "learners", format_ids(config["learners"])
    if found["created_ms"]:
        made = time.gmtime(found["created_ms"] / 1000)
        yield "made", time.strftime("%Y-%m-%d %H:%M:%SZ", made)
    yield "size", f"{format_bytes(found['bytes'])}, {found['records']} records"
    yield "sha256", f"{found['sha256']} ok"


@command("restore", snapshot, "With files")
def restore(
    session: Session,
    file: Path = argument("FILE", PRESENT_FILE),
    data_dir: str = option(
        "--data-dir DIR", "The new node's data directory; must be empty or missing.", required=True
    ),
    peers: dict[int, str] = option(
        "--peers ID=HOST:PORT,...",
        "All voters of the new cluster, including this node; the same on each host.",
        ADDRESSES,
        required=True,
    ),
    cluster_id: str | None = option(
        "--new-cluster-id HEX",
        "32 hexadecimal digits. Default: derived from FILE and --peers; random for one voter.",
    ),
    above: int = option(
        "--above N",
        "Continue above this index or revision. Needed only if a clock has been set back since "
        "an earlier restore; the same on each host.",
        click.IntRange(0, _ABOVE_MAX),
        default=0,
    ),
    keep_cluster_id: bool = option(
        "--keep-cluster-id",
        "Keep the cluster id, so that clients cannot tell the two clusters apart.",
    ),
) -> None:
    """Create the data of a node of a new cluster from a snapshot file.

    Run it on each host of the new cluster, with the same FILE and --peers, and the --id of the node
    on that host. When a majority of them has started, they begin a new timeline: indexes, revisions
    and terms continue above all earlier ones, and nodes of other timelines are refused. When root
    runs it, the data belongs to the owner of the directory.
    """
    from raftctl.commands.offline_tool import run_offline
    from raftctl.launch import start_line

    settings = session.settings
    node_id = settings.id
    if node_id is None or settings.sources.get("id") is not ParameterSource.COMMANDLINE:
        raise click.UsageError("give --id N: which node of --peers this data is for")
    if cluster_id is not None and keep_cluster_id:
        raise click.UsageError("give either --new-cluster-id or --keep-cluster-id")
    if cluster_id is not None and not re.fullmatch("[0-9A-Fa-f]{32}", cluster_id):
        raise click.UsageError("a cluster id is 32 hexadecimal digits")
    if node_id not in peers:
        message = f"--peers has no node {node_id}; it must list all voters, including this one"
        raise click.UsageError(message)
    if keep_cluster_id:
        session.confirm("Keep the cluster id? Clients cannot tell two clusters with one id apart.")
    folder = os.path.abspath(data_dir)
    done = run_offline(
        session,
        "restore",
        {
            "file": _regular(file),
            "data_dir": folder,
            "id": node_id,
            "peers": peers,
            "above": above,
            "cluster_id": cluster_id,
            "keep_cluster_id": keep_cluster_id,
        },
    )
    if done["created_ms"] > time.time() * 1000 + _SKEW_MS:
        session.out.warn(
            "the backup is newer than this host's clock. Revisions continue from the"
            " clock: correct it before the node starts."
        )
    start = start_line(node_id, folder, peers)
    others = format_ids(peers.keys() - {node_id})
    human = [
        f"restored node {node_id} in {folder}: index {done['index']}, cluster"
        f" {done['cluster_id']} (was {done['old_cluster_id']})",
    ]
    if len(peers) > 1:
        human += [
            f"if nodes {others} still have data, it may be newer than this backup; to bring back"
            " one member while they serve, replace it instead: raftctl member replace",
            f"next: stop nodes {others}, move their data directories away, restore them on their"
            " hosts, then start all:",
        ]
    else:
        human.append("next:")
    human.append(f"  {start}")
    session.out.result({**done, "next": start}, human)
