"""man/tls.md, word for word, in one shell."""

import contextlib
import json
import os
import random
import re
import shutil
import signal
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from raftwire import AdminError, Client
from tests.harness.processes import environment
from tests.repo.tree import ROOT

GUIDE = (ROOT / "man" / "tls.md").read_text()
FINISHED = "--- finished with"


class Shell:
    def __init__(self, folder):
        self.folder = folder
        self.sections = {
            part.partition("\n")[0]: re.findall(r"```sh\n(.*?)```", part, re.DOTALL)
            for part in GUIDE.split("\n## ")[1:]
        }
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        self.process = subprocess.Popen(
            ["bash", "-eu"],
            cwd=folder,
            env=environment() | {"PATH": path},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        )

    def run(self, script, *, warns=False):
        self.process.stdin.write(f"{script}\necho '{FINISHED}'\n")
        self.process.stdin.flush()
        said = ""
        for line in self.process.stdout:
            if line.startswith(FINISHED):
                assert ("warning" in said) == warns, said
                return said
            said += line
            if line.startswith("--- failed"):
                break
        pytest.fail(f"{script}\n{said}")

    def follow(self, section):
        return "".join(self.run(block) for block in self.sections.pop(section))

    def status(self, node_id):
        with Client(self.folder / f"node{node_id}" / "admin.sock", timeout=60) as client:
            return client.status()


@pytest.fixture
def shell(tmp_path_factory):
    made = Shell(tmp_path_factory.mktemp("tls"))
    try:
        # The reader's own hosts; these are on the loopback interface, and free.
        network = f"127.{random.randrange(1, 255)}.{random.randrange(256)}"
        made.hosts = [f"{network}.{n}" for n in (1, 2, 3)]
        made.run("trap 'echo --- failed' EXIT")
        made.run(" ".join(f"HOST{n}={host}" for n, host in enumerate(made.hosts, 1)))
        yield made
    finally:
        os.killpg(made.process.pid, signal.SIGKILL)
        made.process.communicate()


@contextlib.contextmanager
def slow(pid):
    """Let a process run for a quarter of the time, with pauses longer than an election timeout."""
    done = threading.Event()

    def throttle():
        while not done.wait(0.5):
            os.kill(pid, signal.SIGSTOP)
            done.wait(1.5)
            os.kill(pid, signal.SIGCONT)

    thread = threading.Thread(target=throttle)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


def orders(shell):
    tls = shell.folder / "tls"
    return Client(
        [f"https://{host}:2379" for host in shell.hosts],
        cacert=tls / "ca.crt",
        cert=tls / "client-orders.crt",
        key=tls / "client-orders.key",
        timeout=60,
    )


@pytest.mark.parametrize("whole", [False, pytest.param(True, marks=pytest.mark.long)])
def test_the_guide(shell, whole):
    """The whole guide renews while one member is slow, and goes on to its end."""
    shell.follow("A cluster with TLS")
    assert "ok revision=" in shell.follow("Clients")
    shutil.copy(ROOT / "man" / "examples" / "lock_remote.py", shell.folder)
    printed = shell.follow("A lock from another host")
    assert "ok revision=" in printed
    assert "written with fencing token" in printed
    if whole:
        shell.sections["Renewing again"] = shell.sections["Renewing"]
    before = [shell.status(n) for n in (1, 2, 3)]
    follower = next(each for each in before if each.role != "leader")
    with (
        orders(shell) as client,
        client.lock("orders/job", ttl=30) as lock,
        slow(follower.pid) if whole else contextlib.nullcontext(),
    ):
        shell.follow("Renewing")
        client.kv.put("orders/2", "paid", fence=lock)
    for old in before:
        now = shell.status(old.id)
        assert now.pid == old.pid
        assert now.tls.loaded_ms > old.tls.loaded_ms
        assert not now.tls.error
        # A new connection checks the host name of the renewed certificate.
        shell.run(f"raftctl --endpoint $HOST{old.id}:2379 kv get orders/1 --timeout 60s; echo")
    with orders(shell) as client, pytest.raises(AdminError, match="limited to keys"):
        client.kv.put("other", "x")
    if not whole:
        return
    shell.run("cp tls/client-orders.crt stolen.crt; cp tls/client-orders.key stolen.key")
    shell.follow("A stolen key")
    stolen = "raftctl --cert stolen.crt --key-file stolen.key kv get orders/1 --json || true"
    assert "denied" in json.loads(shell.run(stolen))["error"]["message"]
    with orders(shell) as client:
        assert client.kv.get("orders/2").value == b"paid"
    issued = {*(shell.folder / "tls" / "issued").iterdir()}
    shell.follow("Replacing the CA")
    assert issued < {*(shell.folder / "tls" / "issued").iterdir()}
    shell.follow("Renewing again")
    shell.run("raftctl kv put after rotation --timeout 60s")
    # The node has had two certificates of each CA, and a list holds only those of its own.
    said = shell.run("raftctl tls revoke --node 3 --yes", warns=True)
    assert "2 revoked" in said
    assert said.count("warning") == said.count("another CA has signed it") == 2
    assert not any(shell.sections.values()), "the guide has commands that were not run"
