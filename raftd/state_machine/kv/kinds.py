"""The kinds of command of ``kv``, each with all that the node must know before it proposes one.

A new field of ``KvCommand`` needs a row here; a test fails until it has one.
"""

from collections.abc import Mapping
from enum import Enum
from functools import cache
from typing import Final, NamedTuple

from raftd.storage.cluster_settings import KV_COMMANDS_VERSION


class Allowed(Enum):
    """The clients that may send a kind of command."""

    KEYS = "writers, if its keys are within their prefix"
    OWN_LEASES = "writers; one with a prefix owns its leases"
    UNCONFINED = "writers without a prefix"
    ADMINISTRATORS = "administrators"


class CommandKind(NamedTuple):
    """One kind of command."""

    # Below this cluster version it is not proposed, and members treat it as an unknown one.
    cluster_version: int
    needs_space: bool  # If not, it is accepted while the disks are full.
    audit_name: str  # Its name in the audit log of local users too; empty: it is not recorded.
    allowed: Allowed


KINDS: Final[Mapping[str, CommandKind]] = {
    "put": CommandKind(1, True, "", Allowed.KEYS),
    # Recorded unless it names a single key.
    "delete_range": CommandKind(1, False, "kv_delete_range", Allowed.KEYS),
    # Its commands count one by one. This row is for one that is too long to be looked at.
    "txn": CommandKind(1, True, "kv_txn", Allowed.KEYS),
    "range": CommandKind(1, False, "", Allowed.KEYS),
    "lease_grant": CommandKind(1, True, "", Allowed.OWN_LEASES),
    "lease_revoke": CommandKind(1, False, "", Allowed.OWN_LEASES),
    "compact": CommandKind(1, False, "kv_compact", Allowed.UNCONFINED),
    # It takes some bytes, at most 10,000 times, but a stolen certificate cannot wait.
    "deny": CommandKind(1, False, "kv_deny", Allowed.ADMINISTRATORS),
    "cas": CommandKind(KV_COMMANDS_VERSION, True, "", Allowed.KEYS),
    "delete": CommandKind(KV_COMMANDS_VERSION, False, "", Allowed.KEYS),
}
"""By the name of the field in ``KvCommand``."""

UNKNOWN: Final = CommandKind(1, True, "", Allowed.UNCONFINED)
"""A command without a field that this code knows. Every member refuses it."""


@cache  # Every member asks for each command of a transaction.
def known_at(cluster_version: int, kind: str | None) -> str | None:
    """Return ``kind``; None if members of this cluster version may not know it.

    A member of an earlier release proposes whatever it does not know, so applying checks again.
    """
    return kind if kind and KINDS[kind].cluster_version <= cluster_version else None
