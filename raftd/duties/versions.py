"""Tracks what all members can apply: the cluster version, and state machine features.

Members announce what their code supports. The leader raises the cluster version with a log entry
once every member, including learners, is connected and allows the next version. It also records the
features of each member's custom state machines, so that they are known while the member is down,
and proposes what a replicated object wants recorded about them.
"""

import math
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from raftd.consensus.loop import RaftLoop
from raftd.consensus.pending import HOLD_ELECTIONS, CallbackClient, Client, over_limit
from raftd.consensus.proposals import lacks_error
from raftd.state_machine.applier import Applied, Applier, ApplyOutcome
from raftd.state_machine.catalog import Features, features_of
from raftd.state_machine.hosted import HostedMachine
from raftd.state_machine.interface import CannotApply
from raftd.state_machine.registry import BUILT_IN
from raftd.storage.cluster_settings import CLUSTER_VERSION_MAX, NAMED_MACHINES_VERSION
from raftd.version import __version__
from raftwire.envelope import CONTROL
from raftwire.errors import AdminError, Code, encodable, in_lines
from raftwire.limits import KIB, MEMBERS_MAX, MIB, PEER_FRAME_BYTES_MAX
from raftwire.peer import ControlCommand
from raftwire.proto import PARSE_ERRORS
from raftwire.proto.peer_pb2 import MachineSupport, MemberSupport, Support

_TIMEOUT_SECONDS: Final = 10.0

_REMEMBERED_SECONDS: Final = 60.0
"""How long health names a member whose code has made a node refuse a command."""

_TEXT_MAX: Final = 300

_CHECKED_FORWARDS_VERSION: Final = 4
"""A member that supports this cluster version lowers a call's version if its leader refuses it."""

_HEADER_BYTES: Final = 20
"""Enough for the id of a member and the lengths around its features."""

FEATURES_BYTES_MAX: Final = PEER_FRAME_BYTES_MAX - 128 * KIB
"""The features of one member, which share a frame with its status report."""

_SUPPORT_BYTES: Final = 1024 * 1024
"""Beyond this, the features of further members go into the next entry, which must fit a frame."""

UNAPPLIED_BYTES_MAX: Final = 8 * MIB
"""A new leader searches so much of its log for records; more would delay its heartbeats."""


class MemberVersion(NamedTuple):
    """A member's announcement on its current connection; empty if it is not connected."""

    software: str = ""
    supported: int = 0  # The highest cluster version that its code can apply.
    allowed: int = 0  # The same, or less if its settings hold the cluster version back.
    # None if its release does not announce features.
    features: Features | None = None


