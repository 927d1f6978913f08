"""The certificate authorities for nodes and clients: issuing, revoking and reading."""

from __future__ import annotations

import ipaddress
import re
import shlex
import time
from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from operator import attrgetter
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote, unquote_to_bytes

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_pem_private_key,
)
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from raftctl.errors import CtlError
from raftctl.files import new_file

CLUSTER: Final = re.compile(r"[A-Za-z0-9._-]{1,64}")
"""A valid name of a cluster or a client in a certificate."""

_URI: Final = re.compile(
    r"raftd(?:-client)?://(?P<cluster>[A-Za-z0-9._-]{1,64})/"
    r"(?:(?P<node>[0-9]{0,16})"
    r"|(?P<role>ro|rw|admin)/(?P<client>[^?]+)(?:\?prefix=(?P<prefix>.+))?)"
)
PREFIX_BYTES_MAX: Final = 256
_DAY: Final = 24 * 3600
_BACKDATED: Final = timedelta(minutes=5)
"""Certificates are valid from shortly before they are made, to allow for clock skew."""
CRL_DAYS: Final = 397
"""As long as certificates: once the list has expired, no node accepts a connection."""
_NETSCAPE_TYPE: Final = x509.ObjectIdentifier("2.16.840.1.113730.1.1")
_ISSUED: Final = "issued"
"""Holds a copy of every certificate, by serial number: `issue` may overwrite a node's own file."""


@dataclass(frozen=True)
class CertificateInfo:
    """The fields of a certificate that raftctl shows.

    Attributes:
        name: ``raftd://CLUSTER/ID``, of a CA ``raftd://CLUSTER/``, of a client
            ``raftd-client://CLUSTER/ROLE/NAME``.
        cluster, node_id: From the name; only a node has an id.
        client, role, prefix: From the name of a client; else empty.
        not_before, not_after: Seconds since 1970.
    """

    path: str
    name: str
    cluster: str
    node_id: int
    authority: bool
    issuer: str
    serial: str
    sha256: str
    not_before: float
    not_after: float
    hosts: list[str]
    client: str
    role: str
    prefix: bytes

    @property
    def days_left(self) -> int:
        return round((self.not_after - time.time()) / _DAY)

    def as_dict(self) -> dict[str, Any]:
        """Return the certificate as ``--json`` shows it."""
        return {
            **vars(self),
            "node_id": self.node_id or None,
            "prefix": self.prefix.decode("utf-8", "backslashreplace"),
            "not_before": date(self.not_before),
            "not_after": date(self.not_after),
            "not_after_ms": int(self.not_after * 1000),
        }


@dataclass(frozen=True)
class Revocation:
    """A revocation list, and the unexpired certificates of the same nodes that are not in it.

    Attributes:
        left: By node, the serials of those that this CA could revoke.
        foreign: Those that another CA has signed.
    """

    path: Path
    serials: list[str]
    left: dict[int, list[str]]
    foreign: list[CertificateInfo]


def date(seconds: float) -> str:
    """Return a time since 1970 as text, in UTC."""
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(seconds))


def make_authority(folder: Path, cluster: str, days: int, what: str = "ca") -> CertificateInfo:
    """Write ``ca.crt`` and ``ca.key``, the CA of a cluster, or those of another CA."""
    certificate_file, key_file = folder / f"{what}.crt", folder / f"{what}.key"
    for file in (certificate_file, key_file):
        if file.exists():
            raise CtlError(
                "USAGE",
                f"{file} exists; nodes that trust the first CA would not trust a second one.",
                hint="choose another --dir, or issue certificates with the one that is there",
            )
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, f"raftd {cluster[:48]} {what}")])
    names = [x509.UniformResourceIdentifier(f"raftd://{cluster}/")]
    made = (
        _builder(name, name, key, days, names)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_usage(key_cert_sign=True, crl_sign=True), critical=True)
        .sign(key, hashes.SHA256())
    )
    folder.mkdir(parents=True, exist_ok=True, mode=0o700)
    _write_key(key_file, key)
    _write(certificate_file, made)
    return describe(certificate_file)


def client_owner(name: str, role: str, prefix: bytes) -> str:
    """Return the end of the URI that names a client."""
    return f"{role}/{name}" + (f"?prefix={quote(prefix)}" if prefix else "")


