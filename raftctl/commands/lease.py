"""``raftctl lease``: grants, renews, revokes and lists leases."""

from __future__ import annotations

import time
from collections.abc import Iterator
from math import ceil
from typing import Any

from raftctl.command import Group, argument, command, option
from raftctl.errors import CtlError
from raftctl.options import DURATION, FROM_ONE
from raftctl.output import Rows, format_ms, printable
from raftctl.progress_bar import Count
from raftctl.session import Session
from raftwire import kv as wire
from raftwire.client import Client
from raftwire.errors import AdminError
from raftwire.kv_methods import read


def whole_seconds(ttl: float) -> int:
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
    seconds = whole_seconds(ttl)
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
    """List the leases with their remaining time and their first keys.

    If a lease has more keys, its line ends with "...", and `more_keys` is true in JSON.
    """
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
                    " ".join(row["keys"]) + (" ..." if row["more_keys"] else ""),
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
            answer = client.call(read(wire.leases(each.id)))
            # The answer is empty if the lease has ended since the page was read.
            for found in answer.leases:
                times_ms = {"ttl_ms": each.ttl * 1000, "left_ms": left[each.id]}
                keys = [printable(key) for key in found.keys]
                yield {"id": each.id, **times_ms, "keys": keys, "more_keys": answer.more}
