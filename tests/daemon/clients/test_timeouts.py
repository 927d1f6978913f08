"""A timeout means the same in every call: a table of calls and states of the cluster."""

import asyncio
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from decimal import Decimal
from itertools import count

import pytest

import raftd
import raftd.testing
from raftctl.ports import free_port
from raftwire import AdminError, AsyncClient, Client, Code, LocalError, Outcome, kv
from raftwire._transport._attempts import STREAM_FAILOVER
from tests.harness.ctl import on
from tests.harness.fake_node import FakeNode
from tests.harness.processes import DEADLINE, Cluster, running_cluster, wait_for

QUICK = {"heartbeat": 0.02, "election_timeout": 0.2, "fsync": "unsafe-never"}
"""A node itself holds a request for three election timeouts, much less than `TIMEOUT`."""

TIMEOUT = 3.0
LAST_PAUSE = 0.6
"""A call ends early rather than pause beyond its deadline."""

GRACE = 4.0
HOLDING = 2.0
"""With this election timeout, a node that ignored a deadline would answer after `GRACE`."""

names = map("name{}".format, count())  # Unlike a generator, threads may share it.


def lock(client, timeout):
    with client.lock(next(names), timeout=timeout):
        pass


def lease(client, timeout):
    with client.lease(60, timeout=timeout):
        pass


def watch(client, timeout):
    with client.kv.watch("k", start_revision=1, timeout=timeout) as changes:
        next(changes)


def many(client, timeout):
    (proposed,) = client.propose_many([b"x"], state_machine="log", timeout=timeout)
    if proposed.error:
        raise proposed.error


async def async_lock(client, seconds):
    async with client.lock(next(names), timeout=seconds):
        pass


CLIENT_CALLS = {
    "put": lambda client, t: client.kv.put("k", "v", timeout=t),
    "put with a key": lambda client, t: client.kv.put(
        "k", "v", idempotency_key=next(names), timeout=t
    ),
    "delete": lambda client, t: client.kv.delete("gone/", prefix=True, timeout=t),
    "propose": lambda client, t: client.propose(b"x", state_machine="log", timeout=t),
    "get": lambda client, t: client.kv.get("k", timeout=t),
    "count": lambda client, t: client.kv.count("k", timeout=t),
    "holder": lambda client, t: client.holder("k", timeout=t),
    "contenders": lambda client, t: client.contenders("k", timeout=t),
}
BLOCKING_CALLS = {
    **CLIENT_CALLS,
    "lock": lock,
    "lease": lease,
    "observe": lambda client, t: next(client.observe("k", timeout=t)),
    "propose_many": many,
}
READS = ("get", "count", "holder", "contenders", "observe", "read", "query", "barrier", "watch")
WITHOUT_KEY = ("put", "delete", "propose", "propose_many")


def socket_calls(path, stack):
    """Return the calls of new clients, by name; each takes its timeout."""

    def blocking(call):
        return lambda t: call(stack.enter_context(Client(path, timeout=0.5)), t)

    def awaited(call):
        async def main(seconds):
            async with AsyncClient(path, timeout=0.5) as client:
                await call(client, seconds)

        return lambda t: asyncio.run(main(t))

    def counter():
        client = stack.enter_context(raftd.ObjectClient(path))
        return client.connect(raftd.ReplicatedCounter(), "counter")

    return {
        **{f"Client {name}": blocking(call) for name, call in BLOCKING_CALLS.items()},
        **{f"AsyncClient {name}": awaited(call) for name, call in CLIENT_CALLS.items()},
        "AsyncClient lock": awaited(async_lock),
        "ObjectClient call": lambda t: counter().add.options(timeout=t)(),
        "ObjectClient read": lambda t: counter().get.options(timeout=t)(),
    }


