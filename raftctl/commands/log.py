"""``raftctl log`` and ``compact``: read and compact the replicated log."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

import click

from raftctl.command import Group, argument, command, option
from raftctl.options import FROM_ONE, FROM_ZERO, Parsed
from raftctl.output import Output, Rows, format_bytes, printable
from raftctl.progress_bar import Count
from raftctl.session import Session
from raftwire import admin
from raftwire.admin import Call
from raftwire.limits import NUMBER_MAX
from raftwire.message_json import to_dict
from raftwire.proto.admin_pb2 import LogEntry, LogReadReply

TYPES: Final = ("normal", "noop", "control", "conf")
DECODERS: Final = ("auto", "utf8", "hex", "base64")

PAGE_TIMEOUT: Final = 5.0
"""Seconds that each page of the log may take."""


log = Group(
    "log",
    """Show and follow the replicated log.

    Every node has the same entries in the same order. These commands read the log of one node. They
    need no leader once that node has data.
    """,
)


def _range(text: str) -> tuple[int, int]:
    """Return ``FROM..TO`` (both included), ``FROM..``, ``..TO`` or one index as a half-open range.

    An end of 0 means the end of the log.
    """
    found = re.fullmatch(r"([0-9]{0,16})(?:\s*(\.\.)\s*([0-9]{0,16}))?", text.strip())
    if not found or not (found[1] or found[3]):
        raise ValueError(f"{text!r} is not a range of indexes: write 10..20, 10.. or 10")
    low = int(found[1] or 0)
    high = int(found[3]) + 1 if found[3] else 0 if found[2] else low + 1
    if max(low, high) > NUMBER_MAX or (high and high <= low):
        raise ValueError(f"{text!r} contains no index")
    return low, high


def _types(text: str) -> list[str]:
    types = [part.strip() for part in text.lower().split(",") if part.strip()]
    for type_ in types:
        if type_ not in TYPES:
            raise ValueError(f"{type_!r} is not a type of entry; there are {', '.join(TYPES)}")
    return types


RANGE: Final = Parsed("range", _range)
ENTRY_TYPES: Final = Parsed("types", _types)

_type = option(
    "--type TYPES",
    f"Only these types, separated by commas: {', '.join(TYPES)}.",
    ENTRY_TYPES,
    default=(),
)
_decode = option(
    "--decode",
    "How to show the data. auto: kv commands by name, text if it is UTF-8, else hex.",
    click.Choice(DECODERS),
    default="auto",
)


@command("show", log)
def show(
    session: Session,
    range_: tuple[int, int] | None = argument("[FROM..TO]", RANGE),
    last: int | None = option("-n, --last N", "Only the last N.", FROM_ONE),
    uncommitted: bool = option(
        "--uncommitted", "Also entries that are not committed and may still be replaced."
    ),
    types: list[str] = _type,
    decode: str = _decode,
) -> None:
    """Show applied entries of the node, all that it keeps or those from FROM to TO.

    Types: normal (a proposal), noop (the first entry of a new leader), conf (a membership change),
    control (raftd's own).

    If the default state machine is log, --type normal alone shows its proposals, each once and
    without the commands of kv. They include those that were deleted from Raft's log or came from a
    restored backup. Otherwise the entries are Raft's, which include repeated and refused proposals.
    """
    low, high = range_ or (0, 0)
    call = admin.log_read(
        low, high, last=last or 0, types=types, applied=not uncommitted, uncommitted=uncommitted
    )
    _print(session, call, decode)


@command("tail", log)
def tail(
    session: Session,
    follow: bool = option("-f, --follow", "Continue with new entries until Ctrl-C."),
    last: int = option("-n, --last N", "Start with the last N entries.", FROM_ZERO, default=10),
    from_index: int | None = option(
        "--from INDEX", "Start with the entry at INDEX instead.", FROM_ONE
    ),
    types: list[str] = _type,
    decode: str = _decode,
) -> None:
    """Show the last applied entries of the node; follow with -f.

    With -f and --json, each entry is one line of JSON.
    """
    first = from_index or 0
    if from_index and session.given("last"):
        session.out.warn("--last is not used together with --from")
    if last == 0 and not from_index:
        first = session.call(admin.log_stat()).applied + 1
        if follow and first <= 2:  # The node has no data, so all earlier entries are still to come.
            first = _end_of_log(session)
    count = 0 if first else last
    if not follow:
        end = 0 if last or from_index else first
        _print(session, admin.log_read(first, end, last=count, types=types, applied=True), decode)
        return
    out = session.out
    _check_decode(out, decode)
    out.exit_when_reader_closes()
    with session.client() as client:
        # Continues after the last entry when the node restarts, or through another socket.
        for entry in client.log_read(first, last=count, types=types, follow=True, applied=True):
            out.record(entry_fields(entry), entry_text(out, entry, decode))


def _end_of_log(session: Session) -> int:
    """Return the index after the last applied entry; a newcomer first waits for its data."""
    with session.client() as client, client.log_pages(last=1, follow=True, applied=True) as pages:
        return next(pages).next


@command("digest", log)
def digest(
    session: Session,
    range_: tuple[int, int] | None = argument("[FROM..TO]", RANGE),
    types: list[str] = _type,
) -> None:
    """Show a hash of applied entries, to compare it with other nodes.

    It is the SHA-256 of index, term, type and data of each entry. Use the same range on each node,
    because a node that joined later may have fewer entries.
    """
    import hashlib

    low, high = range_ or (0, 0)
    total = hashlib.sha256()
    count = first = last = 0
    call = admin.log_read(low, high, types=types, applied=True)
    for entry in (each for page in _pages(session, call) for each in page.entries):
        head = f"{entry.index} {entry.term} {entry.type} {len(entry.data)}\n"
        total.update(head.encode() + entry.data)
        first, last, count = first or entry.index, entry.index, count + 1
    data = {"sha256": total.hexdigest(), "first": first, "last": last, "entries": count}
    human = f"{data['sha256']}  {count} entries, {first}..{last}"
    session.out.result(data, human)


@command("stat", log)
def stat(session: Session) -> None:
    """Show the range and size of the node's log."""
    reply = session.call(admin.log_stat())

    def human() -> None:
        counts = ", ".join(f"{count} {type_}" for type_, count in sorted(reply.counts.items()))
        session.out.pairs(
            [
                ("first index", reply.first_index),
                ("last index", reply.last_index),
                ("commit", reply.commit),
                ("applied", reply.applied),
                ("snapshot", reply.snapshot_index or "none"),
                ("size", format_bytes(reply.bytes)),
                ("entries", counts or "none"),
            ]
        )

    session.out.result(reply, human)


def _check_decode(out: Output, decode: str) -> None:
    if out.machine and decode != "auto":
        out.warn("--decode is not used for JSON, which has data_b64, and data if it is UTF-8")


def _print(session: Session, call: Call[LogReadReply], decode: str) -> None:
    out = session.out
    _check_decode(out, decode)
    if out.format == "json":
        data, rows = {}, Rows()
        for reply in _pages(session, call):
            data = to_dict(reply, drop=frozenset({"entries"}))
            rows.extend(map(entry_fields, reply.entries))
        out.result({"entries": rows, **data})
        return
    for reply in _pages(session, call, printing=True):
        for entry in reply.entries:
            out.record(entry_fields(entry), entry_text(out, entry, decode))


def _pages(
    session: Session, call: Call[LogReadReply], *, printing: bool = False
) -> Iterator[LogReadReply]:
    done = 0
    with Count(session.out, "entries", printing=printing) as count:
        for reply in session.stream(call, timeout=PAGE_TIMEOUT):
            yield reply
            done += len(reply.entries)
            count.update(done)


def entry_fields(entry: LogEntry) -> dict[str, object]:
    """Return an entry as ``--json`` shows it."""
    return {**to_dict(entry), "bytes": len(entry.data)}


def entry_text(out: Output, entry: LogEntry, decode: str) -> str:
    if entry.type == "normal":
        text = f"{len(entry.data)}B {_decoded(entry.data, decode)}"
        if entry.state_machine:
            text += out.style(f" for={printable(entry.state_machine.encode())}", "dim")
        if entry.key:
            text += out.style(f" key={printable(entry.key.encode())}", "dim")
    else:
        text = out.style(printable(entry.description.encode()), "dim")
    kind = out.style(entry.type, {"conf": "yellow", "normal": ""}.get(entry.type, "dim"))
    return f"{entry.index:>6} t{entry.term:<3} {kind}{' ' * (7 - len(entry.type))} {text}".rstrip()


def _decoded(data: bytes, decode: str) -> str:
    if decode == "auto" and not data.decode("latin-1").isprintable():
        from raftctl.commands.kv_text import command_text

        return command_text(data) or printable(data)
    if decode == "hex":
        return data.hex()
    if decode == "base64":
        import binascii

        return binascii.b2a_base64(data, newline=False).decode("ascii")
    if decode == "utf8":
        data = data.decode("utf-8", "replace").encode()
    return printable(data)


@command("compact")
def compact(
    session: Session,
    to_index: int | None = option("--to INDEX", "Delete entries up to INDEX.", FROM_ONE),
    keep: int | None = option("--keep N", "Keep the last N applied entries.", FROM_ZERO),
) -> None:
    """Delete the beginning of the node's log; the node also does this by itself.

    The state is kept, and other nodes keep their logs. Entries that an active follower still needs
    are only deleted with --yes; the follower then gets a snapshot.
    """
    if (to_index is None) == (keep is None):
        raise click.UsageError("give either --to INDEX or --keep N")
    reply = session.call(
        admin.compact(to_index or 0, keep=keep or 0, force=session.settings.yes), timeout=30.0
    )
    human = f"deleted {reply.dropped} entries; the log begins at {reply.first_index}"
    session.out.result(reply, human)
