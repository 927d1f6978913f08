"""``raftctl verify``: compares the state of all members."""

from __future__ import annotations

from raftctl.command import command
from raftctl.errors import CtlError
from raftctl.output import Styled, format_ids
from raftctl.session import Session
from raftwire import admin
from raftwire.errors import ONLY_COPY, Code, in_lines
from raftwire.message_json import to_dict
from raftwire.proto.admin_pb2 import VerifyReply


@command("verify")
def verify(session: Session) -> None:
    """Compare a hash of everything that each member has applied, including the results.

    The command appends an entry, and each member reports its hash at that entry. Exit code 9:
    members differ; one that a majority outvotes needs `raftctl repair`. 7: a member did not answer.
    """
    reply = session.call(admin.verify(), timeout=30.0)
    outvoted = [row.id for row in reply.rows if row.outvoted]
    unanswered = [row for row in reply.rows if not row.hash]
    if any(row.hash and not (row.agrees or row.outvoted) for row in reply.rows):
        groups = [[row.id for row in reply.rows if row.hash == one] for one in _hashes(reply)]
        absent = format_ids(row.id for row in unanswered)
        raise _failed(
            reply,
            Code.CORRUPT,
            f"the members differ at entry {reply.index}, and no majority of them agrees; equal "
            f"among themselves: {'; '.join(map(format_ids, groups))}. A state that was copied by a "
            "snapshot counts only once.",
            "replace and delete nothing yet, since it is not known which is right; "
            + (f"start node {absent}, which may decide it; otherwise " if unanswered else "")
            + "save a backup on each member, and follow raftctl-repair(1)",
        )
    repair = (
        f"find out why it differs; {ONLY_COPY}; otherwise, on node {format_ids(outvoted)}: raftctl"
        " repair"
    )
    if serving := [row.id for row in reply.rows if row.may_serve]:
        raise _failed(
            reply,
            Code.CORRUPT,
            f"node {format_ids(outvoted)} is outvoted: its state has differed from that of the"
            f" majority. Node {format_ids(serving)} may still serve that state.",
            f"keep clients away from node {format_ids(serving)}, and upgrade it if it runs 0.3.0 or"
            f" earlier; {repair}",
        )
    if outvoted:
        raise _failed(
            reply,
            Code.CORRUPT,
            f"node {format_ids(outvoted)} is outvoted: its state has differed from that of the"
            " majority, so it serves nothing.",
            repair,
        )
    if unanswered:
        reasons = (f"node {row.id}: {row.error.message}" for row in unanswered)
        raise _failed(
            reply,
            "CHECK_FAILED",
            in_lines("not all members could be compared", *reasons),
            "the others agree; repeat the command when all members answer; an absent member may "
            "have the only right data, so before you replace it, look for a difference in raftctl "
            "health on each member and in raftctl offline info on its data directory, and keep "
            "that directory",
        )
    out = session.out

    def human() -> None:
        by_id = sorted(reply.rows, key=lambda row: row.id)
        rows = [[str(row.id), row.hash, Styled("same", "green")] for row in by_id]
        out.table(["ID", "HASH", ""], rows)
        out.line(f"all members agree as of entry {reply.index}")

    out.result(reply, human, rows="rows")


def _hashes(reply: VerifyReply) -> list[str]:
    by_id = sorted(reply.rows, key=lambda row: row.id)
    return list(dict.fromkeys(row.hash for row in by_id if row.hash))


def _failed(reply: VerifyReply, code: str, message: str, hint: str) -> CtlError:
    error = CtlError(code, message, hint=hint)
    error.data = to_dict(reply)
    return error
