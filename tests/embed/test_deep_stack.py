"""The nodes of one process do not disturb each other when methods run out of stack."""

import subprocess
import sys

from tests.harness.processes import environment

PROGRAM = """
import sys, threading
from raftd.state_machine.stack import deep_stack

def recurse(levels, then):
    return recurse(levels - 1, then) if levels else then()

def first_attempt():
    try:
        recurse(5000, lambda: (deep.set(), ended.wait(), recurse(10, int)))
    except RecursionError:
        deep.set()

def second_attempt():
    with deep_stack():
        ended.wait()
        results.append(recurse(5000, int))

limit, results = sys.getrecursionlimit(), []
deep, ended = threading.Event(), threading.Event()
others = [threading.Thread(target=attempt) for attempt in (second_attempt, first_attempt)]
with deep_stack():
    for thread in others:
        thread.start()
    deep.wait()
ended.set()
for thread in others:
    thread.join()
assert (results, sys.getrecursionlimit()) == ([0], limit)
"""


def test_the_end_of_a_second_attempt_takes_no_stack_from_other_nodes():
    # In its own process, because the fault aborts it.
    subprocess.run([sys.executable, "-c", PROGRAM], env=environment(), check=True, timeout=100)