def issued(authority: Path) -> list[CertificateInfo]:
    """Return all certificates that the CAs in a folder have issued, the newest last."""
    files = sorted((authority / _ISSUED).glob("*.crt"), key=lambda file: file.stat().st_mtime_ns)
    return sorted(map(describe, files), key=attrgetter("not_before"))


def predecessor(
    authority: Path, stem: Path, node_id: int = 0, client: str = ""
) -> CertificateInfo | None:
    """Return the certificate that a renewal replaces: the file, or else the last one issued."""
    if (file := Path(f"{stem}.crt")).exists():
        with suppress(CtlError):  # A damaged file is a reason to renew.
            return describe(file)
    own = [one for one in issued(authority) if (one.node_id, one.client) == (node_id, client)]
    return own[-1] if own else None


def lifetime_days(former: CertificateInfo, authority: Path) -> int:
    """Return a certificate's lifetime in days, or 0 if the expiry of its CA shortened it."""
    signer = authority / ("client-ca.crt" if former.client else "ca.crt")
    if signer.exists() and describe(signer).not_after <= former.not_after:
        return 0
    return max(1, round((former.not_after - former.not_before) / _DAY))


def require_absent(stem: Path) -> None:
    for file in (Path(f"{stem}.crt"), Path(f"{stem}.key")):
        if file.exists():
            raise CtlError("USAGE", f"{file} exists.", hint="use --renew to replace it")


def issue(
    authority: Path,
    stem: Path,
    owner: str,
    days: int,
    hosts: Sequence[str] = (),
    *,
    client: bool = False,
) -> CertificateInfo:
    """Write ``STEM.crt`` and ``STEM.key``, signed by the CA in a folder.

    Clients have a CA of their own, which is made with their first certificate. ``owner`` ends the
    name in the certificate: a node's id, or the result of `client_owner`.
    """
    cluster, ca = _cluster(authority), "client-ca" if client else "ca"
    if client and not (authority / "client-ca.crt").exists():
        make_authority(authority, cluster, 3650, ca)
    uri = f"raftd{'-client' if client else ''}://{cluster}/{owner}"
    signer, signer_key = _authority(authority, ca)
    certificate_file, key_file = Path(f"{stem}.crt"), Path(f"{stem}.key")
    if signer.not_valid_after_utc <= datetime.now(UTC):
        raise CtlError(
            "USAGE",
            f"{authority / ca}.crt has expired, so no certificate from it would be accepted.",
            hint="make a new CA: see raftctl-tls(1)",
        )
    key = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, stem.name[:64])])
    names = [x509.UniformResourceIdentifier(uri), *map(_host, hosts)]
    uses = [ExtendedKeyUsageOID.CLIENT_AUTH]
    if not client:
        uses.append(ExtendedKeyUsageOID.SERVER_AUTH)
    made = (
        _builder(subject, signer.subject, key, days, names, signer.not_valid_after_utc)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_usage(digital_signature=True), critical=True)
        .add_extension(x509.ExtendedKeyUsage(uses), critical=False)
        .add_extension(_issuer_id(signer), critical=False)
        .sign(signer_key, hashes.SHA256())
    )
    stem.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
    record = authority / _ISSUED
    record.mkdir(exist_ok=True, mode=0o700)
    _write(record / f"{made.serial_number:x}.crt", made)
    # The key first: a daemon that reads between the two writes refuses the pair and retries.
    _write_key(key_file, key)
    _write(certificate_file, made)
    return describe(certificate_file)


