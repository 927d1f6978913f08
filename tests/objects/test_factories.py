"""A default factory that uses a replicated object is not a constant, and delays no start."""

import itertools
import time
from dataclasses import dataclass, field
from unittest import mock

import pytest

import raftd
import raftwire
from raftd.objects.format import classes
from raftd.objects.format.codec import own_schema
from tests.objects.changes import factories

pytestmark = pytest.mark.usefixtures("declared")


@pytest.mark.sample(3)
@pytest.mark.parametrize("read", factories.READS)
def test_a_method_gets_the_present_value(read):
    factories.restart("dataclass", read)


def test_a_factory_of_pydantic_gets_the_present_value():
    factories.restart("pydantic model", "root.count")


@pytest.mark.parametrize("kind", ["dataclass", "pydantic model"])
def test_a_new_field_whose_factory_fails_is_refused(kind):
    factories.add_failing_field(kind)


def test_making_a_schema_sends_no_request(declared, tmp_path, monkeypatch):
    """A starting node would wait for itself."""
    node = raftd.BlockingNode(1, {1: "127.0.0.1:1"}, data_dir=tmp_path / "data")
    with raftd.ObjectClient(tmp_path / "socket") as client:
        ids, sent = client.connect(raftd.ReplicatedCounter(), "ids"), []
        monkeypatch.setattr(raftwire.Client, "_ask", lambda *call: sent.append(call))

        @raftd.storable
        @dataclass
        class Job:
            id: int = field(default_factory=ids.add)
            turn: int = field(default_factory=lambda: client.admin.kv.put("turn", "").revision)
            rank: int = field(default_factory=lambda: node.kv.put("rank", "").revision)

        assert own_schema(declared["Job"]).parts["id"].default is None
        assert not sent


def test_a_fallback_for_an_object_that_is_not_loaded_is_no_constant(declared, tmp_path):
    settings = raftd.ReplicatedDict()
    raftd.BlockingNode(1, {1: "127.0.0.1:1"}, data_dir=tmp_path, objects={"settings": settings})

    def configured():
        try:
            return settings["limit"]
        except Exception:
            return 3

    @raftd.storable
    @dataclass
    class Job:
        limit: int = field(default_factory=configured)

    assert own_schema(declared["Job"]).parts["limit"].default is None


def test_a_clock_is_not_taken_for_a_constant():
    # On a fast host, two calls in a row often fall into one microsecond.
    def microseconds():
        return time.time_ns() // 1000

    with mock.patch("time.time_ns", side_effect=itertools.count(step=100)):
        assert classes._constant_of(microseconds) is classes._MISSING
    with mock.patch("time.time_ns", return_value=7000):  # A program's tests may freeze it.
        assert classes._constant_of(microseconds) == 7
