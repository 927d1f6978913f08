"""Event loops for tests that also run with the lowest versions of the dependencies."""

import asyncio

import uvloop


def run_in_uvloop(coroutine):
    """As ``uvloop.run``, which uvloop 0.17 lacks."""
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        return runner.run(coroutine)
