"""protobuf's back end in Python, which a program with old generated code must select."""

import subprocess
import sys

import pytest

from tests.harness.processes import DEADLINE, Cluster, environment

PURE = {"PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": "python"}

PROGRAM = """
import sys, raftwire
from google.protobuf.internal import api_implementation
assert api_implementation.Type() == "python"
with raftwire.Client(sys.argv[1], timeout=30) as client, client.lock("pure") as lock:
    client.kv.put("pure-key", "v", fence=lock)
    assert client.kv.get("pure-key", consistency="stale").value == b"v"
    assert client.kv.get("pure-key", consistency="lease").value == b"v"
    assert client.propose(b"x", wait="committed", state_machine="log").index
    client.wait("leader")
"""


@pytest.mark.long
def test_the_daemon():
    with Cluster(1) as cluster, cluster.client(timeout=DEADLINE) as client:
        cluster[1].variables |= PURE
        cluster.start()
        with client.lock("pure"):
            assert [member.self for member in client.member_list().members] == [True]


def test_locks_stale_reads_and_raftctl(single):
    variables = environment() | PURE
    for arguments in (
        ["-c", PROGRAM, single],
        ["-m", "raftctl", "-s", single, "lock", "pure", "--", "true"],
    ):
        subprocess.run([sys.executable, *arguments], env=variables, check=True)
