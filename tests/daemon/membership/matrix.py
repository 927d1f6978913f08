"""kill -9 of each role at each step of a membership change, under load.

A row of the table is a moment of the change (items 55 to 68), a column the role of the node that is
killed. Where the moment is short, the node dies at a crash point (`raftd.failpoints.CHANGES`) and
logs it; where it lasts, the node reports the phase before it is killed. Every cell requires that no
acknowledged write is lost or applied twice, that the answer to the command was true, that the same
command completes the change when it is run again, and that all members end in one configuration
with one history.

`make matrix` runs all cells; ``--only 57`` or ``--only 57:leader`` a part; ``--budget SECONDS``
starts no cell after that time. Exit status 1 if any cell failed.
"""

from __future__ import annotations

import argparse
import json
import shutil
import signal
import subprocess
import sys
import time
import traceback
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any, Final

from raft import majority
from raftwire import Code
from raftwire.errors import ExitCode, Outcome
from raftwire.proto.admin_pb2 import Configuration
from tests.daemon.membership.reshaping import (
    change,
    ctl,
    history,
    join,
    lead,
    member_status,
    phase,
    phases,
    role,
    same_configuration,
    start_ctl,
)
from tests.daemon.storage.dying import arm, died
from tests.harness.ctl import Ran
from tests.harness.processes import Cluster, Node, Writers, check_written, wait_for

ROLES: Final = ("leader", "old", "new", "learner")
"""The leader; a voter before the change; a voter only after it; a learner."""

TIMEOUT: Final = "25s"
"""Timeout of a command."""


@dataclass(frozen=True)
class Shape:
    """A change from the voters 1 to ``first`` and the learners ``joined`` to a target."""

    first: int
    joined: tuple[int, ...]
    voters: tuple[int, ...]
    learners: tuple[int, ...]
    roles: dict[str, int] = field(hash=False)
    options: tuple[str, ...] = ()

    @property
    def old(self) -> tuple[int, ...]:
        """The voters before the change."""
        return tuple(range(1, self.first + 1))

    @property
    def target(self) -> tuple[str, ...]:
        """The options that name the target."""
        listed = [",".join(map(str, ids)) for ids in (self.voters, self.learners)]
        return ("--voters", listed[0], "--learners", listed[1])

    @property
    def ids(self) -> tuple[int, ...]:
        """The members of the target."""
        return (*self.voters, *self.learners)

    def commits_without(self, *dead: int) -> bool:
        """Return whether writes commit in the joint state while these nodes are down."""
        return all(
            len(set(voters) - set(dead)) >= majority(len(voters))
            for voters in (self.old, self.voters)
        )


MIXED = Shape(3, (4, 5), (1, 2, 4), (5,), {"leader": 1, "old": 3, "new": 4, "learner": 5})
"""4 replaces 3, 5 is a learner. Any one node may be down."""
LEAVING = Shape(3, (4, 5), (2, 3, 4), (5,), {"leader": 1, "old": 2, "new": 4, "learner": 5})
"""The leader leaves."""
DISJOINT = Shape(3, (4, 5, 6, 7), (4, 5, 6), (7,), {"leader": 1, "old": 2, "new": 4, "learner": 7})
"""No voter stays."""
SHRINKING = Shape(3, (), (1,), (), {"leader": 1, "old": 2})
"""One voter stays."""
EVEN = Shape(2, (3, 4), (1, 2, 3, 4), (), {"leader": 1, "old": 2, "new": 3})
"""From two voters, which tolerate no failure, to four."""
DOOMED = Shape(3, (4, 5, 6), (1, 4, 5), (6,), {"leader": 2, "old": 3, "new": 4, "learner": 6})
"""Two of the three new voters are killed in the joint state."""
SHORT_LOG = ("--snapshot-entries", "40", "--compact-entries", "10", "--compact-trailing", "20")
COMPACTING = Shape(3, (4, 5), (1, 2, 4), (5,), MIXED.roles, SHORT_LOG)
SLOW = ("--snapshot-rate", "256KiB", "--compact-entries", "10", "--compact-trailing", "10")
PROMOTING = Shape(3, (5,), (1, 2, 3, 4), (5,), MIXED.roles, SLOW)
"""4 is promoted when it has caught up, by a snapshot that takes seconds."""


