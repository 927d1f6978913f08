"""Chooses the endpoint for a request: a given one, an advertised one, or the leader's."""

from __future__ import annotations

from collections.abc import Mapping
from enum import IntEnum, auto
from math import inf
from time import monotonic
from typing import Any, Final

from raftwire.admin import Call, Response
from raftwire.endpoints import is_url, parse_url
from raftwire.errors import AdminError, Code, LocalError
from raftwire.proto.admin_pb2 import MemberListReply, QueryRequest

_AVOID_FIRST_S: Final = 2.0
_AVOID_MAX_S: Final = 600.0
"""How long the leader's endpoint is not preferred after a failure; it doubles each time."""

_LOAD_BALANCER_TRIES: Final = 2
"""Further tries of a given URL: behind a load balancer, the next one reaches another member."""


class Scope(IntEnum):
    """The nodes that can answer a request."""

    #: It is about the node that answers, so only the given endpoints are asked.
    NODE = auto()
    MEMBER = auto()
    #: Any member, but the leader is quickest.
    LEADER = auto()


# Bound once, because every request needs them and the members of enums are slow to look up.
_STALE: Final = QueryRequest.STALE
_LEADER: Final = Scope.LEADER

_SCOPES: Final = {
    "read_index": Scope.LEADER,
    "outcome": Scope.LEADER,
    "leases": Scope.LEADER,
    "watch": Scope.MEMBER,
    "log_read": Scope.MEMBER,
    "progress": Scope.MEMBER,
    "verify": Scope.MEMBER,
    "member_list": Scope.MEMBER,
    "member_status": Scope.MEMBER,
    "member_change": Scope.MEMBER,
    "transfer_leader": Scope.MEMBER,
}


def scope_of(call: Call[Any]) -> Scope:
    """Return the scope of a call."""
    body = call.body
    if body == "propose":
        return _LEADER
    request = call.request
    if body == "query":
        anywhere = request.query.consistency == _STALE and not call.prefers_leader
        return Scope.MEMBER if anywhere else _LEADER
    if request.member_change.campaign or request.log_read.uncommitted:
        return Scope.NODE
    return _SCOPES.get(body, Scope.NODE)


