"""``raftctl demo``: runs a cluster on this machine and shows the commands for it."""

from __future__ import annotations

import shlex
import subprocess
import textwrap
import time
from typing import Any, Final

from raftctl.command import command, option
from raftctl.commands.demo_cluster import LocalCluster, local_cluster
from raftctl.errors import CtlError
from raftctl.launch import command_line
from raftctl.output import Output, format_ms
from raftctl.session import Session
from raftwire.client import Client

LIMIT: Final = 180.0
"""Seconds that the demo may take; it normally takes about twenty."""

STEP_LIMIT: Final = 40.0
"""Seconds that one command may take."""


@command("demo")
def demo(
    session: Session, keep: bool = option("--keep", "Leave the cluster running at the end.")
) -> None:
    """Run a cluster on this machine for 30 seconds, showing each command and its output.

    Three nodes start, three more join, members are replaced in one joint change, the leader is
    killed and restarted, and the logs are compared. All files are in a folder under /tmp, which is
    removed at the end.
    """
    with local_cluster() as cluster:
        facts = Demo(cluster, session.out).run(keep=keep)
    session.out.result(facts)


class Demo:
    """The steps of the demo, in order, over one cluster."""

    def __init__(self, cluster: LocalCluster, out: Output) -> None:
        self.cluster = cluster
        self.out = out
        self.started = time.monotonic()
        self.acknowledged: set[bytes] = set()

    def run(self, *, keep: bool) -> dict[str, Any]:
        """Run every step, and return the figures of the run."""
        self._three_nodes()
        self._three_more()
        self._proposals()
        self._show_state()
        self._change_members()
        self._promote()
        failover_ms = self._kill_leader()
        compared = self._compare()
        seconds = time.monotonic() - self.started
        self._title("Done")
        self._write(f"The demo took {seconds:.1f} s. Nothing acknowledged was lost.")
        if keep:
            self.cluster.keep = True
            self._title("It is still running")
            self._write(f"  use it:   cd {self.cluster.folder} && raftctl -s 1.sock status")
            self._write(f"  stop it:  sh {self.cluster.write_stop()}")
        return {"seconds": round(seconds, 1), "failover_ms": failover_ms, **compared}

    # ---- the steps ----

    def _three_nodes(self) -> None:
        self._title("Three nodes")
        self._explain(
            "Each node is a process with a data directory and a socket for raftctl. The three know "
            "each other's addresses and elect a leader."
        )
        self._shell(f"cd {self.cluster.folder}")
        peers = ",".join(f"{i}={self.cluster.address(i)}" for i in (1, 2, 3))
        for id_ in (1, 2, 3):
            self._start(id_, "--peers", peers)
        self._run("-s 1.sock wait leader")

    def _three_more(self) -> None:
        self._title("Three more nodes")
        self._explain("They announce themselves and wait until they are added.")
        members = ",".join(self.cluster.address(i) for i in (1, 2, 3))
        self._write()
        for id_ in (4, 5, 6):
            self._start(id_, "--listen", self.cluster.address(id_), "--join", members)

    def _proposals(self) -> None:
        self._title("Proposals, through any node")
        self._explain(
            "A follower forwards a proposal to the leader, and answers when it is applied."
        )
        for id_, text in ((1, "hello"), (2, "from node two"), (3, "and from node three")):
            self._propose(id_, text)
        self._run("-s 3.sock log show --type normal")

    def _show_state(self) -> None:
        self._title("The state of the cluster")
        self._run("-s 1.sock status")
        self._explain("The log position of each member, as the leader sees it:")
        self._run("-s 1.sock progress")

    def _change_members(self) -> None:
        self._title("A new membership in one step")
        self._explain(
            "Node 2 leaves; 4, 5 and 6 become learners. In the joint state in between, the old and "
            "the new majority must both agree to each entry."
        )
        addresses = ",".join(f"{i}={self.cluster.address(i)}" for i in (4, 5, 6))
        self._run(f"-s 1.sock member begin --voters 1,3 --learners 4,5,6 --addr {addresses}")
        self._run("-s 1.sock member status")
        self._explain("The cluster continues to work:")
        self._propose(3, "while joint")
        self._run("-s 1.sock member finalize")
        self._run("-s 1.sock wait healthy")
        self._run("-s 1.sock member list")

    def _promote(self) -> None:
        self._title("Tolerating a failure")
        self._explain(
            "Two voters tolerate no failure. So a learner that is up to date becomes a voter:"
        )
        self._run("-s 1.sock member promote 4 --wait")
        self._run("-s 1.sock health")

    def _kill_leader(self) -> int:
        """Kill the leader and restart it; return the milliseconds to the next leader's answer."""
        with Client(self.cluster.folder / "1.sock") as client:
            leader = client.status().leader
        one, other = (i for i in (1, 3, 4) if i != leader)
        self._title(f"The leader, node {leader}, is killed")
        self._propose(one, "pay the invoice", "--idempotency-key invoice-17")
        self._shell(f"kill -9 {self.cluster.nodes[leader].pid}")
        self.cluster.kill(leader)
        killed = time.monotonic()
        self._explain(
            "A client that got no answer proposes again with the same idempotency key. The entry "
            "was applied before, so the new leader answers with its index."
        )
        self._propose(other, "pay the invoice", "--idempotency-key invoice-17")
        failover_ms = round(1000 * (time.monotonic() - killed))
        self._explain(f"The others have a new leader, and answered after {format_ms(failover_ms)}:")
        self._run(f"-s {one}.sock wait leader")
        self._propose(one, "entry {n}", "--count 100")
        self.acknowledged |= {f"entry {n}".encode() for n in range(1, 101)}
        self._explain("The killed node restarts and catches up.")
        self._write()
        self._start(leader)
        self._run(f"-s {leader}.sock wait ready")
        self._run(f"-s {one}.sock progress")
        return failover_ms

    def _compare(self) -> dict[str, Any]:
        """Verify that the members agree, and that every acknowledged proposal is in the log."""
        self._title("All members are equal")
        self._run("-s 1.sock verify")
        with Client(self.cluster.folder / "6.sock") as client:
            entries = list(client.log_read(1, types=["normal"], applied=True))
        lost = self.acknowledged - {entry.data for entry in entries}
        if lost:
            raise CtlError("FAILED", f"acknowledged, and not in the log: {lost}.")
        count = len(self.acknowledged)
        self._explain(f"Their logs contain all {count} acknowledged proposals.")
        return {"last_index": entries[-1].index, "acknowledged": count, "equal": True}

    # ---- output ----

    def _start(self, id_: int, *arguments: str) -> None:
        self._typed(f"{shlex.join(self.cluster.start(id_, *arguments))} &")

    def _propose(self, id_: int, text: str, options: str = "") -> None:
        """Propose a text through a node; from then on it must be in every log."""
        self._run(f"-s {id_}.sock propose {shlex.quote(text)} {options}".rstrip())
        if "{n}" not in text:
            self.acknowledged.add(text.encode())

    def _run(self, line: str) -> None:
        """Show a raftctl command, run it and show its output."""
        self._shell(f"raftctl {line}")
        arguments = shlex.split(line + (" --color always" if self.out.color else ""))
        try:
            done = subprocess.run(  # noqa: S603
                command_line("raftctl", *arguments),
                cwd=self.cluster.folder,
                env=self.cluster.environment(),
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
                check=False,
                timeout=max(1.0, min(STEP_LIMIT, self.started + LIMIT - time.monotonic())),
            )
        except subprocess.TimeoutExpired:
            raise self._failed(line, "did not end in time") from None
        for row in done.stdout.splitlines():
            self._write(row)
        if done.returncode != 0:
            raise self._failed(line, f"ended with {done.returncode}")

    def _failed(self, line: str, what: str) -> CtlError:
        logs = "\n".join(f"node {i}:\n{self.cluster.last_lines(i)}" for i in self.cluster.nodes)
        return CtlError("FAILED", f"`raftctl {line}` {what}.\n{logs}")

    def _title(self, text: str) -> None:
        self._write()
        rule = "─" * max(4, 76 - len(text))
        self._write(
            f"{self.out.style('──', 'dim')} {self.out.style(text, 'bold cyan')} "
            f"{self.out.style(rule, 'dim')}"
        )

    def _explain(self, text: str) -> None:
        for row in textwrap.wrap(text, 80):
            self._write(self.out.style(row, "dim"))

    def _shell(self, line: str) -> None:
        """Write a command as one would type it, with a blank line before."""
        self._write()
        self._typed(line)

    def _typed(self, line: str) -> None:
        """Write a line that one would type."""
        self._write(self.out.style("$ ", "dim") + self.out.style(line, "bold"))

    def _write(self, text: str = "") -> None:
        """Write and flush one line, unless the output format is JSON."""
        if not self.out.machine:
            self.out.line(text)
            self.out.stdout.flush()
