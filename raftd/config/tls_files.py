"""Loads a node's TLS files, and checks that they are consistent."""

import contextlib
import ipaddress
import re
import ssl
import stat
import time
from collections.abc import Callable, Mapping, Sequence
from contextvars import ContextVar
from hashlib import sha256
from pathlib import Path
from typing import Any, Final, NamedTuple

from raftd.config.certificates import (
    DAY_MS,
    Certificate,
    PeerName,
    SecurityError,
    Validity,
    name_in,
    validity_of,
    verified_chain,
)
from raftd.config.options import DaemonConfig
from raftwire.expiry import RENEWAL

on_handshake_error: Final = ContextVar[Callable[[ssl.SSLError], None] | None](
    "on_handshake_error", default=None
)
"""Callback for a failed handshake with the client that the current task is accepting."""

_TRUST: Final = slice(2, 5)
"""Positions of the CA certificates and the revocation list in `stamps_of`."""
_TLS_1_2_CIPHERS: Final = "ECDHE+AESGCM:ECDHE+CHACHA20"
"""Forward secrecy and AEAD, as in TLS 1.3; HTTP/2 demands both (RFC 9113, 9.2.2)."""
_CRL: Final = re.compile(b"-----BEGIN X509 CRL-----.*?-----END X509 CRL-----", re.DOTALL)


class _AlertingHandshake(ssl.SSLObject):
    """Delivers the TLS alert to a refused client, so that it can report the cause.

    On a handshake error, event loops drop the connection without sending OpenSSL's queued output.
    Reporting "more input needed" instead makes them send it. The connection then ends when the
    client closes it or sends more data, or when the handshake times out.
    """

    report: Callable[[ssl.SSLError], None] | None = None
    outgoing: ssl.MemoryBIO | None = None
    _failed = False

    def do_handshake(self) -> None:
        if self._failed:
            raise ConnectionResetError("the TLS handshake has failed")
        try:
            super().do_handshake()
        except ssl.SSLWantReadError, ssl.SSLWantWriteError:
            raise
        except ssl.SSLError as error:
            self._failed = True
            if self.report is not None:
                self.report(error)
            if self.outgoing is None or not self.outgoing.pending:
                raise  # There is no alert to send.
            raise ssl.SSLWantReadError from None


class Context(ssl.SSLContext):
    """An SSLContext that records which generation of the TLS files it was built from."""

    generation = 0

    def wrap_bio(
        self, incoming: ssl.MemoryBIO, outgoing: ssl.MemoryBIO, *args: Any, **named: Any
    ) -> ssl.SSLObject:
        made = super().wrap_bio(incoming, outgoing, *args, **named)
        if isinstance(made, _AlertingHandshake):
            made.report, made.outgoing = on_handshake_error.get(), outgoing
        return made


