"""A class's own hooks for attributes run once, within the call, when a closure uses them."""

from fractions import Fraction
from functools import cached_property
from threading import Lock
from uuid import uuid4
from zoneinfo import ZoneInfo

import pytest

import raftd
from raftctl.ports import free_port
from tests.objects.changes import attribute_hooks


@pytest.mark.sample(5)
@pytest.mark.parametrize(("bases", "ending", "has_getter"), attribute_hooks.CASES)
def test_a_closure_acts_as_a_method(declared, bases, ending, has_getter):
    attribute_hooks.compare(bases, ending, has_getter)


def test_a_client_knows_that_a_hook_invalidates_a_cache(declared, tmp_path):
    class Square(raftd.Replicated):
        def __setattr__(self, name, value):
            self.__dict__.pop("area", None)
            super().__setattr__(name, value)

        @cached_property
        def area(self):
            return self.side**2

        @raftd.replicated
        def resize(self, side):
            self.side = side

    square, peers = Square(), {1: f"127.0.0.1:{free_port()}"}
    with raftd.SharedNode(1, peers, data_dir=tmp_path, objects={"square": square}):
        for side in (2, 3):
            square.resize(side)
            assert square.area == side**2


def test_a_client_keeps_a_cache_that_nothing_invalidates(declared, tmp_path):
    class Worker(raftd.Replicated):
        @cached_property
        def _token(self):
            return uuid4()

    worker, peers = Worker(), {1: f"127.0.0.1:{free_port()}"}
    with raftd.SharedNode(1, peers, data_dir=tmp_path, objects={"worker": worker}):
        assert len({worker._token for _ in range(2)}) == 1


def test_a_client_names_the_caches_that_it_keeps(declared, tmp_path, caplog):
    class Square(raftd.Replicated, local=["_token"]):
        area = cached_property(lambda self: self.side**2)
        outline = cached_property(lambda self: self.side * 4)
        share = cached_property(lambda self: Fraction(1, self.side))
        _token = cached_property(lambda self: uuid4())
        _zone = cached_property(lambda self: ZoneInfo("UTC"))
        _lock = cached_property(lambda self: Lock())

        def forget(self):
            del self.outline, self.share

        @raftd.replicated
        def resize(self, side):
            self.side = side

    square, peers = Square(), {1: f"127.0.0.1:{free_port()}"}
    with raftd.SharedNode(1, peers, data_dir=tmp_path, objects={"square": square}):
        for side in (2, 3, 4):
            square.resize(side)
            assert (square.area, square.outline, square.share) == (4, side * 4, 0.5)
            assert None not in (square._token, square._lock, square._zone)
    warnings = [record.args for record in caplog.records if "keeps the first value" in record.msg]
    assert warnings == [("Square.area",), ("Square.share",), ("Square._zone",)]
