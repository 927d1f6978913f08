"""Enforces the quota and the minimum of free disk space, and frees space when it runs low."""

from typing import Final

from raftd.consensus.loop import RaftLoop
from raftd.consensus.persist import Replica
from raftd.duties.compaction import Compaction
from raftd.duties.leader import LeaderDuties
from raftwire.errors import AdminError, Code
from raftwire.limits import MIB

_ALARM_CLEARS: Final = 0.9
"""The alarm clears when usage falls below this fraction of the quota."""

_LOW_SPACE: Final = 0.8
"""Above this fraction of the quota the node frees space, before it has to refuse writes."""

_LOW_SPACE_SECONDS: Final = 10.0
_ALARM_SECONDS: Final = 2.0
"""Intervals between attempts to free space: before the alarm, and during it."""

_RECLAIM_SECONDS: Final = 30.0
"""Interval between attempts to reclaim deleted data while space is not low."""

_SPARED_BYTES_MAX: Final = 8 * MIB
"""Each attempt to free space copies the log that it spares."""


class Quota:
    """Refuses proposals while the data exceeds ``--quota``, or the disk is nearly full.

    Usage is measured again after an eighth of the remaining space has been written. So the quota is
    exceeded only by the writes that are in flight when it is reached.
    """

    def __init__(
        self, node: RaftLoop, writer: Replica, compaction: Compaction, duties: LeaderDuties
    ) -> None:
        self._config = node.config
        self._disk = writer.store.kv
        self._writer = writer
        self._compaction = compaction
        self._duties = duties
        self._node = node
        self.error: AdminError | None = None  # The active alarm, if any.
        # Bytes used by the data, and free on its disk, at the last measurement.
        self.used = self.free = 0
        # Values of `Replica.bytes_written`: for the next measurement, and when space was last
        # freed.
        self._measure_at = 0
        self._freed_at = -1
        self._attempted = -_LOW_SPACE_SECONDS

    def consider(self) -> None:
        """Measure again if enough has been written. Called after entries are applied."""
        if self._writer.bytes_written >= self._measure_at:
            self.update()

    def update(self) -> None:
        """Measure, and free space if it is low. Called every second."""
        config, written = self._config, self._writer.bytes_written
        self.used, self.free = self._disk.disk_usage(), self._disk.free_bytes()
        self._disk.tune()
        backlog = self._disk.compaction_backlog()
        left = self.free - backlog - config.min_free_disk
        if config.quota:
            left = min(left, config.quota - self.used)
        self._measure_at = written + max(left // 8, MIB // 4)
        self._update_alarm(backlog)
        self._node.throttle.adapt(self.free - backlog, config.min_free_disk)
        self._node.append_window.adapt(self.free - backlog, self.used, config.min_free_disk)
        low = self.free < config.min_free_disk / _LOW_SPACE or (
            config.quota and self.used > config.quota * _LOW_SPACE
        )
        now = self._node.clock()
        wait = _ALARM_SECONDS if self.error else _LOW_SPACE_SECONDS
        if low and written != self._freed_at and now - self._attempted >= wait:
            self._freed_at, self._attempted = written, now
            self._compaction.make_room(self._spared_bytes())
        elif now - self._attempted >= _RECLAIM_SECONDS and self._disk.worth_reclaiming:
            self._attempted = now
            self._compaction.reclaim(thorough=True)
        self._duties.make_room()

    def _spared_bytes(self) -> int:
        """Return how much log to keep for lagging members, for which a snapshot may not fit."""
        if self.error is not None:
            return 0
        spared = min(_SPARED_BYTES_MAX, self.free // 10)
        return min(spared, self._config.quota // 32) if self._config.quota else spared

    def _update_alarm(self, backlog: int) -> None:
        config = self._config
        full = self.error is not None
        quota = config.quota * (_ALARM_CLEARS if full else 1.0)
        min_free = config.min_free_disk / (_ALARM_CLEARS if full else 1.0)
        if config.quota and self.used > quota:
            how = "more than" if self.used > config.quota else "still too close to"
            self._raise_alarm(
                f"its data takes {self.used} bytes, {how} --quota {config.quota}",
                "delete keys or keep less history, which is accepted meanwhile, or raise --quota",
                {"limit": "quota", "value": self.used, "cap": config.quota},
            )
        elif config.min_free_disk and self.free - backlog < min_free:
            self._node.throttle.note_alarm()
            how = "less than" if self.free < config.min_free_disk else "still too close to"
            due = f"; compactions are about to need {backlog} bytes" if backlog else ""
            self._raise_alarm(
                f"its disk has {self.free} bytes free, {how} --min-free-disk "
                f"{config.min_free_disk}{due}",
                "free space on that disk, or lower --min-free-disk",
                {"limit": "min_free_disk", "value": self.free, "cap": config.min_free_disk},
            )
        elif full:
            self.error = None
            self._node.log.info("disk has room again", used=self.used, free=self.free)

    def _raise_alarm(self, reason: str, hint: str, details: dict[str, object]) -> None:
        if self.error is None:
            self._node.log.error("disk full", reason=reason)
            self._freed_at = -1  # The spared log goes too, even if nothing has been written.
            self._node.proposals.check_again()  # Some may wait for the append window.
        self.error = AdminError(Code.QUOTA, reason, hint=hint, details=details)
        # Refuse immediately, instead of waiting for the next check of `Conditions`.
        self._node.proposals.refusal = self.error
