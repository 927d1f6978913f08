"""The threads that put a load on a cluster."""

import threading

import pytest

from tests.harness.processes import Threads


def test_a_thread_that_does_not_end_fails_with_its_stack():
    started, released = threading.Event(), threading.Event()

    def stuck_client():
        started.set()
        released.wait()

    with Threads([stuck_client]) as threads:
        started.wait()
        with pytest.raises(AssertionError, match=r"(?s)does not end.*in stuck_client"):
            threads.stop(timeout=0)
        released.set()
