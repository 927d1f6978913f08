"""Command line programs often restore the default action of SIGPIPE, which ends the process."""

import subprocess
import sys

from tests.harness.processes import DEADLINE

CLIENT_LEAVES = """
import signal, socket, raftd.testing
from raftwire import Client, InProcess

def connect():
    sock = node.client.sockets[0].connect()
    if not kept:  # To the node's answer, this is a client that has just left.
        sock.shutdown(socket.SHUT_RD)
        kept.append(sock.dup())
    return sock

signal.signal(signal.SIGPIPE, signal.SIG_DFL)
with raftd.testing.Cluster("kv", 1, fsync="unsafe-never") as cluster:
    node, kept = cluster.node(1), []
    Client(InProcess("node", connect), timeout=60).kv.get("k")
    assert signal.SIGPIPE not in signal.pthread_sigmask(signal.SIG_BLOCK, ())
"""


def test_a_client_that_leaves_does_not_end_the_program():
    subprocess.run([sys.executable, "-c", CLIENT_LEAVES], check=True, timeout=DEADLINE)
