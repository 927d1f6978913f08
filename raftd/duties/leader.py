"""The leader's periodic duties: advancing the cluster's clock and replicating its settings.

The retention limits for idempotency keys and history are cluster-wide. A leader that was started or
reloaded with different limits proposes its own.
"""

from collections.abc import Callable
from typing import Final

from raftd.config.daemon_config import DaemonConfig
from raftd.consensus.loop import RaftLoop
from raftd.consensus.pending import CallbackClient
from raftd.state_machine.applier import Applied, Applier, ApplyOutcome
from raftd.storage.cluster_settings import ClusterSettings
from raftwire.errors import Code
from raftwire.peer import ControlCommand
from raftwire.proto.peer_pb2 import AdvanceClock, MakeRoom, SetSettings

ADVANCE_SECONDS: Final = 60.0
"""Interval between advances of the clock; shorter if a retention time needs it."""

_EARLY_ADVANCE_SECONDS: Final = 1.0
"""The interval in the first `ADVANCE_SECONDS` after a restart, while there are too many idempotency
keys. They are removed only as they age, and a restart loses the time since the last advance."""

_PRECISION: Final = 16
"""The clock advances at least this many times per retention time."""

_TIMEOUT_SECONDS: Final = 30.0

_FIELDS: Final = {
    "dedup_entries": ("sessions_max", 1),
    "dedup_ttl": ("session_ttl_ms", 1000),
    "history_entries": ("history_count", 1),
    "history_bytes": ("history_bytes", 1),
    "history_age": ("history_age_ms", 1000),
}
"""For each cluster-wide option, its field of `ClusterSettings` and the factor between the units."""


def wanted_settings(config: DaemonConfig, agreed: ClusterSettings) -> dict[str, int]:
    """Return this node's explicit settings that differ from the cluster's."""
    return {
        name: value
        for option, (name, factor) in _FIELDS.items()
        # Defaults are not proposed, or each new leader would reset the cluster's values.
        if config.origins[option] != "default"
        and (value := round(getattr(config, option) * factor)) != getattr(agreed, name)
    }


class LeaderDuties:
    """Proposes clock advances and settings while this node leads."""

    def __init__(self, node: RaftLoop, applier: Applier) -> None:
        self._node = node
        self._applier = applier
        # The index of the last clock advance, and when this node applied it.
        self._advanced_at = applier.clock.advanced_at
        self._since = self._started = node.loop.time()
        # Kinds of command that were proposed and have no outcome yet.
        self._in_flight: set[str] = set()
        self._space_freed_at = 0
        self._refused: dict[str, int] = {}
        # Cluster settings known to match this node's; compared again when either changes.
        self._agreed: ClusterSettings | None = None

    def consider(self) -> None:
        """Propose anything that is due. Called after entries are applied."""
        applier = self._applier
        now = self._node.loop.time()
        if applier.clock.advanced_at != self._advanced_at:
            self._advanced_at, self._since = applier.clock.advanced_at, now
        if not self._node.is_leader:
            return
        if now - self._since >= self._interval():
            elapsed_ms = int((now - self._since) * 1000)
            step = AdvanceClock(since_index=self._advanced_at, elapsed_ms=elapsed_ms)
            self._propose(ControlCommand(advance_clock=step), lambda applied: None)
        if applier.settings is not self._agreed:
            wanted = wanted_settings(self._node.config, applier.settings)
            if not wanted:
                self._agreed = applier.settings
            elif wanted != self._refused:
                self._propose(
                    ControlCommand(set_settings=SetSettings(**wanted)),
                    lambda applied: self._settings_applied(wanted, applied),
                )

    def make_room(self) -> None:
        """While writes are refused for lack of space, have all members drop expendable data.

        Called periodically. It proposes again only after another entry has been applied.
        """
        node, applier = self._node, self._applier
        refusal = node.proposals.refusal
        full = refusal is not None and refusal.code == Code.QUOTA
        if full and node.is_leader and applier.index > self._space_freed_at:
            self._propose(ControlCommand(make_room=MakeRoom()), self._space_freed)

    def _space_freed(self, applied: Applied) -> None:
        self._space_freed_at = applied.index

    def reconsider(self) -> None:
        """Compare the settings again, after a reload."""
        self._agreed = None
        self.consider()

    def overrides(self) -> dict[str, float]:
        """Return the cluster's values that differ from this node's settings, by option name."""
        config, agreed = self._node.config, self._applier.settings
        return {
            option: value if factor == 1 else value / factor
            for option, (name, factor) in _FIELDS.items()
            if (value := getattr(agreed, name)) != round(getattr(config, option) * factor)
        }

    async def settle(self, seconds: float) -> None:
        """Wait at most ``seconds`` until the settings that this node proposes have an outcome."""
        node = self._node

        def settled() -> bool:
            wanted = wanted_settings(node.config, self._applier.settings)
            return not node.is_leader or not wanted or wanted == self._refused

        await node.until(settled, node.loop.time() + seconds)

    def _propose(self, command: ControlCommand, applied: Callable[[Applied], None]) -> None:
        """Propose a command unless one of its kind is in flight; ``applied`` gets its result."""
        kind = command.WhichOneof("command") or ""
        if kind in self._in_flight:
            return

        def done(found: object) -> None:
            self._in_flight.discard(kind)
            # Errors such as lost leadership need no handling: the next leader proposes its own.
            if isinstance(found, Applied):
                applied(found)

        data, proposals = command.SerializeToString(), self._node.proposals
        if proposals.propose_control(CallbackClient(done), 0, data, _TIMEOUT_SECONDS) is None:
            self._in_flight.add(kind)

    def _interval(self) -> float:
        settings = self._applier.settings
        ages = [age for age in (settings.session_ttl_ms, settings.history_age_ms) if age]
        early = self._applier.log_store.opens > 1 and self._since - self._started < ADVANCE_SECONDS
        crowded = early and len(self._applier.sessions) > settings.sessions_max
        most = _EARLY_ADVANCE_SECONDS if crowded else ADVANCE_SECONDS
        return min([most, *(age / 1000 / _PRECISION for age in ages)])

    def _settings_applied(self, wanted: dict[str, int], applied: Applied) -> None:
        if applied.outcome == ApplyOutcome.APPLIED:
            self._node.log.info("cluster settings changed", **wanted)
            return
        self._refused = wanted
        reason = (applied.result or b"refused").decode("utf-8", "replace")
        self._node.log.warning("cluster settings not changed", reason=reason, wanted=wanted)
