"""Tracks what all members can apply: the cluster version, and state machine features.

Members announce what their code supports. The leader raises the cluster version with a log entry
once every member, including learners, is connected and allows the next version. It also records the
features of each member's custom state machines, so that they are known while the member is down,
and proposes what a replicated object wants recorded about them.
"""

import math
from collections.abc import Callable
from typing import Final

from raftd.consensus.loop import RaftLoop
from raftd.consensus.pending import HOLD_ELECTIONS, CallbackClient
from raftd.duties.command_checks import CommandChecks, try_again
from raftd.duties.member_code import MemberCode, MemberVersion, machines_of
from raftd.duties.term_deadline import TermDeadline
from raftd.state_machine.applier import Applied, Applier, ApplyOutcome
from raftd.state_machine.catalog import features_of
from raftd.storage.cluster_settings import CLUSTER_VERSION_MAX, NAMED_MACHINES_VERSION
from raftwire.errors import AdminError, Code, in_lines
from raftwire.peer import ControlCommand
from raftwire.proto.peer_pb2 import Support

_TIMEOUT_SECONDS: Final = 10.0

_RECORD_ELECTIONS: Final = 2
"""How long a member waits for its record; the leader's limits may rule one out."""


class Versions:
    """Exchanges the members' announcements, records them, and raises the cluster version."""

    def __init__(self, node: RaftLoop, applier: Applier, wall_ms: Callable[[], int]) -> None:
        self._node = node
        self._wall_ms = wall_ms
        self._applier = applier
        self.code = MemberCode(node, applier)
        self.checks = CommandChecks(node, applier, self.code, self.refusal)
        self._support = Support()
        self._announces: object = None  # The parts of it that can change.
        self._in_flight = False
        self._polls = False
        self._record_deadline = TermDeadline()
        self._changed = True
        self._seen = self.current

    @property
    def current(self) -> int:
        """The cluster version as of the last applied entry."""
        return self._applier.settings.cluster_version

    # --- announcements --------------------------------------------------------------------------

    def own(self) -> Support:
        """Return this node's announcement: the same object until it changes."""
        mine = self.code.of(self._node.id)
        lacking = {
            k: what for k, what in self.checks.recently_lacked().items() if k in self.code.members()
        }
        if self._announces != (mine.allowed, lacking, mine.features):
            self._announces = mine.allowed, lacking, mine.features
            self._support = Support(
                version=mine.software,
                cluster_version_max=mine.supported,
                cluster_version_allowed=mine.allowed,
                machines=machines_of(self.code.own),
                lacking=lacking,
            )
        return self._support

    def heard(self, peer_id: int, support: Support) -> None:
        """Record a connected node's announcement."""
        self.checks.reported(peer_id, support.lacking)
        self.connected(
            peer_id,
            MemberVersion(
                support.version[:100],
                support.cluster_version_max,
                support.cluster_version_allowed,
                features_of(support.machines),
            ),
        )

    def connected(self, peer_id: int, version: MemberVersion) -> None:
        """Record the version of a connected node."""
        if self.code.connected(peer_id, version):
            self.reconsider()
            self._node.wake()

    def lost(self, peer_id: int) -> None:
        """Forget what a node has announced."""
        self.code.lost(peer_id)
        self.checks.reported(peer_id, {})

    async def wait_for_record(self, deadline: float) -> bool:
        """Wait briefly while the log shows former code of this node; return whether it waited.

        All calls in one term share the time, so that short deadlines add up to it.
        """
        node, own = self._node, self.code.own

        def is_recorded() -> bool:
            return self._applier.catalog.features.get(node.id, own) == own

        if is_recorded():
            return False
        if node.loop.time() >= (give_up := self._record_deadline.get(node, _RECORD_ELECTIONS)):
            return False
        if node.cluster.reports is not None:  # Its features change with its first snapshot.
            node.cluster.reports.report_soon()
        await node.until(
            lambda: node.failed or node.cluster.outside or is_recorded(), min(deadline, give_up)
        )
        return True

    # --- refusals -------------------------------------------------------------------------------

    def obstacles(self, version: int = CLUSTER_VERSION_MAX) -> dict[int, str]:
        """Return the members that keep the cluster below ``version``, each with the reason."""
        found: dict[int, str] = {}
        for node_id, member in self.code.members().items() if self.current < version else ():
            if not member.supported:
                found[node_id] = "is not connected"
            elif member.supported < version:
                found[node_id] = f"runs raftd {member.software}"
            elif member.allowed < version:
                found[node_id] = f"has max-cluster-version {member.allowed}"
        return found

    def refusal(self, version: int, what: str) -> AdminError | None:
        """Return an error for the feature ``what`` if the cluster is below ``version``."""
        if self.current >= version:
            return None
        obstacles = self.obstacles(version)
        is_held_back = any(self.code.of(k).supported for k in obstacles)
        if not is_held_back and (error := self._outdated_error()):
            return error
        text = f"{what} needs cluster version {version}, and this cluster has {self.current}"
        if not obstacles:
            return try_again(f"{text}; it is being raised")
        return AdminError(
            Code.UNSUPPORTED,
            in_lines(text, *(f"node {k} {why}" for k, why in obstacles.items())),
            hint="start every member with the new release and without --max-cluster-version; "
            "the leader then raises the version",
            details={
                "reason": "cluster_version",
                "cluster_version": self.current,
                "needed": version,
                "members": ",".join(map(str, obstacles)),
            },
        )

    async def require(self, version: int, what: str, seconds: float = math.inf) -> None:
        """Wait briefly for the cluster to reach ``version``; raise AdminError if it does not."""
        if self.current >= version:
            return
        node, began = self._node, self._node.clock()
        seconds = min(seconds, HOLD_ELECTIONS * node.election_timeout)

        def is_current() -> bool:
            return node.reads.age() <= node.clock() - began

        def decided() -> bool:
            lags = (0 < member.allowed < version for member in self.code.members().values())
            return self.current >= version or (any(lags) and is_current())

        # Only a refusal waits for this read; otherwise later requests would overtake this one.
        node.read(CallbackClient(lambda _: node.wake()), 0, None, seconds)
        is_decided = await node.until(decided, node.loop.time() + seconds)
        if not is_decided and not (is_current() and node.reads.can_ask()):
            raise node.cluster.expired_error(seconds, node.loop.time())
        if (refused := self.refusal(version, what)) is not None:
            raise refused

    def _outdated_error(self) -> AdminError | None:
        """Return why this node may have missed a raise of the cluster version.

        It needs no read, which a newcomer answers only after its first snapshot. At these errors
        the clients of every release try another member.
        """
        cluster = self._node.cluster
        if self._node.is_leader or (cluster.leader and cluster.sync.own_lag() is None):
            return None
        return cluster.not_member_error() if cluster.outside else cluster.no_leader_error()

    # --- the leader -----------------------------------------------------------------------------

    def reconsider(self) -> None:
        """Check again after the leader, the members, their code or the settings changed."""
        self._changed = True
        self.code.update_term()
        self._node.proposals.check_again()
        self.consider()

    def consider(self) -> None:
        """Propose a new version or changed features. Called after entries are applied."""
        if self._seen != self.current:
            self._seen, self._changed = self.current, True
            self._node.log.info("cluster version raised", version=self.current)
            self.checks.install()
        if not self._changed or self._in_flight or not self._node.is_leader:
            return
        self._changed = bool(self.code.unconfirmed())
        if self._changed and not self._polls:  # No event tells of a member's first answer.
            self._polls, loop = True, self._node.loop
            loop.call_at(loop.time() + self._node.config.tick_interval, self._poll)
        members, command = self.code.members(), ControlCommand()
        version = min((member.allowed for member in members.values()), default=0)
        if version > self.current:
            command.set_version.version = version
            command.set_version.members.extend(members)
            command.set_version.unix_ms = self._wall_ms()
        elif self.current >= NAMED_MACHINES_VERSION:
            for support in self.code.unrecorded():
                command.set_support.members.append(support)
        if command.WhichOneof("command") is None:
            self._propose_due()
            return
        # Queued before client proposals, so that a new cluster applies none at version 1.
        refused = self._node.proposals.propose_control(
            CallbackClient(self._answered),
            0,
            command.SerializeToString(),
            _TIMEOUT_SECONDS,
            local=True,
            first=True,
        )
        self._in_flight = refused is None
        self._changed = refused is not None

    def _poll(self) -> None:
        self._polls = False
        if not self._node.failed:
            self.consider()

    def _propose_due(self) -> None:
        """Propose one due command. A refusal needs no timer: `reconsider` runs every second."""
        for name in self.code.own:
            if (command := self.code.due(name)) is not None:
                client = CallbackClient(self._answered)
                refused = self._node.proposals.propose(
                    client, 0, command, "", _TIMEOUT_SECONDS, name
                )
                self._in_flight = refused is None
                if refused is None:
                    return

    def _answered(self, result: object) -> None:
        self._in_flight, self._changed = False, True
        if not (isinstance(result, Applied) and result.outcome is ApplyOutcome.APPLIED):
            self._node.loop.call_at(self._node.loop.time() + 1.0, self.consider)
