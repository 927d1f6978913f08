"""An operator who follows the printed advice about lost data and different histories literally.

Every command is taken from the advice; the operator only fills in its placeholders. A step that is
not listed here fails the test, so new advice cannot go untried.
"""

import contextlib
import glob
import itertools
import re
import shlex
import subprocess

from raftctl.ports import free_port
from tests.harness.ctl import run_ctl
from tests.harness.processes import Node, wait_for

_NOTHING_TO_DO = (
    # Remarks.
    "after a restore or recovery of some nodes",
    "restore no other node yet",
    "this node must not vote or serve",
    "keep this directory, and recover from another survivor",
    "the reports are of different",
    r"node \d+ has never",
    # Mistakes that these clusters do not have, and nodes that cannot come back.
    "check addresses and data directories",
    "if the disk with (its|a node's) data is not mounted",
    "if --data-dir is wrong",
    "if the node has run before: mount",
    "if raftd runs with --join",
    "if you have the file",
    "if the disk has been repaired",
    "start the voters that are down",
    r"start nodes? [\d, ]+ if (it is|they are) down(?!.*if its data is lost)",
    "look for other survivors",
    "only if it has never run",
    "only if a majority is lost permanently",
)


def commands_in(step):
    return re.findall(r"`([^`]+)`", step)


