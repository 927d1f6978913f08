"""A class's own hooks for attributes run once, within the call, when a closure uses them."""

from contextlib import contextmanager
from functools import cached_property, wraps
from uuid import uuid4

import pytest

import raftd
from raftctl.ports import free_port
from tests.objects.changes import attribute_hooks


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


def test_a_client_knows_that_setters_and_decorators_invalidate_a_cache(declared, tmp_path):
    def drop(self, *_):
        del self.area

    def invalidating(method):
        @wraps(method)
        def wrapper(self):
            self.__dict__.pop("area", None)

        return wrapper

    @contextmanager
    def editing(self):
        del self.area
        yield

    class Square(raftd.Replicated):
        area = cached_property(lambda self: self.side**2)

        @raftd.replicated
        def resize(self, side):
            self.side = side

    ways = [property(None, drop), property(None, None, drop), editing]
    ways.append(raftd.replicated(invalidating(lambda self: None)))
    squares = {f"s{n}": type("Own", (Square,), {"way": way})() for n, way in enumerate(ways)}
    with raftd.SharedNode(1, {1: f"127.0.0.1:{free_port()}"}, data_dir=tmp_path, objects=squares):
        for side in (2, 3):
            for square in squares.values():
                square.resize(side)
            assert [square.area for square in squares.values()] == [side**2] * len(ways)