def node_calls(node, counter):
    return {
        "node propose": lambda t: node.propose(b"x", timeout=t),
        "node propose with a key": lambda t: node.propose(b"x", key=next(names), timeout=t),
        "node barrier": lambda t: node.read_barrier(timeout=t),
        "node put": lambda t: node.kv.put("k", "v", timeout=t),
        "node get": lambda t: node.kv.get("k", timeout=t),
        "node lock": lambda t: lock(node, t),
        "node call": lambda t: counter.add.options(timeout=t)(),
        "node read": lambda t: counter.get.options(timeout=t).blocking(),
    }


def run_all(calls, timeout, meanwhile=lambda: None):
    """Make all calls at once; return the error, or None, and the duration of each."""

    def one(call):
        began = time.monotonic()
        try:
            call(timeout)
        except AdminError as error:
            return error, time.monotonic() - began
        return None, time.monotonic() - began

    with ThreadPoolExecutor(len(calls)) as threads:
        running = {name: threads.submit(one, call) for name, call in calls.items()}
        meanwhile()
    return {name: future.result() for name, future in running.items()}


def check(results, timeout, allowed):
    """Check that each call has waited, and has ended with a code and outcome that are allowed."""
    wrong = {
        name: (error, f"{seconds:.1f} s")
        for name, (error, seconds) in results.items()
        if error is None
        or seconds < timeout - LAST_PAUSE
        or (error.code, error.outcome) not in allowed(name)
    }
    assert not wrong, "\n".join(f"{name}: {found}" for name, found in wrong.items())


def check_served(results, client, term):
    """Only a change of the leader, as on a busy machine, may leave an outcome unknown."""
    has_changed = client.status().term > term
    errors = {name: error for name, (error, _) in results.items() if error}
    assert not {
        name: error
        for name, error in errors.items()
        if not (has_changed and error.outcome is Outcome.UNKNOWN and name.endswith(WITHOUT_KEY))
    }


def is_read(name):
    return name.split()[-1] in READS


class Members:
    """Three embedded nodes that are started one by one."""

    def __init__(self, folder, stack):
        self.peers = {id: f"127.0.0.1:{free_port()}" for id in (1, 2, 3)}
        self.folder, self.stack, self.nodes, self.counters = folder, stack, {}, {}

    def socket(self, id):
        return self.folder / f"{id}.sock"

    def start(self, *ids):
        for id in ids:
            self.counters[id] = raftd.ReplicatedCounter()
            node = self.nodes[id] = raftd.BlockingNode(
                id,
                self.peers,
                data_dir=self.folder / str(id),
                admin_socket=self.socket(id),
                objects={"counter": self.counters[id]},
                **QUICK,
            )
            self.stack.enter_context(node)

    def calls(self, id):
        calls = socket_calls(self.socket(id), self.stack)
        return calls | (node_calls(self.nodes[id], self.counters[id]) if id in self.nodes else {})


@pytest.fixture
def members(short_dir):
    with ExitStack() as stack:
        yield Members(short_dir, stack)


@pytest.fixture(autouse=True)
def patient_clients(monkeypatch):
    """On a busy machine, the node's answer is later than the clients usually allow."""
    for module in ("client", "aio", "_transport._attempts", "_transport._pipeline"):
        monkeypatch.setattr(f"raftwire.{module}.GRACE_S", GRACE)


def refused(*codes):
    return lambda name: {(code, Outcome.NOT_APPLIED) for code in codes}


def test_no_node_runs(members):
    check(run_all(members.calls(1), TIMEOUT), TIMEOUT, refused(Code.CONNECT))


@pytest.mark.sample(1)
@pytest.mark.parametrize(("timeout", "election_timeout"), [(0.3, HOLDING), (TIMEOUT, 0.2)])
def test_one_member_of_a_new_cluster_runs(members, monkeypatch, timeout, election_timeout):
    """The node may hold a request for longer than its timeout, or for a small part of it."""
    monkeypatch.setitem(QUICK, "election_timeout", election_timeout)
    members.start(1)
    check(run_all(members.calls(1), timeout), timeout, refused(Code.NO_QUORUM))


def test_a_negative_timeout_counts_as_zero(members):
    members.start(1)
    calls = socket_calls(members.socket(1), members.stack)
    del calls["ObjectClient call"], calls["ObjectClient read"]  # They take only positive ones.
    check(run_all(calls, -60), 0, refused(Code.NO_QUORUM))


