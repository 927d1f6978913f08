"""Machines that each run a real systemd, in namespaces of their own; see boot.sh.

They are connected by a bridge in one more network namespace, and reach nothing else. On the host
they have only a temporary folder and a control group, and both are removed at the end.
"""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Final

from tests.harness.processes import wait_for

_PATH: Final = "/opt/interpreter/bin:/usr/local/bin:/usr/sbin:/usr/bin"
_NAMESPACES: Final = ("--mount", "--pid", "--net", "--uts", "--ipc", "--cgroup")
_HOST_UNITS: Final = ("systemd-journald.service", "systemd-journald.socket")
_TARGETS: Final = {
    "sysinit": "Wants=systemd-journald.socket systemd-journald.service\nDefaultDependencies=no",
    "basic": "Requires=sysinit.target\nAfter=sysinit.target",
    "multi-user": "Requires=basic.target\nAfter=basic.target",
    "network-online": "",
}


def _own_cgroup() -> Path | None:
    """Return this process's group in the unified hierarchy."""
    mount = re.search(r"^\S+ (\S+) cgroup2 ", Path("/proc/mounts").read_text(), re.MULTILINE)
    own = re.search(r"^0::/(.*)", Path("/proc/self/cgroup").read_text(), re.MULTILINE)
    return Path(mount[1], own[1]) if mount and own else None


def missing() -> str:
    """Return why this host cannot run such machines; empty if it can."""
    if os.geteuid():
        return "only root can make the namespaces"
    for program in ("/usr/lib/systemd/systemd", "unshare", "nsenter", "setpriv", "ip"):
        if shutil.which(program, path=_PATH) is None:
            return f"{program} is not installed"
    if not Path("/lib").is_symlink():
        return "/lib is not a link to /usr/lib"
    if (group := _own_cgroup()) is None or not os.access(group, os.W_OK):
        return "there is no writable control group of version 2"
    tried = subprocess.run(
        ["unshare", *_NAMESPACES, "--fork", "true"], capture_output=True, text=True, check=False
    )
    return tried.stderr.strip() if tried.returncode else ""


class Machine:
    """The machine with the address 10.0.0.``number``."""

    def __init__(self, number: int, network: Network) -> None:
        self.number, self._network = number, network
        self.folder = network.folder / str(number)
        self._process: subprocess.Popen[bytes] | None = None
        self._init = self._boots = 0
        units = self.folder / "units"
        units.mkdir(parents=True, exist_ok=True)
        for name in _HOST_UNITS:
            shutil.copy(Path("/usr/lib/systemd/system", name), units)
        for name, text in _TARGETS.items():
            (units / f"{name}.target").write_text(f"[Unit]\n{text}\n")

    def boot(self) -> None:
        """Start its systemd, and with it the enabled units."""
        self._boots += 1
        name = f"{self.number}-{self._boots}"
        group, console = self._network.cgroup / name, self.folder / "console"
        group.mkdir()
        command = ["sh", "-c", 'echo $$ >"$0" && exec "$@"', group / "cgroup.procs"]
        command += ["unshare", *_NAMESPACES, "--propagation=private", "--kill-child"]
        command += ["bash", Path(__file__).with_name("boot.sh"), self.folder, self._network.dist]
        command += [sys.base_prefix]
        with console.open("ab") as output:
            self._process = process = subprocess.Popen(
                command,
                env={"PATH": _PATH},
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )

        def has_booted() -> bool:
            assert process.poll() is None, console.read_text()
            children = Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text()
            self._init = int(children or 0)
            # Only after boot.sh is this the machine's /run and not the host's.
            return (
                bool(self._init)
                and Path(f"/proc/{self._init}/comm").read_text() == "systemd\n"
                and Path(f"/proc/{self._init}/root", "run/systemd/private").exists()
            )

        wait_for(f"systemd on machine {self.number}", has_booted)
        self._network.ip(f"link add port{name} type veth peer name eth0 netns {self._init}")
        self._network.ip(f"link set port{name} master switch up")
        self.run(f"ip address add 10.0.0.{self.number}/24 dev eth0; ip link set eth0 up")

    def cut_power(self) -> None:
        """Kill all its processes at once."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            wait_for("its end", lambda: not Path(f"/proc/{self._init}/root").exists())
            self._process = None

    def attempt(self, script: str, given: str = "") -> subprocess.CompletedProcess[str]:
        """Run commands in a shell of root, until one fails; ``given`` is their input."""
        assert self._process is not None
        assert self._process.poll() is None
        variables = {"PATH": _PATH, "N": str(self.number), "RAFTCTL_TIMEOUT": "60s"}
        variables |= {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": "/dist", "PIP_NO_CACHE_DIR": "1"}
        shell = ["bash", "-euo", "pipefail", "-c", f"cd /work\n{script}"]
        return subprocess.run(
            ["nsenter", f"--target={self._init}", *_NAMESPACES, *shell],
            env=variables,
            input=given,
            capture_output=True,
            text=True,
            timeout=600,
            check=False,
        )

    def run(self, script: str, given: str = "") -> str:
        """Like `attempt`, but require success and return the output."""
        done = self.attempt(script, given)
        if done.returncode:
            journal = self.attempt("journalctl -n 30").stdout
            raise AssertionError(f"{script}\n{done.stdout}{done.stderr}\n{journal}")
        return done.stdout

    def unit(self, name: str) -> str:
        """Return a property of its node's unit."""
        return self.run(f"systemctl show --value -p {name} raftd@$N").strip()

    def journal(self, *options: str) -> str:
        """Return the messages of its node's unit."""
        return self.run(f"journalctl --sync; journalctl -o cat -u raftd@$N {' '.join(options)}")


class Network:
    """Makes machines in ``folder``; each has the files of ``dist`` in /dist."""

    def __init__(self, folder: Path, dist: Path) -> None:
        self.folder, self.dist = folder, dist
        self.machines: dict[int, Machine] = {}
        parent = _own_cgroup()
        assert parent is not None
        self.cgroup = parent / f"raftd-test-{os.getpid()}"
        self.cgroup.mkdir()
        # It keeps the namespace of the bridge until its input is closed.
        self._switch = subprocess.Popen(
            ["unshare", "--net", "sh", "-c", "echo; exec cat"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        assert self._switch.stdout.readline()
        self.ip("link add switch up type bridge")

    def ip(self, arguments: str) -> None:
        """Run ip(8) in the namespace of the bridge."""
        command = ["nsenter", f"--target={self._switch.pid}", "--net", "ip", *arguments.split()]
        subprocess.run(command, env={"PATH": _PATH}, check=True)

    def add(self, number: int, image: Machine | None = None) -> Machine:
        """Boot a new machine, with a copy of the disk of ``image``, which is switched off."""
        if image is not None:
            subprocess.run(["cp", "-a", image.folder, self.folder / str(number)], check=True)
        machine = self.machines[number] = Machine(number, self)
        machine.boot()
        return machine

    def close(self) -> None:
        """End all machines, and remove their control groups."""
        for machine in self.machines.values():
            machine.cut_power()
        self._switch.communicate()

        def removed() -> bool:
            with contextlib.suppress(OSError):  # Processes that were killed may still be in them.
                for group, _, _ in os.walk(self.cgroup, topdown=False):
                    os.rmdir(group)
            return not self.cgroup.exists()

        wait_for("the control groups to be empty", removed)
