"""``raftctl lock``: on every way out, the command's processes end before the next holder starts."""

import os
import signal
import subprocess
import sys
from contextlib import contextmanager, suppress

import pexpect
import psutil
import pytest

from tests.harness.ctl import on
from tests.harness.processes import DEADLINE, environment, running_cluster, wait_for

# A child, and a daemon that has left its parent and its session. Both ignore what they can.
JOB = """
trap 'echo term >> {folder}/signals; exit 9' TERM
sh -c 'trap "" TERM HUP INT; echo $$ >> {folder}/pids; exec sleep 600' &
(setsid sh -c 'trap "" TERM HUP INT; echo $$ >> {folder}/pids; exec sleep 600' &)
while ! test -e {folder}/done; do sleep 0.05; done
exit 3
"""


@pytest.fixture(scope="module")
def cluster():
    with running_cluster(3, "--state-machine", "kv", "--election-timeout", "500ms") as cluster:
        yield cluster


def command_line(node, *words):
    return [sys.executable, "-m", "raftctl", "-s", str(node.socket), *words]


def running(processes):
    def runs(process):
        with suppress(psutil.NoSuchProcess):
            return process.is_running() and process.status() != psutil.STATUS_ZOMBIE
        return False

    return [process for process in processes if runs(process)]


@contextmanager
def started(folder, pid):
    """Wait until the job runs; yield its stubborn processes."""
    pids = folder / "pids"
    wait_for("the job", lambda: pids.exists() and len(pids.read_text().split()) == 2)
    everything = psutil.Process(pid).children(recursive=True)
    try:
        yield [psutil.Process(int(each)) for each in pids.read_text().split()]
    finally:
        for process in running(everything):
            with suppress(psutil.NoSuchProcess):
                process.kill()


def guard_of(holder):
    [guard] = psutil.Process(holder.pid).children()
    return guard


def sending(number):
    return lambda holder, *_: holder.send_signal(number)


def term_to_all(holder, *_):
    guard_of(holder).terminate()
    holder.terminate()


LONG = pytest.mark.long
WAYS_OUT = [
    pytest.param(lambda _, folder, node: (folder / "done").touch(), 3, id="exit"),
    pytest.param(sending(signal.SIGTERM), 9, id="SIGTERM"),
    pytest.param(sending(signal.SIGHUP), 129, id="SIGHUP", marks=LONG),
    pytest.param(sending(signal.SIGUSR1), 138, id="SIGUSR1", marks=LONG),
    pytest.param(sending(signal.SIGKILL), -9, id="raftctl killed", marks=LONG),
    pytest.param(sending(signal.SIGSTOP), 7, id="raftctl suspended"),
    pytest.param(lambda holder, *_: os.killpg(holder.pid, signal.SIGKILL), -9, id="group killed"),
    pytest.param(lambda holder, *_: guard_of(holder).kill(), 137, id="guard killed"),
    pytest.param(term_to_all, 9, id="SIGTERM to the guard too", marks=LONG),
    pytest.param(lambda _, folder, node: node.signal(signal.SIGSTOP), 7, id="cut off"),
]


@pytest.mark.sample(2)
@pytest.mark.parametrize(("end", "status"), WAYS_OUT)
def test_no_process_runs_beside_the_next_holder(cluster, tmp_path, end, status):
    node, name = cluster[cluster.follower()], tmp_path.name
    words = ["lock", name, "--ttl", "4s", "--", "sh", "-c", JOB.format(folder=tmp_path)]
    if status not in (7, -9):
        words[2:4] = ["--ttl", "60s", "--grace", "0.3s"]
    with (
        subprocess.Popen(
            command_line(node, *words), env=environment(), start_new_session=True
        ) as holder,
        started(tmp_path, holder.pid) as processes,
        cluster.client(cluster.leader(), timeout=DEADLINE) as client,
    ):
        try:
            end(holder, tmp_path, node)
            with client.lock(name, timeout=DEADLINE):
                assert running(processes) == []
        finally:
            node.signal(signal.SIGCONT)
            holder.send_signal(signal.SIGCONT)
        assert holder.wait(DEADLINE) == status
    if status in (7, 9):
        assert (tmp_path / "signals").read_text() == "term\n"