class Route:
    """The endpoints of a cluster and their recent failures. The threads of a client share it."""

    def __init__(self, given: list[str], cluster_id: str, *, discover: bool) -> None:
        self.given = given
        self._urls = [endpoint for endpoint in given if is_url(endpoint)]
        self.discovers = discover and bool(self._urls)
        #: Every connection begins with a hello, whose answer must name this cluster.
        self.checks_cluster = bool(self._urls or cluster_id)
        self.cluster_id = cluster_id.strip().lower()
        #: Another connection may reach another member.
        self.has_choice = len(given) > 1 or bool(self._urls)
        self.leader = 0
        self._term = 0
        # By member id: the URL that it advertises, and the endpoint at which it answered last.
        self._advertised: dict[int, str] = {}
        self._found: dict[int, str] = {}
        self._reached: set[str] = set()
        self._failed_at: dict[str, float] = {}
        self._avoid_for: dict[str, float] = {}
        self._picked: dict[Scope, str] = {}

    # ---- choosing --------------------------------------------------------------------------------

    def endpoints(self, scope: Scope) -> list[str]:
        """Return the endpoints that can answer, the given ones first."""
        if scope is Scope.NODE or not self._advertised:
            return self.given
        learned = (
            url
            for member, url in self._advertised.items()
            if url not in self.given and self._found.get(member, url) == url
        )
        return [*self.given, *learned]

    @property
    def spare_tries(self) -> int:
        """Connections that are worth trying beyond one for each endpoint."""
        return _LOAD_BALANCER_TRIES * len(self._urls)

    def pick(self, scope: Scope, failures: Mapping[str, int] | None = None) -> str:
        """Return the endpoint for a request; ``failures`` counts those of its earlier attempts."""
        if failures:
            return self._best(scope, failures)
        picked = self._picked
        if (endpoint := picked.get(scope)) is None:
            endpoint = picked[scope] = self._best(scope, {})
        return endpoint

    def _best(self, scope: Scope, failures: Mapping[str, int]) -> str:
        if scope is Scope.LEADER and self.discovers:
            for endpoint in self._leader_endpoints():
                if endpoint not in failures and not self._is_avoided(endpoint):
                    return endpoint

        def rank(endpoint: str) -> tuple[int, float]:
            failed_at = self._failed_at.get(endpoint, -inf)
            # Behind a load balancer or NAT, advertised addresses may never be reachable.
            doubtful = failed_at > -inf and self.is_unproven(endpoint)
            return failures.get(endpoint, 0) + _LOAD_BALANCER_TRIES * doubtful, failed_at

        return min(self.endpoints(scope), key=rank)

    def _leader_endpoints(self) -> list[str]:
        """Return the possible endpoints of the leader, the likeliest first."""
        if not self.leader:
            return []
        known = (self._found.get(self.leader), self._advertised.get(self.leader))
        unexplored = (url for url in self._urls if url not in self._reached)
        return [*filter(None, known), *unexplored]

    def _is_avoided(self, endpoint: str) -> bool:
        until = self._failed_at.get(endpoint, -inf) + self._avoid_for.get(endpoint, 0.0)
        return monotonic() < until

    def is_unproven(self, endpoint: str) -> bool:
        """Return whether an endpoint is only known from an advertisement."""
        return endpoint not in self._reached and endpoint not in self.given

    # ---- learning --------------------------------------------------------------------------------

    def failed(self, endpoint: str) -> None:
        """Prefer the other endpoints from now on."""
        if not self._is_avoided(endpoint):
            doubled = 2 * self._avoid_for.get(endpoint, _AVOID_FIRST_S / 2)
            self._avoid_for[endpoint] = min(doubled, _AVOID_MAX_S)
        self._failed_at[endpoint] = monotonic()
        self._picked = {}

    def admit(self, endpoint: str, hello: Response) -> None:
        """Note which member answers at an endpoint; raise if it is of another cluster."""
        self.cluster_id = self.cluster_id or hello.cluster_id
        if hello.cluster_id != self.cluster_id:
            raise AdminError(
                Code.CLUSTER_MISMATCH,
                f"{endpoint} belongs to cluster {hello.cluster_id or '(none yet)'}, and this "
                f"client to cluster {self.cluster_id}. No request was sent there",
                hint="correct the endpoints; if the cluster was restored or made anew, make a new "
                "client",
                details={"socket": endpoint, "cluster_id": hello.cluster_id},
            )
        self._reached.add(endpoint)
        self._avoid_for.pop(endpoint, None)
        found = {member: at for member, at in self._found.items() if at != endpoint}
        self._found = found | {hello.node: endpoint}
        self.note_leader(hello)
        self._picked = {}

    def note_leader(self, response: Response) -> None:
        """Follow the leader that a response names, unless a later one is known."""
        if response.leader and response.term >= self._term:
            self.leader, self._term = response.leader, response.term
            self._picked = {}

    def learn(self, source: str, reply: MemberListReply) -> None:
        """Replace the advertised URLs by those that the member at ``source`` knows."""
        secure = parse_url(source).secure
        advertised = {}
        for member in reply.members:
            try:
                # An advertisement never takes the client from TLS to plaintext.
                if parse_url(member.client_url).secure == secure:
                    advertised[member.id] = member.client_url
            except LocalError:
                # The member has no client port, or has not connected since this node started.
                if member.id in self._advertised:
                    advertised[member.id] = self._advertised[member.id]
        self._advertised = advertised
        current = {*self.given, *advertised.values()}
        self._found = {member: at for member, at in self._found.items() if at in current}
        self._picked = {}
