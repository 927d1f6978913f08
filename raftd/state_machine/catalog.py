"""Replicated records about code: the state machines in use, and each member's features."""

from collections.abc import Callable, Container, Iterable, Mapping
from typing import Final, TypeVar
from weakref import WeakValueDictionary, ref

from raftd.state_machine.write_buffer import Records
from raftd.storage import keys
from raftd.storage.kvstore import ColumnFamily, KeyValueStore
from raftwire.proto.peer_pb2 import MachineSupport, MemberSupport

Features = Mapping[str, frozenset[str]]
"""The features of one member's own state machines, by machine."""

T = TypeVar("T")

_BY_HASH: Final = WeakValueDictionary[int, frozenset[str]]()


def features_of(machines: Iterable[MachineSupport]) -> Features:
    """Return the features that a member has announced, in a form that can be compared."""
    return {machine.name: _shared(frozenset(machine.features)) for machine in machines}


def _shared(features: frozenset[str]) -> frozenset[str]:
    """Return one object for equal features, so that each proposal compares them by identity."""
    known = _BY_HASH.setdefault(hash(features), features)
    return known if known == features else features


def cached_by_features(function: Callable[..., T]) -> Callable[..., T]:
    """Keep each result for as long as its arguments, which are sets of features, are in use.

    They may have megabytes, and differ after each restart of a member.
    """
    results: dict[object, tuple[T, object]] = {}

    def cached(*members: frozenset[str]) -> T:
        key = id(members[0]) if len(members) == 1 else tuple(map(id, members))
        if key not in results:
            watchers = [ref(each, lambda _: results.pop(key, None)) for each in members]
            results[key] = function(*members), watchers
        return results[key][0]

    return cached


class Catalog(Records):
    """The catalog stored under ``epoch``; empty at cluster version 1.

    Attributes:
        machines: The named state machines that have received a command, each with whether it has
            hooks. A member that lacks one with hooks cannot apply the entries that call them.
        features: The last announcement of each member, by id; known while the member is down.
    """

    def __init__(self, kv: KeyValueStore, epoch: int) -> None:
        super().__init__(kv, ColumnFamily.SESSIONS, epoch)
        self.machines = {
            name.decode(): bool(hooks) for name, hooks in self.stored(keys.MACHINE_IN_USE)
        }
        self.features: dict[int, Features] = {}
        for _, record in self.stored(keys.MEMBER_SUPPORT):
            member = MemberSupport.FromString(record)
            self.features[member.id] = features_of(member.machines)

    def use(self, name: str, has_hooks: bool) -> None:
        """Note that a named state machine receives a command."""
        if self.machines.get(name) is not has_hooks:
            self.machines[name] = has_hooks
            self.unsaved[keys.MACHINE_IN_USE + name.encode()] = b"hooks" if has_hooks else b""

    def record(self, member: MemberSupport) -> None:
        """Store the features of a member."""
        self.features[member.id] = features_of(member.machines)
        self.unsaved[keys.MEMBER_SUPPORT + keys.pack_u64(member.id)] = member.SerializeToString()

    def keep_only(self, members: Container[int]) -> None:
        """Forget the nodes that have left the cluster."""
        for node_id in [node_id for node_id in self.features if node_id not in members]:
            del self.features[node_id]
            self.unsaved[keys.MEMBER_SUPPORT + keys.pack_u64(node_id)] = None
