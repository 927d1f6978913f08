"""Three raftd on this machine, with the default settings."""

from __future__ import annotations

import functools
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Self

from raftctl.ports import free_port
from raftwire import AdminError, Client
from raftwire.proto.admin_pb2 import StatusReply
from tests.bench.certificates import CA, CLIENT_CA, of_node
from tests.bench.machine import BenchError, kill, start, wait_for
from tests.harness.processes import environment

ELECTION_TIMEOUT_S = 1.0
"""raftd's default, and etcd's."""


@functools.cache
def _compile_daemon() -> None:
    """Store the daemon's bytecode, as installing does: compiling adds to a node's memory."""
    modules = "import raftd.cli, raftd.check_config, raftd.daemon"
    subprocess.run([sys.executable, "-c", modules], env=environment(), check=True)


class Cluster:
    """A cluster of raftd processes; a context manager that kills them at the end.

    Args:
        folder: For data, sockets and logs.
        members: How many nodes.
        options: Further options of raftd.
        certificates: A folder of them, with which peers and clients use TLS; None: they do not.
        python: The command that starts Python for the nodes and their clients.
    """

    def __init__(
        self,
        folder: Path,
        members: int = 3,
        options: Sequence[str] = (),
        certificates: Path | None = None,
        python: Sequence[str] = (sys.executable,),
    ) -> None:
        self.python = python
        self.certificates = certificates
        self.folder = folder
        self.ids = list(range(1, members + 1))
        self.sockets = [folder / f"{id_}.sock" for id_ in self.ids]
        self._addresses = {id_: f"127.0.0.1:{free_port()}" for id_ in self.ids}
        self.client_ports = {id_: free_port() for id_ in self.ids}
        self._peers = ",".join(f"{id_}={address}" for id_, address in self._addresses.items())
        self._command = [*python, "-m", "raftd", *options]
        self._processes: dict[int, subprocess.Popen[bytes]] = {}

    def __enter__(self) -> Self:
        self.folder.mkdir(parents=True, exist_ok=True)
        _compile_daemon()
        try:
            for id_ in self.ids:
                self.start(id_)
            self.wait_settled()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        self.close()
        if isinstance(error, BenchError):
            for id_ in self.ids:
                log = (self.folder / f"{id_}.log").read_text(encoding="utf-8", errors="replace")
                print(f"\nnode {id_} said last:\n{log[-2000:]}", file=sys.stderr)

    def close(self) -> None:
        """Kill every node."""
        for process in self._processes.values():
            kill(process)

    def add_node(self, id_: int) -> None:
        """Start a further node, which waits to be added to the cluster."""
        contacts = ",".join(self._addresses.values())
        self._addresses[id_] = f"127.0.0.1:{free_port()}"
        self.ids.append(id_)
        self.sockets.append(self.folder / f"{id_}.sock")
        self.start(id_, "--join", contacts, "--listen", self._addresses[id_])
        wait_for(lambda: self.status(id_) is not None, "for the new node to answer")

    def address(self, id_: int) -> str:
        """Return where a node listens for peers."""
        return self._addresses[id_]

    def pid(self, id_: int) -> int:
        """Return the process id of a node."""
        return self._processes[id_].pid

    def start(self, id_: int, *more: str) -> None:
        """Start a node, or start it again."""
        own = [
            *(more or ("--peers", self._peers)),
            *("--id", str(id_), "--data-dir", str(self.folder / str(id_))),
            *("--admin-socket", str(self.folder / f"{id_}.sock")),
        ]
        if id_ in self.client_ports:
            address = f"127.0.0.1:{self.client_ports[id_]}"
            own += ["--client-listen", address, *self._security(id_)]
        self._processes[id_] = start(
            [*self._command, *own], self.folder / f"{id_}.log", environment()
        )

    def _security(self, id_: int) -> list[str]:
        folder = self.certificates
        if folder is None:
            return ["--insecure-clients"]
        certificate, key = of_node(folder, id_)
        authorities = ["--tls-ca", str(folder / CA), "--client-ca", str(folder / CLIENT_CA)]
        return ["--tls-cert", certificate, "--tls-key", key, *authorities]

    def kill(self, id_: int) -> None:
        """Kill a node with SIGKILL."""
        kill(self._processes[id_])

    @property
    def pids(self) -> list[int]:
        """Process ids, in the order of the node ids."""
        return [self._processes[id_].pid for id_ in self.ids]

    def addresses(self, http: bool = False) -> list[str]:
        """Return where clients connect to each node: its admin socket, or its client port."""
        if http:
            return [f"127.0.0.1:{port}" for port in self.client_ports.values()]
        return list(map(str, self.sockets))

    def socket(self, id_: int) -> Path:
        """Return the admin socket of a node."""
        return self.sockets[id_ - 1]

    def status(self, id_: int) -> StatusReply | None:
        """Return what a node says of itself; None if it does not answer."""
        process = self._processes[id_]
        if process.poll() is not None and process.returncode != -9:
            log = (self.folder / f"{id_}.log").read_text(encoding="utf-8", errors="replace")
            raise BenchError(f"node {id_} ended with status {process.returncode}:\n{log[-2000:]}")
        try:
            with Client(self.socket(id_), timeout=2, retries=False) as client:
                return client.status()
        except AdminError:
            return None

    def statuses(self) -> list[StatusReply]:
        """Return the answers of all nodes that answer."""
        return [status for id_ in self.ids if (status := self.status(id_)) is not None]

    def leader(self) -> int:
        """Return the id of the leader that all nodes name; 0 if they do not agree."""
        found = self.statuses()
        leaders = {status.leader for status in found}
        return leaders.pop() if len(found) == len(self.ids) and len(leaders) == 1 else 0

    def wait_settled(self, seconds: float = 60) -> None:
        """Wait until there is one leader and every node has applied what it has committed."""

        def settled() -> bool:
            found = self.statuses()
            return (
                len(found) == len(self.ids)
                and len({status.leader for status in found}) == 1
                and found[0].leader != 0
                and len({status.applied for status in found}) == 1
                and all(status.applied >= status.commit > 1 for status in found)
            )

        wait_for(settled, "for all nodes to agree", seconds)
