"""``raftctl wait``: waits for a condition."""

from __future__ import annotations

import time
from typing import Any, Final

import click

from raftctl.command import argument, command
from raftctl.errors import CtlError, ExitCode
from raftctl.options import FROM_ONE, NODE_ID
from raftctl.output import format_ms
from raftctl.session import Session
from raftwire import admin
from raftwire.admin import Call, WaitFor
from raftwire.errors import Code
from raftwire.proto.admin_pb2 import WaitReply

POLL: Final = 0.05
"""Seconds between two attempts to reach a node that does not run yet."""

CONDITIONS: Final[dict[WaitFor, int]] = {
    "leader": 0,
    "healthy": 0,
    "ready": 0,
    "stable-config": 0,
    "applied": 1,
    "member": 2,
}
"""The conditions, and how many arguments each takes."""


@command("wait")
def wait(
    session: Session,
    what: WaitFor = argument("", click.Choice(list(CONDITIONS))),
    args: tuple[str, ...] = argument("[ARGS]..."),
) -> None:
    """Wait for a condition, for at most --timeout (default 30s).

    \b
    leader             the node runs and knows a leader that has a quorum
    healthy            every member is reachable and in sync
    ready              the node is in sync, and serves reads and writes
    stable-config      no membership change is in progress
    applied INDEX      the node has applied the entry
    member ID ROLE     the member is a voter, learner, or absent

    For stable-config and member, a majority must confirm that the node's view is current. A node
    that is not a member reports only its own absence. A member that has missed a change of voters
    may have to catch up before it can count its leader's quorum.

    Exit code 0: the condition holds. If it did not hold in time: 5 for leader, 7 for the others,
    and 3 if the node could not be reached.
    """  # noqa: D301 - click reads the \b
    count = CONDITIONS[what]
    if len(args) != count:
        usage = {0: what, 1: f"{what} INDEX", 2: f"{what} ID voter|learner|absent"}[count]
        raise click.UsageError(f"usage: raftctl wait {usage}")
    values: dict[str, Any] = {}
    if what == "applied":
        values["index"] = FROM_ONE(args[0])
    elif what == "member":
        values["member"] = NODE_ID(args[0])
        values["role"] = click.Choice(["voter", "learner", "absent"])(args[1].lower())
    call = admin.wait_for(what, **values)
    try:
        reply = _wait(session, call)
    except CtlError as error:
        if error.exit_code in (ExitCode.FAILED, ExitCode.OUTCOME_UNKNOWN, ExitCode.NO_LEADER):
            error.exit_code = ExitCode.NO_LEADER if what == "leader" else ExitCode.CHECK_FAILED
        raise
    session.out.result(reply, f"{reply.detail or what} after {format_ms(reply.took_ms)}")


def _wait(session: Session, call: Call[WaitReply]) -> WaitReply:
    """Return the answer; also wait for a node that is starting."""
    deadline = time.monotonic() + session.settings.deadline(30.0)
    while True:
        left = deadline - time.monotonic()
        session.settings.timeout = max(left, 0.001)
        try:
            return session.call(call)
        except CtlError as error:
            if error.code != Code.CONNECT or left <= POLL:
                raise
            session.close()
            time.sleep(POLL)