class Scene:
    """A cluster under load, and a change of its members during which a node is killed."""

    def __init__(self, cluster: Cluster, writers: Writers, shape: Shape, victim_role: str) -> None:
        self.cluster = cluster
        self.writers = writers
        self.shape = shape
        self.victim_role = victim_role
        self.leads = shape.roles["leader"]
        self.contact = next(node_id for node_id in shape.old if node_id != shape.roles[victim_role])
        """Commands go to this member, which is not killed."""

    @property
    def victim(self) -> Node:
        """The node that is killed."""
        return self.cluster[self.shape.roles[self.victim_role]]

    def restart(self) -> None:
        """Start the victim again."""
        self.victim.start()
        wait_for("the victim to answer", lambda: role(self.cluster, self.victim.id) != "")

    def arm(self, place: str) -> None:
        """Set a crash point of the victim, and have the leader lead."""
        self.victim.kill()
        arm(self.victim, place)
        wait_for("the victim to answer", lambda: role(self.cluster, self.victim.id) != "")
        self.caught_up()
        lead(self.cluster, self.leads)

    def caught_up(self) -> None:
        """Wait until every learner has caught up, so that the change waits for none."""

        def near() -> bool:
            with self.cluster.client(*self.shape.old, timeout=10.0) as client:
                rows = client.progress().rows
            return all(row.state in ("replicate", "self") and row.lag < 500 for row in rows)

        wait_for("all learners to catch up", near)

    def progress(self, *dead: int) -> None:
        """Wait for acknowledgements, if writes commit while these nodes are down."""
        if self.shape.commits_without(*dead):
            self.writers.wait_for_progress()

    def start_command(self, *arguments: str) -> subprocess.Popen[str]:
        """Start a command without waiting for it."""
        options = ("--json", "--timeout", TIMEOUT)
        return start_ctl(self.cluster, self.contact, *options, "member", *arguments)

    def command(self, *arguments: str) -> Ran:
        """Run a command."""
        return ctl(self.cluster, self.contact, "member", *arguments, "--timeout", TIMEOUT)

    def done(self, *arguments: str) -> Ran:
        """Run a command that must succeed."""
        ran = self.command(*arguments)
        assert ran.code == ExitCode.OK, (arguments, ran.out, ran.err)
        return ran

    def begin(self) -> None:
        """Begin the change, and wait until every node is in the joint state."""
        self.done("begin", *self.shape.target)
        ids = {*self.shape.old, *self.shape.ids}
        wait_for("the joint state", lambda: phases(self.cluster, *ids) == {"joint"})

    def kill_joint(self) -> None:
        """Kill the victim, which reports the joint state."""
        assert phase(self.cluster, self.victim.id) == "joint"
        self.victim.kill()

    def settled(self) -> tuple[int, ...]:
        """Wait until there is a leader and no change in progress; return the voters."""

        def found() -> Configuration | None:
            members = [i for i in {*self.shape.old, *self.shape.ids} if self.is_member(i)]
            seen = member_status(self.cluster, self.cluster.settle(members))
            return seen.config if seen.phase == "stable" else None

        wait_for("the end of the change", lambda: found() is not None)
        now = found()
        assert now is not None
        return tuple(sorted(now.voters))

    def is_member(self, node_id: int) -> bool:
        """Return whether a node runs and is a member."""
        return role(self.cluster, node_id) not in ("", "removed", "joining")

    def outcome_of(self, running: subprocess.Popen[str]) -> str:
        """Compare the answer to a command with its effect; return the outcome in words."""
        out, errors = running.communicate(timeout=60)
        voters, target = self.settled(), tuple(sorted(self.shape.voters))
        if running.returncode == ExitCode.OK:
            assert voters == target, f"reported as done, but the voters are {voters}: {out}"
            return "done"
        error: dict[str, Any] = json.loads(out)["error"] if out else {}
        assert error, (running.returncode, out, errors)
        if error["outcome"] == Outcome.NOT_APPLIED:
            assert voters == self.shape.old, f"reported as not applied, but it was: {error}"
            return f"refused ({error['code']})"
        assert error["outcome"] == Outcome.UNKNOWN, error
        return "finished by the next leader" if voters == target else "lost with its leader"

    def finish(self) -> None:
        """Run the command again, which completes the change, and compare the members."""
        members = [node_id for node_id in self.shape.ids if self.is_member(node_id)]
        if not self.is_member(self.contact):
            self.contact = members[0]
        again = self.done("change", *self.shape.target, "--json")
        assert again.data.get("unchanged") or again.data["after"]["voters"]
        self.compare(self.shape.ids, self.shape.voters)

    def compare(self, ids: tuple[int, ...], voters: tuple[int, ...]) -> None:
        """Wait until these nodes have one configuration, and compare their histories."""
        same_configuration(self.cluster, ids, voters)
        gone = {*self.shape.old, *self.shape.joined} - {*ids}
        left = {node_id for node_id in gone if self.cluster[node_id].running}
        wait_for(
            "removed nodes to know it",
            lambda: {role(self.cluster, i) for i in left} <= {"removed"},
        )
        written = self.writers.finish()
        assert written.acknowledged
        self.cluster.catch_up(ids)
        logs = [history(self.cluster, node_id) for node_id in ids]
        check_written(written, logs[0])
        histories = [[(entry.index, entry.term, entry.data) for entry in log] for log in logs]
        for node_id, one in zip(ids, histories, strict=True):
            differing = [
                pair for pair in zip(histories[0], one, strict=False) if pair[0] != pair[1]
            ]
            assert one == histories[0], (
                f"node {node_id} has another history than node {ids[0]}: {len(one)} entries and "
                f"{len(histories[0])}; the first that differ: {differing[:1]}"
            )


