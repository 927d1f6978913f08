"""A signal handler that raises or closes the node leaves no embedded node blocked."""

import subprocess
import sys

import pytest

from raftctl.ports import free_port
from tests.harness.processes import environment

PRELUDE = """
import faulthandler, itertools, sys, threading, raftd
faulthandler.dump_traceback_later(50, exit=True)

class Interrupt(BaseException):
    pass

def interrupt():
    raise Interrupt

def handled_at(number, call, handler=interrupt):
    # Runs the handler at one of the points where Python would; returns whether it was reached.
    def profile(frame, event, _):
        nonlocal number
        if event in ("call", "c_return") and (number := number - 1) == -1:
            handler()
    faulthandler.dump_traceback_later(50, exit=True)
    try:
        sys.setprofile(profile)
        call()
    except Interrupt:
        pass
    finally:
        sys.setprofile(None)
    return number < 0

options = {"data_dir": "data", "fsync": "unsafe-never"}
node = raftd.BlockingNode(1, {1: sys.argv[1]}, **options)
"""

CALL = """
def connect():
    node._node._connect().close()

with node:
    node.ready()
    for call in (lambda: node.propose(b"x"), connect):
        for number in itertools.count():
            if not handled_at(number, call):
                break
            node.propose(b"after")
            node.client.close()
            node.kv.put("k", "v")
        assert number > 10
"""

START_AND_CLOSE = """
with node:
    pass
for call in (node.start, node.close):
    for number in itertools.count():
        if call == node.close:
            node.start()
        is_reached = handled_at(number, call)
        node.close()
        with node:
            pass
        if not is_reached:
            break
    assert number > 10
"""

CLOSING_HANDLER = """
def ask():
    try:
        node.wait_for(lambda _: True)
    except raftd.AdminError as error:
        assert error.code == "SHUTTING_DOWN", error

for number in itertools.count():
    with node:
        if not handled_at(number, ask, node.close):
            break
assert number > 10
"""

CLOSING_IN_A_READ = """
class Counter(raftd.Replicated):
    def __init__(self):
        self.value = 0

    @raftd.replicated
    def add(self):
        self.value += 1

    @raftd.readonly
    def read(self):
        during_read()

def during_read():
    other = threading.Thread(target=lambda: node._node._access.submit(counter.add.aio()))
    other.start()
    other.join()
    node.close()

counter = Counter()
node = raftd.BlockingNode(1, {1: sys.argv[1]}, objects={"counter": counter}, **options)
with node:
    counter.add()
    counter.read()
with node:
    node.ready()
    assert counter.value >= 1
"""

SHARED_TERMS = """
import signal

class Stop(Exception):
    pass

def stop(_, frame):
    while frame and frame.f_code.co_name != "blocking_terms":
        frame = frame.f_back
    if frame:
        signal.setitimer(signal.ITIMER_REAL, 0)
        raise Stop

signal.signal(signal.SIGALRM, stop)
with raftd.SharedNode(1, {1: sys.argv[1]}, **options) as shared:
    try:
        for term in shared.leadership():
            signal.setitimer(signal.ITIMER_REAL, 0.01, 0.01)
    except Stop:
        pass
"""

SHARED_START_AND_CLOSE = """
import time

with raftd.SharedNode(1, {1: sys.argv[1]}, **options) as shared:
    pass
for call in (shared.start, shared.close):
    for number in itertools.count():
        if call == shared.close:
            shared.start()
        was_reached = handled_at(number, call)
        with shared:
            assert shared._standby.is_alive(), (call, number)
            while not shared.is_host:
                time.sleep(0.01)
        if not was_reached:
            break
    assert number > 10
"""

SHARED = """
node = raftd.SharedNode(1, {1: sys.argv[1]}, **options)
"""

CLOSING_IN_CLOSE = """
for number in itertools.count():
    node.start()
    if not handled_at(number, node.close, node.close):
        break
assert number > 10
"""

CLOSING_IN_SHARED_START = """
def start():
    try:
        node.start()
    except raftd.AdminError as error:
        assert error.code == "SHUTTING_DOWN", error

with node:
    pass
for number in itertools.count():
    if not handled_at(number, start, node.close):
        break
    # It is closed, unless the handler ran before the start had begun.
    assert node.is_host == (node._node._thread is not None) != node._stopping.ended, number
    node.close()
assert number > 10
"""

CLOSING_IN_THE_NODE = """
def close(_):
    try:
        node.close()
    except RuntimeError:
        return True

with node:
    node._node.wait_for(close)
    assert next(iter(node.leadership()))
"""

