"""Where the members listen: what the cluster has agreed on, and what each node says of itself."""

from collections.abc import Iterable, Mapping
from typing import Final

from raft.eraftpb import ConfState, member_ids
from raftwire.limits import MEMBERS_MAX
from raftwire.proto.peer_pb2 import Announce

_ANNOUNCED_SECONDS: Final = 30.0
"""An announcement of a node that waits to be added is forgotten after this time."""


class AddressBook:
    """Where members listen: the agreed address first, then what a member and the settings say.

    The IP address that a member was last connected from comes last.
    """

    def __init__(self, own_id: int, own_address: str, given: Mapping[int, str] = {}) -> None:
        self.own_id = own_id
        self.own_address = own_address
        self.replicated: dict[int, str] = {}  # The addresses that the cluster has agreed on.
        self._given = given
        self.said: dict[int, str] = {}  # As each member says of itself.
        self.seen: dict[int, str] = {}  # The same port at the IP address that it connected from.
        self._announced: dict[int, tuple[str, float]] = {}

    def hint(self, node_id: int, address: str, host: str) -> bool:
        """Note where a peer says that it listens; return whether that is new.

        ``host``: the IP address that it has connected from, for times when its name leads nowhere.
        """
        host = f"[{host}]" if ":" in host else host
        seen = host and f"{host}:{address.rpartition(':')[2]}"
        if not address or (self.said.get(node_id), self.seen.get(node_id)) == (address, seen):
            return False
        if len(self.said) >= MEMBERS_MAX and node_id not in self.said:
            return False
        self.said[node_id], self.seen[node_id] = address, seen
        return True

    def announced(self, announce: Announce, now: float) -> bool:
        """Note a node that waits to be added; return whether it was not known."""
        fresh = self._announced.get(announce.id, ("", 0.0))[0] != announce.addr
        if fresh and len(self._announced) >= MEMBERS_MAX:
            self._announced = {one: self._announced[one] for one in self._lately(now)}
            if len(self._announced) >= MEMBERS_MAX:
                return False
        self._announced[announce.id] = (announce.addr, now)
        return fresh

    def _lately(self, now: float) -> dict[int, str]:
        return {
            node_id: address
            for node_id, (address, seen) in sorted(self._announced.items())
            if now - seen < _ANNOUNCED_SECONDS
        }

    def waiting(self, now: float) -> dict[int, str]:
        """Return the nodes that announced themselves lately and are not members."""
        return {k: v for k, v in self._lately(now).items() if k not in self.replicated}

    def find(self, node_id: int, now: float) -> str:
        """Return where a node listens; empty if that is not known."""
        if node_id == self.own_id:
            return self.replicated.get(node_id, self.own_address)
        for known in (self.replicated, self._lately(now), self.said):
            if node_id in known:
                return known[node_id]
        return ""

    def links(
        self, state: ConfState, now: float, others: Iterable[int] = ()
    ) -> dict[int, tuple[str, ...]]:
        """Return the addresses of all nodes to link to: every other member with a known one.

        Also ``others``, unless they were removed: one of them may lead by a configuration that this
        node has not received yet, and it can only receive that if its answers arrive. A node
        without a configuration links to every node that was named to it or has connected to it,
        for the same reason.
        """
        ids = member_ids(state) or {*self.replicated, *self.said}
        ids |= set(others) - set(state.removed)
        return {
            node_id: tuple(dict.fromkeys(found))
            for node_id in sorted(ids - {self.own_id})
            if (found := [address for address in self._all(node_id, now) if address])
        }

    def _all(self, node_id: int, now: float) -> tuple[str, ...]:
        agreed, seen = self.find(node_id, now), self.seen.get(node_id, "")
        return agreed, self.said.get(node_id, ""), self._given.get(node_id, ""), seen
