"""The tutorial's program prints what it shows, and the fragments of raftd-embed(7) work."""

import ast
import asyncio
import re
import runpy
import subprocess
import sys
from collections import deque, namedtuple
from dataclasses import dataclass
from decimal import Decimal
from fractions import Fraction

import pytest

import raftd
from raftctl.ports import free_port
from raftd.objects.format import classes
from tests.embed.faults import lose_the_answer
from tests.harness.processes import environment
from tests.repo.tree import ROOT


def test_the_tour_twice(tmp_path):
    address = f"127.0.0.1:{free_port()}"
    for name in ("account.py", "objects_tour.py"):
        text = (ROOT / "man/examples" / name).read_text()
        (tmp_path / name).write_text(text.replace("127.0.0.1:7001", address))
    page = (ROOT / "man/objects.md").read_text()
    shown = re.findall(r"\$ python objects_tour.py\n(.*?)(?=\$ |```)", page, re.DOTALL)
    assert len(shown) == 2
    for expected in shown:
        command = [sys.executable, "objects_tour.py"]
        printed = subprocess.check_output(command, cwd=tmp_path, env=environment(), text=True)
        assert printed == expected


@pytest.mark.long
def test_the_change_of_a_class_and_its_rollback(tmp_path):
    text = (ROOT / "man/examples/change_a_class.py").read_text()
    for port in (7001, 7002, 7003):
        text = text.replace(f":{port}", f":{free_port()}")
    (tmp_path / "change_a_class.py").write_text(text)
    page = (ROOT / "man/objects.md").read_text()
    command = [sys.executable, "change_a_class.py"]
    printed = subprocess.check_output(command, cwd=tmp_path, env=environment(), text=True)
    assert f"$ python change_a_class.py\n{printed}```" in page


def fragment(heading):
    """Return the first Python code after a heading of raftd-embed(7)."""
    page = (ROOT / "man/raftd-embed.7.md").read_text()
    return re.search(rf"# {heading}\n.*?```python\n(.*?)```", page, re.DOTALL)[1]


def run(heading, **names):
    names |= {"raftd": raftd, "__name__": __name__}
    code = compile(fragment(heading), heading, "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
    if (coroutine := eval(code, names)) is not None:
        asyncio.run(coroutine)
    return names


def test_the_fragment_on_retries(start):
    example = runpy.run_path(ROOT / "man/examples/account.py")
    cluster = start(example["Account"])
    cluster[1].deposit(10)
    lose_the_answer(cluster.node(1), applied=None)
    run("Retries", account=cluster[1], payment=example["Payment"]("tea", 3, None))
    assert cluster[1].balance == 7


def test_the_fragment_on_queues():
    jobs, done = raftd.ReplicatedQueue(["job"]), []
    run("Queues", jobs=jobs, work=done.append)
    assert (done, len(jobs), jobs.unacknowledged()) == (["job"], 0, 0)


def test_the_fragment_on_watching():
    class Busy(raftd.ReplicatedDict):
        def copy(self):
            self["colour"] = "green"

    def show(*change):
        raise InterruptedError(change)

    with pytest.raises(InterruptedError, match="'set', 'colour', 'green'"):
        run("Watching changes", settings=Busy(), print=show)


def test_the_fragment_on_versions():
    assert run("Versions of your code")["Shop"]().price() == 12


def test_the_fragment_on_classes(monkeypatch):
    monkeypatch.setattr(classes, "BY_TYPE", {})
    monkeypatch.setattr(classes, "BY_NAME", {})
    names = run(
        "Your own classes", dataclass=dataclass, Decimal=Decimal, Fraction=Fraction, deque=deque
    )
    values = [names["Order"](Decimal(1)), Fraction(1, 3), deque([1], maxlen=2)]
    assert raftd.ReplicatedDict().setdefault("a", values) == values


def test_the_fragment_on_versions_of_hooks(monkeypatch):
    monkeypatch.setattr(classes, "BY_TYPE", {})
    monkeypatch.setattr(classes, "BY_NAME", {})
    money = namedtuple("Money", ["cents", "currency"], defaults=["EUR"])
    run("Changing a class", Money=money)
    values = [money(1), money(2, "USD")]
    assert raftd.ReplicatedDict().setdefault("a", values) == values
