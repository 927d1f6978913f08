"""The settings of a seed: the cluster, its configuration, and the faults.

Each seed disables most faults and makes others frequent (swarm testing). This finds bugs that never
show when all faults happen at once.
"""

from __future__ import annotations

import random
from dataclasses import dataclass, field, replace
from typing import Any

from raft import NO_LIMIT, Config, ReadOnlyOption

LARGE_BYTES = 16_384
"""The size of a large entry in the profile ``operator``, and of the largest append."""


@dataclass(slots=True)
class Settings:
    """The settings of a seed. Times are in simulated milliseconds."""

    profile: str = ""
    """A preset of `tests.simulation.combined`; empty: faults of messages, then a calm phase."""
    mechanisms: tuple[str, ...] = ()
    """Those that are switched on in a run with a profile."""
    objects: bool = False
    """Whether the nodes host a replicated object too; see `tests.simulation.objects`."""
    # The cluster.
    voters: int = 3
    learners: int = 0
    spares: int = 0
    # The core.
    election_tick: int = 10
    heartbeat_tick: int = 1
    pre_vote: bool = True
    check_quorum: bool = True
    lease_reads: bool = False
    max_size_per_msg: int = NO_LIMIT
    max_inflight_msgs: int = 256
    max_inflight_bytes: int = 0
    max_uncommitted_size: int = NO_LIMIT
    max_committed_size_per_ready: int = NO_LIMIT
    max_apply_unpersisted: int = 0
    skip_bcast_commit: bool = False
    batch_append: bool = False
    forwarding: bool = True
    priorities: dict[int, int] = field(default_factory=dict)
    group_commit: bool = False
    # The loop of the application, and its disk.
    mode: str = "core"
    """``core``: the library alone; ``engine``: the daemon around it."""
    machine: str = "kv"
    styles: tuple[str, ...] = ("simple",)
    durable_apply: bool = True
    save_entries: int = 512
    max_pending: int = 10_000
    old_snapshots: bool = False
    harsh: bool = False
    crash_place: str = ""
    flush_ms: tuple[float, float] = (0.0, 0.0)
    compact_keep: int = 0
    # The network.
    delay_ms: tuple[float, float] = (1.0, 5.0)
    loss: float = 0.0
    duplicate: float = 0.0
    replay: float = 0.0
    lost_types: dict[str, float] = field(default_factory=dict)
    """Types of messages that are lost more often than others, by name."""
    late_refusals_ms: float = 0.0
    """Refusals of forwarded proposals take up to this much longer than other frames."""
    tell_unreachable: float = 0.0
    serialise: bool = False
    # Clocks: on each node a tick is tick_ms times a factor in this range. With leases the factor is
    # one of the ends of the range, for the greatest difference.
    tick_ms: float = 10.0
    rates: tuple[float, float] = (1.0, 1.0)
    # Faults: mean time between two faults of a kind; 0: never.
    faults: dict[str, float] = field(default_factory=dict)
    outage_ms: tuple[float, float] = (50.0, 500.0)
    # Clients.
    clients: int = 3
    keys: int = 3
    think_ms: float = 20.0
    timeout_ms: float = 150.0
    loyal: bool = False
    """Whether every second client stays with a node until that fails to answer."""
    same_read_contexts: bool = False
    read_share: float = 0.3
    cas_share: float = 0.3
    large_share: float = 0.0
    """The share of values of 4 KiB."""
    leases: bool = False
    quota: int = 0
    append_window: int = 0
    """The entries that a leader has in flight, as on a nearly full disk; 0: no limit."""
    holds_version: int = 0
    """The node that keeps the cluster version at 1 until it is restarted; 0: none does."""
    fills: bool = False
    """Whether the disk of the leader is full at the end: another node must become leader."""
    loses_disks: bool = False
    """Whether a majority loses its disks at the end: it must not form a new cluster."""
    # Phases.
    steps: int = 2000
    heal_all: bool = True
    deaf: bool = False
    """Whether nodes outside the healed majority only hear nothing: they must not depose it."""

    def node_config(self, node_id: int) -> Config:
        """Return the configuration of the core of a node."""
        return Config(
            id=node_id,
            election_tick=self.election_tick,
            heartbeat_tick=self.heartbeat_tick,
            max_size_per_msg=self.max_size_per_msg,
            max_inflight_msgs=self.max_inflight_msgs,
            max_inflight_bytes=self.max_inflight_bytes,
            check_quorum=self.check_quorum,
            pre_vote=self.pre_vote,
            read_only_option=(
                ReadOnlyOption.LeaseBased if self.lease_reads else ReadOnlyOption.Safe
            ),
            skip_bcast_commit=self.skip_bcast_commit,
            batch_append=self.batch_append,
            async_log_fetch=self.mode == "engine",
            priority=self.priorities.get(node_id, 0),
            max_uncommitted_size=self.max_uncommitted_size,
            max_committed_size_per_ready=self.max_committed_size_per_ready,
            max_apply_unpersisted_log_limit=self.max_apply_unpersisted,
            automatic_changes=self.mode != "engine",
            begin_names_previous=self.mode != "engine",
            disable_proposal_forwarding=not self.forwarding or self.mode == "engine",
        )


