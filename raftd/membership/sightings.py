"""Explains the absence of a node that does not answer, but has itself contacted some member.

A new node contacts only the members in its ``--join``. So from cluster version 3 on, each member
passes on in its status reports whom it has refused, and who announces itself to it.
"""

from collections.abc import Container, Iterable, Iterator
from typing import Final, NamedTuple

from raftd.config.values import is_ip_address
from raftd.transport.refusals import Refusals
from raftwire.proto.peer_pb2 import Announce, Sighting

SHARED_FROM_VERSION: Final = 3
"""The cluster version from which members send their sightings."""

RECENT_MS: Final = 5000
"""How long a sighting shows that a node runs. A new node makes contact every two seconds."""

_SHARED_MAX: Final = 8
_STRANGER_MS: Final = 600_000
"""How long the refusal of a non-member is passed on, for a command that is about to name it."""

Witnessed = tuple[int, Sighting]
"""A member, and one of its sightings."""


class _Announcement(NamedTuple):
    at: float
    node_id: int
    address: str


class Sightings:
    """This node's own sightings."""

    def __init__(self, refusals: Refusals) -> None:
        self._refusals = refusals
        self._announcing: dict[object, _Announcement] = {}  # The last one of each open connection.

    def announced(self, connection: object, announce: Announce, now: float) -> None:
        """Record an announcement that came from the node itself."""
        self._announcing[connection] = _Announcement(now, announce.id, announce.addr)

    def hung_up(self, connection: object) -> None:
        """Forget the announcement of a closed connection. Its node may still use another one."""
        self._announcing.pop(connection, None)

    def own(self, now: float) -> Iterator[Sighting]:
        """Yield the announcements and the refusals that may still explain an absence."""
        latest = {one.node_id: one for one in sorted(self._announcing.values())}
        for at, node_id, address in latest.values():
            if (age := _age_ms(at, now)) <= RECENT_MS:
                yield Sighting(node_id=node_id, announced=address, age_ms=age)
        for at, seen in (*self._refusals.nodes.values(), *self._refusals.hosts.values()):
            aged = Sighting(age_ms=_age_ms(at, now))
            if not seen.host or aged.age_ms <= RECENT_MS:
                aged.MergeFrom(seen)
                yield aged

    def shared(self, members: Container[int], now: float) -> list[Sighting]:
        """Return the sightings for a status report: those of members first, then the newest."""
        found = [s for s in self.own(now) if s.node_id in members or s.age_ms <= _STRANGER_MS]
        found.sort(key=lambda one: (one.node_id not in members, one.age_ms))
        return found[:_SHARED_MAX]


def _age_ms(at: float, now: float) -> int:
    return int(1000 * (now - at))


def of_node(known: Iterable[Witnessed], node_id: int, accepted_ago: float) -> Witnessed | None:
    """Return the sighting that explains a node's absence.

    A refusal is out of date if the node was accepted since, ``accepted_ago`` seconds ago.
    """
    return _best(
        (witness, one)
        for witness, one in known
        if one.node_id == node_id and (one.announced or one.age_ms < 1000 * accepted_ago)
    )


def of_host(known: Iterable[Witnessed], address: str) -> Witnessed | None:
    """Return a failure of TLS from the host of ``address``; for a name, from any host."""
    host = address.rpartition(":")[0].strip("[]")  # Health must not fail on a bad address.
    return _best(
        (witness, one)
        for witness, one in known
        if one.host and (one.host == host or not is_ip_address(host))
    )


def _best(candidates: Iterable[Witnessed]) -> Witnessed | None:
    """Return the latest cause. All members name the same witness, that with the lowest id."""
    found = list(candidates)
    _, latest = min(found, key=lambda pair: pair[1].age_ms, default=(0, Sighting()))
    alike = [pair for pair in found if _kind(pair[1]) == _kind(latest)]
    return min(alike, key=lambda pair: pair[0], default=None)


def _kind(sighting: Sighting) -> tuple[bool, bool, str]:
    """Tell apart announcements, failures of TLS, and the codes of refused hellos."""
    return bool(sighting.announced), bool(sighting.host), sighting.code


def sighting_in_words(witness: int, sighting: Sighting) -> str:
    """Describe a sighting, to follow the error of dialing its node."""
    if sighting.announced:
        return f"it announces itself to node {witness} with the address {sighting.announced}"
    source = f"a connection from {sighting.host}" if sighting.host else "it"
    return f"node {witness} has refused {source}: {sighting.refusal}"


def announcement_advice(sighting: Sighting, dialed: str, *, is_member: bool) -> str:
    """Return the advice for a node that announces itself, but does not answer at ``dialed``."""
    repair = "correct its --advertise, or the firewall between it and the members"
    if dialed == sighting.announced:
        return f"it runs; {repair}"
    command = f": raftctl member set-addr {sighting.node_id} {sighting.announced}"
    return (
        f"it runs; if {sighting.announced} is right, use that address"
        f"{command if is_member else ''}; otherwise {repair}"
    )