@contextmanager
def scene(shape: Shape, victim_role: str) -> Iterator[Scene]:
    """Run a cluster with the new nodes as learners, and write through nodes that are not killed."""
    with Cluster(shape.first, *shape.options) as cluster:
        cluster.start()
        join(cluster, *shape.joined, contacts=shape.old)
        with cluster.client(*shape.old, timeout=30.0) as client:
            for node_id in shape.joined:
                change(client, "add_learner", member=node_id)
        victim = shape.roles[victim_role]
        through = [node_id for node_id in {*shape.old, *shape.voters} if node_id != victim]
        with Writers(cluster, 1, ids=[i for i in through if i in cluster.nodes]) as writers:
            made = Scene(cluster, writers, shape, victim_role)
            made.caught_up()
            lead(cluster, shape.roles["leader"])
            writers.wait_for_progress()
            yield made


# --- the rows -------------------------------------------------------------------------------------

Row = Callable[[str], str]
"""Kills the node with a role at its moment; returns the outcome of the change."""


def at(place: str, shape: Shape = MIXED) -> Row:
    """Kill a node at a crash point during ``member change``."""

    def row(victim_role: str) -> str:
        with scene(shape, victim_role) as it:
            it.arm(place)
            asked = it.start_command("change", *shape.target)
            died(it.victim, place)
            it.progress(it.victim.id)
            it.restart()
            outcome = it.outcome_of(asked)
            it.finish()
            return outcome

    return row


def aborted(place: str) -> Row:
    """Kill a node at a crash point during ``member abort``."""

    def row(victim_role: str) -> str:
        with scene(MIXED, victim_role) as it:
            it.arm(place)
            it.begin()
            asked = it.start_command("abort")
            died(it.victim, place)
            it.progress(it.victim.id)
            it.restart()
            out, errors = asked.communicate(timeout=60)
            outcome = "aborted"
            if asked.returncode != ExitCode.OK:
                assert json.loads(out)["error"]["outcome"] == Outcome.UNKNOWN, (out, errors)
                outcome = "aborted by the next leader"
                if member_status(it.cluster, it.contact, no_forward=False).phase == "joint":
                    it.done("abort")
                    outcome = "aborted when asked again"
            assert it.settled() == MIXED.old
            it.compare((*MIXED.old, *MIXED.joined), MIXED.old)
            return outcome

    return row


def while_joint(victim_role: str) -> str:
    """58: the next leader still knows of the change, and an operator can complete it."""
    with scene(MIXED, victim_role) as it:
        it.begin()
        it.kill_joint()
        it.progress(it.victim.id)
        seen = member_status(it.cluster, it.contact, no_forward=False)
        assert seen.phase == "joint"
        missing = {node_id for one in seen.majorities for node_id in one.missing}
        assert missing == {it.victim.id} - {*MIXED.learners}
        it.done("finalize")
        it.restart()
        it.finish()
        return "pending, then finalized"


def leaver_returns(victim_role: str) -> str:
    """62: a node that was removed while it was down returns and campaigns."""
    with scene(MIXED, victim_role) as it:
        leaver = it.cluster[MIXED.roles["old"]]
        it.begin()
        leaver.kill()
        it.done("finalize")
        leader = it.cluster.settle([1, 2, 4, 5])
        before = it.cluster[leader].status()
        assert before is not None
        if it.victim is not leaver:
            it.victim.kill()
        leaver.start()
        wait_for("the removed node to know it", lambda: role(it.cluster, leaver.id) == "removed")
        it.writers.wait_for_progress()
        if it.victim is not leaver:
            it.restart()
        now = it.cluster.settle([1, 2, 4, 5])
        after = it.cluster[now].status()
        assert after is not None
        if it.victim.id != leader:
            assert (after.term, now) == (before.term, leader), "there was an election"
        it.finish()
        return "done, without an election"


