"""What a run of torture did: counted over its rounds, told in words, and kept in a file meanwhile.

The file is written again after every round, so that a run that is killed has told what it did until
then. Only rounds that were judged to their end are counted: what
a failed round did says nothing of what holds.
"""

from __future__ import annotations

import json
import os
from collections import Counter
from collections.abc import Iterator
from dataclasses import asdict, dataclass, field, fields
from pathlib import Path
from typing import Any

from tests.torture.recovery import Recovery, percentile


@dataclass
class Tally:
    """What was done, and what was seen."""

    rounds: int = 0
    seconds: float = 0.0
    scenes: Counter[str] = field(default_factory=Counter)
    """Rounds by where they ran."""
    faults: Counter[str] = field(default_factory=Counter)
    """Those that provably happened, by name."""
    kinds: Counter[str] = field(default_factory=Counter)
    """The same, by kind."""
    doubtful: Counter[str] = field(default_factory=Counter)
    """Those that did not, or nobody can tell."""
    deaths: int = 0
    """Daemons that the kernel says were killed by SIGKILL while the faults went on."""
    acknowledged: int = 0
    reads: int = 0
    unknown: int = 0
    unknown_applied: int = 0
    refused: int = 0
    keys_explained: int = 0
    keys_given_up: int = 0
    partial_logs: int = 0
    """Rounds in which entries were compacted before they were read: judged by the search alone."""
    remote: int = 0
    """Writes and reads that were answered by etcd's API."""
    watched: int = 0
    """Changes that a watcher saw, each once and in order."""
    transactions: int = 0
    """Transfers between two keys that were acknowledged."""
    past_reads: int = 0
    """Ranges that were read at an earlier revision."""
    ranges_deleted: int = 0
    large_ranges_deleted: int = 0
    """Those of them that needed several commands."""
    holds: int = 0
    """How often a client held the lock."""
    jobs: int = 0
    """Commands of ``raftctl lock`` that ran, no two at a time."""
    job_endings: Counter[str] = field(default_factory=Counter)
    """What was done to raftctl while its command ran."""
    kept_seconds: float = 0.0
    """How long clients on another host kept their locks through the faults."""
    compared: int = 0
    """Entries compared between nodes."""
    object_calls: Counter[str] = field(default_factory=Counter)
    """Calls of replicated objects, by their ends."""
    recoveries: list[Recovery] = field(default_factory=list)

    def add(self, other: Tally) -> None:
        """Take in another tally."""
        for each in fields(self):
            setattr(self, each.name, getattr(self, each.name) + getattr(other, each.name))

    def plain(self) -> dict[str, Any]:
        """Return it as JSON can hold it; what `asdict` makes of a Counter is none."""
        return vars(self) | {"recoveries": [asdict(each) for each in self.recoveries]}

    def lines(self) -> Iterator[str]:
        """Tell it."""
        minutes = self.seconds / 60
        yield (
            f"{self.rounds} rounds, {minutes:.1f} minutes of faults: "
            f"{self.faults.total()} faults that provably happened, {self.deaths} kills -9 "
            f"({self.deaths / max(minutes, 0.1):.1f} a minute)"
        )
        yield f"  where: {_listed(self.scenes)}; faults by kind: {_listed(self.kinds)}"
        for name, count in sorted(self.faults.items()):
            yield f"  {name}: {count}"
        for name, count in sorted(self.doubtful.items()):
            yield f"  not proved, not counted: {name}: {count}"
        if self.object_calls:
            yield f"calls of objects, as in plain Python: {_listed(self.object_calls)}"
        else:
            yield from self._key_lines()
        yield from self._recovery_lines()

    def _key_lines(self) -> Iterator[str]:
        yield (
            f"{self.acknowledged} writes acknowledged, {self.reads} linearizable reads answered, "
            f"{self.unknown} writes with unknown outcome ({self.unknown_applied} were applied), "
            f"{self.refused} refused; a lock held {self.holds} times, by one client at a time; "
            f"{self.remote} answers by etcd's API; {self.watched} changes seen by a watcher"
        )
        yield (
            f"{self.transactions} transactions and {self.past_reads} reads at earlier revisions "
            f"checked; {self.ranges_deleted} ranges deleted, {self.large_ranges_deleted} of them "
            "in several commands"
        )
        yield (
            f"order by the log: {self.rounds - self.partial_logs} rounds whole, "
            f"{self.partial_logs} in part; order by search: {self.keys_explained} keys explained, "
            f"{self.keys_given_up} given up; {self.compared} entries compared between nodes"
        )
        if self.jobs:
            yield f"{self.jobs} jobs under a lock, no two at once: {_listed(self.job_endings)}"
        if self.kept_seconds:
            yield f"locks of remote clients held for {self.kept_seconds:.0f} s, none lost"

    def _recovery_lines(self) -> Iterator[str]:
        for what, chosen in (
            ("without a start of processes", [r for r in self.recoveries if not r.restart]),
            ("with one", [r for r in self.recoveries if r.restart]),
            ("in all", self.recoveries),
        ):
            for since, times in (
                ("", [(r.whole, r.bound) for r in chosen]),
                (
                    ", since a majority ran and was linked",
                    [(r.own, r.bound) for r in chosen if r.own is not None],
                ),
            ):
                if not times:
                    continue
                seconds = [time for time, _ in times]
                within = sum(time <= bound for time, bound in times)
                yield (
                    f"{len(times)} healings {what}{since}: first write after "
                    f"{percentile(seconds, 0.5):.2f} s (median), "
                    f"{percentile(seconds, 0.99):.2f} s (99 %), {max(seconds):.2f} s (longest); "
                    f"{within} ({within / len(times):.1%}) within two longest election timeouts"
                )


def _listed(counts: Counter[str]) -> str:
    return ", ".join(f"{name} {count}" for name, count in sorted(counts.items())) or "none"


@dataclass
class Summary:
    """A run: what was asked for, what came of it until now, and what comes next.

    Attributes:
        commit: On which it runs.
        faults: The kinds asked for.
        mode: Where rounds may run.
        next_seed: Of the round that comes next.
        tally: What was done.
        failed: Of each round that failed: its seed, what went wrong, and where its remains are.
    """

    commit: str
    faults: list[str]
    mode: str
    next_seed: int
    tally: Tally = field(default_factory=Tally)
    failed: list[str] = field(default_factory=list)

    def lines(self) -> Iterator[str]:
        """Tell it."""
        yield f"commit {self.commit}, faults {','.join(self.faults)}, mode {self.mode}"
        yield from self.tally.lines()
        yield from self.failed
        yield (
            f"{len(self.failed)} rounds failed; nothing of them is counted above"
            if self.failed
            else "nothing lost, doubled or stale"
            if self.tally.rounds
            else "no round came to its end"
        )

    def write(self, path: Path) -> None:
        """Put it into a file, whole or not at all."""
        path.parent.mkdir(parents=True, exist_ok=True)
        beside = path.with_suffix(".new")
        values = {"told": list(self.lines())} | vars(self) | {"tally": self.tally.plain()}
        text = json.dumps(values, indent=1)
        beside.write_text(text + "\n")
        os.replace(beside, path)
