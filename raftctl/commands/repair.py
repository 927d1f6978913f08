"""``raftctl repair``: gives an outvoted member the majority's state."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import click

from raftctl.command import command, option
from raftctl.errors import CtlError
from raftctl.output import format_ids, format_ms
from raftctl.progress_bar import Bars
from raftctl.session import Session
from raftwire import admin
from raftwire.errors import ONLY_COPY, Code

if TYPE_CHECKING:
    from raftwire.proto.admin_pb2 import RepairReply

_PLAN_TIMEOUT: Final = 30.0
_REPAIR_TIMEOUT: Final = 3600.0


@command("repair")
def repair(
    session: Session,
    dry_run: bool = option("--dry-run", "Only show what would be done."),
) -> None:
    """Save the state of an outvoted node as a backup, and replace it by the majority's.

    The node keeps its id, its log and its vote, and serves again when the command ends. The repair
    goes on if the command is interrupted, and can be repeated. It is refused if no state has a
    majority. Remove the cause first, or the node will go wrong again.
    """
    out = session.out
    if len(session.sockets()) > 1:
        raise click.UsageError("a repair concerns one node: give only its socket or endpoint")
    plan = session.call(admin.repair(dry_run=True, timeout=None), timeout=_PLAN_TIMEOUT)
    if plan.unchanged:
        out.result(plan, [f"nothing to do: node {plan.node} is not outvoted", *_others(plan)])
        return
    if dry_run:
        out.result(plan, [*_steps(plan), "dry run: nothing was changed"])
        return
    for step in _steps(plan):
        out.note(step)
    if plan.source:
        session.confirm(f"Replace the state of node {plan.node}?")
    with Bars(out, "repair") as bars:
        bars.update(0, 0, 0, f"node {plan.node} is being repaired")
        try:
            done = session.call(admin.repair(timeout=None), timeout=_REPAIR_TIMEOUT)
        except CtlError as error:
            if error.code in (Code.TIMEOUT_UNKNOWN, Code.CONNECTION_LOST_UNKNOWN):
                error.hint = "the repair may still be running: repeat the command to wait for it"
            raise
    if done.node != plan.node and done.unchanged:
        raise CtlError(
            Code.PRECONDITION,
            f"node {done.node} has answered instead of node {plan.node}; nothing was changed.",
            hint=f"give the own endpoint of node {plan.node}, not that of a load balancer",
        )
    human = [
        f"repaired in {format_ms(done.took_ms)}: node {done.node} has the majority's state, and"
        " serves"
    ]
    if done.backup:
        human.append(f"its former state is in {done.backup}; move that off the data's disk")
    out.result(done, [*human, *_others(done)])


def _others(reply: RepairReply) -> list[str]:
    return [f"node {one} is outvoted: run raftctl repair there" for one in reply.others_outvoted]


def _steps(plan: RepairReply) -> list[str]:
    steps = [f"node {plan.node} is outvoted: its data differed after entry {plan.outvoted_at}"]
    if not plan.source:
        return [*steps, "its state has been replaced: wait until it has caught up"]
    return [
        *steps,
        ONLY_COPY,
        f"1. save its state as {plan.backup}",
        f"2. take the state of node {plan.source}, which nodes {format_ids(plan.majority)} have",
        "3. apply the log from there, compare, and serve again",
    ]
