"""Stops a simulated node at the daemon's own failpoints, in the middle of one of its tasks."""

from __future__ import annotations

import shutil
from contextlib import ExitStack, contextmanager
from unittest.mock import patch

FAILPOINTS = {
    "snapshot.begin": "make",
    "snapshot.write": "format",
    "snapshot.rename": "files",
    "snapshot.renamed": "files",
    "snapshot.made": "make",
    "snapshot.chunk": "receive",
    "snapshot.received": "receive",
    "snapshot.stage": "install",
    "snapshot.staged": "receive",
    "repair.saved": "repair",
    "repair.switch": "repair",
    "repair.switched": "repair",
}
"""Each with its module in `raftd.snapshot`."""


@contextmanager
def reporting_to(reached):
    """Let the daemon call ``reached`` with the name of each of these failpoints that it passes."""

    def hit(name):
        if name in FAILPOINTS:
            reached(name)

    with ExitStack() as stack:
        for module in sorted(set(FAILPOINTS.values())):
            stack.enter_context(patch(f"raftd.snapshot.{module}.hit", hit))
        yield


class Interruption(SystemExit):
    """Ends a node's turn at once: asyncio lets a `SystemExit` out of a task.

    A process that dies cleans nothing up, but Python unwinds the task. So the node's files are
    copied first, and `finish` puts them back.
    """

    def __init__(self, node, place, stop):
        super().__init__()
        node.world.checker.count(f"crash_at_{place}")
        folder = node.world.folder / str(node.id)
        self._folder, self._stop = folder, stop
        self._copy = shutil.copytree(folder, folder.with_suffix(".copy"))

    def finish(self):
        """Stop the node, with the files that it had at the failpoint."""
        self._stop()
        shutil.rmtree(self._folder)
        self._copy.rename(self._folder)
