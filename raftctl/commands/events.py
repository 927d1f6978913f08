"""``raftctl events`` and ``metrics``."""

from __future__ import annotations

import re
import time
from typing import TYPE_CHECKING, Final

import click

from raftctl.command import command, option
from raftctl.options import FROM_ZERO
from raftctl.output import Styled, printable, safe
from raftctl.session import Session
from raftwire import admin
from raftwire.errors import on_one_line

if TYPE_CHECKING:
    from raftwire.proto.admin_pb2 import Event

KINDS: Final = (
    "life",
    "election",
    "config",
    "snapshot",
    "peer",
    "storage",
    "limit",
    "security",
    "refused",
    "client",
    "other",
)
STYLES: Final = {"warning": "yellow", "error": "red", "critical": "bold red"}


@command("events")
def events(
    session: Session,
    follow: bool = option("-f, --follow", "Continue with new events until Ctrl-C."),
    since: int = option("--since N", "Only events after number N.", FROM_ZERO, default=0),
    kinds: tuple[str, ...] = option(
        "--kind", "Only this kind; may be given several times.", click.Choice(KINDS), multiple=True
    ),
) -> None:
    """Show recent events of the node: elections, membership, peers, disk, limits.

    The node keeps the last 500 of each kind, independent of its log level. With --json or
    -o ndjson, each is one line of JSON.
    """
    timeout = None if follow else 5.0
    if follow:
        session.out.exit_when_reader_closes()
    for reply in session.stream(admin.events(since=since, follow=follow), timeout=timeout):
        for event in reply.events:
            if not kinds or event.kind in kinds:
                session.out.record(event, event_text(event))


def event_text(event: Event) -> Styled:
    """Return ``12:00:01 election  leadership leader=2 role=follower term=7``."""
    clock = time.strftime("%H:%M:%S", time.localtime(event.time_ms / 1000))
    values = {
        name: on_one_line(value) if name in ("advice", "reason") else value
        for name, value in sorted(event.fields.items())
    }
    fields = " ".join(f"{name}={printable(value.encode())}" for name, value in values.items())
    text = f"{clock} {event.kind:<8} {event.message} {fields}".rstrip()
    return Styled(text, STYLES.get(event.level, ""))


@command("metrics")
def metrics(
    session: Session, grep: str | None = option("--grep REGEX", "Only lines that match.")
) -> None:
    """Print the node's metrics in Prometheus' text format.

    The same as /metrics over HTTP, for nodes without --metrics-listen.
    """
    try:
        pattern = re.compile(grep) if grep is not None else None
    except re.error as error:
        raise click.BadParameter(f"{grep!r}: {error}", param_hint="--grep") from None
    text = session.call(admin.metrics()).text
    if pattern is not None:
        found = [line for line in text.splitlines() if line[:1] != "#" and pattern.search(line)]
        text = "".join(f"{line}\n" for line in found)
    out = session.out
    out.result({"text": text}, lambda: out.binary(safe(text).encode()))
