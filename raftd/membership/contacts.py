"""The peers that have connected to this node: their processes, and the connection of each."""

import asyncio
from collections.abc import Callable, Container
from dataclasses import dataclass, field
from typing import Final

from raftd.telemetry.logger import Log
from raftd.transport.inbound import Connection

_REPLACED_SECONDS: Final = 5.0
"""How long a replaced connection stays open, to deliver its remaining frames."""

_REPLACED_MAX: Final = 7
"""Replaced connections of one peer: with the current one, two attempts at its four addresses.

A proxy or firewall may end only the dialer's half of each. They must not add up to
``CONNECTIONS_OF_PEER_MAX``, where the next one is refused.
"""


@dataclass(slots=True)
class Contact:
    """What this node knows of a peer from its incoming connections."""

    heard: float  # When it was last heard from, in loop time.
    data_made_ms: int = 0  # The creation time of its data, from its last hello.
    connection: Connection | None = None
    draining: list[Connection] = field(default_factory=list)  # Replaced, but still read.
    incarnation: int = 0
    replaced: int = 0  # Its previous incarnation.
    duplicate: int = 0  # The incarnation of a second process that runs under its id.
    vetted: int | None = None  # An incarnation with protocol 1 that has proved not to be 0.1a.

    def connections(self) -> list[Connection]:
        """Return the open connections, in the order of their hellos."""
        return [] if self.connection is None else [*self.draining, self.connection]

    def in_use(self) -> Connection | None:
        """Return the newest connection that the peer has used; it may have given up later ones."""
        return next((one for one in reversed(self.connections()) if one.is_used), None)


class Contacts(dict[int, Contact]):
    """The `Contact` of each peer, by id."""

    def __init__(self, call_later: Callable[..., asyncio.TimerHandle], log: Log) -> None:
        self._call_later = call_later
        self._log = log

    def greeted(self, peer_id: int, now: float) -> Contact:
        """Return the record of a peer whose hello was accepted."""
        contact = self.setdefault(peer_id, Contact(now))
        contact.heard = now
        return contact

    def heard(self, peer_id: int, never: float) -> float:
        """Return when a peer was last heard from."""
        return contact.heard if (contact := self.get(peer_id)) else never

    def connection(self, peer_id: int) -> Connection | None:
        """Return the connection that a peer sends on; its newest if it has used none yet."""
        return (contact.in_use() or contact.connection) if (contact := self.get(peer_id)) else None

    def connected(self) -> set[int]:
        """Return the peers that have a connection."""
        return {peer_id for peer_id, contact in self.items() if contact.connection is not None}

    def duplicates(self) -> dict[int, int]:
        """Return the incarnations that are refused, because another process has their id."""
        return {peer_id: one.duplicate for peer_id, one in self.items() if one.duplicate}

    def keep_only(self, members: Container[int]) -> None:
        """Forget the peers that are neither connected nor members, to bound memory."""
        for peer_id in self.keys() - self.connected():
            if peer_id not in members:
                del self[peer_id]

    def adopt(self, peer_id: int, incarnation: int, connection: Connection) -> bool:
        """Make ``connection`` the peer's current one; return whether it replaces none of its own.

        Otherwise the same process has reconnected, and its announcements and requests still hold.
        """
        contact = self[peer_id]
        previous, present = contact.connections(), contact.incarnation
        contact.connection, contact.incarnation = connection, incarnation
        if not previous:
            return True
        if present == incarnation:
            # For example this node's address has changed. The peer closes the old connection after
            # its last frame. Closing it here would lose those frames, and the client of a
            # forwarded proposal would never get its answer.
            contact.draining = previous
            self._call_later(_REPLACED_SECONDS, self._end_draining, contact, previous[-1])
            if len(contact.draining) > _REPLACED_MAX:
                oldest, second = contact.draining[:2]
                self._end_draining(contact, second if oldest is contact.in_use() else oldest)
            return False
        if contact.replaced == incarnation:
            # The previous process is back, so both are running. Refuse the newer one.
            contact.duplicate = present
            self._log.warning("two processes run as one node", peer=peer_id)
        contact.replaced = present
        contact.draining = []
        for each in previous:  # The peer has restarted.
            each.hang_up()
        return True

    def closed(self, peer_id: int, connection: Connection) -> bool:
        """Forget a closed connection; return whether the peer has none left."""
        if (contact := self.get(peer_id)) is None:
            return True
        if connection in contact.draining:
            contact.draining.remove(connection)
        if contact.connection is connection:
            # A peer that dials several addresses at once keeps the first that answers.
            contact.connection = contact.draining.pop() if contact.draining else None
        if contact.connection is None:
            contact.duplicate = 0
        return contact.connection is None

    def _end_draining(self, contact: Contact, connection: Connection) -> None:
        if connection not in contact.draining:
            return
        if connection is contact.in_use():
            self._call_later(_REPLACED_SECONDS, self._end_draining, contact, connection)
        else:
            contact.draining.remove(connection)
            connection.hang_up()