FAULTS = (
    "crash",
    "crash_at_point",
    "crash_all",
    "partition",
    "one_way",
    "isolate_leader",
    "pause",
    "slow_disk",
    "sync_failure",
    "transfer",
    "hand_over_unheard",
    "campaign",
    "member",
    "leave_joint",
    "rollback_campaign",
    "compact",
    "api",
    "storm",
    "snapshot_trouble",
    "outsider",
    "full_disk",
    "move",
    "remote",
)


_RARER = {
    "crash_all": 5.0,
    "isolate_leader": 2.0,
    "partition": 2.0,
    "sync_failure": 2.0,
    "hand_over_unheard": 2.0,
    "full_disk": 3.0,
    "move": 3.0,
    "outsider": 0.3,
    "remote": 0.1,
}
"""Factors for the intervals of some faults: those that often cost the leader are rarer."""


_LOST_TYPES = (
    "MsgAppend",
    "MsgAppendResponse",
    "MsgHeartbeat",
    "MsgHeartbeatResponse",
    "MsgRequestVote",
    "MsgRequestVoteResponse",
    "MsgRequestPreVote",
    "MsgRequestPreVoteResponse",
    "MsgTimeoutNow",
    "MsgSnapshot",
)


def _leave_often(s: Settings, rng: random.Random) -> None:
    """Let the leader of a small cluster leave again and again, and lose many of its transfers.

    This makes a rare case frequent: a leader that finalizes its own removal, and is the only node
    that knows of the commit. Usually its successor finalizes the change.
    """
    s.voters, s.learners, s.spares = rng.choice((1, 1, 2, 3)), rng.choice((0, 1)), 3
    s.lost_types = {"MsgTimeoutNow": 0.8, "MsgRequestVote": rng.choice((0.3, 0.7))}
    s.heartbeat_tick = rng.choice((1, s.election_tick - 1))
    s.think_ms = 2.0
    s.faults.setdefault("depart", rng.choice((60.0, 200.0)))
    s.faults.setdefault("campaign", rng.choice((60.0, 200.0)))


def lease_rates(election_tick: int) -> tuple[float, float]:
    """Return how far clocks may differ with leases; see `raft._reads.LEASE_TICKS_LOST`.

    The slowest clock has the speed that all clocks have in the second phase.
    """
    return (election_tick - 2) / (election_tick - 1), 1.0


def _draw_for_operator(rng: random.Random) -> Settings:
    """Return raftd's default timeouts, in few ticks, and a cluster of a usual size."""
    delay = rng.choice((0.2, 2.0, 20.0))
    return Settings(
        mode="engine",
        voters=rng.choice((1, 2, 3, 3, 3, 3, 4, 5)),
        learners=rng.choice((0, 0, 0, 1)),
        tick_ms=250.0,
        election_tick=4,
        rates=(0.97, 1.03),
        delay_ms=(delay, delay),
        flush_ms=rng.choice(((0.0, 0.0), (0.0, 0.0), (1.0, 10.0))),
        max_size_per_msg=LARGE_BYTES,
        max_inflight_bytes=2 * LARGE_BYTES,
        batch_append=True,
        clients=1,
        timeout_ms=1000.0,
        holds_version=rng.choice((0, 0, 0, 1)),
    )


MECHANISMS = (
    "operator",
    "handicaps",
    "power_cuts",
    "lost_sectors",
    "read_leases",
    "snapshots",
    "restores",
    "restarts",
    "wrong_members",
    "damaged_bytes",
    "objects",
    "old_version",
    "one_voter",
    "idle",
    "little_space",
)
"""All that a run of `tests.simulation.combined` can switch on."""

