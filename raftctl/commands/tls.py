"""``raftctl tls``: certificates of members and clients, from the cluster's CAs."""

from __future__ import annotations

import os
import re
import shlex
import time
from pathlib import Path

import click

from raftctl.command import Group, argument, command, option
from raftctl.commands import tls_authority as ca
from raftctl.commands.tls_deny import deny
from raftctl.errors import ExitCode
from raftctl.files import FOLDER, PRESENT_FILE
from raftctl.options import NODE_ID, Parsed
from raftctl.output import Styled, format_ms, printable
from raftctl.session import Session
from raftwire.values import join_address, parse_address


def _name(text: str) -> str:
    if not ca.CLUSTER.fullmatch(text):
        raise ValueError("a name has 1 to 64 letters, digits, dots, dashes or underscores")
    return text


def _hosts(text: str) -> list[str]:
    """Return the hosts in a list; a URL or HOST:PORT stands for its host."""
    found = []
    for part in re.split(r"[,\s]+", text.strip()):
        host = re.sub(r"^[A-Za-z]+://|/$", "", part)
        if host.count(":") == 1 or host.startswith("["):
            host = re.sub(r":[0-9]+$", "", host).strip("[]")
        plain = host.removeprefix("*.").replace("{id}", "1")
        try:
            parse_address(join_address(plain, 1))
        except ValueError:
            raise ValueError(f"{part!r} is neither a host name nor an IP address") from None
        # A certificate has no zones.
        found.append(host.partition("%")[0].lower().removesuffix("."))
    return found


def _prefix(text: str) -> bytes:
    prefix = os.fsencode(text)
    if not 0 < len(prefix) <= ca.PREFIX_BYTES_MAX:
        raise ValueError(f"a prefix has 1 to {ca.PREFIX_BYTES_MAX} bytes")
    return prefix


def _days(text: str) -> int:
    days = re.fullmatch(r"\s*([0-9]{1,5})\s*(?:d|days?)?\s*", text)
    if days is None or not 1 <= int(days[1]) <= 36500:
        raise ValueError(f"{text!r} is not a number of days from 1 to 36500")
    return int(days[1])


NAME = Parsed("name", _name)
DAYS = Parsed("days", _days)
_authority = option("--dir", "Directory of the CA.", FOLDER, default=Path("tls"))
_renew = option("--renew", "Replace the existing certificate and key.")

tls = Group(
    "tls",
    """Make certificates for nodes, and for clients on other hosts.

    A certificate names its node as raftd://CLUSTER/ID. Every node needs ca.crt, and its own
    node-ID.crt and node-ID.key; ca.key stays where it was made. Only `deny` contacts a node.
    """,
)


@command("init", tls)
def init(
    session: Session,
    cluster: str = option(
        "--cluster NAME", "Name of the cluster in its certificates.", NAME, required=True
    ),
    folder: Path = option(
        "--dir", "Where to write ca.crt and ca.key.", FOLDER, default=Path("tls")
    ),
    days: int = option("--days N", "How long the CA certificate is valid.", DAYS, default=3650),
) -> None:
    """Make the certificate authority (CA) of a cluster: ca.crt and ca.key.

    With ca.key, anyone can make a certificate of any node: keep it off the nodes.
    """
    made = ca.make_authority(folder, cluster, days)
    human = [
        f"{folder}/ca.crt  goes to every node (--tls-ca)",
        f"{folder}/ca.key  signs certificates; keep it here, and safe",
    ]
    session.out.result(made.as_dict(), human)
    session.out.note(f"next: raftctl tls issue 1 2 3 --dir {shlex.quote(str(folder))}")


