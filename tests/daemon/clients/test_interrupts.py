"""An exception from a signal handler leaves no lock and no lease held, wherever it arrives."""

import asyncio
import gc
import signal
import socket
import subprocess
import sys
import threading
import time
from contextlib import ExitStack, contextmanager, suppress
from itertools import count
from traceback import walk_stack

import pytest

from raftwire import AdminError, AsyncClient, Client
from raftwire._locks._keeper import Keeper
from raftwire._transport._waits import new_rlock
from tests.harness.processes import DEADLINE, Cluster, environment, running_cluster, wait_for
from tests.harness.remote import client_files, secure

TTL = 3600

# At the start of an unused coroutine, or inside a callback of a weak reference, Python only warns.
pytestmark = pytest.mark.filterwarnings(
    "ignore::pytest.PytestUnraisableExceptionWarning", "ignore::RuntimeWarning"
)


@pytest.fixture(scope="module", autouse=True)
def no_garbage_for_later_tests():
    """An unused coroutine warns when it is collected, and other files do not ignore that."""
    yield
    gc.collect()


class Interrupt(BaseException):
    """Not KeyboardInterrupt, which would end the tests if one escaped."""


class Points:
    """Raises at one of the points at which Python runs signal handlers, within raftwire.

    These are the start of a function and the return from a C function.
    """

    def __init__(self, number, kind=Interrupt):
        self.left, self.kind, self.where = number, kind, None

    def is_within(self, frame):
        return "/raftwire/" in frame.f_code.co_filename

    def __call__(self, frame, event, _):
        code = frame.f_code
        if event not in ("call", "c_return") or not self.is_within(frame):
            return
        if event == "call" and code.co_name == "release" and frame.f_back.f_globals is globals():
            return  # This cannot be told from an interrupt before the call.
        self.left -= 1
        if self.left < 0:
            self.where = f"{event} in {code.co_qualname}, line {frame.f_lineno}"
            raise self.kind

    @contextmanager
    def armed(self):
        """Keep the exception, as an interactive session does: its traceback holds the frames."""
        try:
            sys.setprofile(self)
            yield
        except self.kind as error:
            self.error = error
        finally:
            sys.setprofile(None)


class InTask(Points):
    """Raises only in the task that has made it."""

    def __init__(self, number, kind=Interrupt):
        super().__init__(number, kind)
        self.task = asyncio.current_task()

    def __call__(self, frame, event, argument):
        if asyncio.current_task(self.task.get_loop()) is self.task:
            super().__call__(frame, event, argument)


def with_statement(lock):
    with lock:
        pass


def acquire_and_release(lock):
    if lock.acquire():
        lock.release()


def check_free(client, name, points):
    wait_for(f"the release after {points.where}", lambda: not client.kv.count(name + "/"))


sampled = pytest.mark.parametrize("every", [7, pytest.param(1, marks=pytest.mark.long)])


@pytest.mark.sample(1)
@sampled
@pytest.mark.parametrize("use", [with_statement, acquire_and_release])
def test_at_each_point_of_a_lock(client, use, every):
    lock = client.lock(f"{use.__name__}{every}", ttl=TTL, timeout=DEADLINE)
    use(lock)
    for number in count(0, every):
        with (points := Points(number)).armed():
            use(lock)
        check_free(client, lock.name, points)
        assert not lock.locked(), points.where
        if points.where is None:
            break
    assert number > 200
    use(lock)


@pytest.mark.parametrize("kind", ["lock", "lease"])
def test_at_the_very_start_of_exit(client, kind):
    def at_exit(frame, event, _):
        if event == "call" and frame.f_code.co_name == "__exit__":
            raise Interrupt

    def use():
        with held:
            if kind == "lease":
                client.kv.put("start/key", "", lease=held)
            sys.setprofile(at_exit)

    held = client.lock("start", ttl=TTL) if kind == "lock" else client.lease(TTL)
    with pytest.raises(Interrupt):
        use()
    check_free(client, "start", Points(0))
    with held:
        assert held.remaining