PRESETS = {
    "combined": (),
    "operator": ("operator", "handicaps"),
    "lost-sectors": ("lost_sectors", "restarts"),
    "unequal-timeouts": ("read_leases", "restarts"),
    "wrong-members": ("snapshots", "restarts", "wrong_members", "damaged_bytes"),
}
"""The mechanisms of each profile; none: a random subset for each seed."""


def _draw_combined(rng: random.Random, fixed: dict[str, Any]) -> Settings:
    settings, share = _draw_for_operator(rng), rng.choice((0.25, 0.4, 0.7))
    some = [name for name in MECHANISMS[:-1] if rng.random() < share + 0.3 * (name == "operator")]
    on = fixed.get("mechanisms") or PRESETS[fixed["profile"]] or tuple(some) or ("restarts",)
    if "one_voter" in on:
        settings.voters = 1
    elif "operator" not in on:
        settings.voters = max(settings.voters, 2)
    if fixed["profile"] != "operator":
        settings.holds_version = int("old_version" in on)
    settings.mechanisms, settings.lease_reads = tuple(on), "read_leases" in on
    settings.clients, settings.think_ms = rng.choice((1, 2)), rng.choice((60.0, 300.0))
    # Drawn last, so that the seeds in tests keep their other settings.
    if fixed["profile"] == "combined" and rng.random() < share / 2:
        settings.mechanisms += MECHANISMS[-1:]
    return replace(settings, keys=2, **fixed)


