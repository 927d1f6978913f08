"""mypy and pyright accept the manual's programs, and find wrong calls of clients and nodes."""

import json
import re
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

from tests.harness.needs import needs
from tests.repo.tree import ROOT

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]

EXAMPLES = [*sorted((ROOT / "man/examples").glob("*.py")), ROOT / "raftd/deploy/example/worker.py"]

PROGRAM = """
from typing import assert_type
import raftd
import raftwire
from raftd.testing import Cluster
from raftwire import AsyncClient, Client
from raftwire.kv import KeyValue, KvResult, KvWatchEvent

def blocking(client: Client) -> None:
    assert_type(client.kv.put("k", b"v", timeout=1), KvResult)
    assert_type(client.kv.get("k"), KeyValue | None)
    assert_type(client.kv.get("k", rev=1, consistency="stale"), KeyValue | None)
    assert_type(client.kv.delete("k", prefix=True), KvResult)
    assert_type(client.kv.count("k") + client.kv.grant(5), int)
    assert_type(client.kv.renew(1), dict[int, float])
    assert_type(list(client.kv.range("k")), list[KeyValue])
    assert_type(next(client.kv.watch("k")), KvWatchEvent)
    assert_type(client.contenders("e"), list[KeyValue])
    assert_type(next(client.observe("e")), KeyValue | None)
    assert_type(client.propose(b"x").index + client.status().leader, int)
    assert_type(client.member_add(4, "a:1", dry_run=True).index, int)
    with client.elect("e", "me") as lock, client.lease(5) as lease:
        assert_type(lock, raftwire.Lock)
        client.kv.put("k", "v", lease=lease, fence=lock)
        lock.proclaim(1)  # wrong
        lock.tokn  # wrong
    client.kv.put("k", 1)  # wrong
    client.kv.put("k", "v", timout=1)  # wrong
    client.kv.get("k").value  # wrong
    client.kv.get("k", consistency="fresh")  # wrong
    client.propose("text")  # wrong
    client.member_add(4, "a:1", dryrun=True)  # wrong
    client.lock("l", ttl="10s")  # wrong
    text: str = client.kv.count("k")  # wrong
    raftwire.Clint  # wrong
    raftwire.lock.AsyncLok  # wrong
    raftwire.client.Clint  # wrong

async def awaiting(client: AsyncClient) -> None:
    assert_type(await client.kv.get("k"), KeyValue | None)
    assert_type([pair async for pair in client.kv.range("k")], list[KeyValue])
    assert_type(await client.contenders("e"), list[KeyValue])
    async with client.lock("l") as lock, client.lease(5) as lease:
        assert_type(lock, raftwire.AsyncLock)
        assert_type(lease.id, int)
        lock.proclaim("forgotten")  # wrong
    client.kv.put("k", "v")  # wrong
    await client.kv.put("k", 1)  # wrong
    await client.kv.range("k")  # wrong
    with client.lock("l"): pass  # wrong

async def nodes(node: raftd.Node, blocking: raftd.BlockingNode, shared: raftd.SharedNode) -> None:
    assert_type(await node.propose(b"x") + blocking.propose(b"x"), bytes)
    assert_type(await node.kv.get("k"), KeyValue | None)
    assert_type(shared.kv.get("k"), KeyValue | None)
    assert_type(blocking.wait_for(lambda node: node.members), dict[int, str])
    assert_type(next(iter(shared.leadership())), raftd.Term)
    assert_type(Cluster().node(1), raftd.BlockingNode)
    await node.propose("text")  # wrong
    await blocking.propose(b"x")  # wrong
    shared.lock(1)  # wrong
    raftd.Node(1, data_dir="d", election_timout=1)  # wrong
    raftd.SharedNode(1, data_dir="d", fsync="never")  # wrong
    raftd.BlockingNode(1, {"1": "a:1"}, data_dir="d")  # wrong

def collections_without_a_type() -> None:
    raftd.ReplicatedQueue().put(1)
    raftd.ReplicatedSet().add(1)
    raftd.ReplicatedDict().set("k", 1)
    raftd.ReplicatedCounter().add(1)
    raftd.ReplicatedQueue([1]).put("text")  # wrong
    raftd.ReplicatedSet([1]).add("text")  # wrong
"""


def mypy(files):
    # In the root, for its settings, which are --strict, and for its cache.
    command = [sys.executable, "-m", "mypy", "--follow-imports=silent", *files]
    variables = {"MYPYPATH": str(ROOT / "man/examples")}
    done = subprocess.run(command, cwd=ROOT, env=variables, capture_output=True, text=True)  # noqa: PLW1510
    assert done.returncode in (0, 1), done.stdout + done.stderr
    found = re.findall(r"^(.+?):(\d+): error: (.*)", done.stdout, re.MULTILINE)
    return {(Path(file).name, int(line)): text for file, line, text in found}


def pyright(files):
    # The checker itself: the package's wrapper would look for updates, and for a Node.js.
    checker = Path(find_spec("pyright").origin).with_name("dist") / "index.js"
    command = ["node", checker, "--outputjson", "--pythonpath", sys.executable, *files]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    report = json.loads(done.stdout)
    assert report["summary"]["filesAnalyzed"] == len(files)
    return {
        (Path(each["file"]).name, each["range"]["start"]["line"] + 1): each["message"]
        for each in report["generalDiagnostics"]
        if each["severity"] == "error"
    }


both = pytest.mark.parametrize("checker", [mypy, pytest.param(pyright, marks=needs("node"))])


@both
def test_the_programs_of_the_manual_are_accepted(checker):
    assert checker(EXAMPLES) == {}


@both
def test_each_mistake_is_found_and_nothing_else(checker, tmp_path):
    (tmp_path / "program.py").write_text("import raftwire.client, raftwire.lock" + PROGRAM)
    found = {line: text for (_, line), text in checker([tmp_path / "program.py"]).items()}
    lines = dict(enumerate(PROGRAM.splitlines(), 1))
    wrong = {number for number, line in lines.items() if line.endswith("# wrong")}
    assert [lines[number] for number in wrong - found.keys()] == []
    assert {lines[number]: found[number] for number in found.keys() - wrong} == {}
