"""What only a node with its clients can show: reads, large values, initial values, reports."""

import asyncio
import functools
import logging
import secrets

import pytest

import raftd
from raftctl.ports import free_port

QUICK = {"heartbeat": 0.01, "election_timeout": 0.05, "fsync": "unsafe-never"}


class Part(raftd.Replicated):
    def __init__(self, whole):
        self._whole = whole

    @raftd.replicated
    def tell(self):
        self._whole.told += 1


class Tally(raftd.Replicated):
    told = 0

    def __init__(self):
        self.__count = 0
        self._heard = []
        self.mails = raftd.ReplicatedDict()
        self.part = Part(self)

    @raftd.replicated
    def __add(self):
        self.__count += 1
        return self.__count

    def add(self):
        return self.__add()

    @property
    def count(self):
        return self.__count

    @raftd.replicated
    def drop_part(self):
        self.part = None

    @raftd.replicated
    def drain(self):
        mails = self.mails.values()
        self.mails.clear()
        return mails

    @raftd.replicated
    def fill(self, count):
        self.mails.update({str(number): "x" * 1_000_000 for number in range(count)})


@pytest.fixture
def shared(tmp_path_factory):
    folder, tally = tmp_path_factory.mktemp("s"), Tally()
    peers = {1: f"127.0.0.1:{free_port()}"}
    node = raftd.SharedNode(1, peers, data_dir=folder, objects={"tally": tally}, **QUICK)
    tally._heard.append("before the start")
    with node:
        yield tally
    assert tally._heard == ["before the start"]


def test_a_proxy_reads_what_calls_have_stored(shared):
    assert (shared.count, shared.add(), shared.add(), shared.count) == (0, 1, 2, 2)
    shared.part.tell()
    assert shared.told == 1
    shared.drop_part()
    assert shared.part is None


@pytest.mark.long
def test_a_result_may_be_larger_than_a_frame(shared, monkeypatch):
    # A second attempt would not get so long a result, and a busy host needs seconds for the first.
    monkeypatch.setattr("raftd.objects.calling.retries.ATTEMPT_SECONDS", 30.0)
    shared.fill(9)
    assert sum(map(len, shared.drain())) == 9_000_000
    shared.fill(9)
    assert sum(map(len, asyncio.run(shared.drain.aio()))) == 9_000_000


@pytest.mark.long
def test_text_costs_its_utf_8_size_and_keeps_its_key_through_an_upgrade(start):
    cluster = start(Tally, max_cluster_version=2)
    cluster[1].mails.setdefault.options(idempotency_key="early")("a", "я")
    cluster[1].mails.clear()
    cluster.restart(1, max_cluster_version=3)
    cluster.node(1).wait_for(lambda node: node._running().versions.current == 3)
    text = "я" * 400_000
    with raftd.ObjectClient(cluster.socket(1)) as client:
        for mails in (cluster[1].mails, client.connect(Tally()).mails):
            assert mails.setdefault.options(idempotency_key="early")("a", "я") == "я"
            assert "a" not in mails
            with pytest.raises(raftd.AdminError, match="another command"):
                mails.setdefault.options(idempotency_key="early")("a", text)
            mails["b"] = text
            assert mails.pop("b") == text


def test_nobody_reads_initial_values_that_the_cluster_does_not_keep(tmp_path_factory):
    class Sessions(raftd.Replicated):
        def __init__(self):
            self.secret = secrets.token_hex()

        @raftd.readonly
        def read(self):
            return self.secret

    async def after_ready(node, sessions):
        await node.ready()
        return sessions.secret

    async def main(folder):
        peers = {id: f"127.0.0.1:{free_port()}" for id in (1, 2, 3)}
        objects = {id: Sessions() for id in peers}
        first, second, third = (
            raftd.Node(
                id,
                peers,
                data_dir=folder / str(id),
                admin_socket=folder / f"{id}.sock",
                state_machine=objects[id],
                fsync="unsafe-never",
            )
            for id in peers
        )
        async with first, second, third, raftd.ObjectClient(folder / "3.sock") as client:
            return await asyncio.gather(
                after_ready(first, objects[1]),
                after_ready(second, objects[2]),
                objects[2].read.aio(),
                client.connect(Sessions()).read.aio(),
            ), objects[1].secret

    seen, kept = asyncio.run(main(tmp_path_factory.mktemp("i")))
    assert seen == [kept] * 4


def test_a_method_that_is_not_deterministic_is_reported_also_through_a_client(start, caplog):
    class Dice(raftd.Replicated):
        @raftd.replicated
        def roll(self):
            self.value = secrets.token_hex()

    cluster = start(Dice, 2)
    with raftd.ObjectClient(cluster.socket(1)) as client, caplog.at_level(logging.ERROR, "raftd"):
        dice = client.connect(Dice())
        dice.roll()
        dice.roll()
        cluster.sync()
    assert "Dice differs between node 2 and node 1 after roll" in caplog.text


def test_methods_work_under_any_name_and_inside_a_plain_override(start):
    def logged(method):
        @functools.wraps(method)
        def wrapper(*args):
            return method(*args)

        return wrapper

    class Checked(raftd.ReplicatedDict):
        def set(self, key, value):
            if value < 0:
                raise ValueError(value)
            return super().set(key, value)

        @logged
        @raftd.replicated
        def __double(self, key):
            self[key] *= 2

        def double(self, key):
            self.__double(key)

        bump = raftd.replicated(lambda self, key: self.set(key, self[key] + 1))

    checked = start(Checked)[1]
    checked["a"] = 2
    checked.double("a")
    checked.bump("a")
    with pytest.raises(ValueError, match="-1"):
        checked["a"] = -1
    assert checked["a"] == 5


@pytest.mark.parametrize(
    ("body", "words"),
    [
        ("@raftd.replicated\n def f(self): yield", "cannot be a generator"),
        ("@raftd.replicated\n def f(): pass", "must take self"),
        ("@raftd.replicated\n @staticmethod\n def f(a): pass", "must take self"),
        (
            "@classmethod\n @raftd.replicated\n def f(cls): pass",
            "both replicated and a classmethod",
        ),
        ("@raftd.replicated\n @property\n def f(self): pass", "mark a method"),
        ("f = property(None, raftd.replicated(lambda self, a: 0))", "replicated and a property"),
        ("@raftd.replicated\n @raftd.readonly\n def f(self): pass", "marked twice"),
        ("@raftd.replicated\n def __init__(self): pass", "raftd calls it itself"),
        ("pass\nclass D(raftd.Replicated, dict): pass", "cannot extend dict"),
    ],
)
def test_a_class_that_cannot_work_is_refused_when_it_is_defined(body, words):
    with pytest.raises(TypeError, match=words):
        exec(f"class C(raftd.Replicated):\n {body}", {"raftd": raftd})
