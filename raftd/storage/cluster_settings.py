"""Cluster-wide settings, which are part of the replicated state.

Retention limits affect the results of later commands, so they cannot come from each node's own
options. A control entry changes them, and all members switch at the same index.
"""

import json
from dataclasses import asdict, dataclass, fields, replace
from typing import Any, Final

from raftd.storage.kvstore import UNREADABLE, CorruptionError
from raftwire.limits import MIB

CLUSTER_VERSION_MAX: Final = 4
"""The highest cluster version that this code can apply; raftd/DESIGN.md says what each brings."""

# The cluster version that brings each feature; for objects, see `objects/format/features.py`.
NAMED_MACHINES_VERSION: Final = 2
REASON_CODES_VERSION: Final = 2
LEASE_DEADLINES_VERSION: Final = 2
KV_COMMANDS_VERSION: Final = 2
"""Commands of ``kv`` in their present form, with scopes, bounds and ranges at a revision."""
WORK_LIMIT_VERSION: Final = 3
"""The limit on the cost of a command of ``kv``, and deletes in steps that keep within it."""
STORED_REVOCATIONS_VERSION: Final = 3
RELAYED_PARTS_VERSION: Final = 3
CLIENT_URLS_VERSION: Final = 3
BOUNDED_SCANS_VERSION: Final = 4
"""The ranges of a transaction of ``kv`` read, and pay for, no pair outside of them."""
UNREADABLE_TXN_VERSION: Final = 4
"""A transaction of ``kv`` that cannot be parsed is not taken for a delete of release 0.1a."""
LONG_LOOKUPS_VERSION: Final = 4
"""Revoking a lease pays more for long keys, and so deletes fewer of them in one step."""
PREREQUISITES_VERSION: Final = 4
"""A proposal is refused if its prerequisite would be."""
STANDING_VERSION: Final = 4
"""Every release that opens the data records where its state was copied from."""


@dataclass(frozen=True, slots=True)
class ClusterSettings:
    """Retention limits and other replicated settings. 0 is no limit, except in ``sessions_max``."""

    # Number of idempotency keys kept, at least 1. Very recent keys are kept beyond this number.
    sessions_max: int = 100_000
    # Lifetime of an idempotency key, by the cluster's clock.
    session_ttl_ms: int = 24 * 3600 * 1000
    # Limits of the history kept for readers: applied entries of ``log``, and changes of ``kv``.
    history_count: int = 100_000
    history_bytes: int = 256 * MIB
    history_age_ms: int = 0
    # The membership change in progress, as a hex-encoded ``PlanChange``; empty if there is none.
    planned_change: str = ""
    # Determines what entries may contain and how they are applied. It never decreases.
    cluster_version: int = 1

    def __post_init__(self) -> None:
        for field in fields(self):
            value = getattr(self, field.name)
            if field.name == "planned_change":
                if not isinstance(value, str):
                    raise ValueError(f"planned_change must be a string, not {value}")
                continue
            least = 1 if field.name == "sessions_max" else 0
            if not least <= value < 2**63:
                raise ValueError(f"{field.name} must be {least} to 2^63-1, not {value}")

    def stored(self) -> dict[str, Any]:
        """Return the values as they are stored; version 1 has no field for the version."""
        values = asdict(self)
        if self.cluster_version == 1:
            del values["cluster_version"]
        return values

    def encode(self) -> bytes:
        """Return the settings as JSON."""
        return json.dumps(self.stored(), sort_keys=True).encode()

    @classmethod
    def decode(cls, data: bytes) -> "ClusterSettings":
        """Parse stored settings; raise CorruptionError if they are damaged or too new."""
        try:
            return replace(cls(), **json.loads(data))
        except UNREADABLE as error:
            raise CorruptionError(
                f"the stored settings cannot be read ({error})",
                "they are damaged or from a newer raftd: use the version that wrote them",
            ) from error