FAILED_START = """
import socket, time
from concurrent.futures import ThreadPoolExecutor

with ThreadPoolExecutor() as threads:
    # It may reach the node that fails, whose socket listens before its port is bound.
    writing = threads.submit(node.kv.put, "k", "v", timeout=30, idempotency_key="once")
    while not node.client._waits.wakers:
        time.sleep(0.01)
    with socket.create_server(("127.0.0.1", int(sys.argv[1].split(":")[1]))):
        try:
            node.start()
        except OSError:
            pass
    assert not node.is_host
    with node:
        writing.result()
"""

PAUSED_START = """
paused, resumed = threading.Event(), threading.Event()
node._warn_of_older_code = lambda: (paused.set(), resumed.wait())
"""

FORK_IN_START = """
import os, signal

threading.Thread(target=node.start).start()
paused.wait()
if not (child := os.fork()):
    signal.alarm(20)
    was_host = node.is_host
    node.close()
    os._exit(was_host)
resumed.set()
assert os.waitpid(child, 0)[1] == 0
"""

CANCELLED_START = """
import asyncio

async def main():
    entering = asyncio.create_task(node.__aenter__())
    await asyncio.to_thread(paused.wait)
    while entering.cancel():  # Again and again, as anyio does.
        await asyncio.sleep(0)
    resumed.set()

asyncio.run(main())
assert not node.is_host
"""

CLOSING_IN_THE_STANDBY = """
import logging, os, socket
from raftd.storage.data_dir import DirectoryLock

refused = threading.Event()

class Closing(logging.Handler):
    def emit(self, record):
        try:
            node.close()
        except RuntimeError:
            refused.set()

logging.getLogger("raftd").addHandler(Closing(logging.ERROR))
node._directory.mkdir()
other_host = DirectoryLock(node._directory)
with node, socket.create_server(("127.0.0.1", int(sys.argv[1].split(":")[1]))):
    other_host.release()
    if not refused.wait(20):
        os._exit(1)
"""

ENTERED_AGAIN = """
import asyncio
from concurrent.futures import ThreadPoolExecutor

class LateSecond(ThreadPoolExecutor):
    jobs, resumed = [], threading.Event()

    def submit(self, job):
        is_late = len(self.jobs) == 1
        self.jobs.append(super().submit(lambda: (is_late and self.resumed.wait(), job())))
        return self.jobs[-1]

async def main():
    asyncio.get_running_loop().set_default_executor(threads := LateSecond())
    entering = asyncio.create_task(node.__aenter__())
    await asyncio.sleep(0)
    while entering.cancel():
        await asyncio.sleep(0)
    async with node:
        threads.resumed.set()
        threads.jobs[1].result()
        assert node.is_host
    assert not node.is_host

asyncio.run(main())
"""

OWN_VALUE_AFTER_A_FAILED_START = """
import socket

class Shop(raftd.Replicated):
    def __init__(self):
        self._label = "mine"

    @raftd.replicated
    def rename(self, label):
        self._label = label

shop = Shop()
node = raftd.SharedNode(1, {1: sys.argv[1]}, objects={"shop": shop}, call_timeout=1, **options)
assert shop._label == "mine"
with socket.create_server(("127.0.0.1", int(sys.argv[1].split(":")[1]))):
    try:
        node.start()
    except OSError:
        pass
assert not node.is_host
assert shop._label == "mine"
"""

READS = """
import signal

def handler(_, frame):
    if "/raftd/" in frame.f_code.co_filename:
        raise Interrupt
    signal.setitimer(signal.ITIMER_REAL, 1e-4)

def read():
    signal.setitimer(signal.ITIMER_REAL, 1e-4)
    while True:
        values.get("a")

signal.signal(signal.SIGALRM, handler)
values = raftd.ReplicatedDict()
with raftd.BlockingNode(1, {1: sys.argv[1]}, objects={"values": values}, **options):
    for number in range(300):
        values["a"] = number
        try:
            read()
        except Interrupt:
            pass
"""


def run(program, directory):
    """In a process of its own, because a node that is blocked cannot be closed."""
    command = [sys.executable, "-c", PRELUDE + program, f"127.0.0.1:{free_port()}"]
    ran = subprocess.run(
        command, cwd=directory, env=environment(), capture_output=True, text=True, check=False
    )
    assert ran.returncode == 0, ran.stderr
    assert "Exception in callback" not in ran.stderr


@pytest.mark.long
def test_at_each_point_of_a_call(short_dir):
    run(CALL, short_dir)


@pytest.mark.long
@pytest.mark.timeout(900)
def test_at_each_point_of_starting_and_closing(short_dir):
    run(START_AND_CLOSE, short_dir)