@command("issue", tls)
def issue(
    session: Session,
    ids: tuple[int, ...] = argument("ID...", NODE_ID),
    folder: Path = _authority,
    out: Path | None = option("--out", "Directory to write to.  [default: as --dir]", FOLDER),
    days: int = option("--days N", "How long the certificates are valid.", DAYS, default=397),
    hosts: tuple[list[str], ...] = option(
        "--host NAME",
        "A host name or address at which clients reach the node; {id} stands for its id.",
        Parsed("host", _hosts),
        multiple=True,
    ),
    renew: bool = _renew,
) -> None:
    """Make node-ID.crt and node-ID.key for each node.

    A renewed certificate keeps its hosts and its number of days, unless others are given. A running
    node loads new files within a minute, or on `raftctl reload`.
    """
    stems = {id_: (out or folder) / f"node-{id_}" for id_ in ids}
    for stem in () if renew else stems.values():
        ca.require_absent(stem)
    made = []
    for id_, stem in stems.items():
        names = [
            ca.as_stored(host.replace("{id}", str(id_))) for listed in hosts for host in listed
        ]
        former = ca.predecessor(folder, stem, node_id=id_) if renew else None
        if former is not None and not names:
            names = former.hosts
        elif former is not None and (lost := [each for each in former.hosts if each not in names]):
            session.out.warn(f"clients can no longer reach node {id_} as {', '.join(lost)}")
        elif renew and former is None and not names:
            missing = f"{folder} has no earlier certificate of node {id_} to take hosts from"
            session.out.warn(f"{missing}; if clients connect to it, renew it with --host")
        wanted = _lifetime(session, days, former, folder)
        made.append(ca.issue(folder, stem, str(id_), wanted, list(dict.fromkeys(names))))
        _check_lifetime(session, made[-1], wanted)
    rows = [one.as_dict() for one in made]
    session.out.result({"certificates": rows}, map(_summary, made), rows="certificates")
    if renew:
        session.out.note("next: copy each pair to its node, then raftctl reload there")
        return
    session.out.note(
        f"next, on node {ids[0]}: raftd --id {ids[0]} --tls-ca ca.crt --tls-cert node-{ids[0]}.crt "
        f"--tls-key node-{ids[0]}.key ..."
    )


@command("issue-client", tls)
def issue_client(
    session: Session,
    name: str = argument("NAME", NAME),
    read_only: bool = option("--read-only", "The client may only read; this is the default."),
    writes: bool = option("--read-write", "The client may also write."),
    administers: bool = option(
        "--admin", "The client may also change members, take snapshots, see and reload settings."
    ),
    prefix: bytes | None = option(
        "--prefix P",
        "Limit the client to keys and locks that start with P, and to its own leases.",
        Parsed("prefix", _prefix),
    ),
    all_keys: bool = option("--all-keys", "With --renew: remove the limit to a prefix."),
    folder: Path = _authority,
    out: Path | None = option("--out", "Directory to write to.  [default: as --dir]", FOLDER),
    days: int = option("--days N", "How long the certificate is valid.", DAYS, default=30),
    renew: bool = _renew,
) -> None:
    """Make client-NAME.crt and client-NAME.key for a client of raftd --client-listen.

    Clients have a separate CA, client-ca.crt, which is created with the first client certificate. A
    renewed certificate keeps its role, its prefix and its number of days, unless others are given.
    """
    chosen = {"ro": read_only, "rw": writes, "admin": administers}
    if read_only and (writes or administers):
        raise click.UsageError("--read-only contradicts --read-write and --admin")
    if prefix and all_keys:
        raise click.UsageError("give either --prefix or --all-keys")
    stem = (out or folder) / f"client-{name}"
    if not renew:
        ca.require_absent(stem)
    former = ca.predecessor(folder, stem, client=name) if renew else None
    role = next((each for each in reversed(chosen) if chosen[each]), former and former.role) or "ro"
    limit = prefix or (former.prefix if former is not None and not all_keys else b"")
    if role == "admin" and limit:
        raise click.UsageError(
            "an administrator cannot be limited to a prefix, since a snapshot holds all keys; "
            + ("leave out --prefix" if prefix else "add --all-keys")
        )
    if prefix and prefix.endswith(b"*"):
        session.out.warn("the * is part of the prefix; it is not a wildcard")
    elif prefix and prefix[-1:].isalnum():
        shown = printable(prefix)
        session.out.warn(f"the prefix also covers {shown}2/...; {shown}/ would not")
    wanted = _lifetime(session, days, former, folder)
    made = ca.issue(folder, stem, ca.client_owner(name, role, limit), wanted, client=True)
    _check_lifetime(session, made, wanted)
    session.out.result(made.as_dict(), _summary(made))
    if former is not None and (former.role, former.prefix) != (role, limit):
        session.out.note(
            "the earlier certificate keeps its rights until it expires; to end them now: "
            f"raftctl tls deny {former.serial}"
        )
    elif former is None:
        session.out.note(
            "next: every node needs --client-listen HOST:PORT and --client-ca "
            f"{folder}/client-ca.crt; the client needs {folder}/ca.crt, its certificate and its key"
        )


