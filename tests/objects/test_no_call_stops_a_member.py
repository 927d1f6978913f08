"""Only missing code stops a member, now or at its next start."""

import json
import subprocess
import sys

import pytest

import raftd
from raftctl.ports import free_port
from raftd.objects.format import codec
from raftd.objects.state.absorb import OBJECT_DEPTH_MAX
from tests.objects.__main__ import RELEASE
from tests.releases.build import build, clean_environment

CLASSES = """
import asyncio, sys, raftd

class Room(raftd.Replicated):
    @raftd.replicated
    def open(self):
        self.guests = raftd.ReplicatedSet()

class Hotel(raftd.Replicated):
    def __init__(self):
        self.room, self.head, self.calls = Room(), None, 0

    @raftd.replicated
    def run(self, code):
        self.calls += 1
        exec(code, globals(), {"self": self})

    @raftd.replicated
    def push(self, count):
        for _ in range(count):
            self.head = {"previous": self.head}

    def depth(self, job):
        return len(sorted([job], key=self.depth))
"""
CODE = {"__name__": "hotel"}
exec(CLASSES, CODE)
Hotel = CODE["Hotel"]


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(
    "change",
    [
        "self.room = Room()",
        "self.room = None",
        "self.room = raftd.ReplicatedDict()",
        "self.room.guests = raftd.ReplicatedQueue()",
    ],
)
def test_a_call_for_a_collection_that_is_gone_is_an_attribute_error(member, change, restarts):
    hotel = member(Hotel)
    hotel.call("room.open")
    hotel.call("run", change)
    if restarts:
        hotel.restarted()
    machine = hotel.machine
    assert not machine.lacks(hotel.command("room.guests.add", "a"), machine.features())
    with pytest.raises(AttributeError, match=r"room\.guests is no longer"):
        hotel.call("room.guests.add", "a")


def test_a_call_for_a_collection_that_stood_in_for_an_object_is_an_attribute_error(member):
    hotel = member(Hotel)
    hotel.call("run", "self.room = raftd.ReplicatedSet()")
    assert hotel.call("room.add", "a")
    hotel.call("run", "self.room = Room()")
    with pytest.raises(AttributeError, match="no longer"):
        hotel.restarted().call("room.add", "b")


@pytest.mark.parametrize(
    ("code", "error"),
    [
        ("sys.exit(3)", "SystemExit: 3"),
        ("raise asyncio.CancelledError", "CancelledError"),
        ("raise KeyboardInterrupt", "KeyboardInterrupt"),
        ("bytearray(1 << 60)", None),
    ],
)
def test_any_exception_that_follows_from_a_call_is_its_result(member, code, error):
    hotel = member(Hotel)
    with pytest.raises((raftd.MethodFailed, MemoryError), match=error):
        hotel.call("run", code)
    assert hotel.root.calls == 0


def test_depth_and_size_have_limits_that_are_checked_when_a_value_is_stored(member, monkeypatch):
    hotel = member(Hotel)
    hotel.call("push", codec.VALUE_DEPTH_MAX)
    with pytest.raises(TypeError, match=r"Hotel\.head is nested more than 200 levels"):
        hotel.restarted().call("push", 1)
    chain = "new = raftd.ReplicatedCounter(); new.next = self.room; self.room = new"
    hotel.call("run", "self.room = None")
    for _ in range(OBJECT_DEPTH_MAX):
        hotel.call("run", chain)
    with pytest.raises(TypeError, match="nested in more than 32 objects"):
        hotel.restarted().call("run", chain)
    monkeypatch.setattr(codec, "VALUE_BYTES_MAX", 10_000)
    with pytest.raises(TypeError, match=r"Hotel\.text has 10002 bytes"):
        hotel.call("run", "self.text = 'x' * 10_000")


def test_a_deeper_value_of_cluster_version_2_is_loaded_and_may_shrink(member):
    hotel = member(Hotel, 2)
    hotel.call("push", 1200)
    hotel.restarted().raise_version(3)
    hotel.call("run", "pass")
    hotel.restarted().call("run", "self.head = self.head['previous']")
    with pytest.raises(TypeError, match="nested more than"):
        hotel.call("push", 1)
    assert hotel.restarted().root.calls == 2


PROGRAM = """
import json, logging
logging.disable()
async def main(address, *steps):
    hotel = Hotel()
    options = {"data_dir": "data", "heartbeat": 0.02, "election_timeout": 0.2}
    async with raftd.Node(1, {1: address}, objects={"hotel": hotel}, **options) as node:
        await node.ready()
        for step in steps:
            await eval(step)
        print(json.dumps(hotel.calls))
asyncio.run(main(*sys.argv[1:]))
"""


@pytest.mark.long
@pytest.mark.parametrize(
    ("steps", "calls", "stops"),
    [
        (
            [
                "hotel.room.open()",
                "asyncio.gather(hotel.run('self.room = None'), hotel.run('self.room = Room()'),"
                " hotel.room.guests.add('a'))",
            ],
            4,
            True,
        ),
        # These stopped 0.2.0 only on Python 3.11, whose limit counts the recursion of C code too.
        (["hotel.run('self.depth(1)')"], 2, False),
        (["hotel.push(1100)"], 2, False),
    ],
    ids=["collection that is gone", "endless recursion", "deep value"],
)
def test_data_that_release_0_2_0_cannot_start_on_starts_again(tmp_path, steps, calls, stops):
    address = f"127.0.0.1:{free_port()}"

    def run(python, *steps):
        command = [python, "-c", CLASSES + PROGRAM, address, *steps]
        return subprocess.run(
            command, cwd=tmp_path, env=clean_environment(), capture_output=True, check=False
        )

    release = build(RELEASE).program("python")
    run(release, "hotel.run('pass')", *steps)
    if stops:
        assert run(release).returncode != 0
    for expected in (calls, calls + 1):
        today = run(sys.executable, "hotel.run('pass')")
        assert today.returncode == 0, today.stderr.decode()
        assert json.loads(today.stdout) == expected
