"""Three etcd on this machine, which raftd is compared with, and their load generators."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Self

from raftctl.ports import free_port
from tests.bench.certificates import CA, CLIENT, CLIENT_CA, CLIENT_KEY, of_node
from tests.bench.load import Load, cached
from tests.bench.machine import kill, start, wait_for

_GO_PACKAGES = "/usr/share/gocode"
"""Where Debian's golang-etcd-server-dev puts etcd's sources."""

_CLIENT_3_5, _CLIENT_3_4 = "go.etcd.io/etcd/client/v3", "go.etcd.io/etcd/clientv3"


def is_installed() -> bool:
    """Whether etcd can be measured; say what to install if it cannot."""
    if shutil.which("etcd") and shutil.which("etcdctl"):
        return True
    print("etcd is left out: install etcd-server and etcd-client", file=sys.stderr)
    return False


def go_program(folder: Path) -> Path | None:
    """Return the program of a folder's main.go, built with etcd's client from $GOPATH or Debian.

    Returns None if Go or the sources of that client are missing.
    """
    packages = os.environ.get("GOPATH", _GO_PACKAGES)
    client = next((c for c in (_CLIENT_3_5, _CLIENT_3_4) if Path(packages, "src", c).is_dir()), "")
    if not (client and shutil.which("go")):
        return None
    with tempfile.TemporaryDirectory(prefix="raft-bench-go-") as work:
        source = Path(work, "main.go")
        source.write_text((folder / "main.go").read_text().replace(_CLIENT_3_5, client))
        go = ["env", "GO111MODULE=off", f"GOPATH={packages}", f"GOCACHE={work}/cache", "go"]
        return cached(folder.name, source, lambda to: [*go, "build", "-o", str(to), str(source)])


def generator() -> Load | None:
    """Return the load generator in Go, which is built when it is needed; None without Go."""
    if program := go_program(Path(__file__).with_name("etcd_load")):
        return Load(program)
    print(
        "etcd is left out of rows without Python: install golang-go and golang-etcd-server-dev",
        file=sys.stderr,
    )
    return None


def version() -> str:
    """Return the version of the installed etcd."""
    printed = subprocess.run(["etcd", "--version"], capture_output=True, text=True, check=True)
    return printed.stdout.split()[2]


class Etcd:
    """A cluster of three etcd processes; a context manager that kills them at the end."""

    def __init__(self, folder: Path, certificates: Path | None = None) -> None:
        self.certificates = certificates
        self.folder = folder
        ports = [free_port() for _ in range(6)]
        self._endpoints, self._peers = (
            [f"127.0.0.1:{port}" for port in three] for three in (ports[:3], ports[3:])
        )
        self._processes: list[subprocess.Popen[bytes]] = []

    def __enter__(self) -> Self:
        self.folder.mkdir(parents=True, exist_ok=True)
        try:
            for at in range(3):
                flags = [f"--{name}={value}" for name, value in self._flags(at).items()]
                self._processes.append(start(["etcd", *flags], self.folder / f"n{at}.log"))
            wait_for(lambda: self.leader() > 0, "for etcd to have a leader")
        except BaseException:
            self.close()
            raise
        return self

    def _flags(self, at: int) -> dict[str, object]:
        folder = self.certificates
        scheme = "http" if folder is None else "https"
        client, peers = (
            f"{scheme}://{self._endpoints[at]}",
            [f"{scheme}://{p}" for p in self._peers],
        )
        flags: dict[str, object] = {
            "name": f"n{at}",
            "data-dir": self.folder / f"n{at}",
            "listen-client-urls": client,
            "advertise-client-urls": client,
            "listen-peer-urls": peers[at],
            "initial-advertise-peer-urls": peers[at],
            "initial-cluster": ",".join(f"n{number}={peer}" for number, peer in enumerate(peers)),
            "initial-cluster-state": "new",
            "quota-backend-bytes": 8_000_000_000,
        }
        if folder is not None:
            certificate, key = of_node(folder, at + 1)
            for side, authority in (("", CLIENT_CA), ("peer-", CA)):
                flags[f"{side}cert-file"], flags[f"{side}key-file"] = certificate, key
                flags[f"{side}trusted-ca-file"] = folder / authority
                flags[f"{side}client-cert-auth"] = "true"
        return flags

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Kill every node."""
        for process in self._processes:
            kill(process)

    def addresses(self, http: bool = False) -> list[str]:
        """Return where clients connect to each node, by gRPC or by HTTP."""
        return self._endpoints

    def leader(self) -> int:
        """Return the id of the leader, from 1; 0 if the nodes do not agree on one."""
        command = ["etcdctl", "--endpoints", ",".join(self._endpoints), "-w", "json"]
        if (folder := self.certificates) is not None:
            files = {"cacert": CA, "cert": CLIENT, "key": CLIENT_KEY}
            command += [f"--{option}={folder / name}" for option, name in files.items()]
        done = subprocess.run(
            [*command, "endpoint", "status"],
            env={**os.environ, "ETCDCTL_API": "3"},
            capture_output=True,
            check=False,
        )
        if done.returncode:
            return 0
        statuses = [node["Status"] for node in json.loads(done.stdout)]
        ids = [status["header"]["member_id"] for status in statuses]
        leaders = {status["leader"] for status in statuses}
        return ids.index(leaders.pop()) + 1 if len(leaders) == 1 and leaders <= set(ids) else 0

    @property
    def pids(self) -> list[int]:
        """Process ids of the nodes."""
        return [process.pid for process in self._processes]
