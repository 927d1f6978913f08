"""``raftctl lock`` gives its command what ``flock`` and ``timeout`` give theirs."""

import fcntl
import os
import re
import resource
import shutil
import signal
import subprocess
import sys

import pytest

from tests.harness.processes import DEADLINE, environment

pytestmark = pytest.mark.skipif(
    not (shutil.which("flock") and shutil.which("timeout") and os.path.exists("/proc/self/fdinfo")),
    reason="needs Linux with flock and timeout",
)

FILES = ["status", "limits", "environ", "cmdline", "stat", "oom_score_adj", "personality"]
FILES += ["cwd/marker", *(f"fdinfo/{number}" for number in range(32))]
PROBE = ["head", "-c", "100000", "--", *(f"/proc/self/{name}" for name in FILES), "", b"\xff"]
"""One process that prints its own state. A shell would change some of it."""

STATUS = "Name Umask Uid Gid Groups NSpgid NSsid SigPnd ShdPnd SigBlk SigIgn CapEff NoNewPrivs"
STATUS += " Cpus_allowed"


@pytest.fixture
def run(single, tmp_path):
    """Run a command under each program; return the results of flock, timeout and raftctl."""
    wrappers = [
        [shutil.which("flock"), "--close", tmp_path / "lock"],
        [shutil.which("timeout"), "--foreground", "1h"],
        [sys.executable, "-m", "raftctl", "-q", "-s", single, "lock", "inherit", "--"],
    ]
    (tmp_path / "marker").write_text("here")

    def run(command, prepare=lambda: None, **variables):
        env = {name: value for name, value in environment().items() if name.startswith("PYTHON")}

        def begin():
            # `&` and nohup ignore these in the test run. timeout then differs from flock.
            for number in (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT):
                signal.signal(number, signal.SIG_DFL)
            prepare()

        results = []
        for wrapper in wrappers:
            with subprocess.Popen(
                [*wrapper, *command],
                env=env | variables,
                cwd=tmp_path,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.DEVNULL,
                preexec_fn=begin,  # noqa: PLW1509
                close_fds=False,
                start_new_session=True,
            ) as process:
                output = process.communicate(timeout=DEADLINE)[0].decode("latin-1")
            results.append((process.returncode, output.replace(f"\t{process.pid}\n", "\tcaller\n")))
        return results

    return run


def state(output):
    """Return the parts of the probe's output that do not differ from run to run."""
    found = dict(re.findall(r"(?s)==> /proc/self/(\S+) <==\n(.*?)(?=\n==> |\Z)", output))
    status = dict(line.split(":", 1) for line in found.pop("status").splitlines())
    found |= {name: status[name] for name in STATUS.split()}
    stat = found.pop("stat").split()
    found["terminal, priority, nice, policy"] = [stat[6], stat[17], stat[18], stat[40]]
    found["fdinfo/1"] = re.sub(r"ino:.*", "", found["fdinfo/1"])
    found["environ"] = re.sub(r"RAFTCTL_(TOKEN|LOCK_KEY)=.*?\0", "", found["environ"])
    return found


def unusual_process():
    os.umask(0o137)
    os.nice(3)
    os.sched_setaffinity(0, [min(os.sched_getaffinity(0))])
    os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1, signal.SIGTSTP, signal.SIGWINCH])
    for number in (signal.SIGUSR2, signal.SIGCHLD, signal.SIGRTMIN):
        signal.signal(number, signal.SIG_IGN)
    # As `3<file`, `<(command)`, make's job server and socket activation pass them.
    for descriptor, flags in ((17, os.O_RDONLY), (30, os.O_WRONLY | os.O_APPEND)):
        os.dup2(os.open("marker", flags), descriptor)
    os.lseek(17, 2, os.SEEK_SET)
    fcntl.fcntl(0, fcntl.F_SETFL, os.O_NONBLOCK)
    # Last: the process of the tests may have more files open than this.
    resource.setrlimit(resource.RLIMIT_NOFILE, (100, 200))


def closed_streams():
    os.close(0)
    os.close(2)


CASES = {
    "no locale": (lambda: None, {}),
    "the C locale": (closed_streams, {"LC_CTYPE": "C", "ODD": "\udcff\n=", "not.a-name": ""}),
    "unusual process": (unusual_process, {"LC_CTYPE": "C.UTF-8", "LANG": "xx_XX"}),
}


@pytest.mark.sample(1)
@pytest.mark.parametrize("case", CASES)
def test_the_command_inherits_the_same(run, case):
    prepare, variables = CASES[case]
    flock, timeout, ours = (state(output) for _, output in run(PROBE, prepare, **variables))
    assert ("fdinfo/0" in ours) == (prepare is not closed_streams)
    assert ours == flock
    # Some versions of timeout unblock the signals that they handle.
    assert ours | {"SigBlk": ""} == timeout | {"SigBlk": ""}


def test_programs_are_found_and_started_in_the_same_way(run, tmp_path):
    for folder, mode in (("denied", 0o644), ("script", 0o755), ("later", 0o755)):
        program = tmp_path / folder / "job"
        program.parent.mkdir()
        program.write_text("#!/bin/sh\n" * (folder == "later") + 'echo "$0" "$@"; exit 130\n')
        program.chmod(mode)
    results = run(["job", "--ttl", "--", "a b"], PATH="absent:denied:script:later")
    assert results == [(130, "script/job --ttl -- a b\n")] * 3


def test_a_signal_that_ends_the_command_is_reported_as_by_flock(run):
    flock, _, ours = run(["sh", "-c", "kill -USR1 $$"])
    assert ours == flock == (128 + signal.SIGUSR1, "")


@pytest.mark.skipif(resource.getrlimit(resource.RLIMIT_NOFILE)[1] < 2048, reason="too few files")
def test_more_descriptors_than_select_takes_are_inherited(run):
    def prepare():
        resource.setrlimit(resource.RLIMIT_NOFILE, (2048, 2048))
        for number in range(3, 1100):
            os.dup2(0, number)

    assert run(["readlink", "/proc/self/fd/1099"], prepare) == [(0, "/dev/null\n")] * 3