@pytest.mark.parametrize("kind", ["lock", "lease"])
def test_while_the_renewing_thread_starts(client, kind):
    """Inside `threading`, an interrupt can become another error, or block the new thread."""

    class InStart(Points):
        def is_within(self, frame):
            return any(each.f_code is Keeper.start.__code__ for each, _ in walk_stack(frame))

    held = client.lock("thread", ttl=TTL) if kind == "lock" else client.lease(TTL)
    before = set(threading.enumerate())
    for number in count():
        with (points := InStart(number)).armed():
            with_statement(held)
        check_free(client, "thread", points)
        wait_for(f"no thread after {points.where}", lambda: set(threading.enumerate()) <= before)
        if points.where is None:
            break
    assert number > 5


@sampled
def test_at_each_point_of_giving_up(client, every):
    name = f"busy{every}"
    lock = client.lock(name, ttl=TTL)
    with client.lock(name, ttl=TTL):
        for number in count(0, every):
            with (points := Points(number)).armed():
                assert not lock.acquire(blocking=False)
            wait_for(f"after {points.where}", lambda: client.kv.count(name + "/") == 1)
            if points.where is None:
                break
    with_statement(lock)


@sampled
def test_at_each_point_of_a_lease(client, every):
    lease = client.lease(TTL)
    for number in count(0, every):
        with (points := Points(number)).armed(), lease:
            sys.setprofile(None)
            client.kv.put("leased/key", "", lease=lease)
            sys.setprofile(points)
        check_free(client, "leased", points)
        assert not lease.remaining, points.where
        if points.where is None:
            break


@sampled
@pytest.mark.parametrize("kind", ["lock", "lease"])
def test_at_each_point_in_a_task(client, single, kind, every):
    name = f"task-{kind}{every}"

    class Soft(Exception):
        """As Celery's SoftTimeLimitExceeded."""

    async def main():
        async with AsyncClient(single, timeout=DEADLINE) as other:
            held = other.lock(name, ttl=TTL) if kind == "lock" else other.lease(TTL)
            for number in count(0, every):
                with (points := InTask(number, Soft)).armed():
                    async with held:
                        if kind == "lease":
                            sys.setprofile(None)
                            client.kv.put(f"{name}/key", "", lease=held)
                            sys.setprofile(points)
                await asyncio.to_thread(check_free, client, name, points)
                assert not held.remaining, points.where
                if points.where is None:
                    break
            assert number > 50

    asyncio.run(main())


@pytest.mark.sample(1)
@pytest.mark.parametrize("greets", [False, True])
def test_a_shared_connection_serves_the_next_call(client, single, greets):
    client.kv.get("k")
    options = {"cluster_id": client.last.cluster_id} if greets else {}

    class InTransport(InTask):
        def is_within(self, frame):
            return frame.f_code.co_filename.endswith(("/_link.py", "/_channel.py"))

    async def main():
        for number in count():
            async with AsyncClient(single, timeout=TTL, **options) as other:
                with (points := InTransport(number)).armed():
                    await other.kv.grant(1)
                await asyncio.wait_for(other.kv.grant(1), DEADLINE)
            if points.where is None:
                break
        assert number > 30

    asyncio.run(main())


def test_a_shared_connection_keeps_its_timer(short_dir):
    class InTimer(InTask):
        def is_within(self, frame):
            return frame.f_code.co_name in ("_wake_at", "call_later")

    async def ask(other):
        with pytest.raises(AdminError):
            await other.kv.get("k", timeout=0.01)

    async def main(endpoint):
        for number in count():
            async with AsyncClient(endpoint) as other:
                with (points := InTimer(number)).armed():
                    await ask(other)
                await asyncio.wait_for(ask(other), DEADLINE)
            if points.where is None or "call_later" in points.where:
                break
        assert number > 1

    with socket.socket(socket.AF_UNIX) as silent:
        silent.bind(str(short_dir / "silent"))
        silent.listen()
        asyncio.run(main(silent.getsockname()))


