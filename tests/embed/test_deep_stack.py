"""A command that runs out of stack crashes no member, and disturbs no other node of the process.

Each test has its own process, because the faults abort it.
"""

import subprocess
import sys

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


def run(program):
    command = [sys.executable, "-c", program]
    return subprocess.check_output(command, env=environment(), text=True, timeout=200)


def test_the_end_of_a_second_attempt_takes_no_stack_from_other_nodes():
    run(NEIGHBOURS)


def test_endless_recursion_through_a_built_in_function_is_refused():
    assert run(THROUGH_A_BUILT_IN).split() == ["REFUSED", "True", "0"]