def first_async(path, items_of, **options):
    async def main():
        async with AsyncClient(path, **options) as client:
            return await anext(items_of(client))

    return asyncio.run(main())


def test_streams_name_the_missing_majority_of_a_new_cluster(members, monkeypatch):
    monkeypatch.undo()  # A stream retries until the end of its grace.
    members.start(1)
    path = members.socket(1)
    client = members.stack.enter_context(Client(path))
    calls = {
        "watch": lambda t: next(client.kv.watch("k", timeout=t)),
        "log": lambda t: next(client.log_read(timeout=t)),
        "async watch": lambda t: first_async(path, lambda c: c.kv.watch("k", timeout=t)),
        "async log": lambda t: first_async(path, lambda c: c.log_read(timeout=t)),
        "default of 0": lambda t: first_async(path, lambda c: c.log_read(timeout=t), timeout=0),
    }

    def all_have_named_it():  # On a busy machine, the node's refusal may come too late.
        for name, (error, _) in run_all(calls, 0.5).items():
            if error.code == Code.NO_QUORUM:
                del calls[name]
        return not calls

    wait_for("NO_QUORUM from each stream", all_have_named_it)


def test_a_timeout_of_nan_is_refused_before_any_effect(members):
    members.start(1, 2, 3)
    node, path = members.nodes[1], members.socket(1)
    node.ready(timeout=DEADLINE)

    calls = {
        **socket_calls(path, members.stack),
        **node_calls(node, members.counters[1]),
        "watch": lambda t: watch(node, t),
        "default": lambda t: Client(path, timeout=t).kv.put("k", "v"),
        "default of a watch": lambda t: watch(Client(path, timeout=t), 1),
        "async watch": lambda t: first_async(path, lambda c: c.kv.watch("k", timeout=t)),
        "async many": lambda t: first_async(path, lambda c: c.propose_many([b"x"], timeout=t)),
        "ready": lambda t: node.ready(timeout=t),
        "wait_for": lambda t: node.wait_for(lambda _: False, timeout=t),
        "directory": lambda t: raftd.Node(
            3, members.peers, data_dir=members.folder / "3", directory_timeout=t
        ),
    }
    for call in calls.values():
        with pytest.raises((LocalError, ValueError), match="seconds, not nan"):
            call(float("nan"))
    assert node.kv.get("k") is None


def test_a_node_counts_any_negative_timeout_as_zero(members):
    members.start(1)
    with pytest.raises(AdminError) as raised:
        members.nodes[1].propose(b"x", timeout=float("-inf"))
    assert raised.value.outcome is Outcome.NOT_APPLIED


def test_a_lock_takes_a_zero_of_any_type(client):
    lock(client, Decimal(0))


@pytest.mark.parametrize("is_async", [False, True])
def test_a_watch_leaves_a_silent_member_within_its_timeout(client, monkeypatch, is_async):
    slow = STREAM_FAILOVER._replace(ping_after=DEADLINE)  # Or `GRACE` would leave time for it.
    monkeypatch.setattr("raftwire._transport._base.STREAM_FAILOVER", slow)
    options = {"start_revision": client.kv.put("silent", "v").revision, "timeout": TIMEOUT}

    async def first_change(sockets):
        async with AsyncClient(sockets) as both, both.kv.watch("silent", **options) as changes:
            return await anext(changes)

    with FakeNode(lambda *_: True) as silent, Client(silent.socket, client.sockets) as both:
        if is_async:
            change = asyncio.run(first_change(both.sockets))
        else:
            change = next(both.kv.watch("silent", **options))
    assert change.kv.value == b"v"


def test_the_majority_has_gone(members):
    members.start(1, 2, 3)
    members.nodes[1].ready(timeout=DEADLINE)
    members.counters[1].add()
    members.nodes[2].close()
    members.nodes[3].close()
    wait_for("the loss of the leader", lambda: not members.nodes[1].client.status().leader)
    check(run_all(members.calls(1), TIMEOUT), TIMEOUT, refused(Code.NO_QUORUM))


