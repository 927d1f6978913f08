"""Remembers why this node refused other nodes, to explain their absence.

A new node listens only after a member has accepted it, and a node that has lost its data stops when
it is refused. Dialing either finds a closed port, so only the refusing member knows the cause.
"""

from typing import Final, NamedTuple

from raftd.config.values import is_ip_address
from raftd.transport.dial import UPGRADE_ADVICE
from raftwire.errors import Code
from raftwire.limits import MEMBERS_MAX
from raftwire.peer import HelloReply

_ADVICE: Final = {
    Code.UNSUPPORTED_VERSION: UPGRADE_ADVICE,
    Code.DATA_LOST: Code.DATA_LOST.facts.hint,
    Code.STATE_MACHINE_MISMATCH: Code.STATE_MACHINE_MISMATCH.facts.hint,
    Code.CERTIFICATE_MISMATCH: Code.CERTIFICATE_MISMATCH.facts.hint,
}
"""The refusals of a hello that keep its node out of the cluster, whatever the addresses are."""

_TLS_ADVICE: Final = (
    "if it runs, see its log: either no member uses TLS, or each has the same --tls-ca and a valid "
    "certificate of its own (`raftctl tls issue ID`); otherwise start it"
)
_TLS_SECONDS: Final = 5.0
"""How long a failed handshake explains an absence. A new node tries twice a second."""


class Refused(NamedTuple):
    """One refused connection."""

    at: float  # In loop time.
    source: str  # Phrased to follow "refused".
    reason: str
    advice: str


class Refusals:
    """The latest refusal of each node, and of each host where TLS failed before a hello."""

    def __init__(self) -> None:
        self._nodes: dict[int, Refused] = {}
        self._hosts: dict[str, Refused] = {}

    def hello_answered(self, node_id: int, reply: HelloReply, now: float) -> None:
        """Record the answer to a node's hello."""
        advice = next((text for code, text in _ADVICE.items() if code == reply.code), "")
        if reply.ok or advice:
            self._nodes.pop(node_id, None)
        if advice:
            self._nodes[node_id] = Refused(now, "it", reply.message, advice)
        if len(self._nodes) > MEMBERS_MAX:
            del self._nodes[next(iter(self._nodes))]

    def tls_failed(self, host: str, reason: str, now: float) -> None:
        """Record that a connection from ``host`` failed because of TLS, or the lack of it."""
        self._hosts.pop(host, None)
        self._hosts[host] = Refused(now, f"a connection from {host}", reason, _TLS_ADVICE)
        if len(self._hosts) > MEMBERS_MAX:
            del self._hosts[next(iter(self._hosts))]

    def of_node(self, node_id: int) -> Refused | None:
        """Return why a node was refused, unless it has been accepted since."""
        return self._nodes.get(node_id)

    def of_host(self, address: str, now: float) -> Refused | None:
        """Return a recent failure of TLS from the host of ``address``; for a name, from any."""
        host = address.rpartition(":")[0].strip("[]")  # Health must not fail on a bad address.
        latest = next(reversed(self._hosts.values()), None)
        found = self._hosts.get(host) if is_ip_address(host) else latest
        return found if found is not None and now - found.at <= _TLS_SECONDS else None