@pytest.mark.long
@pytest.mark.timeout(900)
def test_at_each_point_of_starting_and_closing_a_shared_node(short_dir):
    run(SHARED_START_AND_CLOSE, short_dir)


@pytest.mark.long
def test_a_handler_may_close_the_node_within_a_read(short_dir):
    run(CLOSING_IN_A_READ, short_dir)


@pytest.mark.long
@pytest.mark.timeout(900)
def test_a_handler_may_close_the_node_at_each_point_of_a_call(short_dir):
    run(CLOSING_HANDLER, short_dir)


@pytest.mark.long
def test_the_terms_of_a_shared_node_pass_on_a_handlers_exception(short_dir):
    run(SHARED_TERMS, short_dir)


@pytest.mark.long
def test_real_signals_in_reads_of_an_object(short_dir):
    """On Python 3.14 they can leave a plain RLock locked."""
    run(READS, short_dir)


@pytest.mark.long
@pytest.mark.timeout(900)
@pytest.mark.parametrize("kind", ["", SHARED], ids=["blocking", "shared"])
def test_a_handler_may_close_the_node_at_each_point_of_closing(short_dir, kind):
    run(kind + CLOSING_IN_CLOSE, short_dir)


@pytest.mark.long
@pytest.mark.timeout(900)
def test_a_handler_may_close_a_shared_node_at_each_point_of_starting(short_dir):
    run(SHARED + CLOSING_IN_SHARED_START, short_dir)


def test_a_refused_close_leaves_a_shared_node_running(short_dir):
    run(SHARED + CLOSING_IN_THE_NODE, short_dir)


@pytest.mark.long
def test_a_failed_start_of_a_shared_node_cancels_no_calls(short_dir):
    run(SHARED + FAILED_START, short_dir)


@pytest.mark.long
def test_a_child_forked_during_the_start_does_not_have_the_shared_node(short_dir):
    run(SHARED + PAUSED_START + FORK_IN_START, short_dir)


@pytest.mark.long
def test_a_cancelled_async_with_leaves_no_shared_node_running(short_dir):
    run(SHARED + PAUSED_START + CANCELLED_START, short_dir)


def test_the_standby_thread_does_not_wait_for_its_own_end(short_dir):
    run(SHARED + CLOSING_IN_THE_STANDBY, short_dir)


def test_a_cancelled_async_with_does_not_close_the_node_of_the_next(short_dir):
    run(SHARED + ENTERED_AGAIN, short_dir)


@pytest.mark.long
def test_objects_expect_no_node_after_a_failed_start(short_dir):
    run(OWN_VALUE_AFTER_A_FAILED_START, short_dir)


@pytest.mark.long
def test_a_cancelled_async_with_does_not_close_the_node_of_a_later_start(short_dir):
    run(SHARED + ENTERED_AGAIN.replace("async with node", "with node"), short_dir)


SIGNAL_IN_THREAD = """
import signal, time

def signal_in_wait(main=threading.get_ident()):
    waits = 0
    while waits < 20:
        waits = (waits + 1) * (sys._current_frames()[main].f_code.co_name == "wait")
        time.sleep(0.005)
    signal.pthread_kill(threading.get_ident(), signal.SIGUSR1)

signal.signal(signal.SIGUSR1, lambda *_: sys.exit())
threading.Thread(target=signal_in_wait, daemon=True).start()
"""


def test_a_signal_that_interrupts_no_system_call_ends_the_wait_for_a_term(short_dir):
    leading = "node.start(); next(terms := node.leadership())"
    run(leading + SIGNAL_IN_THREAD + "sys.exit(next(terms))", short_dir)


@pytest.mark.long
def test_a_signal_that_interrupts_no_system_call_ends_the_wait_for_a_member(short_dir):
    joining = f"2, join='127.0.0.1:{free_port()}', listen=sys.argv[1], **options"
    run(f"{SIGNAL_IN_THREAD}raftd.BlockingNode({joining}).start(); sys.exit(1)", short_dir)


WARNING_READ = """
import logging.handlers
logging.root.addHandler(logging.handlers.BufferingHandler(1))

class Noisy(raftd.Replicated):
    @raftd.readonly
    def read(self, number):
        record = logging.makeLogRecord({"levelno": logging.WARNING})
        return handled_at(number, lambda: logging.getLogger("raftd").handle(record))

noisy = Noisy()
with raftd.BlockingNode(1, {1: sys.argv[1]}, objects={"noisy": noisy}, **options):
    for number in itertools.count():
        if not noisy.read(number):
            break
        noisy.read.blocking(-1)
assert number > 10
"""


@pytest.mark.long
def test_the_node_can_log_after_the_warning_of_a_read_was_interrupted(short_dir):
    run(WARNING_READ, short_dir)
