"""Programs with declared classes go from release 0.3.0 to today's code, and then change them."""

import itertools
import subprocess
from contextlib import ExitStack

import pytest

from raftctl.ports import free_port
from tests.harness.processes import wait_for
from tests.releases import FOURTH
from tests.releases.upgrade.mixed import TODAY, python

PROGRAM = """
import dataclasses, enum, sys, threading, typing
import raftd

me, stage, addresses = int(sys.argv[1]), int(sys.argv[2]), sys.argv[3:]

@raftd.storable
class Rights(enum.Flag):
    if stage >= 2: ADMIN = enum.auto()
    READ = enum.auto()
    WRITE = enum.auto()

@raftd.storable
class Grant(typing.NamedTuple):
    user: int
    rights: Rights
    if stage >= 2: scope: str = ""

@raftd.storable
@dataclasses.dataclass(frozen=True)
class Access:
    user: int
    where: str = "production" if stage >= 2 else "staging"

class Task:
    def __init__(self, name, owner): self.name, self.owner = name, owner

raftd.storable(Task, encode=lambda t: dict(vars(t)), decode=lambda d: Task(d.pop("name"), **d))

class Root(raftd.Replicated):
    def __init__(self):
        self.grants, self.access = raftd.ReplicatedSet(), raftd.ReplicatedSet()
        self.tasks = raftd.ReplicatedDict()

    @raftd.replicated
    def admit(self, grant):
        return self.access.add(Access(grant.user)) and self.grants.add(grant)

    @raftd.replicated
    def add(self, name):
        self.tasks[name] = Task(name, "a")

    @raftd.replicated
    def give(self, name):
        self.tasks[name].owner = "b"

root, acknowledged, calling = Root(), [], threading.Event()

def call(first):
    while calling.is_set():
        user = first + len(acknowledged)
        assert root.admit(Grant(user, Rights.WRITE))
        acknowledged.append(user)

def begin(first):
    global caller
    calling.set()
    (caller := threading.Thread(target=call, args=(first,), daemon=True)).start()

def end():
    assert caller.is_alive()
    calling.clear(), caller.join()
    return acknowledged

def wrong():
    node.read_barrier(timeout=60)
    users = [grant.user for grant in root.grants]
    found = [user for user in users if Grant(user, Rights.WRITE) not in root.grants]
    found += [each for each in root.access if each not in root.access]
    return found + [each for each in root.access if Access(each.user, "other") in root.access]

peers = dict(enumerate(addresses, 1))
with raftd.BlockingNode(
    me, peers, data_dir=str(me), admin_socket=f"{me}.sock", objects={"root": root},
    election_timeout=2, call_timeout=120, fsync="unsafe-never",
) as node:
    for line in sys.stdin:
        try:
            print(repr(eval(line)), flush=True)
        except Exception as error:
            print(repr(f"{type(error).__name__}: {error}"), flush=True)
"""


class Programs:
    def __init__(self, stack, folder, size):
        self._stack, self._folder, self._running = stack, folder, {}
        self._addresses = [f"127.0.0.1:{free_port()}" for _ in range(size)]

    def start(self, node_id, release, stage=1):
        if before := self._running.get(node_id):
            before.stdin.close()
            before.wait(60)
        command, variables = python(release)
        process = subprocess.Popen(
            [*command, "-c", PROGRAM, str(node_id), str(stage), *self._addresses],
            cwd=self._folder,
            env=variables,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        self._running[node_id] = self._stack.enter_context(process)
        self._stack.callback(process.kill)

    def ask(self, node_id, code):
        print(code, file=self._running[node_id].stdin, flush=True)
        return eval(self._running[node_id].stdout.readline())

    def restart(self, node_id, release, stage=1):
        self.start(node_id, release, stage)
        assert self.ask(node_id, "node.ready(timeout=120) and None") is None


@pytest.fixture
def programs(short_dir):
    with ExitStack() as stack:
        yield lambda size: Programs(stack, short_dir, size)


def test_sets_of_declared_classes_go_through_an_upgrade_a_change_and_its_rollback(programs):
    cluster, users, rounds = programs(3), set(), itertools.count(10_000, 10_000)
    for node_id in (1, 2, 3):
        cluster.start(node_id, FOURTH)
    for stage in (1, 2, 1):
        for node_id in (1, 2, 3):
            caller = node_id % 3 + 1
            cluster.ask(caller, f"acknowledged.clear(), begin({next(rounds)})")
            cluster.restart(node_id, TODAY, stage)
            goal = cluster.ask(caller, "len(acknowledged)") + 20
            wait_for("calls", lambda: cluster.ask(caller, "len(acknowledged)") > goal)  # noqa: B023
            users |= set(cluster.ask(caller, "end()"))
            for each in (1, 2, 3):
                assert cluster.ask(each, "repr(wrong())") == "[]"
                assert cluster.ask(each, "{grant.user for grant in root.grants}") == users
        wait_for("the schemas", lambda: cluster.ask(1, "bool(root._raftd.state.schemas)"))
        assert cluster.ask(1, "node.client.verify().ok") is True
    assert cluster.ask(1, "{one.where for one in root.access}") == {"staging", "production"}


def test_items_that_release_0_3_0_has_lost_in_a_set_are_found_again(programs):
    cluster = programs(1)
    cluster.restart(1, FOURTH)
    cluster.ask(1, "root.access.update(Access(user) for user in range(500))")
    cluster.restart(1, FOURTH, stage=2)
    assert cluster.ask(1, "len(wrong())") == 500
    cluster.restart(1, TODAY, stage=2)
    wait_for("the right keys", lambda: cluster.ask(1, "len(wrong())") == 0)
    cluster.restart(1, TODAY, stage=2)
    assert cluster.ask(1, "[len(wrong()), Access(1) in root.access]") == [0, False]
    assert cluster.ask(1, "[one.user for one in root.access]") == list(range(500))


def test_a_cluster_that_a_damaged_value_has_stopped_starts_again(programs):
    cluster = programs(1)
    cluster.restart(1, FOURTH)
    cluster.ask(1, "root.add('backup')")
    cluster.restart(1, FOURTH)
    cluster.ask(1, "root.give('backup')")
    assert "a version of the class Task" in cluster.ask(1, "str(node.failure)")
    cluster.restart(1, TODAY)
    assert "replace or delete the value" in cluster.ask(1, "root.give('backup')")
    cluster.ask(1, "root.add('backup'), root.give('backup')")
    assert cluster.ask(1, "vars(root.tasks['backup'])") == {"name": "backup", "owner": "b"}
