"""Daemons of the release whose interpreter runs this."""

import contextlib
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import raftwire

BIN = Path(sys.executable).parent


def address(node_id):
    """Return where a node listens. Tests move the nodes, so nobody answers here later."""
    return f"127.77.0.{node_id}:17001"


def wait_for(what, holds):
    end = time.monotonic() + 60
    while time.monotonic() < end:
        with contextlib.suppress(raftwire.AdminError):
            if holds():
                return
        time.sleep(0.05)
    raise TimeoutError(f"waited 60 s for {what}")


def output(*command):
    return subprocess.check_output([str(word) for word in command], text=True)


def raftctl(*arguments):
    return output(BIN / "raftctl", "--timeout", "30s", *arguments)


def plug_in(folder, source):
    """Make ``folder`` an entry of PYTHONPATH that offers the state machine ``bank``."""
    info = folder / "bank-1.dist-info"
    info.mkdir(parents=True)
    (folder / "bank.py").write_text(source)
    (info / "METADATA").write_text("Metadata-Version: 2.1\nName: bank\nVersion: 1\n")
    (info / "entry_points.txt").write_text("[raftd.state_machine]\nbank = bank:BankMachine\n")


class Nodes:
    """A cluster with its data in ``folder/ID``."""

    def __init__(self, folder, machine, size, *options, address=address):
        self.folder, self.machine, self.size, self.options = folder, machine, size, options
        self.address = address
        self.processes = {}
        folder.mkdir(exist_ok=True)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.stop(*self.processes, how=signal.SIGKILL)

    def socket(self, node_id):
        return str(self.folder / f"{node_id}.sock")

    def client(self, node_id=1):
        return raftwire.Client(self.socket(node_id), timeout=30)

    def status(self, node_id=1):
        with raftwire.Client(self.socket(node_id), timeout=2) as client:
            return client.status()

    def start(self, *ids, more=()):
        peers = ",".join(f"{one}={self.address(one)}" for one in range(1, self.size + 1))
        for node_id in ids:
            first = ["--peers", peers, "--state-machine", self.machine]
            later = ["--join", self.address(1), "--listen", self.address(node_id)]
            command = [BIN / "raftd", "--id", str(node_id), "--data-dir", str(node_id)]
            command += ["--admin-socket", self.socket(node_id), *self.options, *more]
            with (self.folder / f"{node_id}.log").open("ab") as log:
                self.processes[node_id] = subprocess.Popen(
                    command + (first if node_id <= self.size else later),
                    cwd=self.folder,
                    stderr=log,
                )
        for node_id in ids:
            wait_for(f"node {node_id}", lambda node_id=node_id: self.status(node_id))

    def lead(self, node_id=1):
        """Make a node the leader."""

        def leads():
            leader = self.status(node_id).leader
            with self.client(node_id) as client:
                if not leader:
                    client.campaign(timeout=2)
                elif leader != node_id:
                    client.transfer_leader(node_id, timeout=5)
                return leader == node_id and client.read_index(timeout=2)

        wait_for(f"node {node_id} to lead", leads)

    def catch_up(self):
        last = self.status().last_index
        wait_for(
            "all to apply", lambda: all(self.status(n).applied >= last for n in self.processes)
        )

    def pause(self, node_id):
        os.kill(self.processes[node_id].pid, signal.SIGSTOP)

    def stop(self, *ids, how=signal.SIGTERM):
        processes = [self.processes.pop(node_id) for node_id in ids]
        for process in processes:
            process.send_signal(how)
        for process in processes:
            process.wait()