@pytest.mark.parametrize("kind", [TimeoutError, InterruptedError])
def test_a_handler_may_raise_what_a_socket_does(client, kind):
    """The usual handler of an alarm raises TimeoutError."""
    name, main = kind.__name__, threading.get_ident()
    raised, ended = [], threading.Event()

    def handler(_, frame):
        if frame.f_code.co_name == "read" and frame.f_locals["seconds"] > 0.5 and not raised:
            raised.append(kind("timed out"))
            raise raised[0]

    def signal_until_raised():
        while not (raised or ended.wait(0.01)):
            signal.pthread_kill(main, signal.SIGUSR1)

    before = signal.signal(signal.SIGUSR1, handler)
    with client.lock(name, ttl=TTL):
        waiter = client.lock(name, ttl=TTL, timeout=DEADLINE)
        (signalling := threading.Thread(target=signal_until_raised)).start()
        try:
            with pytest.raises(kind, match="timed out"):
                waiter.acquire()
        finally:
            ended.set()
            signalling.join()
            signal.signal(signal.SIGUSR1, before)
    check_free(client, name, Points(0))


GEVENT_PREAMBLE = """
from gevent import monkey; monkey.patch_all()
import gevent, os, signal, sys, time
from itertools import islice
early_hooks = []  # In a forked child, these run before the hook of raftwire.
os.register_at_fork(after_in_child=lambda: [hook() for hook in early_hooks])
import raftwire
DEADLINE = float(sys.argv[2])
client = raftwire.Client(sys.argv[1], timeout=DEADLINE)
"""


def under_gevent(script, endpoint, *arguments):
    """Run a script after the preamble, and return its output."""
    pytest.importorskip("gevent")
    command = [sys.executable, "-c", GEVENT_PREAMBLE + script, endpoint, str(DEADLINE), *arguments]
    ended = subprocess.run(command, check=False, env=environment(), capture_output=True, text=True)
    assert (ended.returncode, ended.stderr) == (0, "")
    return ended.stdout


GEVENT_TIMEOUT = """
waiter = client.lock("gevent")
for error in (TimeoutError, TimeoutError("too slow")):
    try:
        with gevent.Timeout(0.3, error):
            waiter.acquire(timeout=10)
        sys.exit("the wait went on")
    except TimeoutError:
        pass
"""


@pytest.mark.long
def test_a_timeout_of_gevent_may_raise_what_a_socket_does(client, single):
    with client.lock("gevent", ttl=TTL):
        assert under_gevent(GEVENT_TIMEOUT, single) == ""


def test_the_timeout_of_a_wrapped_socket_is_no_interrupt(single, monkeypatch):
    class Traced(socket.socket):
        def recv(self, size):
            return super().recv(size)

    monkeypatch.setattr(socket, "socket", Traced)
    with Client(single) as other, pytest.raises(AdminError, match="TIMEOUT"):
        next(other.kv.watch("unchanged", timeout=0.1))


def test_an_exit_method_that_a_debugger_drops_ends_nothing(client):
    lock = client.lock("inspected", ttl=TTL)
    shown = lock.__exit__
    with ExitStack() as stack:
        stack.enter_context(lock)
        del shown
        assert lock.locked()
        assert client.holder("inspected")
    assert not client.holder("inspected")


@pytest.mark.timeout(60, method="thread")  # The other method needs the timer.
def test_a_real_signal_leaves_no_mutex_locked():
    """On Python 3.14, some leave a plain RLock locked."""

    def handler(*_):
        if sys._getframe(1).f_code.co_name not in ("use", "__enter__"):
            signal.setitimer(signal.ITIMER_REAL, 1e-4)
        else:
            raise Interrupt

    def use():
        signal.setitimer(signal.ITIMER_REAL, 1e-4)
        while True:
            with mutex, mutex:
                pass

    mutex, before = new_rlock(), signal.signal(signal.SIGALRM, handler)
    try:
        for _ in range(300):
            with pytest.raises(Interrupt):
                use()
            with pytest.raises(RuntimeError, match="un-acquired"):
                mutex.release()
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, before)


