"""``raftctl campaign``, ``transfer-leader`` and ``step-down``."""

from __future__ import annotations

from raftctl.command import argument, command
from raftctl.errors import CtlError
from raftctl.options import NODE_ID
from raftctl.output import format_ms
from raftctl.session import Session
from raftwire import admin
from raftwire.errors import Code


@command("campaign")
def campaign(session: Session) -> None:
    """Make the node stand for election now, and print the result."""
    reply = session.call(admin.campaign())
    if not reply.won:
        leader = f"the leader is node {reply.leader}" if reply.leader else "there is no leader"
        raise CtlError(
            Code.CAMPAIGN_LOST,
            f"node {session.out.meta.node} did not become leader"
            f"{': ' + reply.reason if reply.reason else ''}; {leader} at term {reply.term}.",
            hint="to transfer leadership to this node: "
            f"raftctl transfer-leader {session.out.meta.node}",
            retryable=True,
        )
    done = f"node {reply.leader} became leader at term {reply.term} in {format_ms(reply.took_ms)}"
    if reply.unchanged:
        done = f"node {reply.leader} is the leader already, term {reply.term}"
    session.out.result(reply, done)


@command("transfer-leader")
def transfer_leader(session: Session, target: int | None = argument("[ID]", NODE_ID)) -> None:
    """Transfer leadership to voter ID, by default the active one with the longest log.

    Any node accepts the command. It returns when the new leader has been elected.
    """
    _transfer(session, target or 0)


@command("step-down")
def step_down(session: Session) -> None:
    """Transfer leadership to the active voter with the longest log."""
    _transfer(session, 0)


def _transfer(session: Session, target: int) -> None:
    reply = session.call(admin.transfer_leader(target))
    done = f"leader {reply.from_id} -> {reply.to_id}, term {reply.term}"
    human = f"{done}, in {format_ms(reply.took_ms)}"
    if reply.from_id == reply.to_id:
        human = f"node {reply.to_id} is the leader already, term {reply.term}"
    session.out.result(reply, human)
