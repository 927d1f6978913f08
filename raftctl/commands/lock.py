"""``raftctl lock`` and ``elect``: run a command under a lock."""

from __future__ import annotations

import os
import signal
import socket
from typing import TYPE_CHECKING

import click

from raftctl.command import argument, command, option
from raftctl.commands.lease import whole_seconds
from raftctl.errors import CtlError, ExitCode
from raftctl.options import DURATION
from raftctl.output import printable
from raftctl.session import Session
from raftwire.errors import LockLost
from raftwire.message_json import to_dict

if TYPE_CHECKING:
    from raftwire.kv import KeyValue

TOKEN_VARIABLE = "RAFTCTL_TOKEN"  # noqa: S105  (a fencing token is no secret)
KEY_VARIABLE = "RAFTCTL_LOCK_KEY"

_ttl = option(
    "--ttl TIME",
    "If this host fails, another one gets the lock after this time, rounded up to whole seconds.",
    DURATION,
    default="10s",
)
_wait = option("--wait TIME", "Exit with 7 if the lock is not free by then.", DURATION)
_grace = option(
    "--grace TIME",
    "Time between SIGTERM and SIGKILL, at most half of --ttl. If given, it also applies after a "
    "SIGTERM to raftctl.  [default: 5s; before the lease ends at most a quarter of --ttl]",
    DURATION,
)


@command("lock")
def lock(
    session: Session,
    name: str = argument("NAME"),
    argv: tuple[str, ...] = argument("-- COMMAND", click.UNPROCESSED, nargs=-1),
    ttl: float = _ttl,
    wait: float | None = _wait,
    grace: float | None = _grace,
) -> int:
    """Run COMMAND while holding the lock NAME; exit with its status.

    COMMAND is found and started as by flock(1), and inherits the environment and all open files.

    Clients get the lock in the order in which they ask. Signals to raftctl are forwarded to
    COMMAND. The lock is released only after COMMAND and all processes that it has started have
    ended: those that it leaves behind get SIGTERM, and SIGKILL after the grace period. All of them
    are stopped in the same way, before the lease ends, if it cannot be renewed or if raftctl is
    killed or suspended.

    COMMAND gets the holder's key in RAFTCTL_LOCK_KEY, and the fencing token in RAFTCTL_TOKEN. The
    token rises with each holder, so a resource that refuses lower tokens than it has seen is safe
    from late writes.
    """
    return _run(session, name, "", argv, ttl, wait, grace)


@command("elect")
def elect(
    session: Session,
    name: str = argument("NAME"),
    argv: tuple[str, ...] = argument("[-- COMMAND]", click.UNPROCESSED, nargs=-1),
    value: str | None = option(
        "--value TEXT", "The value that identifies this candidate.  [default: the host name]"
    ),
    ttl: float = _ttl,
    wait: float | None = _wait,
    grace: float | None = _grace,
    contenders: bool = option("--contenders", "List the leader and those who wait, in order."),
    follow: bool = option("--follow", "Print the leader now and after each change, until Ctrl-C."),
) -> int | None:
    """Run COMMAND while this candidate leads the election NAME; without COMMAND, print who leads.

    An election is a lock whose holder publishes a value; see `raftctl lock`. COMMAND can change
    the value with `raftctl kv put "$RAFTCTL_LOCK_KEY" VALUE --fenced`.
    """
    if bool(argv) + contenders + follow > 1:
        raise click.UsageError("give only one of COMMAND, --contenders and --follow")
    if argv:
        value = socket.gethostname() if value is None else value
        return _run(session, name, value, argv, ttl, wait, grace)
    out = session.out
    for option_name in filter(session.given, ("value", "ttl", "wait", "grace")):
        out.warn(f"--{option_name} has no effect without a COMMAND")
    if follow:
        _follow(session, name)
    elif contenders:
        with session.client() as client:
            found = client.contenders(name)
        data = {"name": name, "contenders": [_described(name, each) for each in found]}
        rows = ((each.create_revision, printable(each.value)) for each in found)
        out.result(data, lambda: out.table(("TOKEN", "VALUE"), rows), rows="contenders")
    else:
        with session.client() as client:
            leader = client.holder(name)
        if leader is None:
            raise CtlError("NOT_FOUND", f"the election {name!r} has no leader.")
        out.result(_described(name, leader), printable(leader.value))
    return None


def _described(name: str, claim: KeyValue | None) -> dict[str, object]:
    if claim is None:
        return {"name": name, "token": 0, "kv": None}
    return {"name": name, "token": claim.create_revision, "kv": to_dict(claim)}


def _follow(session: Session, name: str) -> None:
    session.out.exit_when_reader_closes()
    with session.client() as client:
        for leader in client.observe(name):
            text = f"{leader.create_revision} {printable(leader.value)}" if leader else "no leader"
            session.out.record(_described(name, leader), text)


def _run(
    session: Session,
    name: str,
    value: str,
    argv: tuple[str, ...],
    ttl: float,
    wait: float | None,
    grace: float | None,
) -> int:
    from raftctl import guarded

    seconds = whole_seconds(ttl)
    if grace is not None and grace > seconds / 2:
        raise click.UsageError(
            f"--grace must fit into the lease: with --ttl {seconds}s it is at most {seconds / 2:g}s"
        )
    if not argv or not argv[0]:
        raise click.UsageError("name the command to run: raftctl lock NAME -- COMMAND")
    job = guarded.GuardedCommand(guarded.Timing.of(seconds, grace), stop_on_term=grace is not None)
    try:
        with job.handling_signals(), session.client() as client:
            held = client.lock(name, value, ttl=seconds, timeout=wait, on_lost=job.lock_lost)
            held.renewals = guarded.RENEWALS
            with held:
                session.out.note(f"holding {name}, token {held.token}")
                if held.waited:
                    held.lost.wait(guarded.HANDOVER_SECONDS)
                variables = {
                    TOKEN_VARIABLE: str(held.token),
                    KEY_VARIABLE: os.fsdecode(held.fence.key),
                }
                try:
                    status = job.run(held, argv, variables)
                except OSError as error:
                    message = f"{argv[0]} cannot be started: {error.strerror}."
                    raise CtlError("COMMAND", message) from None
                if job.expired:
                    raise LockLost(name)
    except guarded.Interrupted as interrupted:
        # The claim has been withdrawn. Now let the signal end raftctl.
        signal.raise_signal(interrupted.number)
        return 128 + interrupted.number
    except TimeoutError as error:
        raise CtlError("CHECK_FAILED", f"{error}; the command was not started.") from None
    except LockLost as error:
        message = f"{error}. The command was stopped."
        raise CtlError("CHECK_FAILED", message, retryable=True) from None
    if status == ExitCode.INTERRUPTED:
        raise SystemExit(status)  # Returned, it would mean that raftctl should die of SIGINT.
    # As a shell reports a command that a signal ended.
    return status if status >= 0 else 128 - status