class Operator:
    """Follows advice on a cluster of processes.

    Args:
        wanted: The node with whose data the cluster shall continue; 0: that of ``backup``.
    """

    def __init__(self, cluster, wanted, backup):
        self.cluster, self.wanted, self.backup = cluster, wanted, backup
        self.first = [node for node in cluster.nodes.values() if node.data_dir.exists()]
        self.size = len(cluster.nodes)
        self.holds = {}  # The history that `offline info` has shown for each node.
        self.member = None  # A node of the cluster that serves at the end.

    def ask_doctor(self, node):
        """Return the printed steps of the first finding."""
        lines = self.run("raftctl doctor --data-dir DIR", node, check=False).out.splitlines()
        assert re.match(r"\[(warn|fail)\]", lines[0]), lines
        below = (line.strip() for line in itertools.takewhile(lambda x: x[0] == " ", lines[1:]))
        return [line for line in below if not re.match(r"(unreachable|missing): \d+ \(", line)]

    def follow(self, steps):
        """Take the steps in their order, until the cluster serves."""
        actions = {
            "keep every data directory, and find out": self._compare,
            "if a majority serves the data that you want": self._replace_others,
            r"start node \d+ .*if its data is lost": self._replace_dead,
            "otherwise stop all nodes": self._recover,
            "to continue with node": self._choose,
            r"nodes [\d, ]+ are a majority": self._start_majority,
            "if damaged data is the last copy": self._salvage,
            "only to go back to a backup": self._restore,
            **dict.fromkeys(_NOTHING_TO_DO, lambda step: None),
        }
        taken = []
        for step in (re.sub(r"^for node \d+: ", "", step) for step in steps):
            known = [action for start, action in actions.items() if re.match(start, step)]
            assert known, f"the operator does not understand: {step}"
            taken.append((known[0], step))
        for action, step in taken:
            if self.member is None:
                action(step)

    # --- commands -------------------------------------------------------------------------------

    def run(self, command, node, *, check=True, **values):
        """Run a command on the host of a node."""
        values = {"DIR": node.data_dir, "ID": node.id, "FILE": self.backup} | values
        names = "|".join(sorted(values, key=len, reverse=True))
        filled = re.sub(rf"\b({names})\b", lambda found: str(values[found[1]]), command)
        with contextlib.chdir(self.cluster.folder):
            program, *words = (
                each
                for word in shlex.split(filled)
                for each in (sorted(glob.glob(word)) if "*" in word else [word])
            )
            if program == "raftd":
                return self._start(node, words)
            if program != "raftctl":
                return subprocess.run([program, *words], check=True)
            where = () if "--id" in words else ("-s", str(node.socket))
            ran = run_ctl(*where, "--yes", "--timeout", "60s", *words)
        assert ran.code == 0 or not check, f"{filled}\n{ran.out}{ran.err}"
        return ran

    def _start(self, node, words):
        node.arguments = [*words, *self.cluster.options]
        node.start()
        wait_for(f"node {node.id} to answer", lambda: node.status() is not None)

    def _new_node(self, start, member):
        """Start a new node, and return the placeholders that stand for it."""
        node = Node(max(self.cluster.nodes) + 1, f"127.0.0.1:{free_port()}", self.cluster.folder)
        self.cluster.nodes[node.id] = node
        values = {"NEW": node.id, "NEW_ID": node.id, "HOST:PORT": node.address}
        self.run(start, node, MEMBER=member.address, **values)
        return values

    def _stop(self, nodes):
        for node in nodes:
            if node.running:
                node.terminate()

    def _follow_refusal(self, ran):
        message = re.sub(r"^raftctl: error \(\w+\): ", "", ran.err.strip())
        self.follow([line.strip() for line in message.splitlines()])

    # --- steps ----------------------------------------------------------------------------------

    def _compare(self, step):
        (info,) = commands_in(step)
        for node in self.first:
            shown = re.search(r"^holds:? +(.+)", self.run(info, node, check=False).out, re.M)
            self.holds[node.id] = shown[1] if shown else ""

    def _replace_others(self, step):
        health, start, replace = commands_in(step)
        member = self.cluster.nodes.get(self.wanted)
        if member is None or not self._serves(health, member):
            return
        unreachable = [peer.id for peer in member.status().peers if not peer.reachable]
        for old in unreachable:
            self._stop([self.cluster[old]])
            self.run(replace, member, OLD=old, **self._new_node(start, member))
        self.member = member

    def _serves(self, health, node):
        return re.search(
            "HEALTHY|DEGRADED", self.run(health, node, check=False).out.replace("UNHEALTHY", "")
        )

    def _replace_dead(self, step):
        member = self.cluster[self.wanted]
        new = self._new_node("raftd --id NEW --join MEMBER --listen HOST:PORT", member)
        self.run(step[step.index("raftctl ") :], member, **new)
        self.member = member

    def _recover(self, step):
        if not self.wanted:
            return
        collect, plan = commands_in(step)
        self._stop(self.first)
        if [node for node in self.first if self.run(collect, node, check=False).code == 0]:
            self._plan(plan)

    def _choose(self, step):
        ids = re.match(r"to continue with nodes? ([\d, ]+)", step)[1]
        if str(self.wanted) in re.findall(r"\d+", ids):
            self._plan(*commands_in(step))

    def _plan(self, command):
        ran = self.run(command, self.first[0], check=False)
        if ran.code:
            self._follow_refusal(ran)
            return
        node = self.cluster[int(re.search(r"on the host of node (\d+)", ran.out)[1])]
        while (commands := re.findall(r"^  (raft.+)", ran.out, re.M))[0].startswith("raftctl"):
            ran = self.run(commands[0], node)
        start, join, add = commands
        self.run(start, node)
        self.cluster.settle([node.id])
        for _ in range(self.size - 1):
            self.run(add, node, **self._new_node(join, node))
        self.member = node

    def _start_majority(self, step):
        ids = [int(one) for one in re.findall(r"\d+", step.partition(" are ")[0])]
        for node_id in ids:
            self.cluster[node_id].start()
        self.cluster.settle(ids)
        wait_for("it to serve", lambda: self._serves("raftctl health", self.cluster[self.wanted]))

    def _salvage(self, step):
        if not self.wanted:
            return
        node = self.cluster[self.wanted]
        ran = self.run(*commands_in(step), node, NEW_DIR=self.cluster.folder / "salvaged")
        self.run(ran.out.splitlines()[-1], node)
        self.member = node

    def _restore(self, step):
        if self.wanted:
            return
        peers = ",".join(f"{node.id}={node.address}" for node in self.first)
        self._stop(self.first)
        move, restore = commands_in(step)
        starts = []
        for node in self.first:
            self.run(move, node)
            starts.append(self.run(restore, node, PEERS=peers).out.splitlines()[-1])
        for node, start in zip(self.first, starts, strict=True):
            self.run(start, node)
        self.member = self.first[0]
