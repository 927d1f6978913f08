"""What a node takes of its host, and whether that has levelled off."""

from __future__ import annotations

import os
from pathlib import Path
from statistics import median

from tests.bench.volume import disk_mb

TOLERANCES = {"memory_mb": (0.03, 0), "descriptors": (0.0, 8), "disk_mb": (0.10, 0)}
"""By how much each measure may rise from the third quarter to the last: a part, plus a number."""


def sample(node):
    """Return the measures of a running node."""
    pages = int(Path(f"/proc/{node.pid}/statm").read_text().split()[1])
    return {
        "memory_mb": round(pages * os.sysconf("SC_PAGE_SIZE") / 1e6, 1),
        "descriptors": len(os.listdir(f"/proc/{node.pid}/fd")),
        "disk_mb": round(disk_mb(node.data_dir), 1),
    }


def quarters(values):
    """Return the median and the peak of each quarter of a series."""
    parts = (values[len(values) * n // 4 : len(values) * (n + 1) // 4] for n in range(4))
    return [(median(part), max(part)) for part in parts]


def is_flat(measure, values):
    """Return whether a series is flat in its second half.

    The median or the peak of a sawtooth varies with its phase. A leak raises both.
    """
    part, more = TOLERANCES[measure]
    before, after = quarters(values)[2:]
    return any(late <= early * (1 + part) + more for early, late in zip(before, after, strict=True))
