"""An exception from a signal handler in a call of a `BlockingNode` leaves the node running."""

import subprocess
import sys

from raftctl.ports import free_port
from tests.harness.processes import environment

PROGRAM = """
import faulthandler, itertools, sys, raftd
faulthandler.dump_traceback_later(50, exit=True)

class Interrupt(BaseException):
    pass

def interrupt_at(number):
    def profile(frame, event, _):
        nonlocal number
        if event in ("call", "c_return") and (number := number - 1) < 0:
            raise Interrupt
    return profile

def connect():
    node._node._connect().close()

with raftd.BlockingNode(1, {1: sys.argv[1]}, data_dir="data", fsync="unsafe-never") as node:
    node.ready()
    for call in (lambda: node.propose(b"x"), connect):
        for number in itertools.count():
            try:
                sys.setprofile(interrupt_at(number))
                call()
                sys.setprofile(None)
                break
            except Interrupt:
                node.propose(b"after")
                node.client.close()
                node.kv.put("k", "v")
        assert number > 10
"""


def test_at_each_point_of_a_call(short_dir):
    """In a process of its own, because a node that is blocked cannot be closed."""
    command = [sys.executable, "-c", PROGRAM, f"127.0.0.1:{free_port()}"]
    ran = subprocess.run(
        command, cwd=short_dir, env=environment(), capture_output=True, text=True, check=False
    )
    assert ran.returncode == 0, ran.stderr
    assert "Exception in callback" not in ran.stderr