@pytest.mark.parametrize("rounds", [100, pytest.param(5000, marks=pytest.mark.long)])
@pytest.mark.timeout(900, method="thread")  # The other method needs the timer.
def test_a_burst_of_real_signals_at_worst_lets_the_lease_expire(client, rounds, rng):
    lock, left = client.lock(f"signals{rounds}", ttl=1), 0

    def handler(*_):
        nonlocal left
        if left and "/raftwire/" in sys._getframe(1).f_code.co_filename:
            left -= 1
            raise Interrupt

    before = signal.signal(signal.SIGALRM, handler)
    try:
        for _ in range(rounds):
            began = time.monotonic()
            with suppress(Exception):  # A lease of a second may be lost on a busy machine.
                with_statement(lock)
            usual = time.monotonic() - began
            left = 3 if rng.random() < 0.02 else 1
            signal.setitimer(signal.ITIMER_REAL, rng.uniform(1e-6, min(usual, 0.01)), 5e-5)
            with suppress(Interrupt, Exception):
                with_statement(lock)
            left = 0
            signal.setitimer(signal.ITIMER_REAL, 0)
            assert not lock.locked()
            check_free(client, lock.name, Points(0))
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, before)


SUSPENDED_AT_EXIT = """
import sys, raftwire
client = raftwire.Client(sys.argv[1], **dict(each.split("=") for each in sys.argv[2:]))
def job():
    with client.lock("suspended", ttl=3600):
        yield
suspended = job()
next(suspended)
client._drop_all_idle()  # As when the lock's thread has taken the only connection.
"""


def test_a_generator_that_is_suspended_at_the_exit_releases_its_lock(client, single):
    command = [sys.executable, "-c", SUSPENDED_AT_EXIT, single]
    ended = subprocess.run(
        command, check=False, env=environment(), capture_output=True, timeout=DEADLINE
    )
    assert (ended.returncode, ended.stderr) == (0, b"")
    assert client.holder("suspended") is None


@pytest.mark.long
def test_a_lock_is_released_at_the_exit_over_tls_and_with_a_host_name():
    with Cluster(1) as cluster:
        folder, ports = secure(cluster, hosts="127.0.0.1,localhost")
        cluster.start()
        files = [f"{name}={path}" for name, path in client_files(folder).items()]
        for host in ("127.0.0.1", "localhost"):
            url = f"https://{host}:{ports[1]}"
            command = [sys.executable, "-c", SUSPENDED_AT_EXIT, url, *files]
            ended = subprocess.run(
                command, check=False, env=environment(), capture_output=True, timeout=DEADLINE
            )
            assert (ended.returncode, ended.stderr) == (0, b"")
            with cluster.client(timeout=DEADLINE) as client:
                assert client.holder("suspended") is None


GEVENT_FORK = """
lock = client.lock("forked", ttl=2, on_lost=lambda: print("lost", flush=True))
lock.acquire()
if os.fork():
    os._exit(0)
with raftwire.Client(sys.argv[1]).lock("forked", timeout=DEADLINE):
    print("free", flush=True)
"""


@pytest.mark.long
def test_under_gevent_a_forked_child_does_not_renew_the_lock_of_its_parent(single):
    assert under_gevent(GEVENT_FORK, single) == "free\n"


GEVENT_WATCH = """
watch = client.kv.watch("watched", timeout=DEADLINE)
seen = []
reader = gevent.spawn(lambda: [seen.append(event.kv.value) for event in islice(watch, 2)])
client.kv.put("watched", "first")
while not seen:
    time.sleep(0.001)
if not os.fork():
    client.kv.put("watched", "second")
    reader.join()
    os._exit(0)
monkey.get_original("os", "waitpid")(-1, 0)  # The parent's reader cannot run meanwhile.
client.kv.put("watched", "third")
reader.join()
print(*map(bytes.decode, seen))
"""


