"""The commands of raftd-operations(7), run unchanged.

Only addresses and folders are replaced. ``scp`` copies locally, ``systemctl`` starts the command of
the unit file, and ``chgrp`` does nothing.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import textwrap
import tomllib
import urllib.request
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from raftctl.ports import free_port
from raftwire import Client
from raftwire.proto.admin_pb2 import StatusReply
from tests.harness.processes import environment, wait_for
from tests.repo.tree import ROOT

OPERATIONS = (ROOT / "man/raftd-operations.7.md").read_text()
UNIT = (ROOT / "raftd/deploy/systemd/raftd@.service").read_text()

STAND_INS = {
    "raftd": 'exec {python} -m raftd "$@"',
    "raftctl": 'exec {python} -m raftctl --timeout 60s "$@"',
    "chgrp": "exit 0",
    "scp": 'for last; do :; done; cp -- "${{@:1:$#-1}}" "${{last#*:}}"',
    "systemctl": """
unit=${{!#}}; N=${{unit#raftd@}}
{settings}
case $1 in
  restart)
    systemctl stop $unit || exit
    [ ! -e {root}/while-down ] || . {root}/while-down || exit
    exec systemctl start $unit ;;
  enable|start)
    {program} --check-config || exit
    setsid {program} >>{root}/$N.log 2>&1 </dev/null & echo $! >{root}/$N.pid
    for _ in $(seq 600); do [ -S {root}/run/$N.sock ] && exit 0; sleep 0.05; done; exit 1 ;;
  stop)
    kill $(<{root}/$N.pid); for _ in $(seq 600); do
      kill -0 $(<{root}/$N.pid) 2>/dev/null || exit 0; sleep 0.05; done; exit 1 ;;
esac""",
}


def blocks(text: str) -> list[tuple[str, str]]:
    """Return the language and the text of each code block in Markdown."""
    return re.findall(r"^```(\w+)\n(.*?)^```$", text, re.MULTILINE | re.DOTALL)


def section(title: str) -> list[str]:
    """Return the commands of a section of the manual, indented as in a terminal."""
    text = OPERATIONS.split(f"\n## {title}\n")[1].split("\n## ")[0]
    return [textwrap.indent(code, " " * 11) for _, code in blocks(text)]


class Machines:
    """The machines of the manual, with TLS, in a folder.

    Attributes:
        root: Takes the place of the root directory of all machines.
        variables: More settings for the nodes.
    """

    def __init__(self, root: Path) -> None:
        self.root = root
        self.variables: dict[str, str] = {}
        self.ports = [free_port() for _ in range(15)]
        for folder in ("bin", "etc/raftd", "var/lib/raftd", "run", "home"):
            (root / folder).mkdir(parents=True)
        # The variables and the command of the unit file.
        variables = " ".join(re.findall(r"^Environment=(.*)$", UNIT, re.MULTILINE))
        (program,) = re.findall(r"^ExecStart=(.*)$", UNIT, re.MULTILINE)
        settings = self.here(variables.replace("%i", "$N"), 1)
        for name, script in STAND_INS.items():
            path = root / "bin" / name
            body = script.format(
                python=sys.executable,
                root=root,
                settings=f"export {settings}\nmkdir -p {root}/var/lib/raftd/$N",
                program=Path(program).name,
            )
            path.write_text(f"#!/bin/bash\n{body}\n")
            path.chmod(0o755)

    def here(self, text: str, machine: int) -> str:
        """Replace the addresses and folders of a text of the manual."""
        text = re.sub(
            r"10\.0\.0\.(\d):7001", lambda m: f"127.0.0.1:{self.ports[int(m[1]) - 1]}", text
        )
        text = re.sub(
            r"10\.0\.0\.(\d):2379",
            lambda m: f"127.0.0.1:{self.ports[int(m[1]) + 9]}",
            text.replace("10.0.0.$N:", f"10.0.0.{machine}:"),
        )
        text = re.sub(r"--host \S+", "--host 127.0.0.1", text)
        text = text.replace("127.0.0.1:7080", f"127.0.0.1:{self.ports[machine + 4]}")
        text = re.sub(r"\bN=\d", f"N={machine}", text, flags=re.MULTILINE)
        text = re.sub(r"(?<=[\s\"'=:])/(etc|var/lib)\b", rf"{self.root}/\1", text)
        text = text.replace("raftctl --id $N", "raftctl --socket /run/raftd/$N.sock")
        return text.replace("/run/raftd/", f"{self.root}/run/")

    def run(self, text: str, machine: int) -> str:
        """Run a block in a shell of a machine; fail if one of its commands fails."""
        done = subprocess.run(
            ["bash", "-euc", self.here(text, machine)],
            cwd=self.root / "home",
            env=environment()
            | self.variables
            | {
                "PATH": f"{self.root / 'bin'}:{os.environ['PATH']}",
                # An operator's shell keeps it from one block to the next.
                "N": str(machine),
                "RAFTCTL_SOCKET": str(self.root / "run" / f"{machine}.sock"),
            },
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )
        logs = "".join(path.read_text()[-2000:] for path in sorted(self.root.glob("*.log")))
        assert done.returncode == 0, f"{text}\n{done.stdout}{done.stderr}\n{logs}"
        return done.stdout

    def kill(self, machine: int) -> None:
        """Kill a machine's node and delete its data."""
        pid = int((self.root / f"{machine}.pid").read_text())
        with suppress(ProcessLookupError):
            os.kill(pid, 9)
        wait_for(f"the end of node {machine}", lambda: not Path(f"/proc/{pid}").exists())
        shutil.rmtree(self.root / "var" / "lib" / "raftd" / str(machine))
        (self.root / "run" / f"{machine}.sock").unlink(missing_ok=True)

    def status(self, machine: int) -> StatusReply:
        """Return the status of a machine's node."""
        with Client(self.root / "run" / f"{machine}.sock", timeout=30) as client:
            return client.status()

    def page(self, machine: int, path: str) -> str:
        """Return a page of a machine's HTTP port."""
        url = f"http://127.0.0.1:{self.ports[machine + 4]}{path}"
        with urllib.request.urlopen(url, timeout=30) as response:
            return str(response.read().decode())


