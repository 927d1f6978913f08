"""A default factory may depend on the code that is starting its node."""

import threading
from dataclasses import dataclass, field

import pytest

import raftd
from raftd.objects.format.codec import own_schema
from raftd.testing.ports import ReservedPort
from tests.harness.processes import wait_for


@pytest.mark.parametrize("kind", [raftd.BlockingNode, raftd.SharedNode])
def test_factories_do_not_wait_for_the_start(kind, declared, tmp_path):
    jobs, port = raftd.ReplicatedDict(), ReservedPort()
    node = kind(1, {1: port.address}, data_dir=tmp_path, objects={"jobs": jobs})
    importing = threading.RLock()  # As that of a module, but a wait for it can end.

    def imported():
        assert importing.acquire(timeout=1)
        importing.release()
        return 3

    def started():
        imported()
        return node.start()

    @raftd.storable
    @dataclass
    class Job:
        retries: int = field(default_factory=imported)
        lazy: None = field(default_factory=started)

    with importing, node:
        assert node.client.status()
    defaults = [part.default for part in own_schema(declared["Job"]).parts.values()]
    assert defaults == ["3", None]


def test_a_factory_that_blocks_the_start_is_named(declared, tmp_path, caplog, monkeypatch):
    monkeypatch.setattr("raftd.objects.apply.recording._SLOW_SECONDS", 0.01)

    def blocked():
        wait_for("the warning", lambda: "waiting for a default factory of Job" in caplog.text)
        return 3

    @raftd.storable
    @dataclass
    class Job:
        retries: int = field(default_factory=blocked)

    objects, port = {"jobs": raftd.ReplicatedDict()}, ReservedPort()
    with raftd.BlockingNode(1, {1: port.address}, data_dir=tmp_path, objects=objects):
        assert own_schema(declared["Job"]).parts["retries"].default == "3"


def test_a_hook_that_blocks_the_start_is_named(declared, tmp_path, caplog, monkeypatch):
    def blocked(text):
        wait_for("the warning", lambda: "waiting for the hooks of complex" in caplog.text)
        return complex(text)

    port = ReservedPort()
    for decode in (complex, blocked):
        raftd.storable(complex, encode=str, decode=decode)
        items = raftd.ReplicatedDict()
        with raftd.BlockingNode(1, {1: port.address}, data_dir=tmp_path, objects={"d": items}):
            items["a"] = 1j
        monkeypatch.setattr("raftd.objects.apply.recording._SLOW_SECONDS", 0.01)
