"""Mutual TLS 1.3 between members, whose certificates name their cluster and node.

The name is a URI in the subject alternative names: ``raftd://CLUSTER/ID``. CLUSTER is the name that
the operator chose (``raftctl tls init --cluster NAME``), not the 128-bit cluster id, which does not
exist yet when certificates are issued. Each end requires the same cluster name as in its own
certificate, and the node id from the hello or the one it dialed. The hello's cluster id is checked
too, as without TLS.

Client certificates come from a separate CA; see `raftd.config.certificates`. A client's certificate
is not accepted for a member, nor a member's for a client.

Each connection records the generation of the TLS files that verified it. It is closed when the CA
certificates or the revocation list change, or when its certificate expires.

With ``--tls-optional`` a node also has plain connections with members, until that is switched off.
"""

import asyncio
import contextlib
import math
import socket
import ssl
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final
from urllib.parse import urlsplit

from raftd.config.certificates import (
    ClientName as ClientName,
    PeerName as PeerName,
    SecurityError as SecurityError,
    client_in as client_in,
    name_in as name_in,
    validity_of,
    verified_chain,
)
from raftd.config.daemon_config import DaemonConfig
from raftd.config.tls_files import (
    Material as Material,
    load as load,
    on_handshake_error,
    stamps_of,
    tls_reason,
)
from raftd.telemetry.logger import Log, new_log
from raftd.telemetry.timing import now_ms
from raftwire.expiry import RENEWAL, time_left
from raftwire.limits import HELLO_TIMEOUT_MS

HANDSHAKE_SECONDS: Final = HELLO_TIMEOUT_MS / 1000
_DAY_SECONDS: Final = 24 * 3600.0
_DENIED_GRACE_SECONDS: Final = 3.0
_REFUSAL_LOG_SECONDS: Final = 60.0


@dataclass(frozen=True, slots=True, eq=False)
class Admission:
    """The credentials with which an open connection was accepted."""

    name: PeerName | None  # The node that its certificate names; None for a client.
    generation: int  # The generation of the files that verified it.
    not_after_ms: int  # When the certificate, or the first of its CAs, expires.
    client: ClientName | None = None  # The client that its certificate names, if any.
    is_plain: bool = False  # A member's connection without TLS.