def revoke(authority: Path, files: Sequence[Path], nodes: Collection[int] = ()) -> Revocation:
    """Add these files, and all certificates that the CA has issued to ``nodes``, to ``ca.crl``."""
    signer, signer_key = _authority(authority, "ca")
    values = (extension.value for extension in signer.extensions)
    if any(isinstance(value, x509.KeyUsage) and not value.crl_sign for value in values):
        raise CtlError(
            "USAGE",
            f"the CA in {authority} may not sign revocation lists, so no node would accept one.",
            hint="replace the CA; or sign its certificate again with the key usage cRLSign, and "
            "give the new ca.crt to every node",
        )
    crl_file = authority / "ca.crl"
    now = datetime.now(UTC)
    revoked: dict[int, x509.RevokedCertificate] = {}
    if crl_file.exists():
        former = x509.load_pem_x509_crl(crl_file.read_bytes())
        revoked = {entry.serial_number: entry for entry in former}
    # A node's own file may be older than the record.
    own_files = [file for n in nodes if (file := authority / f"node-{n}.crt").exists()]
    known = {one.serial: one for one in (*issued(authority), *map(describe, own_files))}.values()
    # The folder keeps the records of a CA that was replaced.
    signed = [one for one in known if _is_signed(_load(Path(one.path)), signer)]
    for node_id in nodes:
        found = [Path(one.path) for one in signed if one.node_id == node_id]
        if not found:
            message = f"the CA in {authority} has issued no certificate to node {node_id}."
            others = ", ".join(one.serial for one in known if one.node_id == node_id)
            hint = f"another CA has signed {others}: give that CA's --dir" if others else ""
            raise CtlError("USAGE", message, hint=hint)
        files = [*files, *found]
    for file in files:
        certificate = _load(file)
        if not _is_signed(certificate, signer):
            hint = "a client is cut off with `raftctl tls deny`"
            if describe(file).node_id:
                hint = "give the --dir of the CA that has signed it"
            message = f"{file} was not issued by the CA of nodes in {authority}."
            raise CtlError("USAGE", message, hint=hint)
        entry = x509.RevokedCertificateBuilder().serial_number(certificate.serial_number)
        revoked[certificate.serial_number] = entry.revocation_date(now).build()
    builder = (
        x509.CertificateRevocationListBuilder()
        .issuer_name(signer.subject)
        .last_update(now - _BACKDATED)
        .next_update(now + timedelta(days=CRL_DAYS))
        .add_extension(_issuer_id(signer), critical=False)
    )
    for listed in revoked.values():
        builder = builder.add_revoked_certificate(listed)
    _write(crl_file, builder.sign(signer_key, hashes.SHA256()))
    result = Revocation(crl_file, [f"{serial:x}" for serial in revoked], {}, [])
    concerned = {describe(file).node_id for file in files}
    for one in known:
        good = int(one.serial, 16) not in revoked and one.not_after > now.timestamp()
        if one.node_id and one.node_id in concerned and good:
            if one in signed:
                result.left.setdefault(one.node_id, []).append(one.serial)
            else:
                result.foreign.append(one)
    return result


def describe(file: Path) -> CertificateInfo:
    """Read the first certificate of a file."""
    return _described(file, _load(file))


def describe_all(file: Path) -> list[CertificateInfo]:
    """Read all certificates of a file, such as a chain or a bundle of CAs."""
    return [_described(file, each) for each in _load_all(file)]


def _described(file: Path, certificate: x509.Certificate) -> CertificateInfo:
    name, hosts = "", []
    parts = dict.fromkeys(_URI.groupindex, "")
    authority = False
    for extension in certificate.extensions:
        value = extension.value
        if isinstance(value, x509.SubjectAlternativeName):
            for each in value:
                if isinstance(each, x509.UniformResourceIdentifier):
                    found = _URI.fullmatch(each.value)
                    if found:
                        name, parts = each.value, found.groupdict("")
                elif isinstance(each, (x509.DNSName, x509.IPAddress)):
                    hosts.append(str(each.value))
        elif isinstance(value, x509.BasicConstraints):
            authority |= value.ca
        elif isinstance(value, x509.KeyUsage):
            authority |= value.key_cert_sign and _may_sign(certificate)
    return CertificateInfo(
        path=str(file),
        name=name,
        cluster=parts["cluster"],
        node_id=int(parts["node"] or 0),
        authority=authority,
        issuer=certificate.issuer.rfc4514_string(),
        serial=f"{certificate.serial_number:x}",
        sha256=certificate.fingerprint(hashes.SHA256()).hex(),
        not_before=certificate.not_valid_before_utc.timestamp(),
        not_after=certificate.not_valid_after_utc.timestamp(),
        hosts=hosts,
        client=parts["client"],
        role=parts["role"],
        prefix=unquote_to_bytes(parts["prefix"]),
    )


# --- helpers ----------------------------------------------------------------------------------


def _is_signed(certificate: x509.Certificate, signer: x509.Certificate) -> bool:
    """Check the signature, because an earlier CA has the same name."""
    try:
        certificate.verify_directly_issued_by(signer)
    except ValueError, TypeError, InvalidSignature:
        return False
    return True


