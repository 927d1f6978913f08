"""The members' peer addresses: replicated, self-reported, configured and observed."""

from collections.abc import Iterable, Mapping
from typing import Final

from raft.eraftpb import ConfState, member_ids
from raftwire.limits import MEMBERS_MAX
from raftwire.proto.peer_pb2 import Announce
from raftwire.values import join_address

_ANNOUNCED_SECONDS: Final = 30.0
"""How long the announcement of a joining node is remembered."""


class AddressBook:
    """The known addresses of each member.

    In order of preference: the replicated one, the one from its handshake, the one in ``--peers``,
    and the IP address that it last connected from.
    """

    def __init__(self, own_id: int, own_address: str, given: Mapping[int, str] = {}) -> None:
        self.own_id = own_id
        self.own_address = own_address
        self.replicated: dict[int, str] = {}  # The addresses that the cluster has agreed on.
        self._given = given
        self.reported: dict[int, str] = {}  # From each member's last handshake.
        self.observed: dict[int, str] = {}  # That port, at the IP address it connected from.
        self._announced: dict[int, tuple[str, float]] = {}

    def hint(self, node_id: int, address: str, host: str) -> bool:
        """Record a peer's self-reported address; return whether it is new.

        ``host`` is the IP address that it connected from, a fallback for when its name does not
        resolve.
        """
        seen = host and join_address(host, address.rpartition(":")[2])
        known = self.reported.get(node_id), self.observed.get(node_id)
        if not address or known == (address, seen):
            return False
        if len(self.reported) >= MEMBERS_MAX and node_id not in self.reported:
            return False
        self.reported[node_id], self.observed[node_id] = address, seen
        return True

    def announced(self, announce: Announce, now: float) -> bool:
        """Record a node that waits to be added; return whether its address is new."""
        fresh = self._announced.get(announce.id, ("", 0.0))[0] != announce.addr
        if fresh and len(self._announced) >= MEMBERS_MAX:
            self._announced = {one: self._announced[one] for one in self._recent_announcements(now)}
            if len(self._announced) >= MEMBERS_MAX:
                return False
        self._announced[announce.id] = (announce.addr, now)
        return fresh

    def _recent_announcements(self, now: float) -> dict[int, str]:
        return {
            node_id: address
            for node_id, (address, seen) in sorted(self._announced.items())
            if now - seen < _ANNOUNCED_SECONDS
        }

    def announced_since(self, node_id: int, since: float) -> bool:
        """Return whether a node has announced itself after ``since``, to any member."""
        return node_id in self._announced and self._announced[node_id][1] > since

    def waiting(self, now: float) -> dict[int, str]:
        """Return the nodes that have announced themselves recently and are not members."""
        return {
            k: v for k, v in self._recent_announcements(now).items() if k not in self.replicated
        }

    def of(self, ids: Iterable[int]) -> dict[int, str]:
        """Return the agreed addresses of those among ``ids`` that have one."""
        return {node_id: self.replicated[node_id] for node_id in self.replicated.keys() & ids}

    def find(self, node_id: int, now: float) -> str:
        """Return a node's preferred address; empty if unknown."""
        if node_id == self.own_id:
            return self.replicated.get(node_id, self.own_address)
        for known in (self.replicated, self._recent_announcements(now), self.reported):
            if node_id in known:
                return known[node_id]
        return ""

    def links(
        self, state: ConfState, now: float, others: Iterable[int] = ()
    ) -> dict[int, tuple[str, ...]]:
        """Return the addresses of all nodes to connect to.

        These are the other members, and ``others`` unless they were removed. One of ``others`` may
        lead under a configuration that this node has not received yet, and can only send it if this
        node's replies arrive. For the same reason, a node without a configuration connects to every
        node that it has heard of.
        """
        ids = member_ids(state) or {*self.replicated, *self.reported}
        ids |= set(others) - set(state.removed)
        return {
            node_id: tuple(dict.fromkeys(found))
            for node_id in sorted(ids - {self.own_id})
            if (found := [address for address in self._candidates(node_id, now) if address])
        }

    def _candidates(self, node_id: int, now: float) -> tuple[str, ...]:
        agreed, seen = self.find(node_id, now), self.observed.get(node_id, "")
        return agreed, self.reported.get(node_id, ""), self._given.get(node_id, ""), seen