class Material(NamedTuple):
    """The TLS contexts and certificate details from one load of the files."""

    name: PeerName
    hosts: tuple[str, ...]  # The host names and addresses in the node's certificate.
    server: ssl.SSLContext
    client: ssl.SSLContext
    clients: ssl.SSLContext | None
    validity: Mapping[str, Validity]  # For each file in `RENEWAL` that is in use.
    loaded_ms: int
    generation: int  # Number of times that CA certificates or revocation list were replaced.
    stamps: tuple[object, ...]

    @property
    def ends(self) -> dict[str, int]:
        """The expiry of each file in `RENEWAL`, as Unix time in milliseconds; 0 if unused."""
        return dict.fromkeys(RENEWAL, 0) | {
            what: each.not_after_ms for what, each in self.validity.items()
        }

    def names_host(self, host: str) -> bool:
        """Return whether the node's certificate is valid for the host name or address ``host``."""
        with contextlib.suppress(ValueError):
            host = str(ipaddress.ip_address(host))
        host = host.lower().removesuffix(".")
        return host in self.hosts or f"*.{host.partition('.')[2]}" in self.hosts

    def days_left(self, now_ms: int) -> dict[str, int]:
        """Return the days until each file in use expires."""
        return {what: (end - now_ms) // DAY_MS for what, end in self.ends.items() if end}

    def due(self, now_ms: int) -> dict[str, int]:
        """Return the seconds left of the files that should be renewed; negative: expired."""
        return self._seconds_left(now_ms, Validity.is_due)

    def expiring(self, now_ms: int) -> dict[str, int]:
        """Return the seconds left of the files whose renewal is overdue; negative: expired."""
        return self._seconds_left(now_ms, Validity.is_expiring)

    def _seconds_left(self, now_ms: int, wanted: Callable[[Validity, int], bool]) -> dict[str, int]:
        return {
            what: (each.not_after_ms - now_ms) // 1000
            for what, each in self.validity.items()
            if wanted(each, now_ms)
        }


def load(config: DaemonConfig, now_ms: int, former: Material | None = None) -> Material:
    """Load the TLS files; raise SecurityError if they are inconsistent or for another node."""
    assert config.tls_cert is not None
    assert config.tls_key is not None
    assert config.tls_ca is not None
    stamps = stamps_of(config)
    _check_key_mode(config.tls_key)
    generation = 0 if former is None else former.generation
    if former is not None and stamps[_TRUST] != former.stamps[_TRUST]:
        generation += 1
    server = _context(config, ssl.PROTOCOL_TLS_SERVER, generation)
    client = _context(config, ssl.PROTOCOL_TLS_CLIENT, generation)
    clients = None
    if config.client_ca is not None:
        clients = _context(config, ssl.PROTOCOL_TLS_SERVER, generation, config.client_ca)
    certificate, *issuers = _own_chain(server, client, config.tls_cert)
    try:
        name = name_in(certificate)
    except SecurityError as error:
        raise SecurityError(f"{config.tls_cert}: {error}") from None
    if name.node_id != config.node_id:
        raise SecurityError(
            f"{config.tls_cert} is the certificate of node {name.node_id}, this is node "
            f"{config.node_id}: every node needs its own (raftctl tls issue {config.node_id})"
        )
    if config.cluster_token and config.cluster_token != name.cluster:
        raise SecurityError(
            f"{config.tls_cert} is for cluster {name.cluster!r}, --cluster-token says "
            f"{config.cluster_token!r}: leave the token out, or make them the same"
        )
    own = validity_of(certificate)
    validity = {
        "certificate": own,
        "CA certificate": _first_to_expire(issuers or [certificate], own),
    }
    if config.tls_crl is not None and (listed := _validity_of_crls(config.tls_crl)) is not None:
        validity["revocation list"] = listed
    if clients is not None:
        validity["client CA certificate"] = _validity_of_bundle(clients, own)
    return Material(
        name=name,
        hosts=tuple(
            value.lower() if kind == "DNS" else str(ipaddress.ip_address(value.strip()))
            for kind, value in certificate["subjectAltName"]
            if kind in ("DNS", "IP Address") and value != "<invalid>"
        ),
        server=server,
        client=client,
        clients=clients,
        validity=validity,
        loaded_ms=now_ms,
        generation=generation,
        stamps=stamps,
    )


def _context(
    config: DaemonConfig, protocol: int, generation: int, client_ca: Path | None = None
) -> Context:
    context = Context(protocol)
    context.generation = generation
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    # Peers are identified by node id, not by host name; `Security.admit` checks the id.
    context.check_hostname = False
    context.verify_mode = ssl.CERT_REQUIRED
    # An intermediate CA that the operator names is trusted without its root.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    if protocol == ssl.PROTOCOL_TLS_SERVER:
        context.num_tickets = 0
    if client_ca is not None:
        context.sslobject_class = _AlertingHandshake
        if config.client_tls_min_version == "1.2":
            context.minimum_version = ssl.TLSVersion.TLSv1_2
            context.set_ciphers(_TLS_1_2_CIPHERS)
            # A client's rights are those of the certificate in its first handshake.
            context.options |= ssl.OP_NO_RENEGOTIATION
    try:
        context.load_verify_locations(cafile=str(client_ca or config.tls_ca))
    except (ssl.SSLError, OSError) as error:
        raise SecurityError(
            f"cannot use the authorities in {client_ca or config.tls_ca}: {tls_reason(error)}"
        ) from None
    if config.tls_crl is not None and client_ca is None:
        try:
            context.load_verify_locations(cafile=str(config.tls_crl))
        except (ssl.SSLError, OSError) as error:
            raise SecurityError(
                f"cannot use the revocation list {config.tls_crl}: {tls_reason(error)}"
            ) from None
        context.verify_flags |= ssl.VERIFY_CRL_CHECK_LEAF
    if not context.get_ca_certs():
        raise SecurityError(f"{client_ca or config.tls_ca} holds no certificate of an authority")
    try:
        # Without the callback, OpenSSL would prompt for a passphrase on the terminal.
        context.load_cert_chain(str(config.tls_cert), str(config.tls_key), password=_no_passphrase)
    except (ssl.SSLError, OSError, ValueError) as error:
        raise SecurityError(
            f"cannot use certificate {config.tls_cert} with key {config.tls_key}: "
            f"{tls_reason(error)}"
        ) from None
    return context


def _no_passphrase() -> str:
    raise ValueError("the key has a passphrase; a daemon needs one without")


def _own_chain(server: ssl.SSLContext, client: ssl.SSLContext, file: Path) -> list[Certificate]:
    """Run a handshake with ourselves in memory, and return the chain that a peer would verify.

    This reveals any certificate problem before a real peer connects.
    """
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = (
        client.wrap_bio(to_client, to_server),
        server.wrap_bio(to_server, to_client, server_side=True),
    )
    try:
        for end in ends * 5:  # More rounds than a handshake needs.
            with contextlib.suppress(ssl.SSLWantReadError):
                end.do_handshake()
    except ssl.SSLError as error:
        raise SecurityError(
            f"peers would not accept {file}: {tls_reason(error)}; is it signed by one of --tls-ca "
            "(or followed in its file by the intermediate CAs that lead to one), "
            "meant for both server and client use, and valid today, which is "
            f"{time.strftime('%Y-%m-%d')} by this host's clock? Where the CA's key is, "
            "`raftctl tls issue ID --renew` makes another"
        ) from None
    chain = verified_chain(ends[0])
    if not chain:
        raise SecurityError(f"{file} cannot be read as a certificate")
    return chain


def _check_key_mode(file: Path) -> None:
    try:
        found = file.stat()
    except OSError as error:
        raise SecurityError(f"cannot read the key {file}: {error.strerror}") from None
    if stat.S_IMODE(found.st_mode) & 0o007:
        raise SecurityError(f"everybody may read the key {file}: chmod 600 it")


def stamps_of(config: DaemonConfig) -> tuple[object, ...]:
    """Return a hash of each TLS file, to detect changes."""
    found: list[object] = []
    for file in (config.tls_cert, config.tls_key, config.tls_ca, config.tls_crl, config.client_ca):
        try:
            found.append(file and sha256(file.read_bytes()).digest())
        except OSError:
            found.append(None)
    return tuple(found)


def _first_to_expire(authorities: Sequence[Certificate], own: Validity) -> Validity:
    """Return the validity of the first CA in a chain to expire.

    A short-lived CA is not renewed along with the node's certificate, so the warning comes at least
    as early as it would for that certificate.
    """
    first = min(map(validity_of, authorities))
    return first._replace(lifetime_ms=max(first.lifetime_ms, own.lifetime_ms))


def _validity_of_bundle(context: ssl.SSLContext, own: Validity) -> Validity:
    """Return how long a CA bundle admits clients: until its last issuing CA expires.

    A CA that signed another one in the bundle is assumed to be a root that issues no client
    certificates.
    """
    bundle: list[Certificate] = list(context.get_ca_certs())
    roots = {each["issuer"] for each in bundle if each["issuer"] != each["subject"]}
    issuing = [each for each in bundle if each["subject"] not in roots] or bundle
    return max(_first_to_expire([each], own) for each in issuing)


def _validity_of_crls(file: Path) -> Validity | None:
    """Return the validity of the first revocation list in a file to expire.

    The `ssl` module enforces this date but does not expose it.
    """
    from cryptography import x509  # Imported late, to save memory on nodes without a CRL.

    try:
        lists = [x509.load_pem_x509_crl(block) for block in _CRL.findall(file.read_bytes())]
        spans = [(found.last_update_utc, found.next_update_utc) for found in lists]
    except (OSError, ValueError) as error:
        raise SecurityError(f"{file} cannot be read as a revocation list: {error}") from None
    return min(
        (
            Validity(int(end.timestamp() * 1000), int((end - begin).total_seconds() * 1000))
            for begin, end in spans
            if end is not None
        ),
        default=None,
    )


def tls_reason(error: Exception) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        return str(error.verify_message)
    if isinstance(error, ssl.SSLError):
        return (error.reason or str(error)).replace("_", " ").lower()
    if isinstance(error, OSError):
        return error.strerror or str(error)
    return str(error)