@pytest.mark.sample(1)
@pytest.mark.parametrize("before", [(), (1,)], ids=["none runs", "one runs"])
def test_calls_wait_for_the_cluster_to_start(members, before):
    def start_late():
        # Once a call with a short timeout has failed, the others have had every reason to.
        with pytest.raises(AdminError), Client(members.socket(1)) as client:
            client.kv.put("k", "v", idempotency_key="first", timeout=2)
        members.start(*{1, 2, 3} - set(before))

    members.start(*before)
    results = run_all(members.calls(1), 2 * DEADLINE, start_late)
    check_served(results, members.nodes[1].client, term=1)


@pytest.mark.long
def test_calls_wait_through_a_restart_of_all_daemons():
    with running_cluster(3) as cluster, cluster.client(timeout=DEADLINE) as client:
        client.kv.put("k", "v")
        term = client.last.term
        for node in cluster.running():
            node.kill()
        calls = {
            **BLOCKING_CALLS,
            "watch": watch,
            "status": lambda client, t: client.status(timeout=t),
        }
        client.timeout = 0.5
        calls = {name: lambda t, call=call: call(client, t) for name, call in calls.items()}
        results = run_all(calls, 2 * DEADLINE, cluster.start)
        client.timeout = DEADLINE
        check_served(results, client, term + 1)


def test_the_followers_freeze_under_a_leader_that_takes_the_writes():
    thaw, frozen = threading.Event(), threading.Barrier(3)

    def freeze(node):
        frozen.wait()
        return thaw.wait()

    options = {"check_quorum": False, "election_timeout": HOLDING, "fsync": "unsafe-never"}
    with ExitStack() as stack:
        objects = {"counter": raftd.ReplicatedCounter}
        cluster = stack.enter_context(raftd.testing.Cluster(objects=objects, **options))
        leader = cluster.leader()
        cluster.object(leader, "counter").add()
        threads = stack.enter_context(ThreadPoolExecutor())
        stack.callback(thaw.set)
        for follower in {1, 2, 3} - {leader}:
            threads.submit(cluster.node(follower).wait_for, freeze)
        frozen.wait()
        calls = socket_calls(cluster.socket(leader), stack)
        calls |= node_calls(cluster.node(leader), cluster.object(leader, "counter"))
        results = run_all(calls, 1.0)
    # An ObjectClient reads before its first call, so it has sent nothing.
    sent, unsent = (
        {(Code.TIMEOUT_UNKNOWN, Outcome.UNKNOWN)},
        refused(Code.NO_QUORUM, Code.NO_LEADER),
    )
    check(results, 1.0, lambda name: unsent(name) if is_read(name) or "Object" in name else sent)


@pytest.mark.long
def test_a_timeout_of_zero_does_not_blame_a_working_leader():
    with running_cluster(3, "--election-timeout", "5s") as cluster:
        codes = set()
        for node in cluster.nodes.values():
            with Client(node.socket) as client:
                client.kv.put("k", "v")
                for call in 20 * list(CLIENT_CALLS.values()):
                    try:
                        call(client, 0)
                    except AdminError as error:
                        codes.add(error.code)
                assert client.kv.get("k")
    assert codes <= {Code.TIMEOUT, Code.TIMEOUT_UNKNOWN}


def test_the_short_last_attempt_of_a_call_names_the_same_cause_as_the_one_before():
    with running_cluster(3, "--election-timeout", "5s") as cluster:
        leader = cluster[cluster.leader()]
        with cluster[cluster.follower()].client() as client:
            leader.signal(signal.SIGSTOP)
            for seconds in (1, 0.001):
                with pytest.raises(AdminError, match="NO_LEADER"):
                    client.kv.get("k", timeout=seconds)
            leader.signal(signal.SIGCONT)


