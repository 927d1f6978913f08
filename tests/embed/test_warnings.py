"""Warnings about objects are true, and no log handler holds up the node or changes a result."""

import io
import logging
import queue
import threading

import pytest

import raftd
from raftctl.ports import free_port
from raftd.objects.state import advice, private


@pytest.fixture(autouse=True)
def _forget_warnings():
    for warn in (advice.warn_of_read, advice.warn_of_setter, private.warn_of_class_value):
        warn.cache_clear()


class Shop(raftd.Replicated):
    names = []
    rows = ([],)

    def __init__(self):
        self._memo, self._level = {}, 0
        self._count = lambda: len(self.names)

    level = property(fset=lambda self, level: setattr(self, "_level", level))

    @raftd.readonly
    def fill(self):
        self._memo["a"] = 1

    @raftd.replicated
    def add(self):
        self.names.append("a")

    @raftd.replicated
    def count(self, depth=0):
        def descend(left):
            return descend(left - 1) if left else self._count()

        return descend(depth)


def _node(kind, shop, directory):
    peers = {1: f"127.0.0.1:{free_port()}"}
    timing = {"election_timeout": 0.2, "heartbeat": 0.02}
    return kind(1, peers, data_dir=directory, objects={"shop": shop}, **timing)


@pytest.mark.sample(3)
@pytest.mark.parametrize("kind", [raftd.BlockingNode, raftd.SharedNode])
@pytest.mark.parametrize("is_stored", [False, True])
def test_a_closure_is_warned_of_a_class_value_until_it_is_stored(kind, is_stored, tmp_path, caplog):
    with _node(kind, shop := Shop(), tmp_path):
        if is_stored:
            shop.add()
        assert shop.count() == is_stored
    assert ("Shop.names is a value of the class" in caplog.text) != is_stored


@pytest.mark.parametrize("kind", [raftd.BlockingNode, raftd.SharedNode])
def test_no_call_searches_a_tuple_of_the_class(kind, tmp_path, caplog):
    private.class_values.cache_clear()
    with _node(kind, shop := Shop(), tmp_path):
        private.warn_of_class_value.cache_clear()
        shop.count()
    assert caplog.text.count("Shop.rows is a value of the class") == 1


each_use = pytest.mark.parametrize(
    ("use", "word"),
    [
        (lambda shop: shop.fill(), "_memo"),
        (lambda shop: shop.fill.blocking(), "_memo"),
        (lambda shop: setattr(shop, "level", 1), "_level"),
        (lambda shop: shop.count(), "Shop.names"),
        (lambda shop: shop.count(3000), "Shop.names"),
    ],
    ids=["read", "linearizable read", "setter", "call", "deep call"],
)


@pytest.mark.sample(4)
@each_use
def test_a_handler_that_blocks_and_raises_is_harmless(use, word, tmp_path, monkeypatch):
    served, outcomes = threading.Event(), queue.Queue()

    class Handler(logging.Handler):
        def emit(self, record):
            if word in record.getMessage():
                outcomes.put(served.wait(10))
                raise OSError("the log server is down")

    monkeypatch.setattr(logging.getLogger("raftd"), "handlers", [Handler()])
    with _node(raftd.BlockingNode, shop := Shop(), tmp_path) as node:
        node.ready()
        use(shop)
        shop.add()
        served.set()
        assert outcomes.get(timeout=10)


@pytest.mark.sample(3)
@each_use
@pytest.mark.parametrize("place", ["factory", "filter"])
def test_so_is_logging_code_that_no_thread_takes_over(use, word, place, tmp_path, monkeypatch):
    failed = threading.Event()

    def check(record):
        if word in record.getMessage():
            failed.set()
            raise LookupError("there is no current request")
        return record

    handler, logger = logging.StreamHandler(io.StringIO()), logging.getLogger("raftd")
    monkeypatch.setattr(logger, "handlers", [handler])
    monkeypatch.setattr(logger, "propagate", False)
    if place == "factory":
        monkeypatch.setattr(logging, "_logRecordFactory", lambda *a: check(logging.LogRecord(*a)))
    else:
        handler.addFilter(check)
    with _node(raftd.BlockingNode, shop := Shop(), tmp_path) as node:
        node.ready()
        use(shop)
    assert failed.is_set()


def test_reads_and_setters_warn_only_while_the_node_runs(tmp_path, caplog):
    with _node(raftd.BlockingNode, shop := Shop(), tmp_path / "closed"):
        pass
    shop.level = shop.fill()
    assert "has changed" not in caplog.text
    with _node(raftd.BlockingNode, shop := Shop(), tmp_path / "running"):
        shop.level = shop.fill()
    assert caplog.text.count("has changed") == 2
