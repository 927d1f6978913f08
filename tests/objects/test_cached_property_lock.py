"""The lock that ``cached_property`` has before Python 3.12."""

import functools
import threading

import raftd


def test_a_read_does_not_wait_for_a_getter_that_waits_for_it(member):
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

    shop = member(Shop, 4).root
    thread = threading.Thread(target=lambda: shop.total)
    thread.start()
    assert computing.wait(30)
    assert shop.read() == 1
    has_read.set()
    thread.join()
    assert waits == [True]
