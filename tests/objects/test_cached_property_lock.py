"""A ``cached_property`` that another thread computes holds up no call or read."""

import functools
import threading

import pytest

import raftd


@pytest.mark.parametrize("way", ["read", "read in a setter", "call"])
def test_the_node_does_not_wait_for_a_getter_that_waits_for_it(member, way):
    computing, has_read, waits = threading.Event(), threading.Event(), []

    class Shop(raftd.Replicated):
        @functools.cached_property
        def total(self):
            if not computing.is_set():
                computing.set()
                waits.append(has_read.wait(10))  # As it would to use a collection.
            return 1

        @raftd.readonly
        def read(self):
            return self.total

        @raftd.replicated
        def use(self):
            return self.total

        level = property(None, lambda self, _: self.read())

    one = member(Shop, 4)
    shop = one.root
    thread = threading.Thread(target=lambda: shop.total)
    thread.start()
    assert computing.wait(30)
    if way == "read in a setter":
        shop.level = 1
    else:
        assert (shop.read() if way == "read" else one.call("use")) == 1
    has_read.set()
    thread.join()
    assert waits == [True]
