"""Short rounds of the faults that start nodes under other conditions."""

from __future__ import annotations

import os
import random

import pytest

from tests.harness.processes import Node
from tests.torture.disks import Disks, FullDiskAtStart
from tests.torture.round import Round
from tests.torture.scene import Scene
from tests.torture.timeouts import UnequalTimeouts

pytestmark = pytest.mark.long


class SmallDisks(Scene):
    """A cluster on loopback whose nodes have a tmpfs each."""

    def __init__(self, size: int, rng: random.Random, *options: str) -> None:
        self.disks = Disks()
        super().__init__(size, rng, *options)

    def _new(self, node_id: int) -> Node:
        super()._new(node_id)
        self.disks.prepare(self.node(node_id))
        return self.node(node_id)

    def close(self) -> None:
        self.disks.close()
        super().close()


@pytest.mark.skipif(os.geteuid() != 0, reason="only root may mount file systems")
def test_a_full_disk_at_the_start() -> None:
    assert Round(1, 5.0, [FullDiskAtStart], print, SmallDisks).run().faults.total() > 0


def test_unequal_timeouts_with_lease_reads() -> None:
    assert Round(1, 5.0, [UnequalTimeouts], print).run().faults.total() > 0
