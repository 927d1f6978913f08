"""The client's side of TLS: certificate files, a session in memory, and why a handshake failed.

Both clients encrypt in memory, on a plain socket. So they share this code, and another thread can
shut the socket down, which is not safe with an ``SSLSocket``.
"""

from __future__ import annotations

import os
import ssl
from contextlib import suppress
from typing import Final, NoReturn

from raftwire._transport._interrupts import raise_if_interrupt
from raftwire.errors import AdminError, Code, LocalError
from raftwire.limits import ALPN_PROTOCOL

_RECORD_BYTES: Final = 16 * 1024

# OpenSSL's X509_V_ERR numbers.
_NOT_YET_VALID: Final = 9
_EXPIRED: Final = 10
_UNKNOWN_ISSUER: Final = frozenset({2, 7, 18, 19, 20, 21})
_WRONG_HOST: Final = frozenset({62, 64})

_NOT_TLS: Final = frozenset(
    {"WRONG_VERSION_NUMBER", "UNKNOWN_PROTOCOL", "RECORD_LAYER_FAILURE", "PACKET_LENGTH_TOO_LONG"}
)
_RENEW: Final = "issue one with `raftctl tls issue-client`; renewed files are read automatically"


class Certificates:
    """The TLS context of a client. Files are read again when they have changed."""

    def __init__(
        self, cacert: str | None, cert: str | None, key: str | None, context: ssl.SSLContext | None
    ) -> None:
        if context is not None and (cacert or cert or key):
            raise LocalError("give either ssl_context or certificate files, not both")
        if key and not cert:
            raise LocalError("a key needs its certificate: give cert too")
        # Absolute, because the program may change its directory before they are read again.
        self._cacert, self._cert, self._key = (
            os.path.abspath(path) if path else None for path in (cacert, cert, key)
        )
        self._stamp = self._file_stamps()
        self._context = self._load() if context is None else context
        self._context.set_alpn_protocols([ALPN_PROTOCOL])

    def context(self) -> ssl.SSLContext:
        """Return the context for a new connection."""
        stamp = self._file_stamps()
        if stamp != self._stamp:
            # Halfway through a renewal the key does not match yet; the old pair stays until then.
            with suppress(LocalError):
                context = self._load()
                context.set_alpn_protocols([ALPN_PROTOCOL])
                self._context, self._stamp = context, stamp
        return self._context

    def new_session(self, endpoint: str, host: str) -> Session:
        """Return the TLS state of a new connection."""
        return Session(self, endpoint, host)

    def _file_stamps(self) -> list[tuple[int, int, int]]:
        stamp = []
        for path in filter(None, (self._cacert, self._cert, self._key)):
            try:
                found = os.stat(path)
                stamp.append((found.st_ino, found.st_ctime_ns, found.st_size))
            except OSError as error:
                raise_if_interrupt(error)
        return stamp

    def _load(self) -> ssl.SSLContext:
        for path in filter(None, (self._cacert, self._cert, self._key)):
            try:
                open(path, "rb").close()
            except OSError as error:
                raise_if_interrupt(error)
                raise LocalError(f"{path} cannot be read: {error.strerror}") from None
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        if self._cacert is None:
            context.load_default_certs()
        else:
            try:
                context.load_verify_locations(self._cacert)
            except OSError as error:
                raise_if_interrupt(error)
                raise LocalError(f"{self._cacert} holds no CA certificate in PEM format") from None
        if self._cert is not None:
            try:
                context.load_cert_chain(self._cert, self._key, self._refuse_password)
            except OSError as error:
                raise_if_interrupt(error)
                raise LocalError(self._unusable_pair(error)) from None
        return context

    def _refuse_password(self) -> NoReturn:
        raise LocalError(
            f"{self._key or self._cert} is encrypted: decrypt it, or pass an ssl_context"
        )

    def _unusable_pair(self, error: OSError) -> str:
        if getattr(error, "reason", "") in ("KEY_VALUES_MISMATCH", "NO_CERTIFICATE_ASSIGNED"):
            return f"{self._key or self._cert} is not the key of the certificate {self._cert}"
        if self._key is None:
            return f"{self._cert} does not hold both a certificate and its key: give the key too"
        return f"{self._cert} and {self._key} are not a certificate and its key in PEM format"

    def explain(self, endpoint: str, host: str, error: ssl.SSLError) -> AdminError:
        """Convert the failure of a handshake to an error that names its cause."""
        reason = getattr(error, "reason", None) or ""
        ours = f"the client certificate {self._cert}" if self._cert else "the client certificate"
        if isinstance(error, ssl.SSLCertVerificationError):
            code, (why, hint) = Code.CERTIFICATE_MISMATCH, self._untrusted(host, error)
        elif reason in _NOT_TLS:
            return AdminError(
                Code.CONNECT,
                f"{endpoint}: this port does not speak TLS",
                hint="check the port; a node with --insecure-clients is reached by http://",
                retryable=False,  # This is no node that restarts.
                details={"socket": endpoint},
            )
        elif reason.endswith("NO_APPLICATION_PROTOCOL"):
            return not_raftwire(endpoint)
        elif reason.endswith("CERTIFICATE_REQUIRED"):
            code, why = Code.PERMISSION, "the node requires a client certificate, and got none"
            hint = "give cert and key (raftctl: --cert and --key-file)"
        elif reason.endswith("CERTIFICATE_EXPIRED"):
            code, why, hint = Code.PERMISSION, f"{ours} has expired", _RENEW
        elif reason.endswith("CERTIFICATE_REVOKED"):
            code, why, hint = Code.PERMISSION, f"{ours} is revoked", _RENEW
        elif reason.endswith(("UNKNOWN_CA", "DECRYPT_ERROR")):
            code, why = Code.PERMISSION, f"the node does not trust the CA of {ours}"
            hint = "use a certificate of the CA in the node's --client-ca, and its client port"
        elif "ALERT" in reason and "CERTIFICATE" in reason:
            code, why = Code.PERMISSION, f"the node refuses {ours} ({reason.lower()})"
            hint = "check that it is valid already, and is a certificate for clients"
        else:
            code, why = Code.CONNECT, f"the TLS handshake failed: {reason.lower() or error}"
            hint = "is this the address of a node's --client-listen?"
        return AdminError(code, f"{endpoint}: {why}", hint=hint, details={"socket": endpoint})

    def _untrusted(self, host: str, error: ssl.SSLCertVerificationError) -> tuple[str, str]:
        """Return the message and the hint for a node's certificate that failed verification."""
        number = error.verify_code
        if number in _WRONG_HOST:
            return (
                f"the node's certificate is not valid for the host name {host}",
                "use a name that is in it, or add this one: `raftctl tls issue ID --host NAME`",
            )
        if number == _EXPIRED:
            return (
                "the node's certificate, or that of its CA, has expired",
                "renew it with `raftctl tls issue ID --renew`, or correct this host's clock",
            )
        if number == _NOT_YET_VALID:
            return "the node's certificate is not valid yet", "check the clocks of both hosts"
        if number in _UNKNOWN_ISSUER:
            trusted = f"the CA in {self._cacert}" if self._cacert else "a trusted CA"
            return (
                f"the node's certificate is not signed by {trusted}",
                "give the CA of the nodes' certificates as cacert (raftctl: --cacert)",
            )
        return f"the node's certificate is refused: {error.verify_message}", ""