class Versions:
    """Collects the members' announcements, checks commands against them, and raises the version."""

    def __init__(self, node: RaftLoop, applier: Applier, wall_ms: Callable[[], int]) -> None:
        self._node = node
        self._wall_ms = wall_ms
        self._applier = applier
        self._announced: dict[int, MemberVersion] = {}
        # What the leader of that term knows of features, and may not have applied as a record yet.
        self._latest: dict[int, Features] = {}
        self._latest_term = -1
        self._features = self._own_features()
        self._support = Support()
        self._announces: object = None  # The parts of it that can change.
        # By node: what it has lacked for a command or as a newcomer, its features then, and when.
        # The text is empty for a newcomer that lacks nothing.
        self._lacked: dict[int, tuple[str, Features | None, float]] = {}
        self._reported: dict[int, dict[int, str]] = {}  # The same, as each member has announced it.
        node.cluster.lacking_code = self.lacking_code
        node.cluster.is_code_unchecked = self.is_code_unchecked
        node.proposals.may_misjudge = self._may_misjudge
        self._unconfirmed_bytes = 0
        self._in_flight = False
        self._changed = True
        self._seen = self.current
        self._install_check()

    @property
    def current(self) -> int:
        """The cluster version as of the last applied entry."""
        return self._applier.settings.cluster_version

    @property
    def entry_bytes_max(self) -> int:
        """The size of the largest command that this node can propose."""
        return min(self._node.config.max_entry_bytes, self._node.config.max_pending_bytes)

    # --- announcements ------------------------------------------------------------------------

    def _own_features(self) -> Features:
        """Return the features to announce; CannotApply if this node cannot serve with them."""
        node, hosted = self._node, self._applier.hosted
        machines = {name: each.machine for name, each in hosted.items() if name not in BUILT_IN}
        features = {}
        for name, machine in machines.items():
            getattr(machine, "_raftd_check_size", lambda _: None)(self.entry_bytes_max)
            features[name] = frozenset(getattr(machine, "features", tuple)())
        if why := _excess(features):
            for name, machine in machines.items():
                if fewer := getattr(machine, "_raftd_fewer_features", None):
                    features[name] = fewer(why)
            if (still := _excess(features)) and {*node.raft.prs.ids()} != {node.id}:
                raise CannotApply(still)
            node.log.warning("changes of classes are not checked", reason=why)
        return features_of(_machines(features))

    def own(self) -> Support:
        """Return this node's announcement: the same object until it changes."""
        mine = self.of(self._node.id)
        lacking = {k: what for k, what in self._recently_lacked().items() if k in self.members()}
        if self._announces != (mine.allowed, lacking):
            self._announces = mine.allowed, lacking
            self._support = Support(
                version=mine.software,
                cluster_version_max=mine.supported,
                cluster_version_allowed=mine.allowed,
                machines=_machines(self._features),
                lacking=lacking,
            )
        return self._support

    def of(self, node_id: int) -> MemberVersion:
        """Return what a member supports."""
        if node_id != self._node.id:
            return self._announced.get(node_id, MemberVersion())
        limit = self._node.config.max_cluster_version or CLUSTER_VERSION_MAX
        allowed = min(limit, CLUSTER_VERSION_MAX)
        return MemberVersion(__version__, CLUSTER_VERSION_MAX, allowed, self._features)

    def members(self) -> dict[int, MemberVersion]:
        """Return what each member supports, learners and both sides of a joint change included."""
        return {node_id: self.of(node_id) for node_id in sorted(self._node.raft.prs.ids())}

    def heard(self, peer_id: int, support: Support) -> None:
        """Record a connected node's announcement."""
        self._reported[peer_id] = {k: what[:_TEXT_MAX] for k, what in support.lacking.items()}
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
        if self._announced.get(peer_id) != version:
            self._announced[peer_id] = version
            self.reconsider()
            self._node.wake()

    def lost(self, peer_id: int) -> None:
        """Forget a node's announcement, since it may reconnect with different code."""
        features = self._announced.pop(peer_id, MemberVersion()).features
        has_record = self.current >= NAMED_MACHINES_VERSION and peer_id in self._node.raft.prs.ids()
        if features is not None and has_record and self._node.is_leader:
            self._latest[peer_id] = features
        self._reported.pop(peer_id, None)

    def waits(self, node_id: int, support: Support) -> None:
        """Note which commands would be refused if a node that waits became a member."""
        if node_id in self._node.raft.prs.ids():
            return
        self._lacked.pop(node_id, None)
        if len(self._lacked) >= MEMBERS_MAX:
            return
        theirs, members = features_of(support.machines), self._known_features().values()
        what = ""
        for name in self._features:
            common = [each[name] for each in members if name in each]
            if len(common) == len(members) and (what := self._shortfall(name, common, theirs)):
                break
        self._lacked[node_id] = what[:_TEXT_MAX], None, self._node.loop.time()

    def is_code_unchecked(self, node_id: int) -> bool:
        """Return whether a newcomer may lack something that `lacking_code` does not name."""
        return bool(self._features) and node_id not in self._lacked

    def _shortfall(self, name: str, members: list[frozenset[str]], theirs: Features) -> str:
        if name not in theirs:
            return f"the state machine {name!r}"
        shortfall = getattr(self._applier.named(name).machine, "_raftd_shortfall", None)
        if shortfall is not None:
            with suppress(ValueError, TypeError):  # Any node can announce anything.
                return str(shortfall(members, theirs[name]))
        missing = frozenset.intersection(*members) - theirs[name]
        return f"the feature {min(missing)!r} of {name!r}" if missing else ""

    # --- refusals -----------------------------------------------------------------------------

    def obstacles(self, version: int = CLUSTER_VERSION_MAX) -> dict[int, str]:
        """Return the members that keep the cluster below ``version``, each with the reason."""
        found: dict[int, str] = {}
        for node_id, member in self.members().items() if self.current < version else ():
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
        is_held_back = any(self.of(k).supported for k in obstacles)
        if not is_held_back and (error := self._outdated_error()):
            return error
        text = f"{what} needs cluster version {version}, and this cluster has {self.current}"
        if not obstacles:
            return _try_again(f"{text}; it is being raised")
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
            lags = (0 < member.allowed < version for member in self.members().values())
            return self.current >= version or (any(lags) and is_current())

        # Only a refusal waits for this read; otherwise later requests would overtake this one.
        node.read(CallbackClient(lambda _: node.wake()), 0, None, seconds)
        is_decided = await node.until(decided, node.loop.time() + seconds)
        if not is_decided and not (is_current() and node.reads.can_ask()):
            raise node.cluster.expired_error(seconds, node.loop.time())
        if (refused := self.refusal(version, what)) is not None:
            raise refused

    def _known_features(self) -> dict[int, Features]:
        """Return the features of each member, as far as they are known."""
        recorded = self._applier.catalog.features
        if self._latest and self._latest_term == self._node.leading_term:
            recorded = recorded | self._latest
        found = {
            node_id: recorded.get(node_id) if member.features is None else member.features
            for node_id, member in self.members().items()
        }
        return {node_id: features for node_id, features in found.items() if features is not None}

    def lacking_code(self) -> dict[int, str]:
        """Return the nodes whose code makes the cluster refuse commands, each with what it lacks.

        Members that merely differ are not among them: that is the course of every upgrade.
        """
        if not self._features and not self._reported:
            return {}
        found = {k: what for each in self._reported.values() for k, what in each.items()}
        known = self._known_features() if self._applier.catalog.machines else {}
        for name in sorted(self._applier.catalog.machines.keys() - BUILT_IN):
            if any(name in features for features in known.values()):
                lacking = (k for k, features in known.items() if name not in features)
                found |= dict.fromkeys(lacking, f"the state machine {name!r}")
        return found | self._recently_lacked()

    def _recently_lacked(self) -> dict[int, str]:
        if self._lacked:
            known, oldest = self._known_features(), self._node.loop.time() - _REMEMBERED_SECONDS
            self._lacked = {
                node_id: (what, features, at)
                for node_id, (what, features, at) in self._lacked.items()
                if at > oldest and features == known.get(node_id)
            }
        return {node_id: what for node_id, (what, _, _) in self._lacked.items() if what}

    def confirm(
        self,
        refusal: AdminError,
        check_again: Callable[[], AdminError | None],
        client: Client,
        request_id: int,
        seconds: float,
        size: int = 0,
    ) -> AdminError | None:
        """Give ``client`` a refusal of `check` after a linearizable read; return any other one.

        An entry that this node has missed may hold the command's collection, schema or idempotency
        key, or the upgrade of a member. A command that passes then is not proposed, because later
        ones may have overtaken it.

        Args:
            size: The bytes that ``check_again`` keeps in memory meanwhile.
        """
        if refusal.code != Code.UNSUPPORTED:
            return refusal
        if refusal.details.get("reason") == "state_machine":
            return refusal  # No entry changes what this node hosts.
        node, held = self._node, self._unconfirmed_bytes
        if held and held + size > (most := node.config.max_pending_bytes):
            words = f"{held} bytes of proposals wait for a leader"
            return over_limit("max_pending_bytes", held, most, words)

        def answer(result: int | AdminError) -> None:
            self._unconfirmed_bytes -= size
            if not isinstance(result, AdminError):
                error = check_again() or _try_again(
                    f"node {node.id} has only now learned that the cluster supports this request"
                )
            elif result.code == Code.TIMEOUT:  # Its text is about a read.
                error = node.cluster.expired_error(seconds, node.loop.time())
            else:
                error = result
            client.request_failed(request_id, error)

        if (refused := node.read(CallbackClient(answer), 0, None, seconds)) is None:
            self._unconfirmed_bytes += size
        return refused

    def _confirm_command(
        self, refusal: AdminError, name: str, command: bytes, client: Client, seconds: float
    ) -> AdminError | None:
        again = partial(self.check, name, command, is_current=True)
        return self.confirm(refusal, again, client, 0, seconds, len(command))

    def propose(
        self, client: Client, command: bytes, key: str, seconds: float, name: str
    ) -> AdminError | None:
        """Propose a command of this process, and `confirm` a refusal."""
        refusal = self._node.propose(client, 0, command, key, seconds, name)
        return refusal and self._confirm_command(refusal, name, command, client, seconds)

    def check(self, name: str, command: bytes, *, is_current: bool = False) -> AdminError | None:
        """Return an error if some member could not apply a command; otherwise None.

        Health reports the refusal only if this node's state ``is_current``.
        """
        hosted = self._applier.named(name)
        if hosted is not self._applier.default and self.current < NAMED_MACHINES_VERSION:
            return self.refusal(NAMED_MACHINES_VERSION, f"the state machine {name!r}")
        known = {} if hosted.name in BUILT_IN else self._known_features()
        members = [each.get(hosted.name, frozenset()) for each in known.values()]
        try:
            version = getattr(hosted.machine, "cluster_version_needed", lambda _: 1)(command)
            lacking = self._lacking(hosted, command, known) if known else {}
            waits_for = getattr(hosted.machine, "_raftd_unrecorded", lambda *_: "")
            unrecorded = "" if lacking else waits_for(command, members)
        except Exception:
            return None  # The command is malformed, which `apply` reports.
        if unrecorded and self.due(name) is not None:
            return _try_again(f"the cluster is about to record {unrecorded}")
        if not lacking:
            return self.refusal(version, "this command")
        return self._lacks_error(hosted, command, lacking, is_current)

    def _lacks_error(
        self, hosted: HostedMachine, command: bytes, lacking: dict[int, str], is_current: bool
    ) -> AdminError:
        """Return the refusal of a command that the ``lacking`` members cannot apply."""
        known, always = self._known_features(), {}
        with suppress(Exception):  # A hook of the program; the command stays refused.
            always = self._lacking(hosted, command, known, in_every_version=True)
            lacking = always or lacking
            if (recorded := self._other_records(lacking)) and not self._lacking(
                hosted, command, recorded, in_every_version=bool(always)
            ):
                # The connection of a former process can outlast the record of an upgrade, and a
                # rollback is announced before it is recorded. So neither can be trusted.
                return _try_again(f"the code of node {min(lacking)} is changing")
        lacking = {k: encodable(str(what)) for k, what in lacking.items()}
        blocks_caller = getattr(hosted.machine, "_raftd_blocks_caller", None)
        if is_current and (blocks_caller is None or (always and blocks_caller(command))):
            now = self._node.loop.time()
            self._lacked |= {k: (what[:_TEXT_MAX], known[k], now) for k, what in lacking.items()}
        return lacks_error(lacking, in_every_version=bool(always))

    def _other_records(self, ids: Collection[int]) -> dict[int, Features]:
        """Return the recorded features of these members if all may be newer than the announced."""
        if self._node.is_leader or self._node.id in ids:
            return {}  # A leader makes the records follow the announcements that it has.
        recorded, known = self._applier.catalog.features, self._known_features()
        differ = all(recorded.get(k) not in (None, known[k]) for k in ids)
        return {k: recorded[k] for k in ids} if differ else {}

    def _may_misjudge(self, peer_id: int) -> bool:
        """Return whether the leader must check a follower's commands for the default machine.

        The follower may have missed a rollback. It does know its own code, which is enough while
        all members have the same.
        """
        name = self._applier.default.name
        if name not in self._features or self.of(peer_id).supported < _CHECKED_FORWARDS_VERSION:
            return False
        return len({each.get(name) for each in self._known_features().values()}) > 1

    def _outdated_error(self) -> AdminError | None:
        """Return why this node may have missed a raise of the cluster version.

        It needs no read, which a newcomer answers only after its first snapshot. At these errors
        the clients of every release try another member.
        """
        cluster = self._node.cluster
        if self._node.is_leader or (cluster.leader and cluster.sync.own_lag() is None):
            return None
        return cluster.not_member_error() if cluster.outside else cluster.no_leader_error()

    def _lacking(
        self,
        hosted: HostedMachine,
        command: bytes,
        known: dict[int, Features],
        *,
        in_every_version: bool = False,
    ) -> dict[int, str]:
        """Return the members whose code cannot apply a command, each with what it lacks.

        Args:
            in_every_version: Only those that cannot apply an object's call in an earlier version.
        """
        hook = "_raftd_lacks_in_every_version" if in_every_version else "lacks"
        if in_every_version and not hasattr(hosted.machine, hook):
            return {}
        lacks = getattr(hosted.machine, hook, lambda command, features: "")
        lacks_by_features: dict[frozenset[str] | None, str] = {
            None: f"the state machine {hosted.name!r}"
        }
        found = {}
        for node_id, machines in known.items():
            features = machines.get(hosted.name)
            if features not in lacks_by_features:
                lacks_by_features[features] = lacks(command, features)
            if lacks_by_features[features]:
                found[node_id] = lacks_by_features[features]
        if found and (own := getattr(hosted.machine, "_raftd_unreadable", lambda _: "")(command)):
            return {self._node.id: own}  # It cannot tell whether the others could read the command.
        return found

    def _install_check(self) -> None:
        """Route proposals through `check`, but only for state machines that it could refuse."""
        applier = self._applier
        names = applier.hosted.keys() if self.current < CLUSTER_VERSION_MAX else self._features
        checked = {"" if name == applier.default.name else name for name in names}
        self._node.proposals.guard(
            applier.default.name, applier.hosted, checked, self.check, self._confirm_command
        )

    # --- the leader ---------------------------------------------------------------------------

    def reconsider(self) -> None:
        """Check again after the leader, the members, their code or the settings changed."""
        self._changed = True
        if self._node.is_leader and self._latest_term != self._node.leading_term:
            self._latest, self._latest_term = self._unapplied_records(), self._node.leading_term
        self._node.proposals.check_again()
        self.consider()

    def _unapplied_records(self) -> dict[int, Features]:
        """Return the features that former leaders have recorded after the applied index."""
        log, found = self._node.raft.raft_log, {}
        entries = self._features and log.entries(self._applier.index + 1, UNAPPLIED_BYTES_MAX)
        if not entries or entries[-1].index < log.last_index():
            return {}  # A record in one part could hide a later one for the whole term.
        for entry in entries:
            if not entry.entry_type and entry.context and entry.context[0] == CONTROL:
                with suppress(*PARSE_ERRORS):  # Applying reports it.
                    for member in ControlCommand.FromString(entry.data).set_support.members:
                        found[member.id] = features_of(member.machines)
        return found

    def consider(self) -> None:
        """Propose a new version or changed features. Called after entries are applied."""
        if self._seen != self.current:
            self._seen, self._changed = self.current, True
            self._node.log.info("cluster version raised", version=self.current)
            self._install_check()
        if not self._changed or self._in_flight or not self._node.is_leader:
            return
        self._changed = False
        members, command = self.members(), ControlCommand()
        version = min((member.allowed for member in members.values()), default=0)
        if version > self.current:
            command.set_version.version = version
            command.set_version.members.extend(members)
            command.set_version.unix_ms = self._wall_ms()
        elif self.current >= NAMED_MACHINES_VERSION:
            for support in self._unrecorded():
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

    def _unrecorded(self) -> Iterable[MemberSupport]:
        """Yield the changed features of as many members as one entry should hold."""
        recorded, total = self._applier.catalog.features, 0
        most = min(FEATURES_BYTES_MAX, self._node.config.max_pending_bytes)
        for node_id, features in self._known_features().items():
            if not (features or self._features or node_id in recorded):
                continue
            if features != recorded.get(node_id):
                size = _size(features)
                if total + size <= (min(most, _SUPPORT_BYTES) if total else most):
                    total += size
                    yield MemberSupport(id=node_id, machines=_machines(features))

    def due(self, name: str) -> bytes | None:
        """Return a command that a state machine has for the code that the members run now."""
        hosted = self._applier.named(name)
        next_command = getattr(hosted.machine, "_raftd_next_command", None)
        members = [each.get(hosted.name) for each in self._known_features().values()]
        if next_command is None or None in members:
            return None
        command: bytes | None = next_command(members, self.entry_bytes_max)
        return command

    def _propose_due(self) -> None:
        for name in self._features:
            if (command := self.due(name)) is not None:
                client = CallbackClient(self._answered)
                refused = self._node.proposals.propose(
                    client, 0, command, "", _TIMEOUT_SECONDS, name
                )
                self._in_flight = refused is None
                if refused is None:
                    return
                if refused.retryable:
                    self._node.loop.call_at(self._node.loop.time() + 1.0, self.reconsider)

    def _answered(self, result: object) -> None:
        self._in_flight, self._changed = False, True
        if not (isinstance(result, Applied) and result.outcome is ApplyOutcome.APPLIED):
            self._node.loop.call_at(self._node.loop.time() + 1.0, self.consider)


def _try_again(text: str) -> AdminError:
    return AdminError(Code.UNSUPPORTED, text, hint="try again", retryable=True)


def _size(features: Features) -> int:
    """Return the bytes of an entry with one member's features, at most."""
    return MemberSupport(machines=_machines(features)).ByteSize() + _HEADER_BYTES


def _excess(features: Features) -> str:
    """Return why these features cannot be announced, and what to do; empty if they can."""
    if (size := _size(features)) <= FEATURES_BYTES_MAX:
        return ""
    return (
        f"the features of this node, which list all declared classes for each object, have {size}"
        f" bytes, and the limit is {FEATURES_BYTES_MAX}; use fewer or smaller classes, or make"
        " new objects attributes of one object"
    )


def _machines(features: Features) -> Iterable[MachineSupport]:
    return [MachineSupport(name=name, features=sorted(features[name])) for name in sorted(features)]
