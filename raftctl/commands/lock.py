"""``raftctl lock``, ``elect`` and ``lease``."""

from __future__ import annotations

import os
import signal
import socket
import time
from collections.abc import Iterator
from math import ceil
from typing import Any

import click

from raftctl.command import Group, argument, command, option
from raftctl.errors import CtlError
from raftctl.options import DURATION, FROM_ONE
from raftctl.output import Rows, format_ms, printable
from raftctl.progress_bar import Count
from raftctl.session import Session
from raftwire import kv as wire
from raftwire.client import Client
from raftwire.errors import AdminError, LockLost
from raftwire.kv_methods import read
from raftwire.message_json import to_dict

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
) -> int | None:
    """Run COMMAND while this candidate leads the election NAME; without COMMAND, print who leads.

    An election is a lock whose holder publishes a value; see `raftctl lock`.
    """
    if argv:
        value = socket.gethostname() if value is None else value
        return _run(session, name, value, argv, ttl, wait, grace)
    for option_name in filter(session.given, ("value", "ttl", "wait", "grace")):
        session.out.warn(f"--{option_name} has no effect without a COMMAND")
    with session.client() as client:
        leader = client.holder(name)
    if leader is None:
        raise CtlError("NOT_FOUND", f"the election {name!r} has no leader.")
    data = {"name": name, "token": leader.create_revision, "kv": to_dict(leader)}
    session.out.result(data, printable(leader.value))
    return None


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

    seconds = _whole_seconds(ttl)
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
                    status = job.run(held, argv, os.environ | variables)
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
    # As a shell reports a command that a signal ended.
    return status if status >= 0 else 128 - status


def _whole_seconds(ttl: float) -> int:
    """Round up: a lease never ends before the time that was asked for."""
    return max(1, ceil(ttl))


lease = Group(
    "lease",
    """Use leases. A key that is put with a lease is deleted when the lease expires.

    `lease grant` prints the ID for `raftctl kv put KEY VALUE --lease ID`.
    """,
)


@command("grant", lease)
def grant(session: Session, ttl: float = argument("TTL", DURATION)) -> None:
    """Create a lease that expires TTL after its last renewal, and print its id.

    TTL is a time such as 30s or 5m, rounded up to whole seconds.
    """
    seconds = _whole_seconds(ttl)
    with session.client() as client:
        made = client.kv.grant(seconds)
    session.out.result({"id": made, "ttl_ms": seconds * 1000}, str(made))


@command("revoke", lease)
def revoke(session: Session, lease_id: int = argument("ID", FROM_ONE)) -> None:
    """End a lease now, and delete its keys."""
    with session.client() as client:
        result = client.kv.revoke(lease_id)
    deleted = result.deleted
    data = {"id": lease_id, "deleted": deleted, "revision": result.revision}
    session.out.result(data, f"ended, {deleted} keys deleted")


@command("keep-alive", lease)
def keep_alive(
    session: Session,
    lease_id: int = argument("ID", FROM_ONE),
    once: bool = option("--once", "Renew it once."),
) -> None:
    """Renew a lease three times per TTL, until Ctrl-C or until the lease ends."""
    left = 0.0
    with session.client() as client:
        while True:
            try:
                left = client.kv.renew(lease_id)[lease_id]
            except AdminError as error:
                if not (left and error.retryable):
                    raise
                session.out.note(f"not renewed, trying again: {error.message}")
                time.sleep(min(left / 10, 1.0))
                continue
            if not left:
                raise CtlError("NOT_FOUND", f"there is no lease {lease_id}: it has ended.")
            data = {"id": lease_id, "left_ms": round(left * 1000)}
            session.out.record(data, f"{lease_id} ends in {format_ms(data['left_ms'])}")
            if once:
                return
            time.sleep(left / 3)


@command("list", lease)
def list_(session: Session) -> None:
    """List the leases with their remaining time and their first keys."""
    out = session.out
    with session.client() as client, Count(out, "leases", printing=out.format != "json") as count:
        leases = _leases(client, count)
        if out.format == "json":
            rows = Rows()
            for row in leases:
                rows.extend([row])
            session.note_answer()
            out.result({"leases": rows})
        elif out.format == "ndjson":
            out.result({"leases": leases}, rows="leases")
        else:
            cells = (
                [
                    row["id"],
                    format_ms(row["ttl_ms"]),
                    format_ms(row["left_ms"]),
                    " ".join(row["keys"]),
                ]
                for row in leases
            )
            out.result({}, lambda: out.table(["LEASE", "TTL", "LEFT", "KEYS"], cells))


def _leases(client: Client, count: Count) -> Iterator[dict[str, Any]]:
    after, done, more = 0, 0, True
    while more:
        page = client.call(read(wire.leases(after=after)))
        more = page.more
        times = client.leases([each.id for each in page.leases]).leases
        left = {each.id: each.left_ms for each in times}
        for each in page.leases:
            after, done = each.id, done + 1
            count.update(done)
            # The answer is empty if the lease has ended since the page was read.
            for found in client.call(read(wire.leases(each.id))).leases:
                times_ms = {"ttl_ms": each.ttl * 1000, "left_ms": left[each.id]}
                yield {"id": each.id, **times_ms, "keys": [printable(key) for key in found.keys]}
