"""Extracts the node or client name and the validity period from a certificate.

A certificate names its owner in one URI among its alternative names:

    raftd://CLUSTER/ID                            a member
    raftd-client://CLUSTER/ROLE/NAME              a client; ROLE is ro, rw or admin
    raftd-client://CLUSTER/ROLE/NAME?prefix=P     a client limited to keys that start with P

Release 0.1b knows neither ``admin`` nor ``prefix``, and refuses a certificate that has one.
"""

import re
import ssl
from collections.abc import Mapping
from typing import Any, Final, NamedTuple
from urllib.parse import unquote_to_bytes

from raftwire.limits import NUMBER_MAX

Certificate = Mapping[str, Any]
"""A certificate as ``ssl.SSLObject.getpeercert`` returns it."""

DAY_MS: Final = 24 * 3600 * 1000

_NAME: Final = re.compile(r"raftd://([A-Za-z0-9._-]{1,64})/([1-9][0-9]{0,15})")
_CLIENT: Final = re.compile(
    r"raftd-client://(?P<cluster>[A-Za-z0-9._-]{1,64})/(?P<role>ro|rw|admin)"
    r"/(?P<name>[A-Za-z0-9._-]{1,64})"
    r"(?:\?prefix=(?P<prefix>(?:[A-Za-z0-9._~/:@-]|%[0-9A-Fa-f]{2}){1,256}))?"
)


class SecurityError(Exception):
    """A connection or a TLS file was refused. The message says why, and what is required."""

    def __init__(self, text: str, reason: str = "tls") -> None:
        super().__init__(text)
        self.reason = reason  # A one-word label for metrics.


class PeerName(NamedTuple):
    """The cluster and node that a member's certificate names."""

    cluster: str
    node_id: int

    def __str__(self) -> str:
        return f"raftd://{self.cluster}/{self.node_id}"


class ClientName(NamedTuple):
    """A client on another host, as its certificate names it."""

    name: str
    role: str  # ro, rw or admin.
    serial: str  # Hexadecimal, in lower case, without leading zeros.
    not_after_ms: int
    prefix: bytes = b""  # Empty: all keys.


class Validity(NamedTuple):
    """When a certificate or a revocation list expires, and how long it was issued for."""

    not_after_ms: int
    lifetime_ms: int

    def is_due(self, now_ms: int) -> bool:
        """Return whether renewal is due: in the last quarter of its life, at most 30 days ahead.

        Automatic issuers such as cert-manager renew with a third left, so they cause no warning.
        """
        return self.not_after_ms - now_ms < min(30 * DAY_MS, self.lifetime_ms // 4)

    def is_expiring(self, now_ms: int) -> bool:
        """Return whether renewal is overdue: in its last tenth, at most 3 days ahead."""
        return self.not_after_ms - now_ms < min(3 * DAY_MS, self.lifetime_ms // 10)


def validity_of(certificate: Certificate) -> Validity:
    begins, ends = (
        ssl.cert_time_to_seconds(certificate[name]) * 1000 for name in ("notBefore", "notAfter")
    )
    return Validity(ends, ends - begins)


def verified_chain(connection: ssl.SSLObject) -> list[Certificate]:
    """Return the other side's certificate, followed by the CAs that it was verified with."""
    # The public method returns the certificates undecoded.
    chain = connection._sslobj.get_verified_chain()  # type: ignore[attr-defined]
    return [each.get_info() for each in chain or ()]


def name_in(certificate: Certificate | None) -> PeerName:
    """Return the node that a certificate names; SecurityError if there is not exactly one."""
    found = [
        value
        for kind, value in (certificate or {}).get("subjectAltName", ())
        if kind == "URI" and str(value).startswith("raftd:")
    ]
    if len(found) != 1:
        raise SecurityError(
            f"a certificate names one node in a SAN URI raftd://CLUSTER/ID; this names {len(found)}"
        )
    parts = _NAME.fullmatch(str(found[0]))
    if parts is None or int(parts[2]) > NUMBER_MAX:
        raise SecurityError(f"{found[0]!r} is not of the form raftd://CLUSTER/ID")
    return PeerName(parts[1], int(parts[2]))


def client_in(certificate: Certificate, cluster: str) -> ClientName:
    """Return the client that a certificate names; SecurityError if it is not for ``cluster``."""
    names = [value for kind, value in certificate.get("subjectAltName", ()) if kind == "URI"]
    parts = _CLIENT.fullmatch(str(names[0])) if len(names) == 1 else None
    if parts is None or parts["cluster"] != cluster:
        raise SecurityError(
            f"the certificate names no client of cluster {cluster!r}: it needs exactly one SAN URI "
            f"raftd-client://{cluster}/ROLE/NAME (raftctl tls issue-client), and has "
            f"{', '.join(map(str, names))[:300] or 'none'}"
        )
    if parts["role"] == "admin" and parts["prefix"]:
        raise SecurityError("the certificate has both the role admin and a prefix")
    return ClientName(
        parts["name"],
        parts["role"],
        str(certificate["serialNumber"]).lower().lstrip("0"),
        validity_of(certificate).not_after_ms,
        unquote_to_bytes(parts["prefix"] or ""),
    )
