"""Mutual TLS 1.3 between members: the certificate names the cluster and the node.

A certificate names its node in a URI among its alternative names: ``raftd://CLUSTER/ID``. CLUSTER
is a name that the operator gave (``raftctl tls init --cluster NAME``), not the 128-bit cluster id:
that is derived when the cluster is made, after the certificates are. Both ends of a connection
accept only certificates with the cluster's name in their own, and with the node id that the hello
says and that was dialed. The cluster id in the hello is compared as well, as it is without TLS.

Clients on other hosts have certificates of a CA of their own; see `raftd.config.certificates`. A
client's certificate is not accepted for a member, nor a member's for a client.

Each open connection has the generation of the files that it was accepted by, and is closed when
another CA or revocation list takes their place, or when its certificate expires.
"""

import asyncio
import contextlib
import math
import socket
import ssl
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, Final
from urllib.parse import urlsplit

from raftd.config.certificates import (
    ClientName as ClientName,
    PeerName as PeerName,
    SecurityError as SecurityError,
    client_in as client_in,
    name_in as name_in,
    time_left as time_left,
    validity_of,
    verified_chain,
)
from raftd.config.daemon_config import DaemonConfig
from raftd.config.tls_files import (
    RENEWAL as RENEWAL,
    Material as Material,
    in_words,
    load as load,
    on_handshake_error,
    stamps_of,
)
from raftd.telemetry.logger import Log, new_log
from raftd.telemetry.timing import now_ms
from raftwire.limits import HELLO_TIMEOUT_MS

HANDSHAKE_SECONDS: Final = HELLO_TIMEOUT_MS / 1000
_DAY_SECONDS: Final = 24 * 3600.0
_DENIED_GRACE_SECONDS: Final = 3.0
_REFUSAL_LOG_SECONDS: Final = 60.0


@dataclass(frozen=True, slots=True, eq=False)
class Admission:
    """What an open connection was accepted by."""

    name: PeerName | None  # The node that its certificate names; None: it is a client's.
    generation: int  # Of the files that the certificate was checked against.
    not_after_ms: int  # When the certificate, or the first of its CAs, expires.
    client: ClientName | None = None  # The client that its certificate names, if any.


