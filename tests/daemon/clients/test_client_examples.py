"""The examples of raftwire(3) and of the tutorial on locks."""

import re
import shlex
import subprocess
import sys

import pytest

from tests.harness.processes import environment, running_cluster
from tests.repo.tree import ROOT

EXAMPLES = ROOT / "man" / "examples"


@pytest.fixture(scope="module")
def logs():
    with running_cluster(3) as cluster:
        yield cluster


def run(program, *arguments):
    return subprocess.run(
        [sys.executable, EXAMPLES / program, *arguments],
        env=environment(),
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )


def sockets(cluster):
    return [node.socket for node in cluster.nodes.values()]


def test_the_asyncio_example(logs) -> None:
    logs.settle()
    ran = run("example_async.py", *sockets(logs))
    assert ran.returncode == 0, ran.stderr
    applied, read = ran.stdout.splitlines()
    assert applied == "1000 of 1000 applied"
    assert int(read.split()[0]) >= 1000


def test_the_blocking_example() -> None:
    with running_cluster(3, "--state-machine", "kv") as cluster:
        for count in (1, 2):
            ran = run("example_blocking.py", *sockets(cluster))
            assert ran.returncode == 0, ran.stderr
            first, who, pair = ran.stdout.splitlines()
            assert first == f"orders: {count}"
            # The second time its first socket is a dead node's.
            assert who.startswith(f"node {count} answered, node ")
            assert pair == f"orders = {count}"
            cluster[1].kill()
    # No node can ever listen on so long a path, so the example does not wait for one.
    ran = run("example_blocking.py", "/" + "x" * 200)
    assert ran.returncode == 3
    assert "not counted: CONNECT" in ran.stderr


def test_the_mirror_drops_deleted_keys(logs):
    command = [sys.executable, EXAMPLES / "mirror.py", *sockets(logs)]
    with logs.client() as client:
        client.kv.put("config/a", "1")
        with subprocess.Popen(command, env=environment(), stdout=subprocess.PIPE) as mirror:
            try:
                assert mirror.stdout.readline() == b"{b'config/a': b'1'}\n"
                client.kv.delete("config/a")
                assert mirror.stdout.readline() == b"{}\n"
            finally:
                mirror.kill()


def test_the_examples_of_locks(logs):
    assert run("lock_report.py", *sockets(logs)).stdout == "written\n"
    assert run("lock_fencing.py", *sockets(logs)).stdout.split() == ["True", "True", "False"]
    assert run("lock_election.py", "ann", *sockets(logs)).stdout == "ann leads\n"
    with logs.client() as client, client.lock("report"):
        assert run("lock_report.py", *sockets(logs)).stdout == "another client is writing it\n"


def test_the_example_of_a_lease(logs):
    assert run("lease_registry.py", "7", *sockets(logs)).stdout.split()[1::2] == [*"1110"]


def test_the_fenced_command_of_the_tutorial(logs):
    [line] = re.findall(r"(?m)^raftctl lock .* --fenced$", (ROOT / "man" / "locks.md").read_text())
    words = shlex.split(line.replace("raftctl", f"{sys.executable} -m raftctl"))
    subprocess.run(words, env=environment() | {"RAFTCTL_SOCKET": str(logs[1].socket)}, check=True)
    with logs.client() as client:
        assert client.kv.get("reports/sales").value == b"done"
