"""Nodes that die at a crash point."""

from __future__ import annotations

import signal
from collections.abc import Callable

from raftd.failpoints import VARIABLE
from tests.harness.processes import Node, wait_for


def arm(node: Node, place: str, times: int = 1) -> None:
    """Start a node that dies when it comes to a crash point for the n-th time."""
    node.variables = {VARIABLE: f"{place}:{times}"}
    node.start()


def died(node: Node, place: str, meanwhile: Callable[[], object] | None = None) -> None:
    """Wait until a node has died at the crash point it was armed with, and disarm it.

    Args:
        node: The node.
        place: The crash point.
        meanwhile: Repeated until then, such as requests that bring the node to that point.
    """

    def gone() -> bool:
        for _ in range(10):
            if node.running and meanwhile is not None:
                meanwhile()
        return not node.running

    wait_for(f"the death at {place}", gone)
    assert node.wait() == -signal.SIGKILL, node.last_lines()
    assert f"failpoint {place} hit" in node.last_lines(200)
    node.variables = {}