@pytest.mark.long
def test_under_gevent_a_forked_child_takes_no_change_from_the_watch_of_its_parent(single):
    assert under_gevent(GEVENT_WATCH, single) == "first second\n"


GEVENT_WAITER = """
def job():
    try:
        with client.lock("awaited", ttl=3600):
            return "holds"
    except raftwire.AdminError as error:
        return error.code.name
holder = client.lock("awaited", ttl=3600)
holder.acquire()
waiter = gevent.spawn(job)
while len(client.contenders("awaited")) < 2:
    time.sleep(0.001)
if not os.fork():
    client.kv.delete(holder.fence.key)
    print("child", waiter.get(), flush=True)
    os._exit(0)
monkey.get_original("os", "waitpid")(-1, 0)  # The parent's waiter cannot run meanwhile.
print("claims", len(client.contenders("awaited")), "parent", waiter.get())
"""


@pytest.mark.long
def test_under_gevent_a_forked_child_does_not_get_the_lock_that_its_parent_waits_for(single):
    assert under_gevent(GEVENT_WAITER, single) == "child CANCELLED\nclaims 1 parent holds\n"


GEVENT_HOOK = """
def hook():  # It yields, as one does that starts a thread.
    client.kv.put("hooked", "second")
    while not reader.dead and len(seen) < 2:
        time.sleep(0.001)
early_hooks.append(hook)
watch = client.kv.watch("hooked", timeout=DEADLINE)
seen = []
reader = gevent.spawn(lambda: [seen.append(event.kv.value) for event in islice(watch, 2)])
client.kv.put("hooked", "first")
while not seen:
    time.sleep(0.001)
if not os.fork():
    os._exit(0)
monkey.get_original("os", "waitpid")(-1, 0)  # The parent's reader cannot run meanwhile.
client.kv.put("hooked", "third")
reader.join()
print(*map(bytes.decode, seen))
"""


@pytest.mark.long
def test_under_gevent_an_earlier_fork_hook_lets_no_child_take_a_change_of_its_parent(single):
    assert under_gevent(GEVENT_HOOK, single) == "first second\n"


GEVENT_WRITE = """
def hook():
    os.kill(node, signal.SIGCONT)
    monkey.get_original("select", "select")([], [sock], [])
    gevent.idle()  # The writer runs once.
early_hooks.append(hook)
node = int(sys.argv[3])
value = os.urandom(600_000)  # More than the socket's buffer.
client.kv.put("large", "")
sock = client._idle[sys.argv[1]][0]._sock.fileno()
os.kill(node, signal.SIGSTOP)
writer = gevent.spawn(client.kv.put, "large", value)
gevent.sleep(0)
if not os.fork():
    os._exit(0)
monkey.get_original("os", "waitpid")(-1, 0)  # The parent's writer cannot run meanwhile.
writer.get()
print(client.kv.get("large").value == value, client.kv.get("large").version)
"""


@pytest.mark.long
def test_under_gevent_a_forked_child_adds_no_bytes_to_a_request_of_its_parent():
    with running_cluster(1) as cluster:
        node = cluster[1]
        assert under_gevent(GEVENT_WRITE, node.socket, str(node.pid)) == "True 2\n"


GEVENT_QUEUED = """
lock = client.lock("queued", ttl=3600)
def job():
    try:
        with lock:
            return "holds"
    except raftwire.AdminError as error:
        return error.code.name
lock.acquire()
waiter = gevent.spawn(job)
gevent.sleep(0)
if not os.fork():
    print("child", lock.acquire(blocking=False), waiter.get(), flush=True)
    os._exit(0)
os.wait()
lock.release()
print("parent", waiter.get())
"""


@pytest.mark.long
def test_under_gevent_a_wait_behind_another_greenlet_is_cancelled_in_a_forked_child(single):
    assert under_gevent(GEVENT_QUEUED, single) == "child False CANCELLED\nparent holds\n"


