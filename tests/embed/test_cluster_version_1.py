"""Objects beside release 0.1b: the same bytes at cluster version 1, and the conversion at 2."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

import raftd
from raftctl.ports import free_port
from raftd.state_machine.applier import ApplyError
from raftwire import Client
from tests.harness.processes import environment, wait_for
from tests.releases import SECOND
from tests.releases.build import build, clean_environment

PROGRAMS = Path(__file__).with_name("release")


def output_of(python, env):
    command = [python, PROGRAMS / "calls.py"]
    return subprocess.run(command, env=env, stdout=subprocess.PIPE, text=True, check=True).stdout


def test_commands_records_and_results_are_those_of_the_release():
    today = output_of(sys.executable, environment())
    assert today.splitlines() == (PROGRAMS / "calls.txt").read_text().splitlines()


@pytest.mark.long
def test_the_recording_is_the_releases_own():
    release = output_of(build(SECOND).program("python"), clean_environment())
    assert release == (PROGRAMS / "calls.txt").read_text()


class Tally(raftd.ReplicatedDict):
    def __init__(self):
        super().__init__()
        self.names = {}

    @raftd.replicated
    def name_user(self, user, name):
        self.names[user] = name


def records(cluster, id):
    return cluster.node(id).wait_for(lambda node: list(node._running().applier.reader.scan()))


def test_members_convert_the_record_alike_with_old_calls_in_their_logs(start):
    cluster = start(Tally, 3, max_cluster_version=1)
    for number, key in enumerate("zyx"):
        cluster[number + 1].set(key, {"$raftd": number})
    cluster[1].name_user(7, "ann")
    once = {"idempotency_key": "once"}
    assert cluster[2].pop.options(**once)("y") == {"$raftd": 1}
    with pytest.raises(raftd.AdminError, match="needs cluster version 2"):
        cluster[1].clear()
    assert [key for key, _ in records(cluster, 1)] == [b""]
    for id, end in ((1, cluster.stop), (2, cluster.kill), (3, cluster.kill)):
        end(id)
        cluster.restart(id, max_cluster_version=2)
        cluster[id].set("w", id)
    cluster.wait_for(lambda: cluster.node(1)._node._running().versions.current == 2)
    cluster[1].update({"v": 0})
    assert cluster[3].pop.options(**once)("y") == {"$raftd": 1}
    cluster[2].name_user(7, "bob")
    cluster.kill(3)
    cluster.restart(3)
    cluster.sync()
    assert records(cluster, 1) == records(cluster, 2) == records(cluster, 3)
    assert b"" not in dict(records(cluster, 1))
    assert list(cluster[3].items()) == [
        ("z", {"$raftd": 0}),
        ("x", {"$raftd": 2}),
        ("w", 3),
        ("v", 0),
    ]
    assert cluster[3].names == {"7": "bob"}, "its program reads the keys as strings"
    assert cluster.node(1).client.verify().ok


def test_code_that_lacks_a_method_stops_at_version_1_too(start):
    class Older(raftd.ReplicatedDict):
        name = "Tally"

    cluster = start(Tally, max_cluster_version=1)
    cluster[1].name_user("a", "ann")
    cluster.kill(1)
    cluster.restart(1, Older)
    with pytest.raises(ApplyError, match="name_user"):
        cluster.sync()
    cluster.restart(1, Tally)
    cluster.sync()
    assert cluster[1].names == {"a": "ann"}


@pytest.mark.long
def test_a_rolling_upgrade_of_an_application_and_back(tmp_path_factory):
    folder, release = tmp_path_factory.mktemp("up"), build(SECOND).program("python")
    peers, members, booked = [f"127.0.0.1:{free_port()}" for _ in range(3)], {}, []

    def ask(id, line):
        print(line, file=members[id].stdin, flush=True)
        return json.loads(members[id].stdout.readline())

    def stop(id, *, kill=False):
        if process := members.pop(id, None):
            if kill:
                process.kill()
            process.communicate()

    def run(id, python, **options):
        stop(id, kill=len(booked) % 2 == 0)
        members[id] = subprocess.Popen(
            [python, PROGRAMS / "member.py", *map(json.dumps, (id, peers, options))],
            cwd=folder,
            env=clean_environment() if python == release else environment(),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )

    def work():
        for id in sorted(members):
            assert ask(id, "node.ready(timeout=60)") is None
        for id in sorted(members):
            booked.append(f"k{len(booked)}")
            assert ask(id, f"ledger.book({booked[-1]!r}, 1)") == len(booked)
            assert ask(id, "ledger.book('x', -1000)") == "ValueError: overdrawn"
        for id in members:
            assert ask(id, "node.read_barrier() or list(ledger.items)") == booked
        with Client(folder / "1.sock", timeout=60) as client:
            wait_for("equal digests", lambda: client.verify().ok)

    try:
        for id in (1, 2, 3):
            run(id, release)
        work()
        for id in (1, 2, 3):
            run(id, sys.executable, max_cluster_version=1)
            work()
        for id in (3, 1, 2):
            run(id, release)
            work()
        for id in (2, 3, 1):
            assert ask(id, "hasattr(ledger, 'size')") is False
            run(id, sys.executable)
            work()
            if id == 2:
                assert "node 1 runs raftd 0.1" in ask(id, "ledger.update({})")
        wait_for("version 2", lambda: ask(1, "ledger.update({})") is None)
        work()
    finally:
        for id in list(members):
            stop(id, kill=True)
