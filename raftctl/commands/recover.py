"""``raftctl recover``: makes a new cluster from a survivor after the loss of a majority."""

from __future__ import annotations

import shlex
from pathlib import Path

from raftctl.command import Group, argument, command, option
from raftctl.commands.offline import DATA_DIR
from raftctl.commands.offline_tool import run_offline
from raftctl.files import PRESENT_FILE, new_file, read_text
from raftctl.launch import start_line
from raftctl.options import NODE_ID
from raftctl.output import Styled, format_bytes, format_ids
from raftctl.session import Session

recover = Group(
    "recover",
    """Create a new cluster from a survivor when a majority is permanently lost.

    If enough nodes for a majority can come back, wait for them: recovery may lose writes that only
    the lost nodes had acknowledged. `plan` says whether that is possible. Stop raftd on all
    survivors first. The new cluster has a new id, so the lost nodes cannot rejoin it.
    """,
)


@command("collect", recover, "Steps")
def collect(
    session: Session,
    data_dir: str = DATA_DIR,
    file: str | None = option("--out, -O FILE", "File to write.  [default: standard output]"),
) -> None:
    """Verify a survivor's data and describe it in a file for `plan`."""
    found = run_offline(session, "collect", {"data_dir": data_dir})
    text = found.pop("report")
    if file is None and not session.out.machine:
        session.out.binary(text.encode())
        return
    if file is not None:
        with new_file(Path(file), 0o644) as stream:
            stream.write(text.encode())
    human = (
        f"wrote {file}: node {found['node_id']}, log up to {found['last_index']} of term"
        f" {found['last_term']}, committed up to {found['commit']}, voters"
        f" {format_ids(found['voters'])}"
    )
    session.out.result({**found, "file": file, "report": text}, human)


@command("plan", recover, "Steps")
def plan(
    session: Session,
    reports: tuple[Path, ...] = argument("REPORTS...", PRESENT_FILE),
    file: str | None = option("--out, -O FILE", "File for the plan; `apply` needs it."),
    survivor: int | None = option(
        "--survivor ID",
        "Continue with this survivor, not with the one that has the most data.",
        NODE_ID,
    ),
    force: bool = option(
        "--force",
        "Proceed even if a majority survives, or the chosen survivor lacks data or is outvoted.",
    ),
) -> None:
    """Choose the survivor to continue with, and show what may be lost. Changes nothing.

    REPORTS are the files that `collect` wrote on all survivors. A node without a report counts as
    lost. A survivor that is outvoted is chosen only if all are. If the survivors hold different
    histories, as after a restore of only some nodes, it lists them and leaves the choice to you.
    """
    texts = {str(path): read_text(path) for path in reports}
    found = run_offline(
        session, "plan", {"reports": texts, "survivor": survivor or 0, "force": force}
    )
    text = found.pop("plan")
    if file is not None:
        with new_file(Path(file), 0o644) as stream:
            stream.write(text.encode())
    human: list[str] = [
        Styled(f"- {words}", "red" if words.startswith("MAY BE") else "")
        for words in found["words"]
    ]
    if file is None:
        human.append("next: repeat the command with --out FILE")
    else:
        human.append(f"next, on the host of node {found['node_id']}:")
        human.append(f"  raftctl recover apply {shlex.quote(file)} --data-dir DIR")
    session.out.result({**found, "file": file, "plan": text}, human)


@command("apply", recover, "Steps")
def apply(
    session: Session,
    plan_file: Path = argument("PLAN", PRESENT_FILE),
    data_dir: str = DATA_DIR,
    no_backup: bool = option("--no-backup", "Do not keep a copy of the database."),
) -> None:
    """Turn the data of the chosen survivor into a new cluster of one node.

    A copy of the database is kept beside the data directory. If the command is interrupted, run it
    again.
    """
    text = read_text(plan_file)
    session.confirm("Make this node a new cluster? The other nodes cannot rejoin it.")
    done = run_offline(
        session, "apply", {"plan": text, "data_dir": data_dir, "backup": not no_backup}
    )
    again = " (continued an interrupted attempt)" if done["resumed"] else ""
    human = [f"node {done['id']} is now a cluster of one node, {done['cluster_id']}{again}"]
    if done["emptied"]:
        human.append(f"emptied entries: {format_ids(done['emptied'])}")
    if done["backup"]:
        human.append(f"copy of the previous database: {done['backup']}")
    human += [f"snapshot of the previous cluster: {file}" for file in done["snapshots_kept"]]
    human += ["next:", f"  raftctl recover verify --data-dir {shlex.quote(data_dir)}"]
    session.out.result(done, human)


@command("verify", recover, "Steps")
def verify(session: Session, data_dir: str = DATA_DIR) -> None:
    """Verify the recovered data, and print how to continue."""
    found = run_offline(session, "verify", {"data_dir": data_dir})
    address = found["address"] or "HOST:PORT"
    start = start_line(found["id"], data_dir, {found["id"]: address})
    human = [
        f"node {found['id']} is intact: {found['entries']} entries up to {found['last_index']},"
        f" {format_bytes(found['state_bytes'])} of state, cluster {found['cluster_id']}",
        "next:",
        f"  {start}",
        "then, for each new member, with a new id and a new data directory:",
        f"  raftd --id NEW --join {address} --listen HOST:PORT",
        "  raftctl member add NEW HOST:PORT",
    ]
    session.out.result({**found, "next": start}, human)