FORK_IN_GRANT = """
import os, sys, raftwire
client = raftwire.Client(sys.argv[1], timeout=60)
lease = client.lease(60)

def fork_first(*arguments):
    del client._perform
    if not os.fork():
        lease.grant().revoke()
        os._exit(0)
    assert os.wait()[1] == 0
    return client._perform(*arguments)

client._perform = fork_first
lease.grant().revoke()
"""


def test_a_forked_child_can_use_a_lease_that_its_parent_is_granting(single):
    subprocess.run([sys.executable, "-c", FORK_IN_GRANT, single], check=True, timeout=DEADLINE)


SIGNAL_IN_THREAD = """
import signal, sys, threading, time, raftwire

def interrupt(main=threading.get_ident()):
    waits = 0
    while waits < 20:
        waits = (waits + 1) * (sys._current_frames()[main].f_code.co_name == "read")
        time.sleep(0.005)
    signal.pthread_kill(threading.get_ident(), signal.SIGUSR1)

signal.signal(signal.SIGUSR1, lambda *_: sys.exit())
changes = raftwire.Client(sys.argv[1], timeout=60).kv.watch("idle")
threading.Thread(target=interrupt).start()
sys.exit(next(changes))
"""


def test_a_signal_that_interrupts_no_system_call_ends_an_idle_watch(single):
    subprocess.run([sys.executable, "-c", SIGNAL_IN_THREAD, single], check=True, timeout=DEADLINE)


ALARM_AT_TIMEOUT = """
import signal, sys, time, raftwire

def alarm(_, frame):
    if frame.f_code.co_name == "read":
        time.sleep(frame.f_locals["seconds"])
        raise TimeoutError("timed out")
    signal.setitimer(signal.ITIMER_REAL, 0.1)

changes = raftwire.Client(sys.argv[1], timeout=60).kv.watch("idle")
signal.signal(signal.SIGALRM, alarm)
try:
    signal.setitimer(signal.ITIMER_REAL, 0.1)
    sys.exit(next(changes))
except TimeoutError:
    pass
"""


def test_an_alarm_may_coincide_with_the_timeout_of_the_socket(single):
    subprocess.run([sys.executable, "-c", ALARM_AT_TIMEOUT, single], check=True, timeout=DEADLINE)


ALARM_IN_WRAPPER = """
import functools, signal, socket, sys, raftwire

def alarm(*_):
    raise TimeoutError("timed out")

def recv(sock, size, wrapped=socket.socket.recv):
    try:
        return wrapped(sock, size)
    except TimeoutError:
        signal.raise_signal(signal.SIGALRM)

class Alarm:
    __call__ = alarm

client = raftwire.Client(sys.argv[1], timeout=60)
socket.socket.recv, raftwire._transport._connection.BLOCK_MAX_S = recv, 0.01
for handler in (alarm, functools.partial(alarm), Alarm(), Alarm().__call__):
    signal.signal(signal.SIGALRM, handler)
    try:
        sys.exit(next(client.kv.watch("idle")))
    except TimeoutError:
        pass
"""


def test_an_alarm_may_coincide_with_the_timeout_of_a_wrapped_socket(single):
    subprocess.run([sys.executable, "-c", ALARM_IN_WRAPPER, single], check=True, timeout=DEADLINE)


SHARED_DECORATOR = """
import functools, signal, socket, sys, raftwire

def traced(function):
    return functools.wraps(function)(lambda *args: function(*args))

client = raftwire.Client(sys.argv[1], timeout=60)
signal.signal(signal.SIGTERM, traced(lambda *_: None))
socket.socket.recv = traced(socket.socket.recv)
raftwire._transport._connection.BLOCK_MAX_S = 0.01
try:
    sys.exit(next(client.kv.watch("idle", timeout=0.1)))
except raftwire.AdminError:
    pass
"""


def test_a_socket_and_a_signal_handler_may_share_a_decorator(single):
    subprocess.run([sys.executable, "-c", SHARED_DECORATOR, single], check=True, timeout=DEADLINE)