def test_a_probe_of_a_node_and_raftctl_do_not_wait():
    with Cluster(1) as cluster, cluster.client(timeout=3600) as client:
        with pytest.raises(AdminError, match="CONNECT"):
            client.status()
        assert on(cluster[1], "kv", "get", "k").code == 3
        with ThreadPoolExecutor() as threads:
            waiting = threads.submit(client.wait, "leader")
            cluster.start()
            waiting.result()


def test_a_member_that_starts_alone_has_the_last_write_of_an_idle_cluster():
    def copies(node):
        """Count the value in the WAL: the entry has one, and the saved state another."""
        return sum(path.read_bytes().count(b"last write") for path in node.data_dir.rglob("*.log"))

    with running_cluster(3) as cluster, cluster.client(timeout=DEADLINE) as client:
        client.kv.put("k", "last write")
        cluster.catch_up()
        node = cluster[1]
        for other in (2, 3):
            cluster[other].signal(signal.SIGKILL)
        wait_for("the state to be saved", lambda: copies(node) > 1)
        node.kill()
        node.start()
        with node.client(DEADLINE) as alone:
            assert alone.kv.get("k", consistency="stale").value == b"last write"


@pytest.mark.parametrize("seconds", [0, 0.1])
def test_a_waiter_after_another_user_of_its_lock_object_names_the_outage(short_dir, seconds):
    async def tasks():
        async with AsyncClient.like(client) as other:
            shared = other.lock("free")
            first = asyncio.create_task(shared.acquire(timeout=DEADLINE))
            await asyncio.sleep(0)
            with pytest.raises(AdminError, match="CONNECT"):
                await shared.acquire(timeout=seconds)
            first.cancel()

    with ThreadPoolExecutor() as threads, Client(short_dir / "none", timeout=0.3) as client:
        shared = client.lock("free")
        threads.submit(shared.acquire, timeout=DEADLINE)
        wait_for("the first thread", lambda: shared._turns)
        with pytest.raises(AdminError, match="CONNECT"):
            shared.acquire(timeout=seconds)
        asyncio.run(tasks())


def test_a_waiter_whose_cluster_dies_does_not_say_that_the_lock_is_still_held():
    with running_cluster(1) as cluster, cluster.client(timeout=DEADLINE) as client:
        lease = client.kv.grant(60)
        client.kv.put(kv.claim_key("held", lease), "", lease=lease)

        def die_first(*arguments):
            del client._poll
            cluster[1].kill()
            return client._poll(*arguments)

        client._poll = die_first
        with pytest.raises(TimeoutError, match=r"was held.*CONNECT") as raised:
            client.lock("held", timeout=TIMEOUT).__enter__()
        assert raised.value.__cause__.code == Code.CONNECT


def test_a_claim_of_another_thread_is_no_holder_until_it_has_read_the_queue():
    with running_cluster(1) as cluster, ThreadPoolExecutor() as threads, cluster.client() as client:

        def die_afterwards(*arguments):
            del client._call
            result = client._call(*arguments)
            cluster[1].kill()
            return result

        client._call, shared = die_afterwards, client.lock("free")
        threads.submit(shared.acquire, timeout=DEADLINE)
        wait_for("the claim", lambda: shared._turns and shared._turns[0].claim.token)
        with pytest.raises(AdminError, match="CONNECT"):
            shared.acquire(timeout=0.1)


def test_a_snapshot_that_outlasts_its_timeout_may_still_be_made(monkeypatch):
    with raftd.testing.Cluster("kv", 1, **QUICK) as cluster:
        snapshots = cluster.node(1)._node._running().snapshots
        monkeypatch.setattr(snapshots, "fresh", asyncio.Future)
        with pytest.raises(AdminError) as raised:
            cluster.node(cluster.leader()).client.snapshot_create(timeout=0)
        assert raised.value.outcome is Outcome.UNKNOWN


def test_a_cluster_for_tests_refuses_a_timeout_of_nan():
    with raftd.testing.Cluster("kv", 1, **QUICK) as cluster, pytest.raises(ValueError, match="nan"):
        cluster.wait_for(lambda: True, timeout=float("nan"))
