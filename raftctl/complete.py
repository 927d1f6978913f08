"""Shell completion of sockets and member ids, from the running node, within 200 ms."""

from __future__ import annotations

import signal
from typing import Final

import click
from click.shell_completion import CompletionItem

from raftctl.options import Settings

TIMEOUT: Final = 0.2
"""Seconds that a TAB may wait for the node."""


def sockets(ctx: click.Context, incomplete: str) -> list[CompletionItem]:
    """Return the sockets of this host's nodes, or fall back to file name completion."""
    from raftwire import paths

    found = paths.find_sockets()
    matching = [CompletionItem(path) for path in found if path.startswith(incomplete)]
    return matching or [CompletionItem(incomplete, type="file")]


def member_ids(ctx: click.Context, incomplete: str) -> list[CompletionItem]:
    """Complete an id, or a list of ids, with the members that it does not contain yet."""
    before, comma, last = incomplete.rpartition(",")
    taken = set(before.split(","))
    return [
        CompletionItem(f"{before}{comma}{id_}", help=help_)
        for id_, help_ in _members(ctx).items()
        if str(id_).startswith(last) and str(id_) not in taken
    ]


def _members(ctx: click.Context) -> dict[int, str]:
    """Return the members that the node knows; nothing if it does not answer in time."""
    from raftctl.errors import CtlError
    from raftctl.session import Session
    from raftwire import admin

    settings: Settings = ctx.find_root().obj
    settings.timeout, settings.quiet = TIMEOUT, True
    session = Session(settings)
    # The client waits slightly beyond its deadline for the node's answer; completion must not.
    signal.signal(signal.SIGALRM, signal.default_int_handler)
    signal.setitimer(signal.ITIMER_REAL, TIMEOUT)
    try:
        reply = session.call(admin.member_list(), timeout=TIMEOUT)
    except CtlError, click.UsageError, KeyboardInterrupt:
        return {}
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        session.close()
    return {m.id: f"{m.role} {m.addr}".strip() for m in reply.members}
