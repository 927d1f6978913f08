"""raftd under systemd: its notifications, and the unit file."""

from __future__ import annotations

import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import time
import tomllib
from collections.abc import Iterator
from pathlib import Path

import pytest

import raftd
from raftd.process.systemd import Notifier
from tests.harness.needs import needs
from tests.harness.processes import DEADLINE, Cluster, environment, wait_for

FILES = Path(raftd.__file__).parent / "deploy" / "systemd"
UNIT = FILES / "raftd@.service"


class Manager:
    """The service manager's end of NOTIFY_SOCKET."""

    def __init__(self, folder: Path) -> None:
        self.path = folder / "notify"
        self.socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self.socket.bind(str(self.path))
        self.socket.settimeout(20)
        self.heard: list[str] = []

    def until(self, wanted: str) -> list[str]:
        """Read until a line begins with ``wanted``; return all lines that were read."""
        before: list[str] = []
        end = time.monotonic() + DEADLINE
        while time.monotonic() < end:
            lines = self.socket.recv(4096).decode().splitlines()
            self.heard += lines
            before += lines
            if any(line.startswith(wanted) for line in lines):
                return before
        raise AssertionError(f"{wanted!r} was not sent, but {before}")

    def falls_silent(self, seconds: float) -> bool:
        """Read until there was no message for this time."""
        self.socket.settimeout(seconds)
        try:
            for _ in range(1000):
                self.socket.recv(4096)
        except TimeoutError:
            return True
        finally:
            self.socket.settimeout(20)
        return False


@pytest.fixture
def manager(monkeypatch: pytest.MonkeyPatch, short_dir: Path) -> Iterator[Manager]:
    made = Manager(short_dir)
    monkeypatch.setenv("NOTIFY_SOCKET", str(made.path))
    monkeypatch.setenv("WATCHDOG_USEC", "400000")
    yield made
    made.socket.close()


def test_notifications_from_start_to_stop(manager: Manager) -> None:
    with Cluster(1) as cluster:
        cluster[1].start()
        manager.until("READY=1")
        # Ready means that the sockets listen.
        with cluster[1].client() as client:
            client.status()
        manager.until("STATUS=leader of 1 voters, term 2")
        manager.until("WATCHDOG=1")
        cluster[1].signal(signal.SIGSTOP)
        assert manager.falls_silent(0.5)
        cluster[1].signal(signal.SIGCONT)
        manager.until("WATCHDOG=1")
        cluster[1].signal(signal.SIGHUP)
        manager.until("RELOADING=1")
        assert manager.heard[-1].startswith("MONOTONIC_USEC=")
        manager.until("READY=1")
        cluster[1].signal(signal.SIGTERM)
        manager.until("STOPPING=1")
        assert cluster[1].wait() == 0
        # Opening existing data may take long.
        cluster[1].start()
        assert "EXTEND_TIMEOUT_USEC=600000000" in manager.until("READY=1")


def test_a_node_without_a_quorum_is_ready(manager: Manager) -> None:
    # A restart would not help.
    with Cluster(3) as cluster:
        cluster[1].start()
        manager.until("READY=1")
        manager.until("STATUS=")
        assert "no leader" in manager.heard[-1]
        manager.until("WATCHDOG=1")


def test_a_node_that_waits_to_be_added_is_ready(manager: Manager) -> None:
    with Cluster(1) as cluster:
        joining = cluster._new(2)
        joining.arguments = ["--join", cluster[1].address, "--listen", joining.address]
        joining.start()
        manager.until("READY=1")
        manager.until("STATUS=looking for members")
        manager.until("WATCHDOG=1")
        manager.until("WATCHDOG=1")


def test_a_reload_does_not_make_a_starting_or_stopping_node_ready(manager: Manager) -> None:
    notifier = Notifier(os.environ)
    with notifier.reloading():
        pass
    notifier.ready()
    notifier.stopping(1)
    with notifier.reloading():
        pass
    notifier.ready()
    notifier.alive()
    names = [line.partition("=")[0] for line in manager.until("WATCHDOG=1")]
    assert names == ["READY", "STOPPING", "STATUS", "EXTEND_TIMEOUT_USEC", "WATCHDOG"]


# --- the unit ---------------------------------------------------------------------------------


def settings() -> dict[str, list[str]]:
    found: dict[str, list[str]] = {}
    for line in UNIT.read_text().splitlines():
        name, equals, value = line.partition("=")
        if equals and not line.startswith("#"):
            found.setdefault(name, []).append(value)
    return found