def draw(seed: int, steps: int = 2000, **fixed: Any) -> Settings:
    """Return the settings of `seed`; `fixed` ones replace them, ``more_faults`` are added."""
    rng = random.Random(f"swarm {seed}")
    if fixed.get("profile"):
        return _draw_combined(rng, fixed)
    chance = rng.random
    settings = Settings(steps=steps)
    s = settings
    s.voters = rng.choice((1, 2, 3, 3, 3, 3, 4, 5, 5, 6, 7))
    s.learners = rng.choice((0, 0, 0, 1, 2))
    s.spares = rng.choice((0, 1, 2, 3, 5))
    s.election_tick = rng.choice((3, 4, 5, 5, 6, 8, 10, 15))
    s.heartbeat_tick = rng.choice((1, 1, 1, 2, s.election_tick - 1))
    s.pre_vote = chance() < 0.6
    s.check_quorum = chance() < 0.6
    s.lease_reads = s.check_quorum and chance() < 0.35
    s.max_size_per_msg = rng.choice((0, 60, 200, 1000, NO_LIMIT, NO_LIMIT))
    s.max_inflight_msgs = rng.choice((1, 2, 4, 16, 256, 256))
    if chance() < 0.2 and s.max_size_per_msg != NO_LIMIT:
        s.max_inflight_bytes = max(s.max_size_per_msg, 1) * rng.choice((1, 2, 5))
    if chance() < 0.2 and s.max_size_per_msg <= 1000:
        s.max_uncommitted_size = max(s.max_size_per_msg, rng.choice((100, 400, 2000)))
    if chance() < 0.3:
        s.max_committed_size_per_ready = rng.choice((0, 60, 300))
    if chance() < 0.25:
        s.max_apply_unpersisted = rng.choice((1, 3, 100))
    s.skip_bcast_commit = chance() < 0.2
    s.batch_append = chance() < 0.4
    s.forwarding = chance() < 0.85
    if chance() < 0.15:
        s.priorities = {node_id: rng.randrange(4) for node_id in range(1, 13)}
    s.styles = rng.choice((("simple",), ("append",), ("simple", "append")))
    s.durable_apply = chance() < 0.7
    s.old_snapshots = chance() < 0.3
    s.harsh = chance() < 0.3
    s.flush_ms = rng.choice(((0.0, 0.0), (0.1, 1.0), (1.0, 10.0), (0.0, 60.0)))
    s.compact_keep = rng.choice((0, 0, 1, 5, 20))
    s.delay_ms = rng.choice(((0.1, 0.5), (1.0, 5.0), (1.0, 20.0), (0.1, 60.0), (5.0, 6.0)))
    s.loss = rng.choice((0.0, 0.0, 0.02, 0.1, 0.3))
    s.duplicate = rng.choice((0.0, 0.0, 0.05, 0.3))
    s.replay = rng.choice((0.0, 0.0, 0.03, 0.15))
    s.tell_unreachable = rng.choice((0.0, 0.3))
    s.serialise = seed % 50 == 7
    if s.lease_reads:
        s.rates = rng.choice(((1.0, 1.0), lease_rates(s.election_tick), lease_rates(15)))
    else:
        s.rates = rng.choice(((1.0, 1.0), (0.9, 1.1), (0.5, 2.0)))
    intensity = rng.choice((0.3, 1.0, 1.0, 3.0))
    for fault in FAULTS:
        if chance() < 0.35:
            mean = rng.choice((150.0, 400.0, 1000.0)) / intensity
            s.faults[fault] = mean * _RARER.get(fault, 1.0)
    if s.learners or s.spares or chance() < 0.3:
        s.faults.setdefault("member", 200.0)
        s.faults.setdefault("leave_joint", 200.0)
    s.outage_ms = rng.choice(((20.0, 100.0), (50.0, 500.0), (50.0, 500.0), (300.0, 1500.0)))
    if chance() < 0.85:
        # Elections can usually succeed: the timeout is several round trips and flushes long.
        round_trip = 2 * s.delay_ms[1] + 2 * s.flush_ms[1]
        s.tick_ms = max(s.tick_ms, 2.0 * round_trip / s.election_tick)
    s.clients = rng.choice((1, 2, 3, 5))
    s.keys = rng.choice((1, 2, 4))
    s.think_ms = rng.choice((2.0, 20.0, 60.0))
    s.timeout_ms = rng.choice((60.0, 150.0, 400.0))
    s.read_share = rng.choice((0.0, 0.3, 0.3, 0.7))
    s.cas_share = rng.choice((0.0, 0.3, 0.6))
    if s.lease_reads:
        # A wrong lease shows only if a client reads from a deposed leader at that time.
        s.read_share = rng.choice((0.4, 0.7))
        s.clients, s.think_ms, s.keys = rng.choice((3, 5)), 2.0, rng.choice((1, 2))
        s.loyal = True
        # Nodes with slow clocks, whose leases last longest, are elected only by transfers.
        for fault in ("isolate_leader", "pause", "hand_over_unheard", "transfer"):
            s.faults.setdefault(fault, rng.choice((300.0, 1000.0)))
        s.outage_ms = (0.5 * s.election_tick * s.tick_ms, 4.0 * s.election_tick * s.tick_ms)
    s.heal_all = chance() < 0.4
    s.same_read_contexts = chance() < 0.2 and not s.lease_reads
    s.mode = rng.choice(("core", "engine"))
    if chance() < 0.25:
        s.large_share = rng.choice((0.1, 0.5))
        s.quota = rng.choice((0, 200_000))
        # Stored answers with large values count towards the quota.
        s.cas_share = 0.0 if s.quota else s.cas_share
    s.leases = chance() < 0.4
    s.fills = chance() < 0.2
    s.loses_disks = chance() < 0.3
    s.max_pending = rng.choice((2, 10_000))
    if fixed.get("mode", s.mode) != "core":
        s.harsh = False
    s.save_entries = rng.choice((0, 1, 5, 50))
    if chance() < 0.25:
        # Few nodes learn what was decided, for a long time.
        for name in rng.sample(_LOST_TYPES, rng.randrange(1, 4)):
            s.lost_types[name] = rng.choice((0.3, 0.6, 0.9))
    if chance() < 0.1 and not s.lease_reads:
        _leave_often(s, rng)
    if fixed.get("mode", s.mode) == "engine" and chance() < 0.3:
        s.faults["plan"] = rng.choice((100.0, 400.0))
    # The daemon has no links that work one way only.
    s.deaf = s.check_quorum and fixed.get("mode", s.mode) == "core" and chance() < 0.5
    s.holds_version = rng.choice((0, 0, 1, 2))
    s.append_window = rng.choice((0, 0, 0, 0, 1, 2, 4))
    for name, value in fixed.items():
        if name == "more_faults":
            settings.faults = {**settings.faults, **value}
        else:
            setattr(settings, name, value)
    if s.lease_reads and "rates" not in fixed:
        low, high = s.rates
        s.rates = (max(low, high * lease_rates(s.election_tick)[0]), high)
    return settings
