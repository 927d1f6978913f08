"""Serves requests that change nothing: version, status, progress, health, members, waiting."""

import asyncio

from google.protobuf.message import Message

from raftd.consensus.pending import FutureClient
from raftd.member import Member
from raftd.membership.peer_requests import answers_of
from raftd.service.handler import Caller, Handler, seconds_of
from raftd.service.handlers import replies
from raftd.service.service import HandlerGroup
from raftd.version import __version__
from raftwire.admin import PROTOCOL_MAX, PROTOCOL_MIN, Request, error_from_message
from raftwire.errors import AdminError, Code, in_lines
from raftwire.proto import admin_pb2 as pb


async def cluster_status(member: Member, seconds: float) -> pb.StatusReply:
    """Return this node's status with that of every member, or why a member did not answer."""
    query = Request(id=1, deadline_ms=int(seconds * 1000), status=pb.StatusRequest())
    answers = await answers_of(
        {peer: member.relays.read(peer, query, seconds) for peer in member.peer_ids()}
    )
    now, ahead = member.loop.time(), member.conditions.clocks()
    reply = replies.status_reply(member)
    # After the others: else this node would seem to lag.
    reply.members.add(id=reply.id, addr=reply.addr, status=replies.status_reply(member))
    for peer_id, answer in answers.items():
        row = reply.members.add(id=peer_id, addr=member.book.find(peer_id, now))
        if answer.HasField("error"):
            row.error.CopyFrom(answer.error)
        else:
            row.status.CopyFrom(answer.status)
            # All clocks as of one moment: this answer may be as old as the timeout.
            row.status.now_ms = reply.now_ms + int(1000 * ahead[peer_id]) if peer_id in ahead else 0
    return reply


async def leader_progress(member: Member, seconds: float) -> pb.ProgressReply:
    """Return the leader's view of every member; without a leader, this node's own."""
    leader = member.consensus.cluster.last_leader
    if leader and not member.consensus.is_leader:
        query = Request(id=1, deadline_ms=int(seconds * 1000), progress=pb.ProgressRequest())
        try:
            response = await member.relays.read(leader, query, seconds)
            if response.HasField("error"):
                raise error_from_message(response.error)
            return response.progress
        except AdminError as error:
            member.consensus.log.debug("no progress from the leader", reason=str(error))
    return replies.progress_reply(member)


def _timed_out(wait: pb.WaitRequest, why: str) -> AdminError:
    name = pb.WaitRequest.What.Name(wait.what).lower() if wait.what in range(7) else "that"
    return AdminError(Code.TIMEOUT, in_lines(f"the wait for {name} timed out", why))


