"""Checks the node once a second: feeds systemd's watchdog, and warns of slow disks.

The watchdog is fed only while the node ticks and its disk completes writes: a running process does
not prove that the node works. A node that applies a long command of ``kv`` does not tick, and feeds
it as the command advances: if it were killed, it would only begin the same command again.
"""

import asyncio
from time import monotonic
from typing import Final

from raftd.config.daemon_config import DaemonConfig
from raftd.member import Member
from raftd.process.systemd import Notifier
from raftd.state_machine.kv import KvMachine
from raftd.telemetry.backlog import Backlog
from raftd.telemetry.logger import Log
from raftd.telemetry.timing import Durations

_CHECK_SECONDS: Final = 1.0
WARN_SECONDS: Final = 30.0
"""A warning that still applies is repeated after this long."""


class Watchdog:
    def __init__(self, config: DaemonConfig, notifier: Notifier, member: Member, log: Log) -> None:
        self._config = config
        self._notifier = notifier
        self._member = member
        self._log = log
        self._ticks = -1
        self._dropped_lines = Backlog.dropped
        self._warned: dict[str, float] = {}
        # Whether the node ticked and completed its writes, as of the last check.
        self.moving = True
        self.withheld = 0  # How often the watchdog was not fed.
        self._worked_at = 0.0  # When it was last fed by `_worked`.
        if notifier.watchdog_seconds and isinstance(kv := member.applier.lease_holder, KvMachine):
            kv.on_work.append(self._worked)

    @property
    def interval(self) -> float:
        seconds = self._notifier.watchdog_seconds
        # At most half the time that systemd waits, as sd_watchdog_enabled(3) advises.
        return min(_CHECK_SECONDS, seconds / 2) if seconds else _CHECK_SECONDS

    async def run(self) -> None:
        while True:
            self.check(asyncio.get_running_loop().time())
            await asyncio.sleep(self.interval)

    def _worked(self, cost: int) -> None:
        now = monotonic()
        if now - self._worked_at >= self.interval and not self._member.conditions.disk_hangs:
            self._worked_at = now
            self._notifier.alive()

    def check(self, now: float) -> None:
        """Check once, at loop time ``now``."""
        member, node = self._member, self._member.consensus
        ticks = node.counters.ticks
        self.moving = ticks > self._ticks and not member.conditions.disk_hangs
        self._ticks = ticks
        if self.moving:
            self._notifier.alive()
        else:
            self.withheld += 1
        self._notifier.status(node.cluster.summary())
        member.security.check(now)
        if found := self._slow("disk", node.flush_times, self._config.slow_fsync, now):
            self._log.warning("slow disk", **found)
        if found := self._slow("apply", member.apply_times, self._config.slow_apply, now):
            self._log.warning("slow apply", **found)
        lines = Backlog.dropped_before_recovery - self._dropped_lines
        if lines > 0 and self._may_warn("log lines dropped", now):
            self._dropped_lines += lines
            self._log.warning("log lines dropped", lines=lines)
        seconds = now - member.peers.changed_at
        if (
            node.cluster.members.to_conf_state().voters_outgoing
            and 0 < self._config.joint_warn_after < seconds
            and self._may_warn("still joint", now)
        ):
            self._log.warning(
                "still joint",
                seconds=round(seconds),
                advice="see raftctl member status; then finalize or abort",
            )

    def _slow(self, kind: str, times: Durations, limit: float, now: float) -> dict[str, float]:
        """Return the durations for a warning; empty if none is due."""
        worst = times.take_worst()
        if not 0 < limit < worst or not self._may_warn(kind, now):
            return {}
        return {
            "worst_ms": round(worst * 1000, 1),
            "p50_ms": round(times.percentile(0.5) * 1000, 3),
            "p99_ms": round(times.percentile(0.99) * 1000, 3),
            "count": times.count,
        }

    def _may_warn(self, event: str, now: float) -> bool:
        if now - self._warned.get(event, -WARN_SECONDS) < WARN_SECONDS:
            return False
        self._warned[event] = now
        return True