def not_raftwire(endpoint: str) -> AdminError:
    """Return the error of a TLS port that does not offer the admin protocol."""
    return AdminError(
        Code.UNSUPPORTED_VERSION,
        f"{endpoint} speaks TLS but does not offer the protocol {ALPN_PROTOCOL}: it is a raftd "
        "older than 0.2.0, or not the client port",
        hint="use the address of --client-listen, and upgrade raftd if it is older",
        details={"socket": endpoint},
    )


class Session:
    """Encrypts and decrypts the bytes of one connection."""

    def __init__(self, certificates: Certificates, endpoint: str, host: str) -> None:
        self._certificates = certificates
        self._endpoint = endpoint
        self._host = host.partition("%")[0]  # A certificate has no zones.
        self._context = certificates.context()
        self._in, self._out = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = self._context.wrap_bio(self._in, self._out, server_hostname=self._host)
        self._held = b""
        self.established = False
        #: Why the session has ended, once it has.
        self.failure: AdminError | None = None
        self.decrypt(b"")

    @property
    def outdated(self) -> bool:
        """Whether the certificate files were renewed after this session began."""
        return self._certificates.context() is not self._context

    def encrypt(self, data: bytes) -> bytes:
        """Return the bytes to send. Data is held back until the node is authenticated."""
        if self.failure is None:
            self._held += data
            if self.established and self._held:
                held, self._held = self._held, b""
                self._tls.write(held)
        return self._out.read()

    def decrypt(self, data: bytes) -> bytes:
        """Return the plaintext that has arrived, also if ``failure`` is set by what follows it."""
        self._in.write(data)
        records = []
        try:
            if not self.established:
                self._tls.do_handshake()
                if self._tls.selected_alpn_protocol() != ALPN_PROTOCOL:
                    self.failure = not_raftwire(self._endpoint)
                    return b""
                self.established = True
            while record := self._tls.read(_RECORD_BYTES):
                records.append(record)
        except ssl.SSLWantReadError, ssl.SSLZeroReturnError:
            pass
        except ssl.SSLError as error:
            self.failure = self._certificates.explain(self._endpoint, self._host, error)
        return b"".join(records)
