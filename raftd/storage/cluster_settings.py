"""ClusterSettings that are part of the replicated state: every member must apply them alike.

What decides which entries, keys or results are forgotten decides what a later command answers. Such
numbers cannot come from one node's flags; they are changed by a control entry, and all members
switch at the same index.
"""

import json
from dataclasses import asdict, dataclass, fields, replace
from typing import Any, Final

from raftd.storage.kvstore import UNREADABLE, CorruptionError
from raftwire.limits import MIB

CLUSTER_VERSION_MAX: Final = 2
"""The highest cluster version that this code can apply; raftd/DESIGN.md says what each brings."""


@dataclass(frozen=True, slots=True)
class ClusterSettings:
    """Bounds of what the cluster remembers. 0 means no bound, except for ``sessions_max``."""

    # Client keys remembered, 1 or more; older ones are removed, but none at once.
    sessions_max: int = 100_000
    session_ttl_ms: int = 24 * 3600 * 1000  # Age in log time after which a client key is forgotten.
    # How much the state machine keeps for readers that follow: applied entries of ``log``,
    # watchable changes of ``kv``.
    history_count: int = 100_000
    history_bytes: int = 256 * MIB
    history_age_ms: int = 0
    # The change of membership that every leader carries out until it is complete: an encoded
    # ``PlanChange`` in hexadecimal; empty: there is none.
    planned_change: str = ""
    # Decides what entries may contain and how they are applied; it only rises.
    cluster_version: int = 1

    def __post_init__(self) -> None:
        for field in fields(self):
            value = getattr(self, field.name)
            if field.name == "planned_change":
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
        """Return what ``encode`` was called on; CorruptionError if it is damaged, or newer."""
        try:
            return replace(cls(), **json.loads(data))
        except UNREADABLE as error:
            raise CorruptionError(
                f"the stored settings cannot be read ({error})",
                "they are damaged or from a newer raftd: use the version that wrote them",
            ) from error