class Security:
    """Holds the TLS contexts and tracks the connections they admitted; plaintext if unconfigured.

    Raises:
        SecurityError: The TLS files cannot be used.
    """

    def __init__(
        self, config: DaemonConfig | None, log: Log, now_ms: Callable[[], int] = now_ms
    ) -> None:
        self._config = config if config is not None and config.tls else None
        self._log = log
        self._now_ms = now_ms
        self._checked_at = 0.0
        self._warned_at = -_DAY_SECONDS
        # The close function of each open connection. Storing it in the Admission would make a
        # reference cycle that keeps 50 KB per connection until the next garbage collection.
        self._open: dict[Admission, Callable[[str], None]] = {}
        # Contexts for incoming and outgoing peer connections; None for plaintext.
        self.server: ssl.SSLContext | None = None
        self.client: ssl.SSLContext | None = None
        # Context for the client port; None for plaintext.
        self.clients: ssl.SSLContext | None = None
        self.material: Material | None = None  # The loaded files; None without TLS.
        self.error = ""  # Why the last reload failed; empty if it succeeded.
        self.is_denied: Callable[[ClientName], bool] = lambda _: False
        """Returns whether a client is on the cluster's deny list."""
        self._denied_since: dict[Admission, float] = {}
        self._resumable: dict[object, int] = {}  # When each chain expires, by its certificate.
        self.refused_clients = 0
        """Connections to the client port that failed in the handshake."""
        self._refusal_logged_at: dict[str, float] = {}
        if self._config is not None:
            self._use(load(self._config, now_ms()))

    def _use(self, material: Material) -> None:
        self.material = material
        self.server, self.client, self.clients = material.server, material.client, material.clients
        self._log.info(
            "certificates loaded",
            name=str(material.name),
            days=material.days_left(self._now_ms())["certificate"],
        )
        url = self._config.client_url if self._config is not None else ""
        if url.startswith("https:") and not material.names_host(
            host := urlsplit(url).hostname or ""
        ):
            self._log.warning(
                "certificate lacks the client host",
                url=url,
                hosts=list(material.hosts),
                advice=f"issue it with --host {host}, or name another URL with --client-advertise",
            )

    @property
    def is_optional(self) -> bool:
        """Whether this node has TLS, and also talks to members that have none."""
        return self._config is not None and self._config.tls_optional

    def admit(
        self, transport: asyncio.BaseTransport, node_id: int, close: Callable[[str], None]
    ) -> Admission | None:
        """Check and register a new peer connection; return None if TLS is not in use.

        Args:
            transport: The connection, after its TLS handshake.
            node_id: The expected member; 0 accepts any.
            close: Called to close the connection when it is no longer allowed.

        Raises:
            SecurityError: Its certificate is for another cluster or another node, or it has none
                and needs one.
        """
        if self.material is None:
            return None
        if transport.get_extra_info("ssl_object") is None:
            return self._register(Admission(None, 0, 0, is_plain=True), close)
        name, mine = name_in(_certificate(transport)), self.material.name
        if name.cluster != mine.cluster:
            raise SecurityError(
                f"the certificate is for {name}, of another cluster than ours ({mine.cluster})"
            )
        if name.node_id == mine.node_id:
            raise SecurityError(f"the certificate is our own, for {name}: it must be ours alone")
        if node_id and name.node_id != node_id:
            raise SecurityError(f"the certificate is for {name}, not for node {node_id}")
        return self.admit_client(transport, close, name)

    def admit_client(
        self,
        transport: asyncio.BaseTransport,
        close: Callable[[str], None],
        member: PeerName | None = None,
    ) -> Admission:
        """Check and register a new TLS connection of a client, or of ``member``; see `admit`."""
        connection = transport.get_extra_info("ssl_object")
        chain = verified_chain(connection)
        certificate = chain[0] if chain else connection.getpeercert()
        client = None
        if member is None and self.material is not None:
            with contextlib.suppress(SecurityError):  # Its requests are refused later.
                client = client_in(certificate, self.material.name.cluster)
        # A resumed session of TLS 1.2 has no chain; that of its first handshake still counts.
        key = certificate["issuer"], certificate["serialNumber"]
        ends = (validity_of(each).not_after_ms for each in chain)
        until_ms = min(ends, default=self._resumable.get(key, 0))
        if connection.version() == "TLSv1.2" and self._resumable.get(key) != until_ms:
            now = self._now_ms()
            self._resumable = {one: end for one, end in self._resumable.items() if end > now}
            self._resumable[key] = until_ms
        generation = connection.context.generation
        return self._register(Admission(member, generation, until_ms, client), close)

    def _register(self, admission: Admission, close: Callable[[str], None]) -> Admission:
        if reason := self._rejection(admission):
            raise SecurityError(reason)
        self._open[admission] = close
        return admission

    async def accept_client(
        self,
        sock: socket.socket,
        protocol: Callable[[], asyncio.Protocol],
        seconds: float,
        *,
        plaintext: bool = False,
    ) -> None:
        """Serve a connection accepted on the client port, after the TLS handshake if any.

        Raises:
            OSError: The handshake failed, or took more than ``seconds``.
        """
        context, host = None if plaintext else self.clients, sock.getpeername()[0]
        token = on_handshake_error.set(lambda error: self.refused_client(host, tls_reason(error)))
        try:
            await asyncio.get_running_loop().connect_accepted_socket(
                protocol, sock, ssl=context, ssl_handshake_timeout=seconds if context else None
            )
        finally:
            on_handshake_error.reset(token)

    def refused_client(self, host: str, reason: str) -> None:
        """Count a connection that was refused, and log each reason once a minute."""
        self.refused_clients += 1
        now = time.monotonic()
        if now - self._refusal_logged_at.get(reason, -math.inf) >= _REFUSAL_LOG_SECONDS:
            self._refusal_logged_at[reason] = now
            self._log.warning(
                "client connection refused", host=host, reason=reason, total=self.refused_clients
            )

    def forget(self, admission: Admission) -> None:
        """Unregister a closed connection."""
        self._open.pop(admission, None)

    def _rejection(self, admission: Admission) -> str:
        if admission.is_plain:
            return "" if self.is_optional else "it does not use TLS, which is no longer optional"
        if self.material is None or admission.generation != self.material.generation:
            return "CA certificates or revocation list were replaced: it has to connect again"
        return "its certificate has expired" if admission.not_after_ms <= self._now_ms() else ""

    def _close_disallowed(self) -> None:
        """Close the connections that are no longer allowed."""
        for admission, close in list(self._open.items()):
            if reason := self._rejection(admission):
                del self._open[admission]
                close(reason)

    def _close_denied(self, now: float) -> None:
        """Close denied clients' connections, after a grace period in which they get the error."""
        self._denied_since = {
            admission: self._denied_since.get(admission, now)
            for admission in self._open
            if admission.client is not None and self.is_denied(admission.client)
        }
        for admission, since in self._denied_since.items():
            if now - since >= _DENIED_GRACE_SECONDS and (close := self._open.pop(admission, None)):
                close("this client was denied")

    def reload(self) -> None:
        """Reload the files. On failure, raise ValueError and keep the previous ones."""
        if self._config is None:
            return
        try:
            material = load(self._config, self._now_ms(), self.material)
        except SecurityError as error:
            if self.error != str(error):
                self.error = str(error)
                self._log.error("certificates not loaded", reason=self.error)
            raise ValueError(self.error) from None
        self.error = ""
        self._warned_at = -_DAY_SECONDS
        self._use(material)
        self._close_disallowed()

    def check(self, now: float) -> None:
        """Reload changed files, close disallowed connections, and warn of expiring certificates.

        Call this once a second, with the event loop's time.
        """
        config = self._config
        if config is None or self.material is None:
            return
        if config.tls_reload and now - self._checked_at >= config.tls_reload:
            self._checked_at = now
            if self.error or stamps_of(config) != self.material.stamps:
                # Retry until it works, because a certificate and its key may be copied separately.
                with contextlib.suppress(ValueError):
                    self.reload()
        material = self.material
        self._close_disallowed()
        self._close_denied(now)
        due = material.due(self._now_ms())
        if not due:
            return
        which = min(due, key=due.__getitem__)
        # A short-lived certificate would expire between two daily warnings.
        if now - self._warned_at >= min(_DAY_SECONDS, max(3600, due[which])):
            self._warned_at = now
            renewal = RENEWAL[which].format(node=material.name.node_id)
            self._log.warning(
                "certificate expires soon",
                days=due[which] // int(_DAY_SECONDS),
                left=time_left(due[which]),
                which=which,
                advice=f"{renewal}; put it in place, no restart needed",
            )


