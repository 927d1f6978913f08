"""A node in the life of its process: not started, forked, reloaded, ended."""

import asyncio
import pickle
import subprocess
import sys
import textwrap

import pytest

import raftd
from raftctl.ports import free_port
from raftd.config.options import OPTIONS
from raftd.embed.options import is_for_embedded_nodes
from raftd.storage.kvstore import LockedError
from tests.harness.processes import environment, wait_for

QUICK = {"heartbeat": 0.01, "election_timeout": 0.05}

HEAD = """
import atexit, os, signal, sys, threading, time, raftd
shared = raftd.ReplicatedDict()
def new(machine, **more):
    return raftd.BlockingNode(
        1, {1: sys.argv[1]}, data_dir="data", admin_socket="s", state_machine=machine,
        heartbeat=0.01, election_timeout=0.05, **more
    )
node = new(shared)
"""


@pytest.fixture
def peers():
    return {1: f"127.0.0.1:{free_port()}"}


@pytest.fixture
def program(tmp_path, peers):
    started = []

    def start(text, before=""):
        text = before + HEAD + textwrap.dedent(text)
        command = [sys.executable, "-W", "ignore", "-c", text, peers[1]]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        started.append(subprocess.Popen(command, cwd=tmp_path, env=environment(), **pipes))
        return started[-1]

    yield start
    for process in started:
        process.kill()
        process.stdin.close()
        process.stdout.close()
        process.wait()


def stored(tmp_path, peers, **options):
    shared = raftd.ReplicatedDict()
    with raftd.BlockingNode(
        1, peers, data_dir=tmp_path / "data", state_machine=shared, **QUICK, **options
    ):
        return shared.copy.blocking()


def test_an_object_that_belongs_to_a_node_never_runs_a_call_locally(tmp_path, peers):
    shared = raftd.ReplicatedDict()
    node = raftd.BlockingNode(1, peers, data_dir=tmp_path, state_machine=shared, **QUICK)
    for use in (lambda: shared.set("a", 1), lambda: shared.get("a")):
        with pytest.raises(raftd.AdminError, match="does not run"):
            use()
    with pytest.raises(TypeError, match="ObjectClient"):
        pickle.dumps(shared)
    with node:
        shared.set("a", 1)
        with pytest.raises(ValueError, match="belongs to a running node"):
            raftd.BlockingNode(2, {2: peers[1]}, data_dir=tmp_path / "2", state_machine=shared)
        with pytest.raises(RuntimeError, match="runs already"):
            node.start()
    with pytest.raises(raftd.AdminError, match="does not run"):
        shared.set("b", 1)
    with node:
        assert shared.copy.blocking() == {"a": 1}


def test_several_objects_keys_and_locks_on_one_node(tmp_path, peers):
    settings, jobs = raftd.ReplicatedDict(), raftd.ReplicatedQueue()
    arguments = {"data_dir": tmp_path, "objects": {"settings": settings, "jobs": jobs}, **QUICK}

    async def main():
        async with raftd.Node(1, peers, **arguments) as node:
            await settings.set("a", 1)
            await jobs.put.aio(2)
            await node.kv.put("k", "v")
            with pytest.raises(RuntimeError, match="would block the event loop"):
                settings["b"] = 2
            await asyncio.to_thread(settings.set.blocking, "b", 2)
            async with node.lock("job") as lock:
                assert lock.token
                with pytest.raises(TimeoutError):
                    async with node.lock("job", timeout=0.05):
                        pass
        assert len(asyncio.all_tasks()) == 1

    asyncio.run(main())
    with raftd.BlockingNode(1, peers, **arguments) as node, node.lock("job") as lock:
        assert (node.kv.get("k").value, jobs.get(), settings) == (b"v", 2, {"a": 1, "b": 2})
        assert lock.token
    for wrong in ({"kv": jobs}, {"a b": jobs}, {"a": jobs, "b": jobs}):
        with pytest.raises(ValueError, match="name"):
            raftd.Node(1, peers, data_dir=tmp_path, objects=wrong)


def test_a_replicated_method_cannot_call_another_object(start):
    class Caller(raftd.Replicated):
        @raftd.replicated
        def call(self):
            self._other.add()

    cluster = start(Caller, objects={"other": raftd.ReplicatedCounter})
    cluster[1]._other = cluster.object(1, "other")
    with pytest.raises(RuntimeError, match="only its own object"):
        cluster[1].call()


@pytest.mark.sample(1)
@pytest.mark.parametrize("end", ["node.close()", "os.kill(os.getpid(), signal.SIGKILL)"])
def test_a_forked_child_keeps_neither_directory_nor_sockets(program, tmp_path, peers, end):
    parent = program(f"""
        node.start()
        shared.set("a", 1)
        if not os.fork():
            print("forked", flush=True)
            sys.stdin.read()
            os._exit(0)
        {end}
    """)
    assert parent.stdout.readline() == "forked\n"
    parent.wait(60)
    assert stored(tmp_path, peers, admin_socket=tmp_path / "s", directory_timeout=0) == {"a": 1}


@pytest.mark.long
def test_a_forked_child_that_exits_leaves_the_node_alone(program, tmp_path, peers):
    parent = program("""
        with node:
            shared.set("a", 1)
            if not (child := os.fork()):
                with raftd.ObjectClient("s") as client:
                    client.connect(raftd.ReplicatedDict()).set("child", 2)
                try:
                    node.lock("never", timeout=3600).acquire()
                except raftd.AdminError as error:
                    assert "raftd.SharedNode" in error.hint
                try:
                    new("log").start()
                except RuntimeError as error:
                    sys.exit(7 if "forked from" in str(error) else 1)
            status = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
            assert status == 7, status
            with raftd.ObjectClient("s") as client:
                client.connect(raftd.ReplicatedDict()).set("b", 3)
    """)
    assert parent.wait(60) == 0
    assert stored(tmp_path, peers) == {"a": 1, "child": 2, "b": 3}


