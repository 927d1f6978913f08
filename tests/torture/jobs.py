"""Real jobs under ``raftctl lock``, ended in every way, and whether two of them ever ran at once.

Each process of a job appends its fencing token to one file for as long as it runs. Appends are
ordered by the kernel, so a token after a greater one proves an overlap, without any clock.
"""

from __future__ import annotations

import os
import random
import signal
import subprocess
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from itertools import pairwise

import psutil

from tests.harness.checkers import Violation
from tests.harness.processes import DEADLINE, Threads, environment

TTL = 3

# The script, a child, and a daemon that has left its parent and session. The last two ignore
# signals. All end by themselves in the end, so that a failed round leaves nothing behind.
_SCRIPT = """
marks=$1 started=$2 steps=$3
work='trap "" TERM HUP INT QUIT USR1
for i in $(seq 1000); do echo $RAFTCTL_TOKEN >> $0 || exit; sleep 0.03; done'
sh -c "$work" $marks &
(setsid sh -c "$work" $marks &)
echo $RAFTCTL_TOKEN >> $marks
: > $started
for i in $(seq $steps); do echo $RAFTCTL_TOKEN >> $marks; sleep 0.05; done
"""


def _send(number, holder):
    holder.send_signal(number)


def _send_to_group(number, holder):
    os.killpg(holder.pid, number)


def _kill_guard(holder):
    for guard in psutil.Process(holder.pid).children():
        guard.kill()


def _suspend(send, holder):
    send(signal.SIGSTOP, holder)
    time.sleep(TTL + 1)
    send(signal.SIGCONT, holder)


ENDINGS = {
    "exit": lambda holder: None,
    **{
        each.name: partial(_send, each)
        for each in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGUSR1, signal.SIGKILL)
    },
    "SIGTERM to the group": partial(_send_to_group, signal.SIGTERM),
    "SIGKILL to the group": partial(_send_to_group, signal.SIGKILL),
    "guard killed": _kill_guard,
    "raftctl suspended": partial(_suspend, _send),
    "group suspended": partial(_suspend, _send_to_group),
}


class Jobs(Threads):
    """Two hosts' worth of ``raftctl lock job``, one run after another."""

    def __init__(self, scene, seed: int, runners: int = 2) -> None:
        self._scene = scene
        self._marks = scene.folder / "job-marks"
        self._marks.touch()
        self._endings: list[str] = []
        self._failures: list[BaseException] = []
        super().__init__(
            partial(self._run, n, random.Random(f"jobs {seed} {n}")) for n in range(runners)
        )

    def _run(self, number: int, rng: random.Random) -> None:
        try:
            while not self._stop.wait(0.05):
                self._one(self._scene.folder / f"job-started-{number}", rng)
        except BaseException as error:
            self._failures.append(error)

    def _one(self, started, rng: random.Random) -> None:
        started.unlink(missing_ok=True)
        ending = rng.choice(list(ENDINGS))
        # Some jobs that are left alone last long enough for faults to cost them their lease.
        steps = rng.choice((2, 10, 100)) if ending == "exit" else 100
        words = ["lock", "job", "--ttl", f"{TTL}s", "--grace", "0.4s", "--", "sh", "-c", _SCRIPT]
        with subprocess.Popen(
            [*self._scene.raftctl(), "-q", *words, "job", self._marks, started, str(steps)],
            env=environment(),
            stdin=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            start_new_session=True,
        ) as holder:
            while not started.exists() and holder.poll() is None and not self._stop.wait(0.02):
                pass
            with suppress(ProcessLookupError, psutil.NoSuchProcess):
                if not started.exists():
                    holder.terminate()
                elif not self._stop.wait(rng.random() * 0.3) and holder.poll() is None:
                    ENDINGS[ending](holder)
                    self._endings.append(ending)
            try:
                # The job shares the pipe, so this also waits for every process of it.
                said = holder.communicate(timeout=DEADLINE)[1].decode()
            except subprocess.TimeoutExpired:
                holder.kill()
                raise Violation("job", f"raftctl or its job still runs after {ending}") from None
        if "Traceback" in said or "INTERNAL" in said:
            raise Violation("job", f"raftctl failed after {ending}: {said}")

    def check(self, tally) -> None:
        """Check that no two jobs overlapped, and count them."""
        if self._failures:
            raise self._failures[0]
        tally.jobs = check_marks([int(line) for line in self._marks.read_text().split()])
        tally.job_endings = Counter(self._endings)


def check_marks(tokens: Sequence[int]) -> int:
    """Return the number of jobs; raise a Violation if one ran after its successor had begun."""
    for before, after in pairwise(tokens):
        if after < before:
            raise Violation("job", f"the job with token {after} ran after that with {before} began")
    return len(set(tokens))
