"""What each member's code supports, by its announcement or by the record in the log."""

from collections.abc import Iterable
from contextlib import suppress
from typing import Final, NamedTuple

from raftd.consensus.loop import RaftLoop
from raftd.state_machine.applier import Applier
from raftd.state_machine.catalog import Features, features_of
from raftd.state_machine.interface import CannotApply
from raftd.state_machine.registry import BUILT_IN
from raftd.storage.cluster_settings import CLUSTER_VERSION_MAX, NAMED_MACHINES_VERSION
from raftd.version import __version__
from raftwire.envelope import CONTROL
from raftwire.limits import KIB, MIB, PEER_FRAME_BYTES_MAX
from raftwire.peer import ControlCommand
from raftwire.proto import PARSE_ERRORS
from raftwire.proto.peer_pb2 import MachineSupport, MemberSupport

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


class MemberCode:
    """The versions and features of all members, as far as this node knows them."""

    def __init__(self, node: RaftLoop, applier: Applier) -> None:
        self._node = node
        self._applier = applier
        self._announced: dict[int, MemberVersion] = {}
        # What the leader of that term knows of features, and may not have applied as a record yet.
        self._latest: dict[int, Features] = {}
        self._latest_term = -1
        self._inherited: set[int] = set()  # The nodes whose announcements are from before it.
        self._own = self._own_features()
        self._until_data = None if applier.index else self._without_data()

    @property
    def own(self) -> Features:
        """The features that this node announces."""
        # It fails if its code does not fit its first snapshot.
        if self._until_data is not None and self._applier.index and not self._node.failed:
            self._until_data = None
        return self._own if self._until_data is None else self._until_data

    def _without_data(self) -> Features:
        hosted, none = self._applier.named, frozenset[str]()
        features = {
            name: own | getattr(hosted(name).machine, "_raftd_without_data", none)
            for name, own in self._own.items()
        }
        return features_of(machines_of(features))

    @property
    def entry_bytes_max(self) -> int:
        """The size of the largest command that this node can propose."""
        return min(self._node.config.max_entry_bytes, self._node.config.max_pending_bytes)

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
        return features_of(machines_of(features))

    def of(self, node_id: int) -> MemberVersion:
        """Return what a member supports."""
        if node_id != self._node.id:
            return self._announced.get(node_id, MemberVersion())
        limit = self._node.config.max_cluster_version or CLUSTER_VERSION_MAX
        allowed = min(limit, CLUSTER_VERSION_MAX)
        return MemberVersion(__version__, CLUSTER_VERSION_MAX, allowed, self.own)

    def members(self) -> dict[int, MemberVersion]:
        """Return what each member supports, learners and both sides of a joint change included."""
        return {node_id: self.of(node_id) for node_id in sorted(self._node.raft.prs.ids())}

    def connected(self, peer_id: int, version: MemberVersion) -> bool:
        """Note the announcement of a connected node; return whether it has changed."""
        self._inherited.discard(peer_id)
        if self._announced.get(peer_id) == version:
            return False
        self._announced[peer_id] = version
        return True

    def lost(self, peer_id: int) -> None:
        """Forget a node's announcement, since it may reconnect with different code."""
        # Even if it equals the record: a later one may not be applied yet.
        is_trusted = self._node.is_leader and peer_id not in self._doubted_records()
        self._inherited.discard(peer_id)
        features = self._announced.pop(peer_id, MemberVersion()).features
        has_records = self._applier.settings.cluster_version >= NAMED_MACHINES_VERSION
        is_member = peer_id in self._node.raft.prs.ids()
        if features is not None and has_records and is_member and is_trusted:
            self._latest[peer_id] = features

    def update_term(self) -> None:
        """Take over from the former leaders, if this node has just been elected."""
        if self._node.is_leader and self._latest_term != self._node.leading_term:
            self._latest, self._latest_term = self._unapplied_records(), self._node.leading_term
            self._inherited = set(self._announced)

    def _unapplied_records(self) -> dict[int, Features]:
        """Return the features that former leaders have recorded after the applied index."""
        log, found = self._node.raft.raft_log, {}
        entries = self.own and log.entries(self._applier.index + 1, UNAPPLIED_BYTES_MAX)
        if not entries or entries[-1].index < log.last_index():
            return {}  # A record in one part could hide a later one for the whole term.
        for entry in entries:
            if not entry.entry_type and entry.context and entry.context[0] == CONTROL:
                with suppress(*PARSE_ERRORS):  # Applying reports it.
                    for member in ControlCommand.FromString(entry.data).set_support.members:
                        found[member.id] = features_of(member.machines)
        return found

    def _records(self) -> dict[int, Features]:
        recorded = self._applier.catalog.features
        if self._latest and self._latest_term == self._node.leading_term:
            return recorded | self._latest
        return recorded

    def features(self) -> dict[int, Features]:
        """Return the features of each member, as far as they are known."""
        recorded = self._records()
        found = {
            node_id: recorded.get(node_id) if member.features is None else member.features
            for node_id, member in self.members().items()
        }
        return {node_id: features for node_id, features in found.items() if features is not None}

    def unconfirmed(self) -> dict[int, Features]:
        """Return the records that differ from an announcement, and may be newer than it.

        The connection of a former process can outlast the record of the next one, and a change is
        announced before it is recorded. So only a leader knows which is right, once it has heard
        from that member in its term.
        """
        records = self._doubted_records().items()
        return {k: each for k, each in records if self.of(k).features not in (None, each)}

    def _doubted_records(self) -> dict[int, Features]:
        """Return the records of the members whose connection may be that of a former process."""
        progress = self._node.raft.prs.progress
        if self._node.is_leader:
            ids = [k for k in self._inherited if k in progress and not progress[k].matched]
        else:
            ids = [k for k in self._announced if k in progress]
        recorded = self._records()
        return {k: recorded[k] for k in ids if k in recorded}

    def possible(self) -> list[Features]:
        """Return the features of each member; as leader, also the records that may be newer."""
        records = self.unconfirmed() if self._node.is_leader else {}
        return [*self.features().values(), *records.values()]

    def unrecorded(self) -> Iterable[MemberSupport]:
        """Yield the changed features of as many members as one entry should hold."""
        recorded, total = self._applier.catalog.features, 0
        most = min(FEATURES_BYTES_MAX, self._node.config.max_pending_bytes)
        unconfirmed = self.unconfirmed()
        for node_id, features in self.features().items():
            if node_id in unconfirmed or not (features or self.own or node_id in recorded):
                continue
            if features != recorded.get(node_id):
                size = _size(features)
                if total + size <= (min(most, _SUPPORT_BYTES) if total else most):
                    total += size
                    yield MemberSupport(id=node_id, machines=machines_of(features))

    def due(self, name: str) -> bytes | None:
        """Return a command that a state machine has for the code that the members run now."""
        hosted = self._applier.named(name)
        next_command = getattr(hosted.machine, "_raftd_next_command", None)
        members = [each.get(hosted.name) for each in self.possible()]
        if next_command is None or None in members:
            return None
        command: bytes | None = next_command(members, self.entry_bytes_max)
        return command


def _size(features: Features) -> int:
    """Return the bytes of an entry with one member's features, at most."""
    return MemberSupport(machines=machines_of(features)).ByteSize() + _HEADER_BYTES


def _excess(features: Features) -> str:
    """Return why these features cannot be announced, and what to do; empty if they can."""
    if (size := _size(features)) <= FEATURES_BYTES_MAX:
        return ""
    return (
        f"the features of this node, which list all declared classes for each object, have {size}"
        f" bytes, and the limit is {FEATURES_BYTES_MAX}; use fewer or smaller classes, or make"
        " new objects attributes of one object"
    )


def machines_of(features: Features) -> Iterable[MachineSupport]:
    """Return features as they are announced and recorded."""
    return [MachineSupport(name=name, features=sorted(features[name])) for name in sorted(features)]
