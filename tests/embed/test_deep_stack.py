"""A command that runs out of stack crashes no member, and disturbs no other node of the process.

Each test has its own process, because the faults abort it.
"""

import json
import subprocess
import sys
import traceback

import pytest

import raftd.testing
from raftd.state_machine import stack
from tests.harness.processes import environment

NEIGHBOURS = """
import sys, threading
from raftd.state_machine.stack import run_deep

def recurse(levels, then):
    return recurse(levels - 1, then) if levels else then()

def first_attempt():
    try:
        recurse(5000, lambda: (deep.set(), ended.wait(), recurse(10, int)))
    except RecursionError:
        deep.set()

def second_attempt():
    results.append(run_deep(lambda: ended.wait() and recurse(5000, int)))

limit, results = sys.getrecursionlimit(), []
deep, ended = threading.Event(), threading.Event()
others = [threading.Thread(target=attempt) for attempt in (second_attempt, first_attempt)]
run_deep(lambda: ([thread.start() for thread in others], deep.wait()))
ended.set()
for thread in others:
    thread.join()
assert (results, sys.getrecursionlimit(), threading.stack_size()) == ([0], limit, 0)
"""

THROUGH_A_BUILT_IN = """
import logging, threading, raftd, raftd.testing

class Jobs(raftd.Replicated):
    def depth(self, job):
        return len(sorted([job], key=self.depth))

    @raftd.replicated
    def plan(self, job):
        return job and self.depth(job)

logging.disable()
threading.stack_size(8 << 20)
with raftd.testing.Cluster(Jobs, 1, fsync="unsafe-never") as cluster:
    try:
        cluster[1].plan("a")
    except raftd.AdminError as error:
        print(error.code, "RecursionError" in str(error))
    cluster.kill(1)
    cluster.restart(1)
    print(cluster[1].plan(0))
"""

DEPTHS = """
import functools, json, runpy, sys
run_deep = runpy.run_path(sys.argv[1])["run_deep"]

def plain(): levels.append(0), plain()
@functools.cache
def cached(): levels.append(0), cached()
def by_key(_=0): levels.append(0), sorted([0], key=by_key)
def mapped(_=0): levels.append(0), list(map(mapped, [0]))
def comprehension(): levels.append(0), [comprehension() for _ in "a"]
def generator(): levels.append(0), sum(generator() for _ in "a")
class Constructor:
    def __init__(self): levels.append(0), Constructor()
def comparison():
    one, other = [], []
    one.append(one), other.append(other), one == other
def caught():
    try:
        by_key()
    except RecursionError:
        levels.clear()
        sorted([0], key=again)
def again(_): sorted([0], key=again)

found = []
for way in plain, cached, by_key, mapped, comprehension, Constructor, generator, comparison, caught:
    levels = []
    try:
        run_deep(way)
    except RecursionError:
        found.append(len(levels))
print(json.dumps(found))
"""


def run(program, *arguments):
    command = [sys.executable, "-c", program, *arguments]
    return subprocess.check_output(command, env=environment(), text=True, timeout=200)


def test_the_end_of_a_second_attempt_takes_no_stack_from_other_nodes():
    run(NEIGHBOURS)


@pytest.mark.long
def test_endless_recursion_through_a_built_in_function_is_refused():
    assert run(THROUGH_A_BUILT_IN).split() == ["REFUSED", "True", "0"]


def test_every_kind_of_recursion_ends_at_the_same_depth():
    frames = stack.STACK_FRAMES
    assert json.loads(run(DEPTHS, stack.__file__)) == [
        *[frames] * 6,
        frames // 2,
        0,
        0,
    ]


def chain(length):
    return 1 + max([length - 1], key=chain) if length else 0


class Plan(raftd.Replicated):
    @raftd.replicated
    def schedule(self, length):
        return chain(length)


class Planner(raftd.StateMachine):
    name = "planner"

    def open(self, reader):
        pass

    def apply(self, context, command):
        return b"%d" % chain(int(command))

    def query(self, reader, request):
        return b""


@pytest.mark.long
@pytest.mark.parametrize("version", [3, 4])
def test_recursion_through_a_built_in_function_has_all_frames(start, version):
    plans = start(Plan, 1, max_cluster_version=version)
    planners = start(Planner, 1, max_cluster_version=version)
    calls = plans[1].schedule, lambda n: int(planners.node(1).propose(b"%d" % n))
    for call in calls:
        for length in (9000, -1):
            if length > 0:
                assert call(length) == length
            else:
                with pytest.raises(raftd.AdminError, match="RecursionError"):
                    call(length)
        assert call(3) == 3


def frames_used():
    """Force a second attempt; return its frames up to the caller's, which count for the limit."""
    files = [frame.f_code.co_filename for frame, _ in traceback.walk_stack(sys._getframe(1))]
    if stack.__file__ not in files:
        raise RecursionError
    return files.index(stack.__file__)


class Gauge(raftd.Replicated):
    @raftd.replicated
    def measure(self):
        return frames_used()


class GaugeMachine(Planner):
    def apply(self, context, command):
        return b"%d" % frames_used()


@pytest.mark.parametrize(("version", "in_batch", "alone"), [(1, 8, 8), (3, 7, 10)])
def test_below_version_4_a_command_has_as_many_frames_as_in_0_3_0(start, version, in_batch, alone):
    gauge = start(Gauge, 1, max_cluster_version=version)[1]
    node = start(GaugeMachine, 1, max_cluster_version=version).node(1)
    keyed = gauge.measure.options(idempotency_key="a")
    assert (gauge.measure(), keyed(), node.propose(b"")) == (in_batch, alone, b"3")