@pytest.fixture
def machines(short_dir: Path) -> Iterator[Machines]:
    made = Machines(short_dir)
    try:
        yield made
    finally:
        for path in short_dir.glob("*.pid"):
            with suppress(ProcessLookupError):
                os.kill(int(path.read_text()), 9)


def start_cluster(machines: Machines) -> str:
    certificates, start, look, protect, _ = section("Starting a cluster")
    machines.run(certificates, 1)
    for number in (1, 2, 3):
        machines.run(start, number)
    seen = machines.run(look, 2)
    for number in (1, 2, 3):
        assert "cluster.bootstrap" in machines.run(protect, number)
    return seen


def test_starting_a_cluster_and_replacing_a_node(machines: Machines) -> None:
    seen = start_cluster(machines)
    assert "HEALTHY, tolerates 1 failure" in seen
    assert "TLS raftd://blue/2" in seen
    assert "applied index=" in seen
    from_elsewhere = "unset RAFTCTL_SOCKET\n" + section("Starting a cluster")[-1]
    assert machines.run(from_elsewhere, 1) == "on one host at a time\n"

    assert "<title>" in machines.page(1, "/")
    assert "raftd_has_leader" in machines.page(1, "/metrics")
    assert machines.page(3, "/livez").strip() == "alive"
    assert machines.page(3, "/readyz").strip() == "ready"

    assert "changed settings: none" in machines.run(*section("Changing settings"), 2)

    machines.kill(3)
    issue, join, replace, protect = section("Replacing a dead node")
    machines.run(issue, 1)
    machines.run(join, 4)
    seen = machines.run(replace, 1)
    assert "REPLACED 3 by 4" in seen
    assert re.search(r"config stable@\d+ · voters 1,2,4\n", seen)
    assert "cluster.bootstrap" in machines.run(protect, 4)


@pytest.mark.long
def test_a_rolling_restart_waits_for_a_slow_member(machines: Machines) -> None:
    """While node 1 is down the log moves on, so it needs a snapshot, which takes seconds."""
    machines.variables = {
        "RAFTD_COMPACT_ENTRIES": "20",
        "RAFTD_COMPACT_TRAILING": "1",
        "RAFTD_SNAPSHOT_RATE": "256KiB",
    }
    start_cluster(machines)
    root = machines.root
    (root / "data").write_text(os.urandom(4096).hex())
    # Each restart writes through the next node, which needs the previous one for its majority.
    (root / "while-down").write_text(
        f"raftctl -s {root}/run/$((N % 3 + 1)).sock propose --idempotency-key down-$N"
        f" --count $((N == 1 ? 150 : 1)) $(<{root}/data) >/dev/null\n"
    )
    (restart,) = section("Rolling restart")
    for number in (1, 2, 3):
        before = machines.status(number).commit
        machines.run(restart, number)
        after = machines.status(number)
        assert after.applied >= before + (150 if number == 1 else 1)
    assert "restoring snapshot" in (root / "1.log").read_text()
    assert "all members agree" in machines.run("raftctl verify", 1)


@pytest.mark.long
def test_moving_to_tls(machines: Machines) -> None:
    start = section("Starting a cluster")[1]
    plain = re.sub(r"\[tls\].*(?=\[http\])", "[listen]\ninsecure_peers = true\n", start, flags=re.S)
    for number in (1, 2, 3):
        machines.run(re.sub("chgrp .*", "", plain), number)
    certificates, optional, mandatory = section("Moving to TLS")
    machines.run(certificates, 1)
    for number in (1, 2, 3):
        machines.run(optional, number)
        machines.run(*section("Rolling restart"), number)
    assert "all members have TLS" in machines.run("raftctl doctor", 1)
    for number in (1, 2, 3):
        assert "tls.optional" in machines.run(mandatory, number)
        assert machines.status(number).tls.name == f"raftd://blue/{number}"


def test_the_manual_names_installed_files() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    shared = project["tool"]["hatch"]["build"]["targets"]["wheel"]["shared-data"].values()
    (install,) = section("Installing")
    taken = re.findall(r"/opt/raftd/((?:lib|share)/\S+)", install + OPERATIONS)
    assert len(taken) > 5
    for path in taken:
        assert any(f"{found}/".startswith(f"{path.strip('`./')}/") for found in shared), path
    assert f"raftd-{project['project']['version']}-py3-none-any.whl" in install
    assert set(re.findall(r"/opt/raftd/bin/(\S+)", install)) == {"pip", "raftd", "raftctl"}
