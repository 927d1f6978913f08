"""``raftctl top``: a live view of a cluster on the terminal."""

from __future__ import annotations

import itertools
import shutil
import time
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

from raftctl.command import command, option
from raftctl.commands.events import event_text
from raftctl.errors import CtlError
from raftctl.options import DURATION, FROM_ONE
from raftctl.output import Styled, format_bytes, format_ms
from raftctl.session import Session
from raftctl.text import config_label, config_text, health_text, print_reasons
from raftwire import admin
from raftwire.errors import Code
from raftwire.proto.admin_pb2 import PeerStatus

if TYPE_CHECKING:
    from raftctl.output import Output
    from raftwire.proto.admin_pb2 import Event, MemberAnswer, StatusReply

WIDTH: Final = 60
"""Points of a sparkline."""
EVENTS: Final = 12
_BARS: Final = "▁▂▃▄▅▆▇█"


@dataclass
class Dashboard:
    """The latest status of the cluster, and the recent samples, newest last."""

    status: StatusReply | None = None  # Includes all members; None: no answer yet.
    error: str = ""
    # Entries per second, and the lag of each member in entries.
    rates: deque[float] = field(default_factory=lambda: deque(maxlen=WIDTH))
    lags: dict[int, deque[int]] = field(default_factory=dict)
    events: deque[Event] = field(default_factory=lambda: deque(maxlen=EVENTS))
    seen_event: int = 0
    at: float = 0.0
    commit: int = 0

    def refresh(self, session: Session) -> None:
        try:
            status = session.call(admin.status(cluster=True), timeout=2.0)
            self._read_events(session)
        except CtlError as error:
            session.close()
            self.error, self.at = error.message, 0.0
            return
        status.members.sort(key=lambda member: member.id)
        self.error, self.status = "", status
        now, nodes = time.monotonic(), self.nodes()
        commit = max(node.commit for node in nodes)
        if self.at and commit >= self.commit:
            self.rates.append((commit - self.commit) / max(now - self.at, 1e-6))
        self.at, self.commit = now, commit
        last = max(node.last_index for node in nodes)
        for node in nodes:
            lags = self.lags.setdefault(node.id, deque(maxlen=WIDTH // 2))
            lags.append(last - node.last_index)

    def _read_events(self, session: Session) -> None:
        try:
            for reply in session.stream(admin.events(since=self.seen_event), timeout=2.0):
                for event in reply.events:
                    self.events.append(event)
                    self.seen_event = event.sequence
        except CtlError as error:
            # An embedded node has no events, and only administrators on other hosts may see them.
            if error.code not in (Code.UNSUPPORTED, Code.PERMISSION):
                raise

    def nodes(self) -> list[StatusReply]:
        """Return the status of each member that answered."""
        members = self.status.members if self.status is not None else ()
        return [member.status for member in members if member.HasField("status")]

    @property
    def pending(self) -> int:
        """Proposals that wait for an answer, on all members."""
        return sum(node.limits.pending for node in self.nodes())

    def slowest(self) -> dict[str, dict[str, float]]:
        """Return the latencies of the slowest member, for each operation that has samples."""
        nodes = self.nodes()
        fsync = [(node.storage.fsync_p99_ms, node.storage.fsync_p50_ms) for node in nodes]
        propose = [(n.propose.p99_ms, n.propose.p50_ms) for n in nodes if n.propose.count]
        apply = [(n.apply.p99_ms, n.apply.p50_ms) for n in nodes if n.apply.count]
        return {
            name: {"p50": round(max(times)[1], 3), "p99": round(max(times)[0], 3)}
            for name, times in (("fsync", fsync), ("propose", propose), ("apply", apply))
            if times
        }


@command("top")
def top(
    session: Session,
    interval: float = option(
        "--interval TIME", "Time between two samples.", DURATION, default=1.0, show_default="1s"
    ),
    count: int | None = option("--count N", "Exit after N samples.", FROM_ONE),
) -> None:
    """Show throughput, latency, lag, disks and events of all members, until Ctrl-C.

    The node collects the data from the other members. Without a terminal, each sample is one line
    of text, and with --json one object.
    """
    board, out = Dashboard(), session.out
    for sample in itertools.count(1):
        board.refresh(session)
        if out.live:
            out.clear()
            _draw(out, board)
            out.stdout.flush()
        else:
            out.record(_as_dict(board), _line(board))
        if sample == count:
            return
        time.sleep(interval)


def _as_dict(board: Dashboard) -> dict[str, Any]:
    status = board.status
    return {
        "error": board.error or None,
        "node": status.id if status else 0,
        "leader": status.leader if status else 0,
        "term": status.term if status else 0,
        "health": status.health.state if status else "",
        "commit": board.commit,
        "rate": round(board.rates[-1], 1) if board.rates else 0.0,
        "pending": board.pending,
        "times_ms": board.slowest(),
        "lag": {str(id_): lags[-1] for id_, lags in sorted(board.lags.items())},
    }


def _line(board: Dashboard) -> str:
    if board.error or board.status is None:
        return board.error
    status = board.status
    rate = board.rates[-1] if board.rates else 0.0
    times = " ".join(f"{name} p99 {format_ms(t['p99'])}" for name, t in board.slowest().items())
    lag = max((lags[-1] for lags in board.lags.values()), default=0)
    leader = f"leader {status.leader}" if status.leader else "no leader"
    return (
        f"{time.strftime('%H:%M:%S')} {status.health.state} {leader} term {status.term} "
        f"commit {board.commit} {rate:.0f}/s lag {lag} {times}"
    )


# --- on the terminal ----------------------------------------------------------------------------


def _draw(out: Output, board: Dashboard) -> None:
    status = board.status
    if status is None:
        out.line(board.error or "asking", "red")
        return
    leader = out.style(f"leader {status.leader}" if status.leader else "no leader", "cyan")
    config, health = status.config, health_text(status.health)
    out.line(
        f"{out.style(f'node {status.id}', 'bold')} {status.role} · {leader} · term {status.term} · "
        f"{config_label(config)} {config_text(config)} · {out.style(health)}   "
        f"{out.style('Ctrl-C to end', 'dim')}"
    )
    if board.error:
        out.line(f"no answer now: {board.error}", "red")
    print_reasons(out, status.health)
    rate = out.style(f"{board.rates[-1] if board.rates else 0.0:9.1f} entries/s", "bold")
    out.line()
    out.line(f"{rate}  {out.style(sparkline(board.rates), 'cyan')}  {board.pending} proposals wait")
    out.line()
    headers = ["NODE", "ROLE", "APPLIED", "LAG", "", "PROPOSE P99", "FSYNC P99", "MEMORY", "RTT"]
    out.table(headers, [_cells(board, status, member) for member in status.members])
    out.line()
    out.line(f"events of node {status.id}", "bold")
    columns = shutil.get_terminal_size().columns
    for event in reversed(board.events):
        text = event_text(event)
        out.line(text[:columns], text.style)


def _cells(board: Dashboard, status: StatusReply, member: MemberAnswer) -> list[object]:
    peer = next((peer for peer in status.peers if peer.id == member.id), PeerStatus())
    leads = member.id == status.leader
    role = admin.member_role(status.config, member.id) + (", leads" if leads else "")
    name = Styled(member.id, "bold cyan" if leads else "bold")
    rtt = format_ms(peer.rtt_us / 1000) if peer.rtt_us else "-"
    if not member.HasField("status"):
        why = Styled(peer.error or member.error.message, "red")
        return [name, role, "-", "-", why, "-", "-", "-", rtt]
    node, lags = member.status, board.lags[member.id]
    propose = format_ms(node.propose.p99_ms) if node.propose.count else "no clients"
    fsync, memory = format_ms(node.storage.fsync_p99_ms), format_bytes(node.rss_bytes)
    chart = Styled(sparkline(lags), "yellow")
    return [name, role, node.applied, lags[-1], chart, propose, fsync, memory, rtt]


def sparkline(values: Iterable[float]) -> str:
    """Return values as a row of bars, scaled to the largest."""
    shown = list(values)
    most = max(shown, default=0.0)
    if not most:
        return _BARS[0] * len(shown)
    return "".join(_BARS[min(7, int(8 * value / most))] for value in shown)
