"""``raftctl tls deny``: the cluster's deny list of clients."""

from __future__ import annotations

import re
import time
from pathlib import Path
from typing import Final

import click

from raftctl.command import argument, command, option
from raftctl.commands import tls_authority as ca
from raftctl.errors import CtlError
from raftctl.files import FOLDER
from raftctl.output import format_ids
from raftctl.session import Session
from raftwire import admin, kv
from raftwire.kv_methods import result_of
from raftwire.proto.admin_pb2 import MemberAnswer

_PRINTED_SERIAL: Final = re.compile(
    r"""(?: serial(?:[ _]number)? \s*[=:\s]\s* (?P<labelled>[0-9a-f]+)
        | (?:serial(?:[ _]number)?\s*[=:\s]\s*)?
          (?: (?P<pairs>[0-9a-f]{1,2} (?:(?::[0-9a-f]{2})+ | (?:[- ][0-9a-f]{2}){7,}))
            | 0x(?P<marked>[0-9a-f]+)
            | [0-9]+ \s* \(0x(?P<with_decimal>[0-9a-f]+)\) ))""",
    re.IGNORECASE | re.VERBOSE,
)
"""A serial number as openssl and Vault print it, which cannot be taken for a name."""

_HEXADECIMAL: Final = re.compile("[0-9A-Fa-f]+")
_RANDOM_SERIAL_DIGITS: Final = 16
_POLL_SECONDS: Final = 0.1


@command("deny")
def deny(
    session: Session,
    clients: tuple[str, ...] = argument("[NAME|SERIAL|CERT]..."),
    allow: bool = option("--allow", "Remove them from the deny list."),
    folder: Path = option(
        "--dir", "Directory of the CA, to check names against.", FOLDER, default=Path("tls")
    ),
) -> None:
    """Refuse clients by name or by the serial number of a certificate; print the deny list.

    A serial number may be written as raftctl, openssl or Vault print it; a certificate's file
    stands for its serial number. When a key was stolen, deny the serial number and renew.

    Open connections end within seconds. The command waits until every member has applied the
    change; exit 7 names those that have not, which apply it when they catch up, and those that are
    outvoted or report differing data.
    """
    if allow and not clients:
        raise click.UsageError("--allow needs the names or serial numbers to allow")
    entries = list(dict.fromkeys(entry for text in clients for entry in _entries(text)))
    if allow:
        entries = _listed_as(session, entries, clients)
    else:
        _check_known(session, entries, folder)
    call = admin.propose(kv.deny(entries, allow=allow), admin.new_key()).for_machine("kv")
    reply, result = session.call(call.returning(lambda reply: (reply, result_of(reply))))
    denied = list(result.denied)
    members = _wait_for_members(session, reply.index) if clients else []
    lagging = [each.id for each in members if each.status.applied < reply.index]
    outvoted = [each.id for each in members if _count(each, "outvoted")]
    # Sound members report this too, once for each outvoted one.
    differing = [each.id for each in members if _count(each, "data_differs") > len(outvoted)]
    unconfirmed = sorted({*lagging, *outvoted, *differing})
    data = {"denied": denied, "unconfirmed": unconfirmed}
    if unconfirmed:
        error = CtlError(
            "CHECK_FAILED",
            f"the change is stored, but not confirmed on node {format_ids(unconfirmed)}; until a "
            "node has applied it, it uses the previous list.",
            hint="a node applies it when it catches up; repeat the command to check",
            outcome="applied",
        )
        if outvoted:
            error.hint = (
                f"node {format_ids(outvoted)} is outvoted, so its list may be wrong: follow"
                " `raftctl verify`, and repeat the command after `raftctl repair`"
            )
        elif differing:
            error.hint = (
                "the members' data differs, so a list may be wrong: follow `raftctl verify`, and"
                " repeat the command when they agree"
            )
        error.data = data
        raise error
    session.out.result(data, denied or "no client is refused")


def _entries(text: str) -> list[str]:
    """Convert an argument to entries of the deny list: names or normalized serial numbers."""
    text = text.strip()
    if found := _PRINTED_SERIAL.fullmatch(text):
        return [_serial(re.sub("[-: ]", "", found[found.lastgroup or 0]))]
    if found := re.fullmatch(r"raftd-client://[^/]+/[a-z]+/([^?]+).*", text):
        return [found[1]]
    if "/" in text or text.endswith((".crt", ".pem")):
        if Path(text).is_file() or not ca.CLUSTER.fullmatch(text):
            return [_serial_in(Path(text))]
        raise click.UsageError(f"there is no file {text}")
    if not ca.CLUSTER.fullmatch(text):
        raise click.UsageError(
            f"{text!r} is not the name of a client, a serial number or a certificate's file"
        )
    if _HEXADECIMAL.fullmatch(text) and len(text) >= _RANDOM_SERIAL_DIGITS:
        return [_serial(text)]
    # A short word such as DB may be either; nodes compare it with names and serial numbers.
    return [text]


def _serial(digits: str) -> str:
    return f"{int(digits, 16):x}"


def _serial_in(file: Path) -> str:
    found = ca.describe(file)
    if not found.client:
        raise CtlError(
            "USAGE",
            f"{file} is not the certificate of a client.",
            hint="a node's certificate is revoked with raftctl tls revoke",
        )
    return found.serial


def _check_known(session: Session, entries: list[str], folder: Path) -> None:
    """Warn of entries that match no certificate of the CA: they are usually misspelt."""
    clients = [one for one in ca.issued(folder) if one.client]
    if not clients:
        if session.given("folder"):
            session.out.warn(
                f"{folder} has no record of client certificates; names are not checked"
            )
        return
    known = {one.client for one in clients} | {one.serial for one in clients}
    for entry in entries:
        if entry not in known:
            bare = entry.removeprefix("client-")
            meant = f"; is it {bare}?" if bare in known else ""
            session.out.warn(f"{folder} has issued no certificate to {entry}{meant}")


def _listed_as(session: Session, entries: list[str], typed: tuple[str, ...]) -> list[str]:
    """Return the entries of the deny list that match these, in any notation."""
    with session.client() as client:
        listed = list(client.kv.deny().denied)
    found = []
    for each in listed:
        serial = _PRINTED_SERIAL.fullmatch(each) or _HEXADECIMAL.fullmatch(each)
        meanings = {each, *(_entries(each) if serial else ())}
        if each in typed or not meanings.isdisjoint(entries):
            found.append(each)
    if not found:
        session.out.warn(f"not among the denied clients: {', '.join(entries)}")
    return found


def _count(member: MemberAnswer, cause: str) -> int:
    """Return how many problems in a member's health have this cause."""
    return sum(reason.cause == cause for reason in member.status.health.reasons)


def _wait_for_members(session: Session, index: int) -> list[MemberAnswer]:
    """Wait until all members have applied an entry, if they can; return their last answers."""
    deadline = time.monotonic() + session.settings.deadline()
    while True:
        try:
            members = session.call(admin.status(cluster=True)).members
        except CtlError as error:
            if error.details.get("reason") != "unauthenticated":
                raise
            session.out.warn("this client is denied now, so the other members were not asked")
            return []
        lagging = [each for each in members if each.status.applied < index]
        if all(each.HasField("error") for each in lagging) or time.monotonic() >= deadline:
            return list(members)
        time.sleep(_POLL_SECONDS)
