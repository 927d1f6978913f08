"""The demo's temporary cluster: raftd processes in a temporary folder."""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from types import FrameType
from typing import Final

from raftctl.launch import command_line
from raftctl.ports import free_port

_ENDING: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


@contextlib.contextmanager
def local_cluster() -> Iterator[LocalCluster]:
    """Make a folder for nodes; at the end, kill them and remove it, unless ``keep`` is set."""
    # A short path: the address of a Unix socket holds about a hundred bytes.
    cluster = LocalCluster(Path(tempfile.mkdtemp(prefix="raft-", dir="/tmp")))
    before = {number: signal.getsignal(number) for number in _ENDING}
    signal.signal(signal.SIGTERM, _interrupt)
    signal.signal(signal.SIGHUP, _interrupt)
    try:
        yield cluster
    except BaseException:
        cluster.keep = False
        raise
    finally:
        for number in _ENDING:
            # A second Ctrl-C must not cut the cleaning up short.
            signal.signal(number, signal.SIG_IGN)
        if not cluster.keep:
            for id_ in cluster.nodes:
                cluster.kill(id_)
            shutil.rmtree(cluster.folder, ignore_errors=True)
        for number, handler in before.items():
            signal.signal(number, handler)


def _interrupt(number: int, frame: FrameType | None) -> None:
    raise KeyboardInterrupt


@dataclass
class LocalCluster:
    """Nodes in a folder, which has the data (``1/``), socket and log of each."""

    folder: Path
    keep: bool = False  # Whether processes and folder are left alone at the end.
    nodes: dict[int, subprocess.Popen[bytes]] = field(default_factory=dict)
    commands: dict[int, list[str]] = field(default_factory=dict)
    _addresses: dict[int, str] = field(default_factory=dict)

    def address(self, id_: int) -> str:
        """Return where a node listens, or will: a loopback port that is free."""
        if id_ not in self._addresses:
            self._addresses[id_] = f"127.0.0.1:{free_port()}"
        return self._addresses[id_]

    def start(self, id_: int, *arguments: str) -> list[str]:
        """Start a node, with the same arguments as before if there are none; return its command."""
        files = ["--data-dir", str(id_), "--admin-socket", f"{id_}.sock"]
        command = self.commands.setdefault(id_, ["raftd", "--id", str(id_), *arguments, *files])
        with open(self.folder / f"{id_}.log", "ab") as log:
            # A new session, so that Ctrl-C reaches only raftctl, which then stops the node.
            self.nodes[id_] = subprocess.Popen(  # noqa: S603
                command_line(*command),
                cwd=self.folder,
                env=self.environment(),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        return command

    def kill(self, id_: int) -> None:
        """Kill a node with SIGKILL and wait until it is gone."""
        process = self.nodes[id_]
        # After the process has been reaped, its pid may belong to another one.
        if process.poll() is None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()

    def write_stop(self) -> Path:
        """Write a shell script that ends the nodes and removes the folder; return its path."""
        pids = " ".join(str(node.pid) for node in self.nodes.values() if node.poll() is None)
        stop = self.folder / "stop"
        # The folder goes last: a node that is still closing would write into it again.
        stop.write_text(
            "# Ends the nodes of this folder, and removes it.\n"
            f"kill {pids}\n"
            f"for pid in {pids}; do\n"
            "  while kill -0 $pid 2>/dev/null; do sleep 0.1; done\n"
            "done\n"
            f"rm -r {self.folder}\n"
        )
        return stop

    def last_lines(self, id_: int, count: int = 5) -> str:
        lines = (self.folder / f"{id_}.log").read_text(errors="replace").splitlines()
        return "\n".join(f"  {line}" for line in lines[-count:])

    def environment(self) -> dict[str, str]:
        """Return this process's environment without the variables of raftd and raftctl."""
        mine = ("RAFTD_", "RAFTCTL_")
        return {name: value for name, value in os.environ.items() if not name.startswith(mine)}
