"""The state that the parts of the Raft loop share, and the interfaces that the loop uses."""

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Literal, Protocol

from raft import RawNode
from raft.eraftpb import ConfState, Message
from raftd.config.daemon_config import DaemonConfig
from raftd.consensus.append_window import AppendWindow
from raftd.consensus.throttle import Throttle
from raftd.consensus.validate import Reason
from raftd.telemetry.logger import Log
from raftwire.peer import PeerFrame


class Timer(Protocol):
    """A scheduled call."""

    def cancel(self) -> None:
        """Cancel the call."""


class EventLoop(Protocol):
    """The event loop of a `RaftLoop`; the simulator has its own implementation."""

    def time(self) -> float:
        """Return the loop's clock, seconds."""

    def call_soon(self, callback: Callable[[], None]) -> object:
        """Call ``callback`` in the next iteration of the loop."""

    def call_at(self, when: float, callback: Callable[[], None]) -> Timer:
        """Call at a time of the loop's clock."""

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Report an exception that nothing has handled."""


class Network(Protocol):
    """The links to the other members."""

    def send(self, messages: Sequence[Message]) -> None:
        """Send Raft messages without blocking; some may be dropped."""

    def send_frame(self, peer_id: int, frame: PeerFrame) -> bool:
        """Send one frame; False if it was dropped."""

    def reachable(self, peer_id: int) -> bool:
        """Return whether the link to a peer is up."""

    def remedy(self, peer_id: int) -> str:
        """Return advice for a peer that refuses this node; empty if it does not."""

    def why_unreachable(self, peer_id: int) -> str:
        """Return the reason why the link to a peer is down."""

    def misbehaved(self, peer_id: int) -> None:
        """Count a protocol violation of a peer."""


class Owner(Protocol):
    """Receives the events of a `RaftLoop`."""

    def failed(self, error: BaseException) -> None:
        """The node must stop: none of its answers can be trusted after ``error``."""

    def entries_applied(self) -> None:
        """Entries were applied."""

    def elected(self) -> None:
        """This node has become the leader; it has not appended the held proposals yet."""

    def frees_space(self, command: bytes, machine: str) -> bool:
        """Return whether a command only removes data: it is accepted while the disk is full."""

    def configuration_changed(self, state: ConfState) -> None:
        """A new configuration has been applied; also called once at the start."""

    def ticked(self) -> None:
        """A tick has passed."""

    def answered(self) -> None:
        """Clients were answered: send those answers now, not in the next round of the loop."""


@dataclass(slots=True)
class Counters:
    """Numbers of events since the start, for status and metrics."""

    proposals_applied: int = 0
    proposals_refused: int = 0
    proposals_unknown: int = 0
    proposals_forwarded: int = 0
    reads: int = 0
    elections: int = 0
    leader_changes: int = 0
    messages_refused: int = 0
    applied_index: int = 0
    turns: int = 0
    ticks: int = 0
    stalls: int = 0


@dataclass(eq=False)
class NodeContext:
    """The part of a `RaftLoop` that its `ClusterView`, `Proposals` and `Reads` use."""

    config: DaemonConfig
    raw: RawNode[Any]
    network: Network
    owner: Owner
    incarnation: int  # Random number of this start; tells this process's proposals from others'.
    log: Log
    loop: EventLoop
    # Returns the monotonic clock, seconds; that of ``loop`` is fixed during an iteration.
    clock: Callable[[], float]

    def __post_init__(self) -> None:
        self.raft = self.raw.raft
        self.id: int = self.raft.id
        self.counters = Counters()
        self.throttle = Throttle(self.raw, self.loop.time)
        self.append_window = AppendWindow(self.raw)
        self.refusals: Counter[Reason] = Counter()  # Messages of peers that were refused.
        self.failed = False
        self.failure = ""  # Its text, if an error has stopped the node.
        self.closing = False
        self._scheduled = False

    def _turn(self) -> None:
        raise NotImplementedError

    def schedule(self) -> None:
        """Take a turn in the next round of the event loop."""
        if not self._scheduled:
            self._scheduled = True
            self.loop.call_soon(self._turn)

    def unapplied(self, kind: Literal["BEGIN", "FINALIZE", "ROLLBACK"]) -> list[int]:
        """Return the indexes of the membership entries of one kind that are not applied yet."""
        return [change.index for change in self.raft.membership_log if change.kind.name == kind]

    def refused(self, peer_id: int, reason: Reason, detail: str = "") -> None:
        """Count and log a message that violates the protocol."""
        self.refusals[reason] += 1
        self.counters.messages_refused += 1
        self.network.misbehaved(peer_id)
        if self.counters.messages_refused % 1000 == 1:
            self.log.warning(
                "refused a message",
                peer=peer_id,
                reason=detail or reason,
                times=self.counters.messages_refused,
            )