class Security:
    """How connections are protected: by mutual TLS 1.3, or without TLS files not at all.

    Raises:
        SecurityError: The files cannot be used.
    """

    def __init__(
        self, config: DaemonConfig | None, log: Log, now_ms: Callable[[], int] = now_ms
    ) -> None:
        self._config = config if config is not None and config.tls else None
        self._log = log
        self._now_ms = now_ms
        self._looked_at = 0.0
        self._warned_at = -_DAY_SECONDS
        # What closes each open connection. The connection has the admission: if that had this too,
        # 50 KB of each would wait for the garbage collector.
        self._open: dict[Admission, Callable[[str], None]] = {}
        # For accepted and for dialed connections of members; None: plaintext.
        self.server: ssl.SSLContext | None = None
        self.client: ssl.SSLContext | None = None
        # For connections of clients on other hosts; None: plaintext.
        self.clients: ssl.SSLContext | None = None
        self.material: Material | None = None  # What the files hold; None: there are none.
        self.error = ""  # Why newer files are not used; empty: they are.
        self.is_denied: Callable[[ClientName], bool] = lambda _: False
        """Says whether the cluster denies a client."""
        self._denied_since: dict[Admission, float] = {}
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

    def admit(
        self, transport: asyncio.BaseTransport, node_id: int, close: Callable[[str], None]
    ) -> Admission | None:
        """Return what allows a new connection; None: it needs nothing.

        Args:
            transport: The connection, after its handshake.
            node_id: The member that is meant; 0: any.
            close: Closes the connection when it is no longer allowed.

        Raises:
            SecurityError: Its certificate is of another cluster or another node.
        """
        if self.material is None:
            return None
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
        """Return what allows a new TLS connection of a client, or of a ``member``; as `admit`."""
        connection = transport.get_extra_info("ssl_object")
        chain = verified_chain(connection)
        client = None
        if member is None and self.material is not None:
            with contextlib.suppress(SecurityError):  # Each of its requests is refused with that.
                client = client_in(chain[0], self.material.name.cluster)
        until_ms = min(validity_of(each).not_after_ms for each in chain)
        admission = Admission(member, connection.context.generation, until_ms, client)
        if why := self._why_not(admission):
            raise SecurityError(why)
        self._open[admission] = close
        return admission

    async def accept_client(
        self, sock: socket.socket, protocol: Callable[[], asyncio.Protocol], seconds: float
    ) -> None:
        """Serve an accepted connection of the client port, after its TLS handshake if there is one.

        Raises:
            OSError: The handshake failed, or took more than ``seconds``.
        """
        context = self.clients
        token = on_handshake_error.set(partial(self._refused_client, sock.getpeername()[0]))
        try:
            await asyncio.get_running_loop().connect_accepted_socket(
                protocol, sock, ssl=context, ssl_handshake_timeout=seconds if context else None
            )
        finally:
            on_handshake_error.reset(token)

    def _refused_client(self, host: str, error: ssl.SSLError) -> None:
        """Count a failed handshake, and log each reason once a minute."""
        self.refused_clients += 1
        reason, now = in_words(error), time.monotonic()
        if now - self._refusal_logged_at.get(reason, -math.inf) >= _REFUSAL_LOG_SECONDS:
            self._refusal_logged_at[reason] = now
            self._log.warning(
                "client connection refused", host=host, reason=reason, total=self.refused_clients
            )

    def forget(self, admission: Admission) -> None:
        """The connection is closed."""
        self._open.pop(admission, None)

    def _why_not(self, admission: Admission) -> str:
        if self.material is None or admission.generation != self.material.generation:
            return "CA certificates or revocation list were replaced: it has to connect again"
        return "its certificate has expired" if admission.not_after_ms <= self._now_ms() else ""

    def _check_open(self) -> None:
        """Close the connections that are no longer allowed."""
        for admission, close in list(self._open.items()):
            if why := self._why_not(admission):
                del self._open[admission]
                close(why)

    def _close_denied(self, now: float) -> None:
        """Close the connections of denied clients, after their protocol had time to tell them."""
        self._denied_since = {
            admission: self._denied_since.get(admission, now)
            for admission in self._open
            if admission.client is not None and self.is_denied(admission.client)
        }
        for admission, since in self._denied_since.items():
            if now - since >= _DENIED_GRACE_SECONDS and (close := self._open.pop(admission, None)):
                close("this client was denied")

    def reload(self) -> None:
        """Read the files again; ValueError if that fails, and the former stay in use."""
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
        self._check_open()

    def look(self, now: float) -> None:
        """Use files that have changed, close connections, and warn before certificates expire.

        Call it once a second; ``now`` is the loop's time.
        """
        config = self._config
        if config is None or self.material is None:
            return
        if config.tls_reload and now - self._looked_at >= config.tls_reload:
            self._looked_at = now
            if self.error or stamps_of(config) != self.material.stamps:
                # Tried again until it works: files that belong together arrive one by one.
                with contextlib.suppress(ValueError):
                    self.reload()
        material = self.material
        self._check_open()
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


def _certificate(transport: asyncio.BaseTransport) -> dict[str, Any]:
    found: dict[str, Any] = transport.get_extra_info("ssl_object").getpeercert()
    return found


def why_not(error: BaseException) -> str:
    """Return in words why a handshake failed."""
    if isinstance(error, (TimeoutError, ConnectionAbortedError)):
        return "the TLS handshake was not finished in time"
    if isinstance(error, ssl.SSLError):
        return f"TLS: {in_words(error)}"
    return str(error) or "the connection was closed during the TLS handshake"