def test_a_closed_terminal_ends_all_processes(cluster, tmp_path):
    words = ["lock", "hangup", "--grace", "0.3s", "--", "sh", "-c", JOB.format(folder=tmp_path)]
    program, *arguments = command_line(cluster[1], *words)
    terminal = pexpect.spawn(
        program,
        arguments,
        env=environment(),
        preexec_fn=lambda: signal.signal(signal.SIGHUP, signal.SIG_DFL),  # Also under nohup.
    )
    with started(tmp_path, terminal.pid) as processes, cluster.client() as client:
        terminal.ptyproc.fileobj.close()
        with client.lock("hangup", timeout=DEADLINE):
            assert running(processes) == []
    terminal.wait()


def test_a_command_reads_its_terminal(cluster):
    words = ["lock", "reading", "--", "sh", "-c", 'read line </dev/tty; echo "got $line"']
    program, *arguments = command_line(cluster[1], *words)
    with pexpect.spawn(program, arguments, env=environment(), timeout=DEADLINE) as terminal:
        terminal.sendline("this")
        terminal.expect_exact("got this")
        assert terminal.wait() == 0


def test_a_deleted_key_stops_the_command_without_waiting_for_the_grace(cluster, tmp_path):
    words = ["lock", "gone", "--ttl", "2h", "--grace", "1h", "--", "sh", "-c"]
    with (
        subprocess.Popen(
            command_line(cluster[1], *words, JOB.format(folder=tmp_path)), env=environment()
        ) as holder,
        started(tmp_path, holder.pid) as processes,
        cluster.client() as client,
    ):
        client.kv.delete_range("gone/")
        assert holder.wait(DEADLINE) == 7
        assert running(processes) == []


def test_a_signal_to_a_waiter_gives_up_its_place(cluster):
    line = command_line(cluster[1], "lock", "queue", "--ttl", "1h", "--", "true")
    with (
        cluster.client() as client,
        client.lock("queue"),
        subprocess.Popen(line, env=environment()) as waiter,
    ):
        wait_for("its claim", lambda: client.kv.count("queue/") == 2)
        waiter.terminate()
        assert waiter.wait(DEADLINE) == -signal.SIGTERM
        assert client.kv.count("queue/") == 1


def test_the_command_has_key_token_and_the_signals_of_its_caller(cluster):
    script = (
        'echo "$RAFTCTL_LOCK_KEY $RAFTCTL_TOKEN"; grep "Sig[BI]" /proc/$$/status; ls /proc/$$/fd'
    )
    line = ["nohup", *command_line(cluster[1], "lock", "env", "--", "sh", "-c", script)]
    ran = subprocess.run(line, env=environment(), capture_output=True, text=True, check=True)
    key, token, _, _, _, ignored, *descriptors = ran.stdout.split()
    assert key.startswith("env/")
    assert int(token) > 1
    # These tests may have inherited some: a shell ignores SIGQUIT for a command in the background.
    numbers = set(range(1, 17)) - {signal.SIGPIPE}  # Python ignores it, but not for its children.
    inherited = sum(1 << each - 1 for each in numbers if signal.getsignal(each) is signal.SIG_IGN)
    assert int(ignored, 16) & 0xFFFF == 1 << signal.SIGHUP - 1 | inherited
    assert descriptors == ["0", "1", "2"]


@pytest.mark.parametrize(
    ("words", "status", "said"),
    [
        (["--", "/no/such/program"], 1, "cannot be started: No such file"),
        (["--grace", "6s", "--", "true"], 2, "at most 5s"),
        ([], 2, "COMMAND"),
    ],
)
def test_a_command_that_cannot_run_leaves_the_lock_free(cluster, words, status, said):
    ran = on(cluster[1], "lock", "unused", *words)
    assert (ran.code, said in ran.err) == (status, True), ran.err
    with cluster.client() as client:
        assert client.holder("unused") is None