@pytest.mark.long
def test_a_child_of_a_fork_without_pythons_hooks_leaves_the_node_alone(program, tmp_path, peers):
    text = """
        with node:
            shared.set("a", 1)
            if not (child := os.fork()):
                signal.alarm(30)
                try:
                    shared.set("child", 1)
                except raftd.AdminError as error:
                    node.close()
                    os._exit(7 if "does not run" in str(error) and not node.is_leader else 1)
            status = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
            assert status == 7, status
            shared.set("b", 2)
    """
    parent = program(text, before="import os; os.register_at_fork = lambda **hooks: None")
    assert parent.wait(60) == 0
    assert stored(tmp_path, peers) == {"a": 1, "b": 2}


def test_a_node_is_closed_from_an_exit_handler_of_the_c_library(program, tmp_path, peers):
    """As under uWSGI, which ends Python there, after RocksDB has ended its threads."""
    process = program("""
        import ctypes
        libc = ctypes.CDLL(None)
        handler = ctypes.CFUNCTYPE(None)(node.close)
        libc["__cxa_atexit"](handler, None, None)
        node.start()
        shared.set("a", 1)
        libc.exit(0)
    """)
    assert process.wait(60) == 0
    assert stored(tmp_path, peers) == {"a": 1}


def test_a_second_node_on_one_directory_is_told_what_to_do(tmp_path, peers):
    with (
        raftd.BlockingNode(1, peers, data_dir=tmp_path / "data", **QUICK),
        pytest.raises(LockedError, match="another node of this process; close that one first"),
    ):
        stored(tmp_path, peers)


def test_threads_and_exit_handlers_use_the_node_after_the_main_thread(program, tmp_path, peers):
    process = program("""
        def late():
            threading.main_thread().join()
            shared.set("thread", 1)
            node.client.snapshot_create()
        atexit.register(shared.set, "atexit", 2)
        node.start()
        threading.Thread(target=late).start()
    """)
    assert process.wait(60) == 0
    assert not (tmp_path / "s").exists(), "it was closed in good order"
    assert stored(tmp_path, peers) == {"thread": 1, "atexit": 2}


def test_a_start_waits_for_the_old_process_of_a_reload(program, tmp_path, peers):
    old = program("""
        node.start()
        print("started", flush=True)
        sys.stdin.readline()
        shared.set("last", 1)
    """)
    assert old.stdout.readline() == "started\n"
    with pytest.raises(LockedError):
        stored(tmp_path, peers, directory_timeout=0.1)
    print(file=old.stdin, flush=True)
    assert stored(tmp_path, peers, directory_timeout=60) == {"last": 1}


def test_another_shared_node_takes_over_with_its_job(tmp_path_factory, peers):
    folder = tmp_path_factory.mktemp("s")
    counters = [raftd.ReplicatedCounter(10) for _ in range(2)]
    first, second = (
        raftd.SharedNode(1, peers, data_dir=folder, objects={"count": counter}, **QUICK)
        for counter in counters
    )
    with first, second:
        assert (first.is_host, second.is_host) == (True, False)
        assert [counter.add() for counter in counters] == [11, 12]
        term = next(iter(first.leadership()))
        second.kv.put("k", "v")
        first.close()
        assert term.ended.is_set()
        assert counters[0].add() == counters[1].value == 13
        assert next(iter(second.leadership())) > term
        wait_for("the second to lead", lambda: second.is_leader)


def test_the_typed_options_are_those_of_an_embedded_node():
    positional = {"node_id", "data_dir", "peers", "join", "state_machine", "admin_socket"}
    names = {option.name for option in OPTIONS if is_for_embedded_nodes(option.name)}
    assert set(raftd.NodeOptions.__annotations__) == names - positional
    with pytest.raises(TypeError, match="did you mean election_timeout"):
        raftd.Node(1, {1: "127.0.0.1:1"}, data_dir="unused", election_timout=1)


GEVENT = "from gevent import monkey; monkey.patch_all()\n"


@pytest.mark.long
def test_under_gevent_a_forked_child_does_not_run_the_node(program, tmp_path, peers):
    pytest.importorskip("gevent")
    text = """
        import asyncio
        def beat():
            if os.getpid() != parent:
                os._exit(1)
            return asyncio.get_running_loop().call_later(0, beat)
        parent = os.getpid()
        with node:
            shared.set("a", 1)
            node.wait_for(lambda _: beat())
            if not (child := os.fork()):
                for _ in range(50):
                    time.sleep(0.001)  # Other greenlets run meanwhile.
                sys.exit(7)
            assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 7
            shared.set("b", 2)
    """
    assert program(text, GEVENT).wait(60) == 0
    assert stored(tmp_path, peers) == {"a": 1, "b": 2}


@pytest.mark.sample(1)
@pytest.mark.parametrize("handler", ["handlers.BufferingHandler(999)", "FileHandler('log')"])
@pytest.mark.parametrize("first", ["", "import raftd.objects\n"], ids=["early", "late"])
def test_under_gevent_a_running_node_logs(program, handler, first):
    pytest.importorskip("gevent")
    text = f"""
        import logging.handlers
        handler, logged = logging.{handler}, threading.Event()
        handler.addFilter(lambda record: logged.set() or True)
        logging.basicConfig(level="INFO", handlers=[handler])
        with node:
            shared.set("a", 1)
            logged.wait()
    """
    assert program(text, first + GEVENT).wait(30) == 0
