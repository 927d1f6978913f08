"""What a leader keeps current in the replicated state: the cluster's clock and its settings.

What decides which keys and how much history are remembered is agreed on by the cluster. A leader
that is started with other limits, or given them by a reload, proposes its own.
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
"""Time between two advances of the clock; less if something is to be forgotten sooner."""

_PRECISION: Final = 16
"""An age is measured to this part of it."""

_ANSWER_SECONDS: Final = 30.0


def wanted_settings(config: DaemonConfig, agreed: ClusterSettings) -> dict[str, int]:
    """Return the settings given to this node that differ from those the cluster agreed on."""
    given = {
        "sessions_max": ("dedup_entries", config.dedup_entries),
        "session_ttl_ms": ("dedup_ttl", round(config.dedup_ttl * 1000)),
        "history_count": ("history_entries", config.history_entries),
        "history_bytes": ("history_bytes", config.history_bytes),
        "history_age_ms": ("history_age", round(config.history_age * 1000)),
    }
    return {
        name: value
        for name, (option, value) in given.items()
        # Defaults are not proposed: else each new leader would set them.
        if config.origins[option] != "default" and getattr(agreed, name) != value
    }


class LeaderDuties:
    """Proposes what is due, while this node leads."""

    def __init__(self, node: RaftLoop, applier: Applier) -> None:
        self._node = node
        self._applier = applier
        # The last advance of the clock, and when this node applied it.
        self._advanced_at = applier.clock.advanced_at
        self._since = node.loop.time()
        # What was proposed and has no outcome yet.
        self._under_way: set[str] = set()
        self._room_at = 0
        self._refused: dict[str, int] = {}
        # Settings that equal those given to this node; compared again when either changes.
        self._agreed: ClusterSettings | None = None

    def consider(self) -> None:
        """See what is due; called after entries were applied."""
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
                    lambda applied: self._set(wanted, applied),
                )

    def make_room(self) -> None:
        """Have all members remove what can be done without, if they are full; called now and then.

        Once, until something else is applied.
        """
        node, applier = self._node, self._applier
        refusal = node.proposals.refusal
        full = refusal is not None and refusal.code == Code.QUOTA
        if full and node.is_leader and applier.index > self._room_at:
            self._propose(ControlCommand(make_room=MakeRoom()), self._made_room)

    def _made_room(self, applied: Applied) -> None:
        self._room_at = applied.index

    def reconsider(self) -> None:
        """See what is due after this node was given other settings."""
        self._agreed = None
        self.consider()

    def _propose(self, command: ControlCommand, applied: Callable[[Applied], None]) -> None:
        """Propose a command, unless one of its kind is under way; ``applied`` gets its entry."""
        kind = command.WhichOneof("command") or ""
        if kind in self._under_way:
            return

        def done(found: object) -> None:
            self._under_way.discard(kind)
            # Otherwise leadership was lost, for example: the next leader proposes its own.
            if isinstance(found, Applied):
                applied(found)

        data, proposals = command.SerializeToString(), self._node.proposals
        if proposals.propose_control(CallbackClient(done), 0, data, _ANSWER_SECONDS) is None:
            self._under_way.add(kind)

    def _interval(self) -> float:
        settings = self._applier.settings
        ages = [age for age in (settings.session_ttl_ms, settings.history_age_ms) if age]
        return min([ADVANCE_SECONDS, *(age / 1000 / _PRECISION for age in ages)])

    def _set(self, wanted: dict[str, int], applied: Applied) -> None:
        if applied.outcome == ApplyOutcome.APPLIED:
            self._node.log.info("cluster settings changed", **wanted)
            return
        self._refused = wanted
        reason = (applied.result or b"refused").decode("utf-8", "replace")
        self._node.log.warning("cluster settings not changed", reason=reason, wanted=wanted)
