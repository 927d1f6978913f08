"""Says why a peer cannot be reached, and what to do, from its link and from all sightings."""

import math
from collections.abc import Container
from typing import Final

from raftd.consensus.causes import Cause, Problem, State
from raftd.consensus.loop import RaftLoop
from raftd.consensus.tolerance import link_advice
from raftd.duties.conditions import Conditions
from raftd.membership import sightings
from raftd.membership.contacts import Contacts
from raftd.membership.reach import Explanation
from raftd.transport.links import SILENT_CHECKS, Link, Outbound
from raftd.transport.refusals import Refusals

CHECK_SECONDS: Final = 1.0
"""Interval of status reports, and of checks for silent or moved peers."""

_TLS_DIFFERS: Final = (
    "it runs, but only one side uses TLS; give --tls-cert, --tls-key and --tls-ca to all members "
    "or to none, and restart those that differ; to move to TLS one by one, add --tls-optional"
)


class Diagnosis:
    """Explains the absence of peers."""

    node: RaftLoop
    conditions: Conditions

    def __init__(
        self, outbound: Outbound, refusals: Refusals, contacts: Contacts, met: Container[int]
    ) -> None:
        self._outbound = outbound
        self._refusals = refusals
        self._contacts = contacts
        self._met = met  # The peers that have connected at any time, also before this start.
        self.sightings = sightings.Sightings(refusals)
        self.not_listening = "this node does not listen yet"
        """Why this node is not listening or dialing yet; empty once it is."""
        self.absent: dict[int, tuple[str, str]] = {}
        """During the agreement on a timeline: why each missing voter is absent, and advice."""

    def remedy(self, peer_id: int) -> str:
        """Return advice for an unreachable peer; empty if there is none."""
        if self.not_listening:
            return "correct that name in DNS or /etc/hosts; then this node continues by itself"
        if peer_id in self.absent:
            return self.absent[peer_id][1]
        link = self._outbound.link(peer_id)
        if link is None:
            return ""
        if link.state.advice:
            return f"for node {peer_id}: {link.state.advice}"
        if found := self._explain_link(link):
            return f"for node {peer_id}: {found.problem.advice}"
        # The others notice the end of a process as soon as this node does, give or take a check.
        since = link.state.since + CHECK_SECONDS
        contact = self._contacts.get(peer_id)
        # The connection of a process that has frozen since then stays open.
        lately = max(since, self.node.loop.time() - SILENT_CHECKS * CHECK_SECONDS)
        connects = contact and contact.connection is not None and contact.heard > lately
        if connects or self.conditions.heard_of(peer_id, since):
            return f"node {peer_id} runs: {link_advice(self.node.id, peer_id)}"
        return ""

    def why_unreachable(self, peer_id: int) -> str:
        """Return the reason why the link to a peer is down, and since when."""
        if peer_id in self.absent:
            return self.absent[peer_id][0]
        link = self._outbound.link(peer_id)
        if link is None and self.node.failure:
            return "this node has failed"
        if link is None:
            return self.not_listening or "its address is not known"
        seconds = self.node.loop.time() - link.state.since
        why = f"{link.state.error or 'not connected'} for {seconds:.0f} s"
        found = None if link.state.advice else self._explain_link(link)
        return why if found is None else f"{why}, and {found.problem.text}"

    def _explain_link(self, link: Link) -> Explanation | None:
        address = link.addresses[0] if link.addresses else ""
        return self.explain(link.peer_id, address, handshake_closed=link.state.handshake_closed)

    def explain(
        self, peer_id: int, address: str = "", *, handshake_closed: bool = False
    ) -> Explanation | None:
        """Return what any member has seen of a node that does not answer at ``address``."""
        now = self.node.loop.time()
        known = [(self.node.id, one) for one in self.sightings.own(now)]
        known += self.conditions.sightings()
        # A process that was heard since a refusal is not the one that was refused.
        heard = self._contacts.heard(peer_id, never=-math.inf)
        accepted = max(self._refusals.accepted_at(peer_id), heard)
        # A failed handshake names no node, so it is attributed only to one that fails in the same
        # way when it is dialed, or that has never connected.
        one_sided = [(witness, one) for witness, one in known if not one.code]
        if handshake_closed and (found := sightings.of_host(one_sided, address)):
            return Explanation(_problem(sightings.sighting_in_words(*found), _TLS_DIFFERS), True)
        found = sightings.of_node(known, peer_id, now - accepted)
        if found is None and peer_id not in self._contacts and peer_id not in self._met:
            found = sightings.of_host(known, address)
        if found is None:
            return None
        _, seen = found
        advice = seen.advice or sightings.announcement_advice(
            seen, address, is_member=peer_id in self.node.raft.prs.ids()
        )
        started = not seen.host and seen.age_ms <= sightings.RECENT_MS
        return Explanation(_problem(sightings.sighting_in_words(*found), advice), started)


def _problem(seen: str, advice: str) -> Problem:
    return Problem(Cause.MEMBER_UNREACHABLE, State.DEGRADED, seen, advice)
