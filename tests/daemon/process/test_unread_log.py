"""A log that nobody reads stops no node: its lines are dropped and counted."""

import contextlib
import os
import signal
import socket
import subprocess
import sys

import pytest

from raftctl.ports import free_port
from raftd.process.systemd import Notifier
from tests.harness.host import StalledPipe
from tests.harness.processes import DEADLINE, Cluster, environment, wait_for


@pytest.mark.sample(1)
@pytest.mark.parametrize("log", ["stderr", "file"])
def test_a_daemon_serves_counts_and_stops(log):
    with Cluster(1) as cluster, contextlib.closing(StalledPipe(cluster.folder / "pipe")) as pipe:
        node = cluster[1]
        # Filling the usual backlog takes 10,000 requests, too many for a busy machine.
        node.customize("from raftd.telemetry import backlog\nbacklog.BYTES_MAX = 32 * 1024\n")
        if log == "stderr":
            node.prefix = pipe.as_stderr()
        else:
            node.arguments += ["--log-file", str(pipe.path)]
        cluster.start()
        with node.client(DEADLINE) as client:

            def dropped():
                node.signal(signal.SIGUSR1)  # Its handler writes to standard error.
                client.reload()
                for _ in range(300):
                    client.loglevel("info")
                return client.status().counters["log_lines_dropped"] > 0

            wait_for("lines to be dropped", dropped)
            client.kv.put("still", "serving")
            assert "raftd_log_lines_dropped_total 0" not in client.metrics()
        assert pipe.is_full()
        said = []

        def reported():
            said.append(pipe.read())
            return "log lines dropped" in "".join(said)

        wait_for("the report of the loss", reported)
        assert '"event": "serving"' in "".join(said)
        pipe.is_full()
        assert node.terminate() == 0


PROGRAM = """
import logging, sys, raftd
logging.basicConfig(level=logging.INFO)
with raftd.BlockingNode(1, {1: sys.argv[1]}, data_dir=sys.argv[2]) as node:
    node.kv.put("key", "value")
    print(node.kv.get("key").value.decode())
"""


@pytest.mark.long
def test_an_embedded_node_serves_and_its_program_ends(tmp_path):
    with contextlib.closing(StalledPipe(tmp_path / "pipe")) as pipe:
        command = [sys.executable, "-c", PROGRAM, f"127.0.0.1:{free_port()}", tmp_path / "data"]
        printed = subprocess.check_output(
            [*pipe.as_stderr(), *command], env=environment(), timeout=2 * DEADLINE
        )
    assert printed == b"value\n"


def test_ready_is_repeated_if_the_service_manager_did_not_take_it(tmp_path):
    notifier = Notifier({"NOTIFY_SOCKET": str(tmp_path / "notify")})
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(tmp_path / "notify"))
        manager.setblocking(False)
        for _ in range(2000):  # More than its queue holds.
            notifier.alive()
        notifier.ready()
        with contextlib.suppress(BlockingIOError):
            while True:
                assert manager.recv(100) == b"WATCHDOG=1"
        notifier.alive()
        notifier.alive()
        assert [manager.recv(100), manager.recv(100)] == [b"READY=1\nWATCHDOG=1", b"WATCHDOG=1"]


@pytest.mark.sample(1)
@pytest.mark.parametrize("end", [signal.SIGTERM, signal.SIGABRT])
def test_a_shared_socket_keeps_its_mode_and_gets_the_stacks(short_dir, end):
    ours, shared = socket.socketpair()
    command = [sys.executable, "-m", "raftd", "--id=1", f"--peers=1=127.0.0.1:{free_port()}"]
    command += [f"--data-dir={short_dir}/data", f"--admin-socket={short_dir}/1.sock"]
    ours.settimeout(DEADLINE)
    with ours, shared, ours.makefile() as lines:
        process = subprocess.Popen(command, env=environment(), stderr=shared, cwd=short_dir)
        try:
            assert any('"serving"' in line for line in lines)
            assert os.get_blocking(shared.fileno())
            process.send_signal(signal.SIGUSR1)
            assert any("most recent call first" in line for line in lines)
            process.send_signal(end)
            process.wait(DEADLINE)
        finally:
            process.kill()
        assert os.get_blocking(shared.fileno())
        shared.close()
        # It is read to its end, so no process that has the socket is left.
        assert ("Fatal Python error" in lines.read()) == (end == signal.SIGABRT)


_WITHOUT_SETSID = """
import os
from raftd.telemetry.output import nonblocking_stderr

def spawn(*arguments, setsid=False, real=os.posix_spawn, **options):
    if setsid:
        raise NotImplementedError("posix_spawn: setsid unavailable on this platform")
    return real(*arguments, **options)

os.posix_spawn = spawn
stacks = nonblocking_stderr()
os.write(stacks, b"blocks" if os.get_blocking(stacks) else b"does not block")
"""


def test_stacks_do_not_block_in_a_python_that_was_built_for_an_old_libc():
    ours, shared = socket.socketpair()
    ours.settimeout(DEADLINE)
    with ours, ours.makefile() as text:
        with shared:
            command = [sys.executable, "-c", _WITHOUT_SETSID]
            subprocess.run(command, env=environment(), stderr=shared, check=True)
        assert text.read() == "does not block"
