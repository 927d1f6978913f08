"""The commands and programs of the README, run as they are."""

from __future__ import annotations

import json
import re
import shutil

from tests.cli.transcript import shell
from tests.harness.processes import wait_for
from tests.repo.tree import ROOT

README = (ROOT / "README.md").read_text()


def copy_example(terminal, name):
    program = (ROOT / "man" / "examples" / name).read_text()
    assert program in README
    (terminal.folder / name).write_text(terminal.here(program))


def cluster_warnings(terminal, node_id):
    """Return the warnings of `doctor`, except those about the speed and limits of this host."""
    _, printed = terminal.run(f"RAFTCTL_ID={node_id} raftctl doctor --json")
    of_host = ("disk speed", "disk room", "files", "stalls", "timeouts", "clocks")
    findings = json.loads(printed)["data"]["findings"]
    return [one["text"] for one in findings if one["state"] != "ok" and one["check"] not in of_host]


def test_the_cluster_and_its_clients(short_dir):
    text = README
    if shutil.which("etcdctl") is None:
        text = re.sub(r"```console\n\$ etcdctl.*?```", "", text, flags=re.DOTALL)
    # A port that the shell computes cannot be replaced, so the loop over new nodes is unrolled.
    loop = re.search(r"\$ for n in ([\d ]+); do (.*) done\n", text)
    unrolled = "".join(f"$ {loop[2].replace('$n', n)}\n" for n in loop[1].split())
    with shell(short_dir) as terminal:
        terminal.follow(text.replace(loop[0], unrolled))
        for node_id in (1, 3, 4):
            assert cluster_warnings(terminal, node_id) == [
                "2 voters tolerate no more failures than 1"
            ]
        copy_example(terminal, "readme_client.py")
        for count in (1, 2):
            status, printed = terminal.run("python readme_client.py")
            assert status == 0, printed
            assert re.fullmatch(rf"count {count} with fencing token \d+\n", printed)


def test_the_embedded_nodes_count_together(short_dir):
    def counted():
        return [[int(n) for n in (short_dir / f"{i}.out").read_text().split()] for i in (1, 2, 3)]

    with shell(short_dir) as terminal:
        copy_example(terminal, "readme_node.py")
        for node_id in (1, 2, 3):
            terminal.run(f"touch {node_id}.out; python readme_node.py {node_id} >{node_id}.out &")
        wait_for("each member to count", lambda: all(counted()), 120)
    numbers = [number for each in counted() for number in each]
    assert len(numbers) == len(set(numbers)) >= 3