def wiped(victim_role: str) -> str:
    """63: an id whose data is lost is refused, whether the node was removed or not."""
    with scene(MIXED, victim_role) as it:
        it.done("change", *MIXED.target)
        it.victim.kill()
        shutil.rmtree(it.victim.data_dir)
        it.progress(it.victim.id)
        it.victim.start()
        assert it.victim.wait() == 4, it.victim.last_lines()
        left = it.victim.id not in MIXED.ids
        code = Code.REMOVED_MEMBER if left else Code.DATA_LOST
        assert code in it.victim.last_lines(5)
        if left:
            ran = it.command("add", str(it.victim.id), it.victim.address, "--json")
            assert ran.json["error"]["code"] == Code.REMOVED_MEMBER
            it.finish()
            return "refused"
        join(it.cluster, 6, contacts=(1, 2, 3, 4))
        it.done("replace", str(it.victim.id), f"6={it.cluster[6].address}")
        now = {it.victim.id: 6}
        voters = tuple(now.get(node_id, node_id) for node_id in MIXED.voters)
        learners = tuple(now.get(node_id, node_id) for node_id in MIXED.learners)
        it.compare((*voters, *learners), voters)
        return "refused, then replaced"


def second_change(victim_role: str) -> str:
    """64: a second change in the joint state is refused, also by the next leader."""
    with scene(MIXED, victim_role) as it:
        it.begin()
        it.kill_joint()
        for _ in range(2):
            ran = it.command("change", "--voters", "1,2", "--json")
            assert ran.code == ExitCode.PRECONDITION, ran.out
            assert ran.json["error"]["code"] == Code.ALREADY_JOINT
        assert member_status(it.cluster, it.contact, no_forward=False).phase == "joint"
        it.progress(it.victim.id)
        it.restart()
        it.done("finalize")
        it.finish()
        return "refused, the first finalized"


def new_majority_dead(victim_role: str) -> str:
    """65: the missing nodes are named, and the old majority aborts the change."""
    with scene(DOOMED, victim_role) as it:
        it.begin()
        for node_id in {4, 5, it.victim.id}:
            it.cluster[node_id].kill()

        def said() -> bool:
            seen = member_status(it.cluster, it.contact)
            new = next((one for one in seen.majorities if one.name == "incoming"), None)
            return new is not None and [*new.missing] == [4, 5] and not new.satisfied

        wait_for("the missing nodes to be named", said)
        assert "raftctl member abort" in member_status(it.cluster, it.contact).advice
        it.done("abort", *(["--campaign"] if victim_role == "leader" else []))
        it.writers.wait_for_progress()
        it.cluster.start()
        it.compare((1, 2, 3, 4, 5, 6), (1, 2, 3))
        return "aborted"


def while_taking_a_snapshot(victim_role: str) -> str:
    """66: the learner to be promoted is far behind, and takes seconds to catch up."""
    with scene(PROMOTING, victim_role) as it:
        with it.cluster.client(*PROMOTING.old, timeout=30.0) as client:
            for number in range(10):
                client.propose(b"%d" % number * 100_000)
        lead(it.cluster, it.leads)
        join(it.cluster, 4, contacts=(1, 2, 3))
        it.done("add", "4", "--no-wait")

        def taking() -> bool:
            with it.cluster.client(*PROMOTING.old, timeout=10.0) as client:
                return any(r.id == 4 and r.state == "snapshot" for r in client.progress().rows)

        wait_for("the transfer of a snapshot", taking)
        ran = it.command("promote", "4", "--json")
        assert ran.json["error"]["code"] == Code.LEARNER_LAGGING, ran.out
        assert taking()
        it.victim.kill()
        it.progress(it.victim.id)
        it.restart()
        same_configuration(it.cluster, PROMOTING.ids, PROMOTING.voters)
        it.compare(PROMOTING.ids, PROMOTING.voters)
        return "promoted in the end"


def across_a_snapshot(victim_role: str) -> str:
    """67: the killed node has only a snapshot of the joint state; its log has no Begin."""
    with scene(COMPACTING, victim_role) as it:
        it.begin()
        begun = member_status(it.cluster, it.victim.id).config.begin_index

        def dropped() -> bool:
            with it.victim.client() as client:
                snapshots = client.snapshot_list().snapshots
                return (
                    any(one.index > begun for one in snapshots)
                    and client.log_stat().first_index > begun
                )

        wait_for("the Begin to be dropped from the log", dropped)
        it.kill_joint()
        # Until the others have compacted the entries that it would need next.
        it.writers.wait_for_progress(150)
        it.restart()
        wait_for("the joint state", lambda: phase(it.cluster, it.victim.id) == "joint")
        it.caught_up()
        assert phase(it.cluster, it.victim.id) == "joint"
        it.done("finalize")
        it.finish()
        return "joint after the restart, finalized"