def _lifetime(session: Session, days: int, former: ca.CertificateInfo | None, folder: Path) -> int:
    if former is None or session.given("days"):
        return days
    return ca.lifetime_days(former, folder) or days


def _check_lifetime(session: Session, made: ca.CertificateInfo, days: int) -> None:
    if made.days_left < days:
        session.out.warn(f"{made.path} ends with its CA, on {ca.date(made.not_after)}")


def _summary(made: ca.CertificateInfo) -> str:
    hosts = f"  hosts {','.join(made.hosts)}" if made.hosts else ""
    return f"{made.path}  {made.name}  good for {made.days_left} days{hosts}"


tls.add(deny)


@command("revoke", tls)
def revoke(
    session: Session,
    files: tuple[Path, ...] = argument("[CERT]...", PRESENT_FILE),
    nodes: tuple[int, ...] = option(
        "--node ID",
        "Revoke every certificate that this CA has issued to this node.",
        NODE_ID,
        multiple=True,
    ),
    folder: Path = _authority,
) -> None:
    """Revoke certificates: add them to the revocation list ca.crl.

    If a node's key was stolen, use --node, because its file holds only its newest certificate. Then
    issue a new one, and give ca.crl to every node (--tls-crl). The list expires like a certificate;
    run this command without arguments to renew it.
    """
    wanted = [*map(str, files), *(f"all certificates of node {node_id}" for node_id in nodes)]
    if wanted:
        session.confirm(f"Revoke {', '.join(wanted)}? This cannot be undone.")
    done = ca.revoke(folder, files, nodes)
    out, days, path, serials = session.out, ca.CRL_DAYS, done.path, done.serials
    foreign = [one.serial for one in done.foreign]
    out.result(
        {"path": str(path), "serials": serials, "days": days, "not_revoked": foreign},
        f"{path}  {len(serials)} revoked, good for {days} days  (--tls-crl, every node)",
    )
    for one in done.foreign:
        out.warn(
            f"certificate {one.serial} of node {one.node_id} is not in this list, because another "
            "CA has signed it; while a node trusts that CA, it must be revoked with that CA's --dir"
        )
    place = f"--dir {shlex.quote(str(folder))}"
    for node_id, others in done.left.items():
        out.note(
            f"node {node_id} has other certificates that are still good: {', '.join(others)}; "
            f"to revoke all of them: raftctl tls revoke --node {node_id} {place}"
        )
    for node_id in nodes:
        out.note(f"next: raftctl tls issue {node_id} --renew {place}")
    if nodes:
        out.note("if this CA is being replaced, issue with the new one's --dir")


@command("show", tls)
def show(
    session: Session, files: tuple[Path, ...] = argument("CERT...", PRESENT_FILE)
) -> ExitCode | None:
    """Show owner and expiry of all certificates in the files; exit 7 if one has expired."""
    found = [one for file in files for one in ca.describe_all(file)]
    now = time.time()
    cells = []
    for one in found:
        kind = "authority" if one.authority else "node" if one.node_id else "client"
        kind = kind if one.name or one.authority else "unnamed"
        cells.append(
            [one.path, one.name or "-", kind, ca.date(one.not_after), _left(one, now), one.serial]
        )
    headers = ["FILE", "NAME", "KIND", "UNTIL", "LEFT", "SERIAL"]
    rows = [one.as_dict() for one in found]
    session.out.result(
        {"certificates": rows}, lambda: session.out.table(headers, cells), rows="certificates"
    )
    return ExitCode.CHECK_FAILED if any(one.not_after < now for one in found) else None


def _left(one: ca.CertificateInfo, now: float) -> Styled:
    seconds, day = one.not_after - now, 24 * 3600
    if seconds < 0 or now < one.not_before:
        return Styled("expired" if seconds < 0 else "not yet valid", "red")
    due = seconds < min(30 * day, (one.not_after - one.not_before) / 4)
    text = f"{int(seconds // day)} days" if seconds >= 2 * day else format_ms(seconds * 1000)
    return Styled(text, "yellow" if due else "green")
