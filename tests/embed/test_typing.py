"""What a type checker finds in a program that uses raftd."""

import json
import re
import subprocess
import sys

import pytest

from tests.repo.tree import ROOT

PROGRAM = """
import asyncio
from typing import Generic, TypedDict, TypeVar
import raftd
from raftd.testing import Cluster

T = TypeVar("T")

class Shop(raftd.Replicated, Generic[T], version=2):
    def __init__(self) -> None:
        self.stock = raftd.ReplicatedDict[int]()
        self.jobs = raftd.ReplicatedQueue[T]()
        self.tags = raftd.ReplicatedSet[str]()
        self.sold = raftd.ReplicatedCounter()

    @raftd.replicated(version=2)
    def open(self, name: str, *, count: int = 1) -> int:
        self.stock[name] = count
        return self.sold.add(count) + self.stock.items[name]

    @raftd.readonly
    def query(self) -> list[str]:
        return [name for name, count in self.stock.items() if count > 0]

class Order(TypedDict):
    count: int

class Till(raftd.Replicated):
    @raftd.replicated
    def is_open(self) -> bool: return True
    @raftd.replicated
    def names(self) -> list[str]: return []
    @raftd.replicated
    def prices(self) -> dict[str, float]: return {}
    @raftd.replicated
    def order(self) -> Order: return {"count": 1}
    @raftd.replicated
    def find(self) -> str | None: return None

class Prices(raftd.ReplicatedDict):
    def __init__(self) -> None:
        self.items = {"tea": 1}

def describe(machine: raftd.StateMachine = Till()) -> str:
    return f"{machine.name} {Till().name}"

async def awaited(till: Till, counter: raftd.ReplicatedCounter, d: raftd.ReplicatedDict) -> int:
    await d.set("key", await d.pop("key") + await raftd.ReplicatedQueue().get())
    await asyncio.gather(asyncio.create_task(counter.add()), d.set("key", 1), till.find())
    flag: bool = await till.is_open()
    count: int = (await till.order())["count"] + await counter.add.options(timeout=1)()
    wrong: bytes = await counter.add()  # assignment
    wrong = await till.find()  # assignment
    wrong = await till.order()  # assignment
    await counter.get()  # misc
    return await asyncio.wait_for(counter.add(2), 1)

def blocking(till: Till, counter: raftd.ReplicatedCounter, d: raftd.ReplicatedDict) -> list[int]:
    counter.add()
    total = counter.add()
    total += till.order()["count"] + raftd.ReplicatedQueue().get()
    flag: bool = till.is_open()
    found: str | None = till.find()
    order: Order = till.order()
    names: list[str] = till.names() + list(till.prices())
    wrong: bytes = till.is_open()  # assignment
    wrong = till.names()[0]  # assignment
    wrong = till.prices()["tea"]  # assignment
    wrong = till.find.blocking()  # assignment
    totals = [counter.add(), counter.add()]
    return totals  # pyright: ignore (It keeps the type of a plain call, which is also awaitable.)

async def collections(
    stock: raftd.ReplicatedDict[int],
    jobs: raftd.ReplicatedQueue[int],
    tags: raftd.ReplicatedSet[str],
) -> int:
    count: int = stock.get("a", 0) + 1 + await stock.get.aio("a", 0) + stock.get.blocking("a", 0)
    count += await stock.pop.aio("a", 0) + await stock.pop("a", 0) + stock.pop("a", 0)
    count += await stock.get.options(timeout=1).aio("a", default=0) + (stock.get("a") or 0)
    count += sum(stock.values()) + stock.setdefault("a", 1) + stock.popitem()[1] + len(tags)
    count += dict(stock)["a"] + {**stock}["a"] + len(await stock.keys.aio())
    either: int | str = stock.get("a", "none")
    count = stock.get("a")  # assignment
    count = stock.get("a", "none")  # arg-type
    count = await stock.pop.aio("a")  # assignment
    count = tags.pop()  # assignment
    stock.get(1)  # call-overload
    stock["tea"] = "many"  # assignment
    await jobs.put.aio("text")  # arg-type
    await jobs.put_many.aio(["text"])  # list-item
    await tags.no_such_method()  # attr-defined
    jobs.put.aio(1)  # unused-coroutine
    return count + sum(jobs) + jobs[0]

class Cache(raftd.ReplicatedDict[str], local=["_hits"]):
    @raftd.readonly
    def get(self, key: str, default: str = "") -> str:  # type: ignore[override]
        return super().get(key, default)

async def main() -> None:
    shop = raftd.ObjectClient("s").connect(Shop[bytes]())
    number: int = shop.open("a") + await shop.open.options(timeout=1).aio("a", count=2)
    job: bytes = (await shop.jobs.take.aio(timeout=1)).item + shop.jobs.get()
    names: list[str] = shop.query() + list(shop.stock) + list(shop.tags)
    raftd.ReplicatedDict().set("any", object())
    raftd.ReplicatedCounter[float]().add(0.5)
    raftd.Node(1, data_dir="d", state_machine=shop, election_timeout=0.5, quota="1GiB")

    shop.open(1)  # arg-type
    shop.open("a", cuont=2)  # call-arg
    shop.stock.set("a", "b")  # arg-type
    shop.jobs.put("text")  # arg-type
    await shop.tags.add.aio(1)  # arg-type
    wrong: str = shop.open("a")  # assignment
    wrong = await shop.open.aio("a")  # assignment
    wrong = shop.stock["a"]  # assignment
    wrong = shop.jobs.take().item  # assignment
    wrong = (await shop.jobs.take()).item  # assignment
    wrong = Cluster(Shop[int])[1].sold.value  # assignment
    shop.open.aio("a")  # unused-coroutine
    number = shop.open.aio("a")  # assignment
    shop.stok  # attr-defined
    shop.open.ai("a")  # attr-defined
    shop.open.options(timout=1)  # call-arg
    raftd.Node(1, data_dir="d", election_timout=1)  # call-arg
    raftd.BlockingNode(1, data_dir="d", hartbeat=1)  # call-arg
    raftd.SharedNode(1, data_dir="d", fsync="never")  # arg-type
    raftd.Nod  # attr-defined
"""
MISTAKES = [
    (str(number), line.rpartition("# ")[2])
    for number, line in enumerate(PROGRAM.splitlines(), 1)
    if "  # " in line and "ignore" not in line
]


@pytest.mark.long
@pytest.mark.timeout(900)
def test_mypy_finds_each_mistake_and_nothing_else(tmp_path):
    (tmp_path / "program.py").write_text(PROGRAM)
    files = [tmp_path / "program.py", ROOT / "man/examples/account.py"]
    # In the root, for its settings and its cache.
    command = [sys.executable, "-m", "mypy", "--follow-imports=silent", *files]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    found = re.findall(r":(\d+): error: .*\[([a-z-]+)\]$", done.stdout, re.MULTILINE)
    assert found == MISTAKES, done.stdout + done.stderr


@pytest.mark.timeout(900)
@pytest.mark.long
def test_pyright_finds_each_mistake_and_nothing_else(tmp_path):
    pytest.importorskip("pyright")
    (tmp_path / "program.py").write_text(PROGRAM)
    command = [sys.executable, "-m", "pyright", "--outputjson", "--pythonpath", sys.executable]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    errors = [d for d in json.loads(done.stdout)["generalDiagnostics"] if d["severity"] == "error"]
    found = {str(error["range"]["start"]["line"] + 1) for error in errors}
    assert found == {number for number, _ in MISTAKES}, done.stdout + done.stderr