class StatusService(HandlerGroup):
    def handlers(self) -> dict[str, Handler]:
        return {
            "hello": self._hello,
            "status": self._status,
            "progress": self._progress,
            "health": self._health,
            "member_list": self._member_list,
            "member_status": self._member_status,
            "wait": self._wait,
        }

    async def _hello(self, caller: Caller, request: Request) -> Message:
        low, high = request.hello.protocol_min, request.hello.protocol_max
        if high and (high < PROTOCOL_MIN or low > PROTOCOL_MAX):
            raise AdminError(
                Code.UNSUPPORTED_VERSION,
                f"the client speaks protocols {low} to {high}, this raftd {PROTOCOL_MIN} to "
                f"{PROTOCOL_MAX}",
            )
        return pb.HelloReply(
            protocol=min(high or PROTOCOL_MAX, PROTOCOL_MAX),
            protocol_min=PROTOCOL_MIN,
            protocol_max=PROTOCOL_MAX,
            version=__version__,
            state_machine=self._member.identity.state_machine,
            access=caller.user.role,
            cluster_version=self._member.versions.current,
            state_machines=sorted(self._member.applier.hosted),
        )

    async def _status(self, caller: Caller, request: Request) -> Message:
        if request.status.cluster:
            return await cluster_status(self._member, 0.8 * seconds_of(request))
        return replies.status_reply(self._member)

    async def _progress(self, caller: Caller, request: Request) -> Message:
        """Ask the leader; if there is none, answer at once with this node's own row."""
        node = self._node
        if node.cluster.outside:
            # It receives no entries, so its view of the others is out of date.
            raise node.cluster.not_member_error()
        if not node.is_leader and (request.no_forward or node.cluster.quorum_linked):
            try:
                return await self._service.relay(caller, request)
            except AdminError as error:
                if error.code not in (Code.NO_LEADER, Code.NO_QUORUM):
                    raise
        return replies.progress_reply(self._member)

    async def _health(self, caller: Caller, request: Request) -> Message:
        found = self._member.health(request.health.max_lag)
        return pb.HealthReply(health=replies.health_message(found), ready=found.ready, live=True)

    async def _member_list(self, caller: Caller, request: Request) -> pb.MemberListReply:
        return replies.member_list_reply(self._member)

    async def _member_status(self, caller: Caller, request: Request) -> Message:
        if caller.via and self._view.outside:
            # The advice to stop "this node" would be shown at the member that has relayed it.
            raise self._view.not_member_error()
        leader_id = self._node.cluster.leader
        if leader_id and not self._node.is_leader and not request.no_forward:
            # The leader knows more; without one this node's view is still an answer.
            try:
                response = await self._service.relay(caller, request, leader_id)
                if response.error.code != Code.NOT_LEADER:
                    return response
            except AdminError as error:
                self._node.log.debug("member status answered locally", reason=str(error))
        return replies.member_status_reply(self._member)

    async def _wait(self, caller: Caller, request: Request) -> Message:
        wait, node = request.wait, self._node
        started = node.loop.time()
        end = started + seconds_of(request)
        while await node.until(lambda: self._reached(wait), end):
            try:
                await self._confirm_view(wait, end)
            except AdminError as error:
                if error.code in (Code.NOT_MEMBER, Code.OUTVOTED, Code.SHUTTING_DOWN):
                    raise
                if node.loop.time() + node.config.heartbeat >= end:
                    raise _timed_out(wait, f"no majority confirmed it: {error.message}") from error
                await asyncio.sleep(node.config.heartbeat)
                continue
            if detail := self._reached(wait):
                return pb.WaitReply(took_ms=int((node.loop.time() - started) * 1000), detail=detail)
        raise _timed_out(wait, self._obstacle(wait))

    async def _confirm_view(self, wait: pb.WaitRequest, end: float) -> None:
        """For a condition about the members, apply all that the cluster has committed by now.

        A node that lags or is cut off does not know that the membership has changed.
        """
        node, view = self._node, self._view
        if wait.what not in (pb.WaitRequest.STABLE_CONFIG, pb.WaitRequest.MEMBER):
            return
        if wait.what == pb.WaitRequest.MEMBER and (view.outside or not view.members.ids()):
            return  # It reports its own absence, and no leader would answer it.
        if view.outside:
            raise view.not_member_error()
        client = FutureClient()
        try:
            # A read that was sent is checked against its deadline only once an election timeout.
            async with asyncio.timeout_at(end):
                await client.result(node.read(client, 0, None, end - node.loop.time()))
        except TimeoutError:
            raise view.no_leader_error() from None

    def _reached(self, wait: pb.WaitRequest) -> str:
        """Describe the awaited state if it has been reached; else return the empty string."""
        members = self._view.members
        if wait.what == pb.WaitRequest.LEADER:
            leader = self._member.health().leader
            return f"node {leader} leads in term {self._view.term}" if leader else ""
        if wait.what == pb.WaitRequest.HEALTHY:
            return "healthy" if self._member.health().state == "healthy" else ""
        if wait.what == pb.WaitRequest.READY:
            return "ready" if self._member.health().ready else ""
        if wait.what == pb.WaitRequest.STABLE_CONFIG:
            stable = bool(members.ids()) and self._member.membership.phase == "stable"
            index = members.to_conf_state().config_index
            return f"configuration {index} is in force" if stable else ""
        if wait.what == pb.WaitRequest.INDEX_APPLIED:
            applied = self._view.applied
            return f"applied {applied}" if applied >= wait.index else ""
        if wait.what == pb.WaitRequest.MEMBER:
            role = "absent"
            if self._view.outside or not members.ids():
                # It receives no entries, so it knows only of its own absence.
                if wait.id != self._node.id:
                    return ""
            elif wait.id in members.voter_ids():
                role = "voter"
            elif wait.id in members.learner_ids():
                role = "learner"
            return f"node {wait.id} is {role}" if role == (wait.role or "voter") else ""
        raise AdminError(Code.INVALID_REQUEST, "it does not say what to wait for")

    def _obstacle(self, wait: pb.WaitRequest) -> str:
        if wait.what == pb.WaitRequest.INDEX_APPLIED:
            return f"this node has applied {self._view.applied}"
        if wait.what == pb.WaitRequest.STABLE_CONFIG:
            return f"the change is {self._member.membership.phase}"
        found = self._member.health()
        return in_lines(*(reason.text for reason in found.reasons)) or "it does not hold"
