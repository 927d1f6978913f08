"""Finds the revocations of leases that are in the leader's log and not applied yet.

The command that ends a lease names only its id. After such a revocation the id may be granted
again, and an end that follows in the log would hit the new lease.
"""

from collections.abc import Iterator
from typing import Final

from raft.eraftpb import Entry
from raftd.consensus.loop import RaftLoop
from raftd.state_machine.applier import Applier
from raftd.state_machine.interface import CommandRefused
from raftd.state_machine.kv.commands import parse_version_1, translate
from raftd.storage.cluster_settings import KV_COMMANDS_VERSION
from raftwire.envelope import NAMED, PROPOSAL, machine_name
from raftwire.limits import MIB

_PAGE_BYTES: Final = 1 * MIB


def unapplied_revocations(node: RaftLoop, applier: Applier) -> set[int]:
    """Return the leases that an entry after the applied index may revoke."""
    current = applier.settings.cluster_version >= KV_COMMANDS_VERSION
    leases: set[int] = set()
    for entry in _unapplied_entries(node, applier):
        if not _is_for_kv(entry, applier.default.name):
            continue
        try:
            command, _, kind = translate(entry.data) if current else parse_version_1(entry.data)
        except CommandRefused:
            continue
        if kind == "lease_revoke":
            lease, scope = command.lease_revoke.id, command.scope if current else b""
            # Otherwise a client could keep the lease of another alive with refused revocations.
            if applier.lease_holder.sees_lease(lease, scope):
                leases.add(lease)
    return leases


def _unapplied_entries(node: RaftLoop, applier: Applier) -> Iterator[Entry]:
    log = node.raft.raft_log
    for page in log.scan(applier.index + 1, log.last_index() + 1, _PAGE_BYTES):
        yield from page


def _is_for_kv(entry: Entry, default_machine: str) -> bool:
    context = entry.context
    if entry.entry_type or not context or context[0] not in (PROPOSAL, NAMED):
        return False
    return (machine_name(context) or default_machine) == "kv"
