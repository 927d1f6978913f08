"""Clusters whose nodes and clients are of different releases."""

import json
import subprocess
import sys

from raftctl.ports import free_port
from tests.harness.ctl import raftctl
from tests.harness.processes import Cluster, Node, environment
from tests.releases import PROGRAMS
from tests.releases.build import build, clean_environment

TODAY = "today"


def python(release):
    """Return the command of a release's interpreter, and its environment."""
    if release == TODAY:
        return [sys.executable], environment()
    return [build(release).program("python"), "-P"], clean_environment()


def run(release, *arguments):
    command, variables = python(release)
    command += map(str, arguments)
    return subprocess.run(command, env=variables, capture_output=True, text=True, check=False)


def ctl(release, node, *arguments):
    return run(release, "-m", "raftctl", "-s", node.socket, "--timeout", "30s", *arguments)


class ReleaseNode(Node):
    release = TODAY

    def start(self, *more):
        if self.release == TODAY:
            super().start(*more)
            return
        command = [build(self.release).program("raftd"), "--id", str(self.id)]
        command += ["--data-dir", self.data_dir, "--admin-socket", self.socket]
        with self.log_path.open("ab") as log:
            self.process = subprocess.Popen(
                [*command, *self.arguments, *more], env=clean_environment(), stderr=log
            )

    def restart_as(self, release, *more):
        if self.running:
            assert self.terminate() == 0
        self.release = release
        self.start(*more)


class Mixed(Cluster):
    """A cluster with one node for each of ``releases``; nodes that join later run today's code."""

    def __init__(self, releases, *options):
        super().__init__(len(releases), *options)
        for node, release in zip(self.nodes.values(), releases, strict=True):
            node.release = release

    def _new(self, node_id):
        self.nodes[node_id] = ReleaseNode(node_id, f"127.0.0.1:{free_port()}", self.folder)
        return self.nodes[node_id]


class Workload:
    """Writers, a watcher and the holder of a lock, with the client library of a release."""

    def __init__(self, release, cluster):
        self.name, self.cluster = release, cluster
        command, variables = python(release)
        sockets = [node.socket for node in cluster.nodes.values()]
        self.process = subprocess.Popen(
            [*command, PROGRAMS / "workload.py", release, *sockets],
            env=variables,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )

    def __enter__(self):
        self.token = int(self.process.stdout.readline())
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()

    def check_goes_on(self):
        print(file=self.process.stdin, flush=True)
        assert json.loads(self.process.stdout.readline()) == []
        with self.cluster.client(timeout=30) as client:
            assert client.holder(f"lock-{self.name}").create_revision == self.token

    def check_nothing_is_lost(self):
        printed, _ = self.process.communicate(timeout=120)
        assert self.process.returncode == 0
        acknowledged, seen, errors = json.loads(printed)
        assert errors == []
        assert seen == sorted(map(list, acknowledged.items()), key=lambda pair: pair[1])
        for node in self.cluster.running():
            with node.client(30) as client:
                pairs = [p for p in client.kv.range(f"{self.name}/") if p.value]
            assert {pair.value.decode(): pair.mod_revision for pair in pairs} == acknowledged
            assert {pair.version for pair in pairs} == {1}


def check_verify(cluster, node_id=1):
    rows = raftctl("verify", node=cluster[node_id])["rows"]
    assert [row["agrees"] for row in rows] == [True] * len(cluster.running())


def check_membership_commands(cluster):
    """Propose, and change the voters 1,2,3 to 1,3 with the learners 4,5,6."""
    first = cluster[1]
    assert raftctl("propose", "--state-machine", "log", "hello", node=first)["index"]
    for node_id in (4, 5, 6):
        cluster.join(node_id, 1, 3)
    joint = raftctl("member", "begin", "--voters", "1,3", "--learners", "4,5,6", node=first)[
        "after"
    ]
    assert (joint["voters"], joint["voters_outgoing"]) == ([1, 3], [1, 2, 3])
    raftctl("member", "finalize", node=first)
    cluster[2].kill()
    raftctl("wait", "healthy", node=first)
    status = raftctl("status", node=first)
    assert (status["config"]["voters"], status["config"]["learners"]) == ([1, 3], [4, 5, 6])
    assert (status["config"]["joint"], status["versions"]["cluster_version"]) == (False, 4)
    check_verify(cluster)
