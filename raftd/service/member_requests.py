"""Serves the requests that other members relay for their clients."""

import asyncio
from collections.abc import Iterable
from typing import Final

from raftd.service.access import User, user_of
from raftd.service.answers import under_code
from raftd.service.budget import Account
from raftd.service.handler import Caller
from raftd.service.service import Service
from raftd.storage.cluster_settings import RELAYED_PARTS_VERSION
from raftwire import limits, parts
from raftwire.admin import Request
from raftwire.errors import AdminError, Code
from raftwire.peer import PeerFrame, Relay
from raftwire.proto import REQUEST_PARSE_ERRORS
from raftwire.proto.peer_pb2 import RelayReply

_FRAME_BYTES_MAX: Final = limits.PEER_FRAME_BYTES_MAX - limits.KIB
"""The largest answer that fits into a frame between members."""
_PARTS_BYTES_MAX: Final = limits.PEER_QUEUE_BYTES_MAX // 2
"""The largest answer that is sent in parts: they are all queued at once, beside Raft's messages."""


class RelayedCaller(Caller):
    """A client of another member, which has relayed its request and gets the answer."""

    def __init__(self, service: Service, user: User, account: Account, via: int) -> None:
        super().__init__(service.answers, user, account, via)
        self._member = service.member
        self.calls_to_campaign = False  # If so, the member does not take this node for the leader.

    def request_failed(self, request_id: int, error: AdminError) -> None:
        """Send an error. To a sound member, an outvoted or removed leader is one that goes."""
        has_left = error.code == Code.NOT_MEMBER and self._member.consensus.cluster.outside
        if error.code == Code.OUTVOTED or (has_left and not self.calls_to_campaign):
            error = under_code(Code.NOT_LEADER, error)
        super().request_failed(request_id, error)

    def send_encoded(self, request_id: int, encoded: bytes, *, more: bool = False) -> None:
        for frame in self._frames_of(encoded):
            reply = RelayReply(id=request_id, response=frame)
            if not self._member.outbound.send_frame(self.via, PeerFrame(relay_reply=reply)):
                return  # Later parts would complete an answer that has a gap.

    def _frames_of(self, encoded: bytes) -> Iterable[bytes]:
        if len(encoded) <= _FRAME_BYTES_MAX:
            return (encoded,)
        members_join_parts = self._member.versions.current >= RELAYED_PARTS_VERSION
        most = _PARTS_BYTES_MAX if members_join_parts else _FRAME_BYTES_MAX
        if len(encoded) <= most:
            return parts.split(encoded)
        return (self.answers.too_large(encoded, most, "send such requests to the leader"),)


class MemberRequests:
    """The requests that one member relays over one connection; they end with it."""

    def __init__(self, service: Service, peer_id: int) -> None:
        self._service = service
        self._peer_id = peer_id
        self._account = Account(limited=True)
        self._tasks: dict[int, asyncio.Future[None]] = {}

    def serve(self, relay: Relay) -> bool:
        """Serve a request; False if it is of a node that is not a member."""
        service, peer_id = self._service, self._peer_id
        user = user_of(relay)
        client = RelayedCaller(service, user, self._account, peer_id)
        client.tasks = self._tasks
        is_member = peer_id in service.member.consensus.cluster.members.ids()
        try:
            request = Request.FromString(relay.request)
        except REQUEST_PARSE_ERRORS:
            # Not the member's fault: its protobuf may accept unknown fields that this one refuses.
            problem = f"the request does not parse on node {service.member.consensus.id}"
            client.request_failed(relay.id, AdminError(Code.INVALID_REQUEST, problem))
            return is_member
        # Never relayed again: two nodes could each take the other for the leader.
        request.no_forward = True
        request.id = relay.id
        client.calls_to_campaign = request.member_change.campaign
        if is_member:
            service.serve(client, request)
            return True
        service.audit.refused(user, request.WhichOneof("body") or "", peer_id)
        refused = f"node {peer_id} is not a member, as far as this node knows; only members pass on"
        client.request_failed(relay.id, AdminError(Code.NOT_MEMBER, f"{refused} requests"))
        # Counted as malformed: a node that continues is disconnected.
        return False

    def lost(self) -> None:
        """Cancel the requests: the connection is gone."""
        for task in list(self._tasks.values()):
            task.cancel()