PLAINTEXT: Final = Security(None, new_log())


async def begins_with_tls(sock: socket.socket, seconds: float) -> bool:
    """Return whether the first byte is a handshake's, and leave it there; TimeoutError if none."""
    loop, readable = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(sock.fileno(), readable.set)
    try:
        async with asyncio.timeout(seconds):
            await readable.wait()
    finally:
        loop.remove_reader(sock.fileno())
    return sock.recv(1, socket.MSG_PEEK) == b"\x16"


def _certificate(transport: asyncio.BaseTransport) -> dict[str, Any]:
    found: dict[str, Any] = transport.get_extra_info("ssl_object").getpeercert()
    return found


def is_other_protocol(error: BaseException) -> bool:
    """Return whether a handshake has failed because the other end sent no TLS record."""
    # The reason depends on the bytes, and on the version of OpenSSL.
    reasons = "WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE", "PACKET_LENGTH_TOO_LONG"
    return getattr(error, "reason", None) in reasons


def why_not(error: BaseException) -> str:
    """Describe a failed TLS handshake."""
    if isinstance(error, (TimeoutError, ConnectionAbortedError)):
        return "the TLS handshake was not finished in time"
    if isinstance(error, ssl.SSLError):
        return f"TLS: {tls_reason(error)}"
    return str(error) or "the connection was closed during the TLS handshake"