def _builder(
    subject: x509.Name,
    issuer: x509.Name,
    key: ec.EllipticCurvePrivateKey,
    days: int,
    names: Sequence[x509.GeneralName],
    not_after: datetime | None = None,
) -> x509.CertificateBuilder:
    now, public = datetime.now(UTC), key.public_key()
    end = now + timedelta(days=days)
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(public)
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - _BACKDATED)
        # A certificate cannot outlive its CA.
        .not_valid_after(end if not_after is None else min(end, not_after))
        .add_extension(x509.SubjectAlternativeName(names), critical=False)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(public), critical=False)
    )


def _usage(**allowed: bool) -> x509.KeyUsage:
    known = (
        "digital_signature",
        "content_commitment",
        "key_encipherment",
        "data_encipherment",
        "key_agreement",
        "key_cert_sign",
        "crl_sign",
        "encipher_only",
        "decipher_only",
    )
    return x509.KeyUsage(**dict.fromkeys(known, False) | allowed)


def _cluster(folder: Path) -> str:
    """Return the name of the cluster whose CA is in a folder."""
    file = folder / "ca.crt"
    if not file.exists():
        raise CtlError(
            "USAGE",
            f"there is no CA in {folder}: {file} does not exist.",
            hint=f"make one: raftctl tls init --cluster NAME --dir {shlex.quote(str(folder))}",
        )
    cluster = describe(file).cluster
    if not cluster:
        raise CtlError("USAGE", f"{file} names no cluster (a URI raftd://CLUSTER/).")
    return cluster


def _authority(folder: Path, what: str) -> tuple[x509.Certificate, ec.EllipticCurvePrivateKey]:
    _cluster(folder)
    key_file = folder / f"{what}.key"
    try:
        key = load_pem_private_key(key_file.read_bytes(), None)
    except (ValueError, TypeError) as error:
        raise CtlError("USAGE", f"{key_file} cannot be used: {error}.") from None
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise CtlError("USAGE", f"{key_file} is not an elliptic-curve key.")
    certificate = _load(certificate_file := folder / f"{what}.crt")
    if certificate.public_key() != key.public_key():
        raise CtlError(
            "USAGE",
            f"{key_file} is not the key of the first certificate in {certificate_file}.",
            hint="put this CA's own certificate there, and keep a bundle of CAs in another file",
        )
    if not _may_sign(certificate):
        raise CtlError(
            "USAGE",
            f"{certificate_file} is not the certificate of a CA, so nobody accepts what it signs.",
            hint="put the CA's own certificate and key there",
        )
    return certificate, key


def _may_sign(certificate: x509.Certificate) -> bool:
    """Return False only if OpenSSL refuses it as a CA."""
    values = [extension.value for extension in certificate.extensions]
    allowed = [value.ca for value in values if isinstance(value, x509.BasicConstraints)]
    allowed += [value.key_cert_sign for value in values if isinstance(value, x509.KeyUsage)]
    if allowed:
        return all(allowed)
    # Without both, OpenSSL goes by this extension, which cryptography does not parse.
    return any(value.oid == _NETSCAPE_TYPE for value in values)


def _issuer_id(signer: x509.Certificate) -> x509.AuthorityKeyIdentifier:
    found = signer.extensions.get_extension_for_class(x509.SubjectKeyIdentifier)
    return x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(found.value)


def as_stored(host: str) -> str:
    """Return a host as a certificate shows it: an IP address in its usual spelling."""
    return str(_host(host).value)


def _host(text: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(text))
    except ValueError:
        return x509.DNSName(text)


def _load(file: Path) -> x509.Certificate:
    return _load_all(file)[0]


def _load_all(file: Path) -> list[x509.Certificate]:
    data = file.read_bytes()
    try:
        return x509.load_pem_x509_certificates(data)
    except ValueError:
        hint = ""
        if data.startswith(b"0\x82"):
            convert = f"openssl x509 -inform der -in {shlex.quote(str(file))}"
            hint = f"it may be in DER; convert it: {convert}"
        raise CtlError("USAGE", f"{file} holds no certificate in PEM.", hint=hint) from None


def _write(file: Path, made: x509.Certificate | x509.CertificateRevocationList) -> None:
    with new_file(file, 0o644) as stream:
        stream.write(made.public_bytes(Encoding.PEM))


def _write_key(file: Path, key: ec.EllipticCurvePrivateKey) -> None:
    with new_file(file) as stream:
        stream.write(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
