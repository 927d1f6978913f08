"""Whether a node has room for more data, and making room when it runs out."""

from typing import Final

from raftd.consensus.compaction import Compaction
from raftd.consensus.leader import LeaderDuties
from raftd.consensus.loop import RaftLoop
from raftd.consensus.persist import Replica
from raftwire.errors import AdminError, Code
from raftwire.limits import MIB

_CLEARS: Final = 0.9
"""The alarm ends when the data takes less than this part of the quota."""

_TIGHT: Final = 0.8
"""Above this part of the quota the node makes room, before it has to refuse anything."""

_MAKE_ROOM_SECONDS: Final = 10.0
_FULL_SECONDS: Final = 2.0
"""Time between two attempts to make room: in time, and while proposals are refused."""

_RECLAIM_SECONDS: Final = 30.0
"""Time between two attempts to give back the space of deleted data, while there is room."""


class Quota:
    """Refuses proposals while the data takes more than ``--quota``, or the disk is nearly full.

    What is written between two measurements is counted, and measured again the sooner the less
    room there is: the quota is exceeded by what is on its way when it is reached, and no more.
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
        self.error: AdminError | None = None  # The refusal; None: there is room.
        # Bytes that the data takes, and that are free on its disk, when last measured.
        self.used = self.free = 0
        # Of `Replica.bytes_written`: when the disk is to be measured again, and when the node last
        # made room.
        self._measure_at = 0
        self._made_room_at = -1
        self._attempted = -_MAKE_ROOM_SECONDS

    def consider(self) -> None:
        """Measure if much was written since the last time; called after entries were applied."""
        if self._writer.bytes_written >= self._measure_at:
            self.update()

    def update(self) -> None:
        """Measure, and make room if there is little; called every second."""
        config, written = self._config, self._writer.bytes_written
        self.used, self.free = self._disk.disk_usage(), self._disk.free_bytes()
        left = self.free - config.min_free_disk
        if config.quota:
            left = min(left, config.quota - self.used)
        self._measure_at = written + max(left // 8, MIB // 4)
        self._judge()
        tight = self.free < config.min_free_disk / _TIGHT or (
            config.quota and self.used > config.quota * _TIGHT
        )
        now = self._node.clock()
        wait = _FULL_SECONDS if self.error else _MAKE_ROOM_SECONDS
        if tight and written != self._made_room_at and now - self._attempted >= wait:
            self._made_room_at, self._attempted = written, now
            self._compaction.make_room()
        elif now - self._attempted >= _RECLAIM_SECONDS and self._disk.worth_reclaiming:
            self._attempted = now
            self._compaction.reclaim(thorough=True)
        self._duties.make_room()

    def _judge(self) -> None:
        config = self._config
        full = self.error is not None
        quota = config.quota * (_CLEARS if full else 1.0)
        least = config.min_free_disk / (_CLEARS if full else 1.0)
        if config.quota and self.used > quota:
            self._refuse(
                f"its data takes {self.used} bytes, more than --quota {config.quota}",
                "delete keys or keep less history, which is accepted meanwhile, or raise --quota",
                {"limit": "quota", "value": self.used, "cap": config.quota},
            )
        elif config.min_free_disk and self.free < least:
            self._refuse(
                f"its disk has {self.free} bytes free, less than --min-free-disk "
                f"{config.min_free_disk}",
                "free space on that disk, or lower --min-free-disk",
                {"limit": "min_free_disk", "value": self.free, "cap": config.min_free_disk},
            )
        elif full:
            self.error = None
            self._node.log.info("disk has room again", used=self.used, free=self.free)

    def _refuse(self, words: str, hint: str, details: dict[str, object]) -> None:
        if self.error is None:
            self._node.log.error("disk full", reason=words)
        self.error = AdminError(Code.QUOTA, words, hint=hint, details=details)
        # `Conditions` decides this every second; until then no more is accepted.
        self._node.proposals.refusal = self.error
