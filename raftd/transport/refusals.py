"""Remembers why this node refused other nodes, to explain their absence.

A new node listens only after a member has accepted it, and a node that has lost its data stops when
it is refused. Dialing either finds a closed port, so only the refusing member knows the cause.
`raftd.membership.sightings` passes it on.
"""

import math
from typing import Final, TypeVar

from raftd.transport.dial import UPGRADE_ADVICE
from raftwire.errors import Code
from raftwire.limits import MEMBERS_MAX
from raftwire.peer import HelloReply
from raftwire.proto.peer_pb2 import Sighting

K = TypeVar("K")
V = TypeVar("V")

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


class Refusals:
    """The latest refusal of each node, and of each host where TLS failed before a hello."""

    def __init__(self) -> None:
        # Each with its loop time.
        self.nodes: dict[int, tuple[float, Sighting]] = {}
        self.hosts: dict[tuple[str, str], tuple[float, Sighting]] = {}
        self._accepted: dict[int, float] = {}

    def hello_answered(self, node_id: int, reply: HelloReply, now: float) -> None:
        """Record the answer to a node's hello."""
        advice = next((text for code, text in _ADVICE.items() if code == reply.code), "")
        if reply.ok:
            self.nodes.pop(node_id, None)
            _remember(self._accepted, node_id, now)
        elif advice:
            seen = Sighting(node_id=node_id, code=reply.code, refusal=reply.message, advice=advice)
            _remember(self.nodes, node_id, (now, seen))

    def tls_failed(self, host: str, reason: str, now: float, *, one_sided: bool) -> None:
        """Record that a connection from ``host`` failed because of TLS, or the lack of it.

        Args:
            one_sided: Only one end uses TLS. Other failures do not replace this record, because
                port checks and dials that have lost their race abandon handshakes too.
        """
        code = "" if one_sided else Code.CONNECT.value
        seen = Sighting(host=host, code=code, refusal=reason, advice=_TLS_ADVICE)
        _remember(self.hosts, (host, code), (now, seen))

    def accepted_at(self, node_id: int) -> float:
        """Return when a hello of this node was last accepted; -inf if never."""
        return self._accepted.get(node_id, -math.inf)


def _remember(table: dict[K, V], key: K, value: V) -> None:
    """Store a value; drop the oldest one of a full table."""
    table.pop(key, None)
    table[key] = value
    if len(table) > MEMBERS_MAX:
        del table[next(iter(table))]