DEATHS: Final[dict[str, tuple[str, str, Shape]]] = {
    "55": ("before Begin is appended", "begin.append", MIXED),
    "55p": ("checked, not proposed", "change.propose", MIXED),
    "56": ("Begin appended, not committed", "begin.durable", MIXED),
    "57": ("Begin committed, not applied here", "begin.apply", MIXED),
    "57w": ("Begin applied, not written", "begin.applied", MIXED),
    "57s": ("Begin in force, not announced", "change.seen", MIXED),
    "59": ("Finalize appended, not committed", "finalize.durable", MIXED),
    "59a": ("before Finalize is appended", "finalize.append", MIXED),
    "60": ("Finalize applied, not written: twice", "finalize.applied", MIXED),
    "61": ("the leader leaves by it", "finalize.apply", LEAVING),
    "68": ("no common member", "finalize.durable", DISJOINT),
    "68s": ("one of three stays", "finalize.durable", SHRINKING),
    "68e": ("two become four", "begin.applied", EVEN),
}
"""By item: the moment, the crash point, and the change."""

ABORTED: Final = {
    "65a": ("before Rollback is appended", "rollback.append"),
    "65d": ("Rollback appended, not committed", "rollback.durable"),
    "65c": ("Rollback committed, not applied here", "rollback.apply"),
    "65w": ("Rollback applied, not written", "rollback.applied"),
}
"""The same for a change that is aborted."""

ROWS: Final[dict[str, tuple[str, Row]]] = dict(
    sorted(
        {
            **{item: (words, at(place, shape)) for item, (words, place, shape) in DEATHS.items()},
            **{item: (words, aborted(place)) for item, (words, place) in ABORTED.items()},
            "58": ("in the joint state", while_joint),
            "62": ("a removed node returns", leaver_returns),
            "63": ("the disk is gone", wiped),
            "64": ("a second change", second_change),
            "65": ("the new majority is dead", new_majority_dead),
            "66": ("a learner takes a snapshot", while_taking_a_snapshot),
            "67": ("Begin is in a snapshot only", across_a_snapshot),
        }.items()
    )
)
"""By item: the moment, and the test."""

ONLY: Final = {
    "55p": ("leader",),
    "68s": tuple(SHRINKING.roles),
    "68e": tuple(EVEN.roles),
}
"""Rows that exist for some roles only."""


def cells(only: str = "") -> list[tuple[str, str]]:
    """Return the cells to run: all, those of one item (``57``), or one (``57:leader``)."""
    item, _, victim_role = only.partition(":")
    return [
        (name, one)
        for name in ROWS
        for one in ONLY.get(name, ROLES)
        if item in ("", name) and victim_role in ("", one)
    ]


def run(item: str, victim_role: str) -> str:
    """Run one cell; return the outcome of the change, or raise if a requirement is violated."""
    return ROWS[item][1](victim_role)


def main() -> int:
    """Run the table and print it."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.daemon.membership.matrix", description=__doc__
    )
    parser.add_argument("--only", default="", metavar="ITEM[:ROLE]", help="a part of the table")
    parser.add_argument("--budget", type=float, default=3600.0, metavar="SECONDS")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # So that the data is removed.
    end = time.monotonic() + options.budget
    chosen = cells(options.only)
    found: dict[tuple[str, str], str] = {}
    for item, victim_role in chosen:
        if time.monotonic() > end:
            break
        started = time.monotonic()
        try:
            found[item, victim_role] = run(item, victim_role)
        except Exception:
            traceback.print_exc()
            found[item, victim_role] = "FAILED"
        took = time.monotonic() - started
        print(f"{item:4} {victim_role:8} {took:5.1f} s  {found[item, victim_role]}", flush=True)
    print()
    for item in dict.fromkeys(item for item, _ in chosen):
        print(f"{item:4} {ROWS[item][0]}")
        for victim_role in ROLES:
            if (item, victim_role) in chosen:
                print(f"       {victim_role:8} {found.get((item, victim_role), 'not run')}")
    failed = sum(outcome == "FAILED" for outcome in found.values())
    print(f"\n{len(found)} of {len(chosen)} cells run, {failed} failed")
    for outcome, count in Counter(found.values()).most_common():
        print(f"  {count:3}  {outcome}")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