@needs("systemd-analyze")
def test_the_unit_is_locked_down(short_dir: Path) -> None:
    unit = short_dir / UNIT.name
    shutil.copy(UNIT, unit)
    done = subprocess.run(
        ["systemd-analyze", "security", "--offline=true", "--no-pager", str(unit)],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    level = re.search(r"Overall exposure level for \S+: ([\d.]+)", done.stdout)
    if level is None:
        pytest.skip(f"systemd-analyze cannot judge a unit offline: {done.stderr.strip()}")
    assert float(level[1]) <= 1.5, done.stdout


@needs("systemd-analyze")
def test_systemd_understands_the_unit(short_dir: Path) -> None:
    # With a program that exists, and without the manual, which need not be installed here.
    text = UNIT.read_text().replace("/opt/raftd/bin/raftd", "/bin/true")
    unit = short_dir / UNIT.name
    unit.write_text(re.sub(r"^Documentation=.*\n", "", text, flags=re.MULTILINE))
    done = subprocess.run(
        ["systemd-analyze", "verify", "--man=false", str(unit)],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert UNIT.name.replace("@", "@i") not in done.stderr, done.stderr
    assert "Unknown" not in done.stderr


def allowed_system_calls() -> set[str]:
    """Return the system calls that the unit's filter allows."""
    listing = subprocess.run(
        ["systemd-analyze", "syscall-filter"], capture_output=True, text=True, check=True
    ).stdout
    groups = {
        name: re.findall(r"^ +([@\w-]+)$", members, re.MULTILINE)
        for name, members in re.findall(r"^(@\S+)\n((?: .*\n)+)", listing, re.MULTILINE)
    }

    def expand(names: list[str]) -> set[str]:
        return set().union(*(expand(groups[name]) if name in groups else {name} for name in names))

    allowed: set[str] = set()
    for line in settings()["SystemCallFilter"]:
        calls = expand(line.removeprefix("~").split())
        allowed = allowed - calls if line.startswith("~") else allowed | calls
    return allowed


@needs("systemd-analyze", "strace")
@pytest.mark.long
def test_the_unit_allows_every_system_call_of_a_node() -> None:
    with Cluster(1, "--admin-mode", "0660", "--admin-group", str(os.getgid())) as cluster:
        node, trace = cluster[1], cluster.folder / "trace"
        node.prefix = ["strace", "-f", "-qq", "-o", str(trace)]
        cluster.start()
        with node.client(30) as client:
            client.kv.put("key", "value")
            client.snapshot_create()
            client.metrics()
            client.reload()
            os.kill(client.status().pid, signal.SIGTERM)
        assert node.wait() == 0
        made = set(re.findall(r"^\d+ +(\w+)\(", trace.read_text(), re.MULTILINE))
    assert "fdatasync" in made
    assert made - allowed_system_calls() == set()


def test_the_unit_and_the_daemon_agree() -> None:
    unit = settings()
    assert unit["Type"] == ["notify"]
    assert unit["ExecReload"] == ["/bin/kill -HUP $MAINPID"]
    # A restart does not help against wrong settings, another node's data, and corruption.
    assert unit["RestartPreventExitStatus"] == ["2 4 9 77"]
    # The rest of the file system is read-only, and --log-file would be refused.
    assert unit["LogsDirectory"] == ["raftd"]
    assert int(unit["TimeoutStopSec"][0].removesuffix("s")) > 10
    environ = dict(pair.split("=", 1) for line in unit["Environment"] for pair in line.split())
    environ = {name: value.replace("%i", "1") for name, value in environ.items()}
    file = environ.pop("RAFTD_CONFIG")
    assert file == "/etc/raftd/1.toml"
    done = subprocess.run(
        [sys.executable, "-m", "raftd", "--peers", "1=127.0.0.1:7001", "--print-config"],
        env={**environment(), **environ},
        capture_output=True,
        text=True,
        timeout=60,
        check=True,
    )
    printed = tomllib.loads(done.stdout)
    assert printed["node"] == {"id": 1, "data_dir": "/var/lib/raftd/1/data"}
    assert printed["admin"]["socket"] == "/run/raftd/1.sock"


#: Does what MemoryDenyWriteExecute does; see prctl(2).
DENY_WRITE_EXECUTE = (
    "import ctypes, os, sys\n"
    "libc = ctypes.CDLL(None, use_errno=True)\n"
    "sys.exit(77) if libc.prctl(65, 1, 0, 0, 0) else os.execv(sys.argv[1], sys.argv[1:])\n"
)


def test_it_runs_without_memory_that_is_writable_and_executable() -> None:
    with Cluster(1) as cluster:
        node = cluster[1]
        command = [
            sys.executable,
            "-c",
            DENY_WRITE_EXECUTE,
            sys.executable,
            "-m",
            "raftd",
            "--id",
            "1",
            "--data-dir",
            str(node.data_dir),
            "--admin-socket",
            str(node.socket),
            *node.arguments,
        ]
        with node.log_path.open("ab") as log:
            node.process = subprocess.Popen(
                command, env=environment(), stdout=log, stderr=log, start_new_session=True
            )
        wait_for(
            "the node to answer or to end", lambda: node.status() is not None or not node.running
        )
        if node.process.poll() == 77:
            pytest.skip("this kernel cannot deny it (PR_SET_MDWE)")
        cluster.settle()
        with node.client() as client:
            client.propose(b"x")
        assert node.terminate() == 0


@pytest.mark.skipif(
    shutil.which("systemd-sysusers") is None or os.geteuid() != 0,
    reason="needs systemd-sysusers, and root",
)
def test_user_and_directories_can_be_created(tmp_path: Path) -> None:
    (tmp_path / "etc").mkdir()
    for command, name in (("systemd-sysusers", "sysusers"), ("systemd-tmpfiles", "tmpfiles")):
        extra = ["--create"] if name == "tmpfiles" else []
        done = subprocess.run(
            [command, f"--root={tmp_path}", *extra, str(FILES / f"raftd.{name}")],
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
        assert done.returncode == 0, done.stderr
    assert "raftd:" in (tmp_path / "etc" / "passwd").read_text()
    assert (tmp_path / "var/lib/raftd").stat().st_mode & 0o777 == 0o700
    assert (tmp_path / "run/raftd").is_dir()
